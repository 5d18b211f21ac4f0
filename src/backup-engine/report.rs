//! What an engine tells its caller while it works. The caller chooses the words, and where they go.

use std::path::PathBuf;
use std::sync::Arc;

use skein_app::loss::{Consent, Loss};
use skein_backup_policy::backups::Progress;
use skein_backup_repository::Claim;
use skein_object::Key;

pub use skein_deploy::meter::{Meter, Size};

/// Shows what the next step gives up, and fails unless it may go on.
pub type Ask<'a> = &'a dyn Fn(&[Loss]) -> anyhow::Result<Consent>;

/// The receiver of an engine's [`Report`]s.
#[derive(Clone)]
pub struct Reporter(Arc<dyn Fn(Report) + Send + Sync>);

/// One report. Its texts may come from users, or from a backup.
#[derive(Debug)]
pub enum Report {
    /// A step that may take long has begun. Steps can be nested.
    Began(Activity),
    /// A step that copies data has begun.
    BeganCopy(Activity, Meter),
    /// The innermost step has made progress.
    Advanced(Progress),
    /// The innermost step has ended, with or without success.
    Ended,
    /// Something has happened.
    Notice(Notice),
}

/// A step that may take long.
#[derive(Debug, PartialEq, Eq)]
pub enum Activity {
    /// Opening the repository or directory at a location.
    Opening(String),
    /// Testing whether a location can hold a repository.
    Testing(String),
    /// Reading a generation or a snapshot.
    Reading(String),
    /// Writing the cluster state to a file.
    WritingState,
    /// Copying a volume to a backup directory.
    SavingVolume {
        /// Its claim.
        claim: String,
        /// Its position, from 1.
        number: usize,
        /// The number of volumes.
        total: usize,
    },
    /// Creating a new cluster from this generation.
    Restoring(String),
    /// Copying the data of a claim or a directory to its node.
    CopyingData(String),
    /// Copying an image to the cluster.
    CopyingImage(String),
    /// Copying a snapshot into the copy of a drill.
    CopyingSnapshot(String),
    /// Putting the restored contents of a directory in place.
    Replacing(String),
    /// Waiting. The text completes the words "waiting for".
    Waiting(String),
    /// Running the check of a drill.
    Checking,
    /// Removing the copy of a drill.
    RemovingCopy,
}

/// Something that has happened, and does not end the work.
#[derive(Debug)]
#[allow(missing_docs, reason = "each variant's sentence names its fields")]
pub enum Notice {
    /// A part of the WAL is unreadable, so the saved state is incomplete.
    LogDamaged(String),
    /// The state of `cluster`, with this many `objects`, is in `file`.
    StateSaved { cluster: String, objects: usize, file: PathBuf },
    /// This node may not know the newest copy of each volume. The text follows the name of the node.
    LeaderInDoubt(String),
    /// The volume of `claim` is in `directory`.
    VolumeSaved { claim: String, directory: PathBuf },
    /// The volume of `claim` is not saved, for this `reason`.
    VolumeNotSaved { claim: String, reason: String },

    /// A schedule's location holds another repository than before.
    RepositoryChanged(String),
    /// A repository has been created with this password, of which the user has no copy.
    PasswordGenerated(String),

