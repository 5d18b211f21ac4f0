//! Answers whether a backup has all data of an app, and when a restore last worked.

use std::time::Duration;

use skein_app::Scope;
use skein_app::parts::Parts;
use skein_backup_policy::backups::directories::Directory;
use skein_backup_policy::backups::{self, Covered, Location, Schedule};
use skein_backup_policy::drill::{Record, record};
use skein_base::time::Wall;
use skein_object::text::duration;
use skein_object::typed::Metadata;
use skein_object::{Key, kinds};
use skein_state::store::Entry;

use super::Answer;
use super::answer::displaced_images;
use crate::coverage::Coverage;
use crate::{Finding, ObjectRef};

/// The cluster's schedules and drills, and what they cover.
pub(super) struct Backups {
    /// The schedule that has succeeded last.
    schedule: Option<Schedule>,
    coverage: Coverage,
    drills: Vec<(String, String, Record)>,
}

impl Backups {
    pub fn of(scope: &Scope<'_>, namespace: Option<&str>) -> Self {
        let schedules = backups::secrets(scope.snapshot).into_iter().filter_map(|it| Schedule::of(&it.value()).ok());
        Self {
            schedule: schedules.max_by_key(|it| it.status.last_success),
            coverage: Coverage::of(scope, namespace),
            drills: record::current(scope.snapshot),
        }
    }

    pub fn answer(&self, scope: &Scope<'_>, parts: &Parts<'_>) -> Answer {
        let (mut answer, problem) =
            (Answer::default(), |cause, summary: &str| Finding::problem(cause, ObjectRef::cluster(), summary));
        let Some(schedule) = &self.schedule else {
            answer.deny(
                problem("NoBackup", "The cluster has no backup schedule.").command("agent backup schedule --help"),
            );
            return answer.conclude("");
        };
        let Some(time) = schedule.status.last_success else {
            answer.deny(problem("NoBackup", "No backup has been complete yet.").command("agent backup run"));
            return answer.conclude("");
        };
        answer.last_backup = Some(time.whole_seconds().to_string());
        let age = duration(scope.now.since(time));
        if schedule.overdue(scope.now).is_some() {
            answer.deny(
                problem("BackupOverdue", &format!("The last complete backup is {age} old, and the next is overdue."))
                    .command("agent why"),
            );
        } else if schedule.status.failures > 0 {
            answer.note("`agent why` says what went wrong with the latest backup.".into());
        }
        displaced_images(scope, parts).into_iter().for_each(|cause| answer.deny(cause));
        let new = self.add_data(scope, parts, (time, &schedule.status.covered), &mut answer);
        if !new.is_empty() {
            let summary = format!(
                "The last complete backup is not known to have {}. New or restored data counts after the next.",
                Vec::from_iter(new.iter().map(|name| format!("{name:?}"))).join(", ")
            );
            answer.deny(problem("NotYetBackedUp", &summary).command("agent backup run"));
        }
        let holder = schedule
            .settings
            .node
            .as_ref()
            .filter(|_| matches!(schedule.settings.access.location, Location::Directory(_)));
        let holds_data = |node: &&String| parts.volumes.iter().flat_map(|it| &it.local).any(|it| it.primary == **node);
        let holder = holder.filter(holds_data).filter(|_| scope.may_list(&kinds::SECRET, Some(backups::NAMESPACE)));
        let place = holder.map(|node| format!(", on the data's own node {node}")).unwrap_or_default();
        let restored = match self.add_drills(parts, &mut answer) {
            Some(time) => format!("restore tested {} ago", duration(scope.now.since(time))),
            None => "restore untested".into(),
        };
        let later = if schedule.status.failures > 0 { "; a later backup has failed or is partial" } else { "" };
        answer.conclude(format!("{age} ago{place}, {restored}{later}"))
    }

