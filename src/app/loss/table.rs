//! The table of the operations that give up data or ask.

use Asks::{Always, IfAny, IfPermanent};
use Unattended::{GoesOn, GoesOnIfCaptured, Refuses};

/// One row of the table.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The commands that do it, without `agent`. Each has `--yes`.
    pub commands: &'static [&'static str],
    /// The web UI's actions that do it, as their paths after `/act/`.
    pub actions: &'static [&'static str],
    /// What it may give up, for the manual.
    pub gives_up: &'static str,
    /// The way back, for the manual.
    pub way_back: &'static str,
    /// When it asks at a terminal.
    pub asks: Asks,
    /// The question.
    pub question: &'static str,
    /// What it does instead of asking, without a terminal. Scripts rely on it, so it never changes.
    pub unattended: Unattended,
}

/// The plans for which an operation asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// Those with a loss that cannot be undone.
    IfPermanent,
    /// Those with any loss.
    IfAny,
    /// All.
    Always,
}

/// The behaviour of a command whose standard input is no terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unattended {
    /// It goes on.
    GoesOn,
    /// It goes on, and also if only standard error is no terminal. This suits a question that a command gains, since a
    /// script that captures the output would wait at a question that nobody sees.
    GoesOnIfCaptured,
    /// It fails with this message.
    Refuses(&'static str),
}

const GO_AHEAD: &str = "Go ahead?";
const NEEDS_YES: Unattended = Refuses("nothing was changed: pass --yes to go ahead without a terminal");

impl Operation {
    /// Returns the operation that the web UI's `action` is, unless it gives up nothing.
    pub fn of_action(action: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.rule().actions.contains(&action))
    }
}

/// Declares [`Operation`] and its rows together, so that none is missing from [`Operation::ALL`].
macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $value:expr,)* })*) => {
        /// Something that a user can do, and that gives up data or asks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($(#[$doc])* $name,)*
        }

        impl Operation {
            /// All operations, in the manual's order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the operation's row.
            pub fn rule(self) -> Rule {
                match self {
                    $(Self::$name => Rule { $($field: $value),* },)*
                }
            }
        }
    };
}