    /// A record of the saved state is skipped, for this reason.
    InvalidRecord(String),
    /// The `backup` is passed over, since it has no `data` for a claim or a directory.
    BackupLacksData { backup: String, data: String },
    /// The time that the user has named has led to this `generation`, whose `time` is in the user's zone.
    BackupTaken { generation: String, time: String },
    /// The chosen generation is not the latest, or may not have the newest data, for this reason.
    GenerationInDoubt(String),
    /// A new cluster goes on without the data of `claim`, for this `reason`.
    VolumeNotRestored { claim: Claim, reason: String },
    /// The data of a claim or a directory is on its node.
    DataCopied(String),
    /// Staged data has not got its synchronous replica. The text says why, and what follows.
    NoStandby(String),
    /// An image is in the cluster.
    ImageCopied(String),
    /// After a failure, the claims with this label `selector` hold data for the next attempt.
    CopiesKept { selector: String },
    /// The objects that are about to be deleted are in this file.
    ObjectsSaved(PathBuf),
    /// The former contents of `directory` are in the path `kept`.
    ContentsKept { directory: String, kept: String },
    /// This process's working directory, which was `former`, has moved with the contents in `kept`.
    WorkingDirectoryMoved { former: PathBuf, kept: String },
    /// The saved `address` is taken, so `service` gets another.
    AddressReassigned { service: Key, address: String },
    /// The server has refused an object on which no other depends.
    ObjectRefused(anyhow::Error),
    /// The former volume of `claim` stays in a `place`, with its `data` in this state.
    VolumeKept { claim: Key, data: KeptData, place: KeptPlace },
    /// An undelete has created this namespace.
    NamespaceCreated(String),
    /// The `class` of an undeleted volume makes no local volumes now, so its claim gets another `instead`.
    ClassMissing { class: String, instead: &'static str },

    /// The drill of `app` leaves out some `data`, which is excluded from backups.
    DataExcluded { app: String, data: String },
    /// The drill of `app` does not start a `workload` that was stopped.
    WorkloadStopped { app: String, workload: String },
    /// There is a `warning` about the saved data of `app`.
    DataInDoubt { app: String, warning: String },
    /// A `generation` of `app` is being restored into a scratch `namespace` on a `node`.
    CopyPlaced { app: String, generation: String, namespace: String, node: String },
    /// The end of the `log` of a `container` of a `pod` that has not started. It may hold secrets.
    PodLog { pod: String, container: String, log: String },
    /// The end of the output of a failed check. It may hold secrets.
    CheckOutput(String),
    /// The drill after a schedule's run has failed to start.
    DrillNotStarted(anyhow::Error),
    /// A drill has failed to remove its own copy.
    CopyNotRemoved(anyhow::Error),
    /// The scratch namespace of a killed drill is being removed.
    RemovingAbandoned(String),
    /// A drill goes on although that has failed.
    AbandonedNotRemoved(anyhow::Error),
}

/// The state of the data in a replaced volume.
#[derive(Debug, PartialEq, Eq)]
pub enum KeptData {
    /// It is still there.
    Intact,
    /// Its node cannot read it.
    Damaged,
    /// It has left the cluster with this node.
    Departed(String),
}

/// The object that holds a replaced volume.
#[derive(Debug)]
pub enum KeptPlace {
    /// The claim with this name.
    Claim(String),
    /// Only its PersistentVolume, since the creation of a claim has failed.
    Volume(Key, anyhow::Error),
}

/// A step under way. Dropping it reports its end.
#[must_use]
pub(crate) struct Step<'a>(&'a Reporter);

impl Reporter {
    /// Creates a reporter that calls `receive`.
    pub fn new(receive: impl Fn(Report) + Send + Sync + 'static) -> Self {
        Self(Arc::new(receive))
    }

    /// Reports that something has happened.
    pub fn notice(&self, notice: Notice) {
        (self.0)(Report::Notice(notice));
    }

    pub(crate) fn begin(&self, activity: Activity) -> Step<'_> {
        (self.0)(Report::Began(activity));
        Step(self)
    }

    /// Reports `work` as a step that copies an archive of this size, and counts its bytes.
    pub fn copying<T>(&self, activity: Activity, size: Size, work: impl FnOnce(&Meter) -> T) -> T {
        let meter = Meter::default();
        meter.expect(size);
        (self.0)(Report::BeganCopy(activity, meter.clone()));
        let _step = Step(self);
        work(&meter)
    }

    /// Reports `work` as a step.
    pub(crate) fn during<T>(&self, activity: Activity, work: impl FnOnce() -> T) -> T {
        let _step = self.begin(activity);
        work()
    }
}

impl Step<'_> {
    pub(crate) fn advance(&self, progress: Progress) {
        (self.0.0)(Report::Advanced(progress));
    }
}

impl Drop for Step<'_> {
    fn drop(&mut self) {
        (self.0.0)(Report::Ended);
    }
}
