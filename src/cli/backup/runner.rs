//! One scheduled backup, in [a child of the agent](child): state, hooks, volumes, commit, retention.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::Context as _;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use skein_agent::admin::backup;
use skein_agent::admin::join_token;
use skein_agent::bootstrap::component_config::volumes_socket;
use skein_backup::capture;
use skein_backup::scheduler::child::{self, Input};
use skein_backup::{Backup, Claim, Error, Generation, Owner, Retention};
use skein_host::clock;
use skein_insight::text::string;
use skein_recovery::backups::layout::{CONTENTS_FILE, Contents, STATE_FILE, SavedVolume, manifest_path};
use skein_recovery::backups::{self, Location, Outcome, Schedule};
use skein_state::storage::PRIMARY;

use super::hooks;
use super::updated::Baseline;
use crate::repository::Opened;

/// Runs the backup that the agent of `dir` sends, and reports its outcome.
pub fn run(dir: &Path) -> anyhow::Result<()> {
    let (input, mut outcome) = (child::enter()?, Outcome::default());
    if let Err(error) = back_up(dir, &input, &mut outcome) {
        outcome.problems.push(format!("{error:#}"));
    }
    child::report(&outcome);
    Ok(())
}

fn back_up(dir: &Path, input: &Input, outcome: &mut Outcome) -> anyhow::Result<()> {
    let Schedule { name, settings, status, .. } = Schedule::of(&input.secret)?;
    let (identity, location) = (join_token::identity(dir)?, &settings.access.location);
    let deadline = Instant::now() + settings.timeout;
    if matches!(location, Location::Nfs { .. }) && unshare(CloneFlags::CLONE_NEWNS).is_ok() {
        // In a namespace of its own, the mount ends with this process even if it is killed.
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_SLAVE, None::<&str>).ok();
    }
    let baseline = Baseline::read(dir).context("failed to list the volume bindings")?;
    // Read first, so that it has the same claims as the agent's input.
    let (state, report) = backup::in_memory(dir)?;
    let problems = report.damage.iter().map(|damage| format!("the log is damaged: {damage}")).collect();
    let mut contents = Contents { schedule: name.clone(), node: identity.name, volumes: Vec::new(), problems };

    let opened = Opened::for_backup(&settings.access, backups::known_repository(&input.secret, location))?;
    outcome.repository = Some(opened.repository.id());
    child::report(outcome);
    // The agent's clock is right even where the machine's is not set.
    let time = status.running.map_or(clock::now().wall, |run| run.started);
    let (owner, time) =
        (Owner { cluster: identity.cluster, schedule: name }, jiff::Timestamp::from_microsecond(time.0)?);
    let saved = opened.repository.begin(&owner, time).and_then(|mut backup| {
        save_volumes(dir, &mut backup, &volumes(input), &baseline, deadline, &mut contents)?;
        commit(backup, state, input, &contents)
    });
    match saved {
        Ok(generation) => (outcome.generation, outcome.is_partial) = (Some(generation.id), generation.partial),
        Err(error) => outcome.problems.push(error.to_string()),
    }
    outcome.problems.append(&mut contents.problems);
    child::report(outcome);

    // After a failure too: it frees what the failed run wrote to a full target.
    let [last, hourly, daily, weekly, monthly, yearly] = settings.keep.0;
    let retention = Retention { last, hourly, daily, weekly, monthly, yearly };
    match opened.repository.prune(&owner, &retention, &settings.time_zone()) {
        Ok(_) | Err(Error::Locked(_)) => Ok(()),
        Err(_) if outcome.generation.is_none() => Ok(()),
        Err(error) => Err(error).context("failed to remove old generations"),
    }
}

/// Lists the local volumes of the claims that have not opted out, by namespace.
fn volumes(input: &Input) -> Vec<SavedVolume> {
    let list = |namespace: &str, resource| objects(input, &manifest_path(namespace, resource, ""));
    let name = |object: &Value| string(&object["metadata"]["name"]).to_owned();
    let mut local = BTreeMap::new();
    for volume in list("", "persistentvolumes").iter().filter(|it| it["metadata"]["labels"][PRIMARY].is_string()) {
        local.insert(name(volume), volume["spec"]["claimRef"].clone());
    }
    let mut volumes = Vec::new();
    for namespace in list("", "namespaces") {
        for claim in list(&name(&namespace), "persistentvolumeclaims") {
            let volume = string(&claim["spec"]["volumeName"]).to_owned();
            // Any claim can name any volume, so the volume must name the claim too.
            let is_bound =
                local.get(&volume).is_some_and(|to| to["namespace"] == name(&namespace) && to["name"] == name(&claim));
            if is_bound && backups::is_included(&claim, &namespace) {
                volumes.push(SavedVolume { namespace: name(&namespace), claim: name(&claim), volume });
            }
        }
    }
    volumes
}

/// Saves the volumes of each namespace after its hooks. Fails only if the repository does.
fn save_volumes(
    dir: &Path,
    backup: &mut Backup,
    volumes: &[SavedVolume],
    baseline: &Baseline,
    deadline: Instant,
    contents: &mut Contents,
) -> skein_backup::Result<()> {
    for group in volumes.chunk_by(|a, b| a.namespace == b.namespace) {
        contents.problems.extend(hooks::run(dir, &group[0].namespace, deadline));
        for volume in group {
            let claim = Claim { namespace: volume.namespace.clone(), name: volume.claim.clone() };
            // A volume that never ends must leave time for the others, and for the commit.
            let deadline = deadline - deadline.saturating_duration_since(Instant::now()) / 4;
            let saved = capture::save(backup, &claim, &volumes_socket(dir), &volume.volume, deadline);
            match saved.and_then(|_| baseline.check(dir, &volume.volume)) {
                Ok(()) => contents.volumes.push(volume.clone()),
                Err(error @ (Error::Source(_) | Error::Invalid(_))) => {
                    backup.fail_volume(&claim);
                    contents.problems.push(format!("the volume of {claim} is missing: {error}"));
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn commit(mut backup: Backup, state: Vec<u8>, input: &Input, contents: &Contents) -> skein_backup::Result<Generation> {
    let pretty = |value: Value| format!("{value:#}\n").into_bytes();
    let mut files = vec![(STATE_FILE.to_owned(), state), (CONTENTS_FILE.to_owned(), pretty(json!(contents)))];
    for path in input.objects.keys() {
        let mut list = json!({"apiVersion": "v1", "kind": "List"});
        list["items"] = objects(input, path).into();
        files.push((path.clone(), pretty(list)));
    }
    if !contents.problems.is_empty() {
        backup.mark_partial();
    }
    backup.commit(files)
}

fn objects(input: &Input, path: &str) -> Vec<Value> {
    input.objects.get(path).into_iter().flatten().filter_map(|json| serde_json::from_str(json).ok()).collect()
}
