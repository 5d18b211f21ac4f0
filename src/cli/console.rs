//! Prints the reports of the backup engines.

use std::io::{self, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use indicatif::HumanBytes;

use skein_backup_engine::report::{Activity, KeptData, KeptPlace, Notice, Report, Reporter};
use skein_backup_policy::backups::Progress;
use skein_deploy::meter::Meter;
use skein_deploy::speech::{self, Stream};
use skein_object::text::{duration, printable, quote};

use crate::{backup, output, progress};

/// The step that is copying data now.
static COPY: Mutex<Option<(String, Meter)>> = Mutex::new(None);

/// Returns a reporter that draws a spinner for each step, and prints each notice.
pub fn reporter() -> Reporter {
    let spinners = Mutex::new(Vec::new());
    Reporter::new(move |report| {
        let mut spinners = spinners.lock().unwrap_or_else(PoisonError::into_inner);
        match report {
            Report::Began(activity) => spinners.push(progress::Progress::start(&describe_activity(activity))),
            Report::BeganCopy(activity, meter) => {
                let step = describe_activity(activity);
                spinners.push(progress::Progress::start(&step).with(&meter));
                *COPY.lock().unwrap_or_else(PoisonError::into_inner) = Some((step, meter));
            }
            Report::Advanced(now) => spinners.last().into_iter().for_each(|it| it.update(&describe_progress(&now))),
            Report::Ended => {
                spinners.pop();
                COPY.lock().unwrap_or_else(PoisonError::into_inner).take();
            }
            Report::Notice(notice) => print_notice(notice),
        }
    })
}

/// Describes the copy that is being made, for a terminal on another machine.
pub fn describe_copy() -> Option<String> {
    let (step, meter) = COPY.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    Some(meter.describe()).filter(|state| !state.is_empty()).map(|state| format!("{step}: {state}"))
}

/// Prints a line to standard output.
pub fn say(line: &str) {
    println!("{}", printable(line));
}

/// Prints a line to standard error, after `label` and a colon.
pub fn complain(label: &str, line: &str) {
    eprintln!("{label}: {}", printable(line));
}

/// Describes the progress of a backup in one line.
pub fn describe_progress(Progress { item, total_bytes, done_bytes, seconds_left, waiting }: &Progress) -> String {
    let left = seconds_left.map(|seconds| format!(", about {} left", duration(Duration::from_secs(seconds))));
    let after = (*waiting > 0).then(|| format!("; {waiting} more after it"));
    let (done, total) = (HumanBytes(*done_bytes), HumanBytes(*total_bytes));
    format!("{item}: {done} of {total}{}{}", left.unwrap_or_default(), after.unwrap_or_default())
}

fn describe_activity(activity: Activity) -> String {
    match activity {
        Activity::Opening(location) => format!("Opening {location}"),
        Activity::Testing(location) => format!("Testing {location}"),
        Activity::Reading(what) => format!("Reading {what}"),
        Activity::WritingState => "Writing the cluster state".into(),
        Activity::SavingVolume { claim, number, total } => format!("Copying volume {number} of {total}: {claim}"),
        Activity::Restoring(generation) => format!("Restoring generation {generation}"),
        Activity::CopyingData(owner) => format!("Copying the data of {owner}"),
        Activity::CopyingImage(name) => format!("Copying the image {name}"),
        Activity::CopyingSnapshot(snapshot) => format!("Copying {snapshot}"),
        Activity::Replacing(directory) => format!("Replacing {directory}"),
        Activity::Waiting(what) => format!("Waiting for {what}"),
        Activity::Checking => "Running the check".into(),
        Activity::RemovingCopy => "Removing the copy".into(),
    }
}

fn print_notice(notice: Notice) {
    let warn = |line: &str| complain("warning", line);
    let fail = |line: &str| complain("agent", line);
    match notice {
        Notice::LogDamaged(damage) => fail(&format!("the log is damaged, so the backup is incomplete: {damage}")),
        Notice::StateSaved { cluster, objects, file } => {
            say(&format!("wrote {objects} objects of cluster {} to {}", backup::short(&cluster), file.display()));
        }
        Notice::LeaderInDoubt(warning) => warn(&format!("this node {warning}")),
        Notice::VolumeSaved { claim, directory } => {
            say(&format!("the volume of {claim} is in {}", directory.display()));
        }
        Notice::VolumeNotSaved { claim, reason } => fail(&format!("failed to back up the volume of {claim}: {reason}")),

        Notice::RepositoryChanged(location) => warn(&format!(
            "{location} is now another repository, without the earlier generations. Is its disk mounted?"
        )),
        Notice::PasswordGenerated(password) => show_password(&password),

        Notice::InvalidRecord(reason) => fail(&format!("skipped an invalid record in the backup: {reason}")),
        Notice::BackupLacksData { backup, data } => say(&format!("{backup} has no data for {data}")),
        Notice::BackupTaken { generation, time } => {
            say(&format!("took the backup of {time} (generation {generation})"));
        }
        Notice::GenerationInDoubt(reason) => warn(&reason),
        Notice::VolumeNotRestored { claim, reason } => {
            fail(&format!("failed to restore the data of claim {claim}: {reason}"));
        }
        Notice::DataCopied(owner) => say(&format!("copied the data of {owner}")),
        Notice::NoStandby(warning) => warn(&warning),
        Notice::ImageCopied(name) => say(&format!("copied the image {name}")),
        Notice::CopiesKept { selector } => say(&format!(
            "the copied data is kept for another attempt: `kubectl delete pvc -n kube-system -l {selector}` removes it"
        )),
        Notice::ObjectsSaved(file) => say(&format!("the replaced objects are saved in {}", file.display())),
        Notice::ContentsKept { directory, kept } => {
            say(&format!("the replaced contents of {directory} are kept in {kept} until you delete them"));
        }
        Notice::WorkingDirectoryMoved { former, kept } => warn(&format!(
            "your working directory has moved into {kept}, with any file named above. Run `cd {}` before \
             `agent compose`, which would otherwise start the app on the replaced data",
            quote(&former.to_string_lossy())
        )),
        Notice::AddressReassigned { service, address } => {
            say(&format!("the {address} is not available: {service} gets another"));
        }
        Notice::ObjectRefused(error) | Notice::DrillNotStarted(error) => fail(&format!("{error:#}")),
        Notice::VolumeKept { claim, data, place } => say(&describe_kept(&claim.to_string(), data, place)),
        Notice::NamespaceCreated(name) => say(&format!("created namespace {name}")),
        Notice::ClassMissing { class, instead } => {
            warn(&format!("no class {class:?} makes local volumes; using {instead:?}"));
        }

        Notice::DataExcluded { app, data } => say(&format!("{app}: {data} is excluded from backups")),
        Notice::WorkloadStopped { app, workload } => say(&format!("{app}: {workload} was stopped, and is not started")),
        Notice::DataInDoubt { app, warning } => say(&format!("{app}: {warning}")),
        Notice::CopyPlaced { app, generation, namespace, node } => {
            say(&format!("{app}: restoring generation {generation} into namespace {namespace} on node {node}"));
        }
        Notice::PodLog { pod, log, .. } => quote_lines(&speech::reword(Stream::Err, &pod), &log),
        Notice::CheckOutput(output) => quote_lines("check", &output),
        Notice::CopyNotRemoved(error) => warn(&format!("{error:#}; the next drill or scheduled backup tries again")),
        Notice::RemovingAbandoned(name) => say(&format!("removing {name}, which a killed drill has left")),
        Notice::AbandonedNotRemoved(error) => warn(&format!("{error:#}")),
    }
}

/// Prints another program's output to standard error, without rewording it.
fn quote_lines(label: &str, text: &str) {
    text.lines().for_each(|line| output::to_stderr(format!("{label}: {}\n", printable(line)).as_bytes()));
}

/// Prints the password of a new repository, on standard error if standard output is closed.
fn show_password(password: &str) {
    let text = format!("Password: {password}\nKeep it outside the cluster: without it the backups cannot be read.\n");
    if output::try_stdout(text.as_bytes()).is_err() && io::stderr().write_all(text.as_bytes()).is_err() {
        // If nobody can read it, no schedule may be stored with it.
        std::process::exit(1);
    }
}

fn describe_kept(claim: &str, data: KeptData, place: KeptPlace) -> String {
    let place = match place {
        KeptPlace::Claim(name) => format!("claim {name} until you delete it"),
        KeptPlace::Volume(volume, error) => format!("{volume}, without a claim: {error:#}"),
    };
    match data {
        KeptData::Intact => format!("the replaced data of {claim} is kept in {place}"),
        KeptData::Damaged => {
            format!("the replaced volume of {claim} is damaged, and may hold no data. It stays in {place}")
        }
        KeptData::Departed(node) => format!(
            "the replaced data of {claim} has left the cluster with node {node}. Only a record of it stays, in {place}"
        ),
    }
}