    /// Adds the data that backups leave out. Returns the names of the other data that the backup at `time` lacks.
    fn add_data(
        &self,
        scope: &Scope<'_>,
        parts: &Parts<'_>,
        (time, covered): (Wall, &Covered),
        answer: &mut Answer,
    ) -> Vec<String> {
        let key = Key::cluster(&kinds::NAMESPACE, &parts.app.namespace);
        let namespace = scope.snapshot.get(&key).map(|it| it.value()).unwrap_or_default();
        let (mut new, mut excluded) = (Vec::new(), Vec::new());
        for volume in &parts.volumes {
            if !backups::is_included(&volume.claim.object, &namespace) {
                excluded.push(volume.name.clone());
            } else if volume.local.as_ref().is_some_and(|it| !covered.has_volume(&it.volume)) {
                new.push(volume.name.clone());
            }
        }
        let own = Vec::from_iter(self.coverage.found.iter().filter(|it| it.directory.namespace == key.name));
        for found in &own {
            let Some(name) = name_in(parts, &found.directory) else { continue };
            if let Some(uncovered) = self.coverage.uncovered.iter().find(|it| it.data == found.directory.to_string()) {
                let cause =
                    Finding::problem("BackupUncovered", &key, format!("{name} is left out: {}.", uncovered.reason));
                answer.deny(cause.command(format!("agent why {}", parts.app.arguments())));
            } else if !found.directory.is_read_only && !covered.has(&found.directory) {
                new.push(name);
            }
        }
        let written = parts.services.iter().flat_map(|it| it.places()).filter(|(_, is_written)| *is_written);
        let unlisted = written.filter(|(place, _)| own.iter().all(|it| it.directory.place != *place));
        excluded.extend(unlisted.map(|(place, _)| parts.name_of(&place)));
        for name in excluded {
            answer.deny(Finding::warning("BackupExcluded", &key, format!("{name} is left out on request.")));
        }
        if new.is_empty()
            && parts.volumes.is_empty()
            && parts.services.iter().map(|it| created(it.entry)).min() > Some(time)
        {
            new.push(parts.app.name.clone());
        }
        new
    }

    /// Adds the drills that failed. Returns the last time that one started the app.
    fn add_drills(&self, parts: &Parts<'_>, answer: &mut Answer) -> Option<Wall> {
        let namespace = &parts.app.namespace;
        let (key, command) = (Key::cluster(&kinds::NAMESPACE, namespace), format!("agent backup drill {namespace}"));
        let records = || self.drills.iter().filter(|(_, app, _)| app == namespace).map(|(.., record)| record);
        for drill in records().filter_map(Record::failure) {
            let summary = format!("The last drill could not restore it: {}.", drill.reason);
            answer.deny(Finding::problem("DrillFailed", &key, summary).command(&command));
        }
        let worked = records().filter_map(|it| it.last_success).max();
        answer.last_restore = worked.map(|time| time.whole_seconds().to_string());
        if worked.is_none() {
            answer.note(match records().any(|it| it.last_verified.is_some()) {
                true => "A drill has verified its files, but could not start it.".into(),
                false => format!("`{command}` tests a restore."),
            });
        }
        worked
    }
}

/// Names a directory of the app's namespace, if it is the app's.
fn name_in(parts: &Parts<'_>, Directory { claim, place, .. }: &Directory) -> Option<String> {
    if let Some(claim) = claim {
        return parts.volumes.iter().find(|it| it.claim.entry.key.name == *claim).map(|it| it.name.clone());
    }
    let is_own = parts.services.iter().flat_map(|it| it.places()).any(|(it, _)| it == *place)
        || parts.remembered_paths().any(|(path, _)| place.host_path() == Some(path));
    is_own.then(|| parts.name_of(place))
}

fn created(entry: &Entry) -> Wall {
    let second = Metadata::of_object(&entry.value()).creation_timestamp().unwrap_or_default();
    second + Duration::from_micros(entry.created_micros.into())
}
