//! The commands and actions that give up no data, and so have no row in the table.
//!
//! As with Docker, these do not count as data: files that a container writes outside its volumes, a setting that the
//! user changes, and a file that the user names as the destination of a copy or of a report. An update of images
//! does early what its policy would, and only names the anonymous volumes of the replicas that it replaces.

/// The commands, without `agent`.
pub const HARMLESS_COMMANDS: &[&str] = &[
    // They only read.
    "access ls",
    "apps",
    "backup ls",
    "backup password",
    "backup verify",
    "completions",
    "compose ca",
    "compose config",
    "compose convert",
    "compose logs",
    "compose ls",
    "compose ps",
    "compose stats",
    "doctor",
    "files",
    "history",
    "image ls",
    "kubeconfig",
    "logs",
    "notify",
    "notify show",
    "settings ls",
    "status",
    "sync diff",
    "sync status",
    "sync variables ls",
    "sync webhook",
    "updates",
    "version",
    "volume df",
    "volume ls",
    "what-if apply",
    "what-if drain",
    "what-if lose",
    "what-if scale",
    "why",
    // They change settings, credentials or the cluster's members and build.
    "access revoke",
    "access rotate",
    "access turn",
    "compose acknowledge",
    "grant",
    "install",
    "join",
    "notify off",
    "notify set",
    "notify test",
    "pace",
    "settings set",
    "settings unset",
    "sync key",
    "token create",
    "ui",
    "up",
    "upgrade",
    "volume acknowledge",
    // They act like Docker's commands, and delete no volume.
    "compose build",
    "compose cp",
    "compose exec",
    "compose pull",
    "image push",
    // A commit that would give up data waits for `sync approve`.
    "sync now",
    "sync pause",
    "sync resume",
    "sync retry",
    "sync set",
    // It gives up only the old value of a setting that the user names, and needs `--replace` for that.
    "compose provide",
    // They do early what a policy would do by itself: the workload's for rollbacks, or the schedule's `--keep`.
    "backup run",
    "updates apply",
    "updates check",
    // It keeps each file that it replaces under another name.
    "compose save",
    // It removes only its own copy.
    "backup drill",
    // Hidden: the agent or a packager runs them.
    "backup-runner",
    "deploy-runner",
    "feature-level",
    "manual",
    "traffic",
    "volume-helper",
    "warden",
];

/// The web UI's actions, as their paths after `/act/`.
pub const HARMLESS_ACTIONS: &[&str] = &[
    "app/start",
    "backup",
    "check-apps",
    "check-updates",
    "cordon",
    "file/save",
    "join-token",
    "tie-breaker",
    "uncordon",
    "update",
    "update-app",
];