operations! {
    /// Applies a Compose project.
    ComposeUp {
        commands: &["compose up", "compose run"],
        actions: &["deploy"],
        gives_up: "the writes since an update, if it takes a watched image back; files that were entered in the browser; \
                   the use of a volume that a service no longer mounts; the anonymous volumes of replicas that go",
        way_back: "none for the writes, which are set aside, the files or the anonymous volumes; the unmounted \
                   volume stays",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOn,
    }
    /// Removes containers, and gives up nothing for good but the anonymous volumes of replicas.
    ReplaceReplicas {
        commands: &["compose up", "compose run", "compose restart", "compose start", "compose stop"],
        actions: &[],
        gives_up: "the anonymous volumes of a scaled service's replicas, if nothing else goes for good",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Runs a command on a service's data, in an image that the service is not held to.
    RunOtherImage {
        commands: &["compose run"],
        actions: &[],
        gives_up: "the data as it is, if another image than the service is held to may change it without a checkpoint",
        way_back: "none, apart from a backup",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Removes a Compose project or some of its services.
    ComposeDown {
        commands: &["compose down"],
        actions: &["delete"],
        gives_up: "the anonymous volumes of replicas; with `-v`, the other volumes too",
        way_back: "`volume undelete APP` while those are in the trash; none without a trash, nor for the replicas'",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// A [`Self::ComposeDown`] that also deletes the only copy of the project's files.
    DiscardFiles {
        commands: &["compose down"],
        actions: &["delete"],
        gives_up: "files and variables that were entered in the browser, if no volume stays or goes to the trash",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOn,
    }
    /// Hands a Compose project back to Docker.
    Eject {
        commands: &["compose eject"],
        actions: &[],
        gives_up: "the cluster's copies of the volumes; the containers' logs and files outside volumes; an old container \
                   of Docker's that Compose cannot use",
        way_back: "`compose up --adopt`, or `volume undelete APP` while the copies are in the trash; none for the rest",
        asks: Always,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Restarts workloads.
    ComposeRestart {
        commands: &["compose restart"],
        actions: &["restart", "app/restart"],
        gives_up: "the writes since an update that has not become ready; the anonymous volumes of replicas",
        way_back: "none; the writes are set aside",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOn,
    }
    /// Stops waiting for containers to end.
    Abandon {
        commands: &["compose abandon"],
        actions: &[],
        gives_up: "the certainty that a container has ended, so two may write to the same share or service",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Starts to follow a repository.
    SyncAdd {
        commands: &["sync add"],
        actions: &[],
        gives_up: "nothing, but a project that Docker itself runs would start again with empty volumes",
        way_back: "",
        asks: Always,
        question: "Deploy the repository's apps now?",
        unattended: GoesOn,
    }
    /// Applies a commit that waits for consent.
    SyncApprove {
        commands: &["sync approve"],
        actions: &[],
        gives_up: "what the waiting commit gives up: writes, the use of a volume, or the values of variables",
        way_back: "as the question says",
        asks: Always,
        question: "Apply this?",
        unattended: Refuses("nothing was approved: pass --yes to consent without a terminal"),
    }
    /// Stops following a repository.
    SyncRemove {
        commands: &["sync remove"],
        actions: &[],
        gives_up: "the source's settings, credentials and variables, and its record of renamed directories",
        way_back: "`sync add`; none for the variables, nor for that record, so an app could then start empty",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Replaces or removes variables or files of a source.
    SyncVariables {
        commands: &["sync variables set", "sync variables unset"],
        actions: &["source-variables"],
        gives_up: "the values and files that it replaces or removes",
        way_back: "none, unless you still have them",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Scales a workload, or stops an app.
    Scale {
        commands: &[],
        actions: &["scale", "app/stop"],
        gives_up: "when it stops or scales down a service, the anonymous volumes of its replicas; for a StatefulSet with \
                   `whenScaled: Delete`, the claims of those pods",
        way_back: "none, apart from the trash",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Evicts a node's pods.
    Drain {
        commands: &[],
        actions: &["drain"],
        gives_up: "when a drain is forced, `emptyDir` volumes and the pods that nothing creates again",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Uploads a file in the browser.
    Upload {
        commands: &[],
        actions: &["file/upload"],
        gives_up: "the file that an upload replaces",
        way_back: "none, apart from a backup",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Removes pushed images.
    ImageRemove {
        commands: &["image rm"],
        actions: &[],
        gives_up: "the cluster's copies of a pushed image",
        way_back: "none, unless you still have the image to push",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Gives an app replicas and a floating address.
    Protect {
        commands: &["protect"],
        actions: &["app/protect"],
        gives_up: "the anonymous volumes of replicas whose folder becomes a volume; the folder itself stays",
        way_back: "none",
        asks: Always,
        question: GO_AHEAD,
        unattended: Refuses("nothing was changed: pass --yes to go on"),
    }
    /// Moves an app to another node.
    Move {
        commands: &["move"],
        actions: &["app/move", "app/cancel-move"],
        gives_up: "the anonymous volumes of replicas; a checkpoint that does not reach the other node",
        way_back: "none",
        asks: Always,
        question: GO_AHEAD,
        unattended: Refuses("nothing was changed; pass --yes to go ahead"),
    }
    /// Continues apps from their replicas.
    Failover {
        commands: &["failover"],
        actions: &["app/failover"],
        gives_up: "the writes since each replica was last updated",
        way_back: "none; they are set aside if the node comes back",
        asks: Always,
        question: GO_AHEAD,
        unattended: Refuses("nothing was changed; pass --yes to go ahead"),
    }
    /// Promotes the replica of one volume.
    Promote {
        commands: &["volume promote"],
        actions: &[],
        gives_up: "the writes since the replica was last updated",
        way_back: "none; they are set aside if the node comes back",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Lets a synchronous volume go on without its replica and without a quorum.
    GoAlone {
        commands: &["volume go-alone"],
        actions: &[],
        gives_up: "all later writes, if the other nodes promote the replica",
        way_back: "none; they are set aside",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Repairs the file system of a synchronous volume.
    Repair {
        commands: &["volume repair"],
        actions: &[],
        gives_up: "the files that `e2fsck` cannot save, and the replica's version of them",
        way_back: "the damaged volume is set aside, except with `--no-copy`; none for the replica",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Brings deleted volumes back.
    Undelete {
        commands: &["volume undelete"],
        actions: &["undelete"],
        gives_up: "the volumes that are in the way",
        way_back: "`volume undelete` again, since they are set aside",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Deletes volumes that nothing uses.
    RemoveVolume {
        commands: &["volume rm"],
        actions: &[],
        gives_up: "the volumes",
        way_back: "`volume undelete APP` while they are in the trash; none without a trash",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Erases deleted volumes or kept data.
    Purge {
        commands: &["volume purge"],
        actions: &["purge"],
        gives_up: "deleted volumes, or data that was set aside",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Returns workloads to their previous version, or ends their watch period.
    Rollback {
        commands: &["rollback"],
        actions: &["rollback-spec", "rollback-data", "rollback-keep", "rollback-retry"],
        gives_up: "with `--with-data`, the writes since the update; the anonymous volumes of replicas",
        way_back: "none; the writes are set aside",
        asks: Always,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Reverts one change of an object.
    Undo {
        commands: &["undo"],
        actions: &["undo"],
        gives_up: "the writes since an update, if it takes a watched image back",
        way_back: "none; the writes are set aside",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOn,
    }
    /// An [`Self::Undo`] that brings back a version that has failed.
    UndoToFailed {
        commands: &["undo"],
        actions: &[],
        gives_up: "the same, if it brings back a version that has failed",
        way_back: "the same",
        asks: Always,
        question: "Bring that version back?",
        unattended: GoesOn,
    }
    /// Restores into the running cluster.
    Restore {
        commands: &["restore"],
        actions: &["restore"],
        gives_up: "the writes since the backup, and the present version of objects",
        way_back: "`volume undelete HANDLE` for each volume and host path; `undo` or a saved file for objects",
        asks: IfAny,
        question: "Change the existing objects?",
        unattended: Refuses("this would change existing objects: pass --yes to do so"),
    }
    /// A [`Self::Restore`] whose plan has warnings.
    RestoreDespiteWarnings {
        commands: &["restore"],
        actions: &[],
        gives_up: "the same, if its plan has warnings",
        way_back: "the same",
        asks: Always,
        question: "Restore despite the warnings?",
        unattended: Refuses("nothing was changed: pass --yes to accept the warnings"),
    }
    /// A [`Self::Restore`] that changes nothing that exists, but needs the room of deleted volumes.
    RestoreOverTrash {
        commands: &["restore"],
        actions: &[],
        gives_up: "deleted volumes, if a disk lacks the room for the data",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// A [`Self::Restore`] that a node carries out for a machine with a kubeconfig.
    RestoreRemotely {
        commands: &["restore"],
        actions: &[],
        gives_up: "the same, through a kubeconfig",
        way_back: "the same",
        asks: Always,
        question: GO_AHEAD,
        unattended: NEEDS_YES,
    }
    /// Restores one file or folder of a running app.
    RestorePath {
        commands: &["restore"],
        actions: &["file/restore"],
        gives_up: "with `--path`, the present file or folder",
        way_back: "it is kept beside the restored one",
        asks: IfAny,
        question: "Replace it?",
        unattended: Refuses("this would replace what is there: pass --yes to do so"),
    }
    /// Creates a new cluster from a repository.
    RestoreCluster {
        commands: &["restore"],
        actions: &[],
        gives_up: "for a new cluster, the writes to this machine's host paths since the backup",
        way_back: "none; they are set aside",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Writes a backup to a file or a directory.
    Backup {
        commands: &["backup"],
        actions: &[],
        gives_up: "the earlier backup in that file or directory",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Creates or changes a backup schedule.
    Schedule {
        commands: &["backup schedule"],
        actions: &[],
        gives_up: "at its next run, the backups that a new `--keep` does not keep",
        way_back: "none after that run",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Removes a backup schedule.
    Unschedule {
        commands: &["backup unschedule"],
        actions: &[],
        gives_up: "with `--discard-password`, the only known key to the repository",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Removes a node from the cluster.
    RemoveNode {
        commands: &["remove", "leave"],
        actions: &[],
        gives_up: "the data of which that node has the only copy, its trash and kept data, and the \
                   writes that its replicas lack. `--lost` implies `--yes`",
        way_back: "none; it stays on that machine's disk",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Removes the agent from a machine.
    Uninstall {
        commands: &["uninstall"],
        actions: &[],
        gives_up: "on the last machine, the cluster; with `--delete-volumes`, its volumes",
        way_back: "none, apart from a backup",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
    /// Makes one node the only voter.
    Recover {
        commands: &["recover"],
        actions: &[],
        gives_up: "the decisions of the other voters that never reached this node",
        way_back: "none",
        asks: IfPermanent,
        question: GO_AHEAD,
        unattended: GoesOnIfCaptured,
    }
}
