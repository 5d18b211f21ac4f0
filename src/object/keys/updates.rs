//! The keys of rollbacks, image updates, reloads and git sources.

use super::fates::{DERIVED, IDENTITY, ORIGINAL_ONLY, OUT_OF_REACH, SETTING, STATE};

declare! {
    /// `true`, `spec` or `false` on a workload. `false` on a claim leaves its data out.
    ROLLBACK = "skein.dev/rollback": SETTING,
    /// The time for which a new version must be ready before it counts as good.
    ROLLBACK_WATCH = "skein.dev/rollback-watch": SETTING,
    /// The time that a rollout may go without progress.
    ROLLBACK_DEADLINE = "skein.dev/rollback-deadline": SETTING,
    /// `true` leaves a failed template in the spec and reports its rollout as failed.
    ROLLBACK_STRICT = "skein.dev/rollback-strict": SETTING,
    /// Any new value allows a failed template again.
    ROLLBACK_RETRY = "skein.dev/rollback-retry": SETTING,
    /// Comma-separated claims that roll back with the workload although other pods use them.
    ROLLBACK_CLAIMS = "skein.dev/rollback-claims": IDENTITY,
    /// `true` or `false` on a workload: whether it is a database that rolls back with the workloads that wait for it.
    DATABASE = "skein.dev/database": SETTING,
    /// The name of the group of a workload or a Job, within its namespace. An empty name means none.
    ROLLBACK_GROUP = "skein.dev/rollback-group": IDENTITY,
    /// The annotation of a workload that requests a rollback by hand.
    ROLLBACK_REQUEST = "skein.dev/rollback-request": STATE,
    /// Annotation of a workload whose update has also changed files that its old version mounts, with the Unix time of
    /// that update. After a failure no pod is created until its author has put the files back and removed it.
    ROLLBACK_FILES_CHANGED = "skein.dev/rollback-files-changed": SETTING,
    /// The annotation of a Lease with a workload's rollback record.
    ROLLBACK_RECORD = "skein.dev/rollback-record": OUT_OF_REACH,
    /// The label of a rollback record's Lease with the workload's namespace.
    ROLLBACK_NAMESPACE = "skein.dev/rollback-namespace": OUT_OF_REACH,
    /// The label of a rollback record's Lease with the workload's namespace, while an update is in progress or held.
    ROLLBACK_ACTIVE = "skein.dev/rollback-active": OUT_OF_REACH,
    /// The annotation of the new pods that are held to their images, with the image that each container ran.
    RAN_IMAGES = "skein.dev/ran-images": OUT_OF_REACH,
    /// The annotation of a watched version's pods, whose termination messages then hold their last log lines. If it
    /// names a container, the kubelet also reports that container's lines as an Event once the pod has stopped.
    REPORT_LOG = "skein.dev/report-log": OUT_OF_REACH,
    /// The type of the pod condition that says whether its node has the images of the next version.
    NEXT_IMAGES_PULLED = "skein.dev/NextImagesPulled": OUT_OF_REACH,
    /// The type of the pod condition whose message has the digests of the pod's images, by Docker's ID.
    IMAGES_IDENTIFIED = "skein.dev/ImagesIdentified": OUT_OF_REACH,
    /// The annotation that says what to follow: `digest`, a range of versions, or `off`.
    UPDATE = "skein.dev/update": SETTING,
    /// The prefix of the annotations that give [`UPDATE`] for one container.
    UPDATE_PREFIX = "update.skein.dev/": SETTING,
    /// The annotation of a workload with the time between two checks for a new image.
    UPDATE_INTERVAL = "skein.dev/update-interval": SETTING,
    /// The annotation of a workload with the age that a release must have before it is taken.
    UPDATE_MIN_AGE = "skein.dev/update-min-age": SETTING,
    /// The annotation of a workload that says whether a new image is applied or only reported.
    UPDATE_MODE = "skein.dev/update-mode": SETTING,
    /// The annotation of a workload with the times at which a new image may be applied.
    UPDATE_WINDOW = "skein.dev/update-window": SETTING,
    /// The pod template's annotation that lists the chosen releases.
    IMAGES = "skein.dev/images": SETTING,
    /// The annotation that asks for a switch now. It lists digests, so the user gets the releases that they saw.
    UPDATE_APPLY = "skein.dev/update-apply": STATE,
    /// The annotation that asks for a check now. Workloads with the same value share the registry's answers.
    UPDATE_CHECK = "skein.dev/update-check": STATE,
    /// The annotation of a workload with the result of its last check for new images.
    UPDATE_STATUS = "skein.dev/update-status": STATE,
    /// The annotation that asks for a check of the Compose services that follow no image.
    IMAGE_CHECK = "skein.dev/image-check": STATE,
    /// The annotation of a workload with the result of that check.
    IMAGE_SURVEY = "skein.dev/image-survey": STATE,
    /// The cluster's setting that has that check made daily.
    CHECK_UPDATES = "skein.dev/check-updates": SETTING,
    /// The label of the ConfigMaps in `kube-system` that list the pushed images.
    PUSHED_IMAGE = "skein.dev/pushed-image": OUT_OF_REACH,
    /// The label of a pushed image's entry with the hash of its name.
    IMAGE_NAME = "skein.dev/image-name": OUT_OF_REACH,
    /// The annotation that opts in with `true`. `false` also turns off Reloader's annotations.
    RELOAD = "skein.dev/reload": SETTING,
    /// The pod template annotation whose change restarts the pods.
    RELOADED = "skein.dev/reloaded": SETTING,
    /// The label and the type of the Secret that records what a workload's pods have loaded.
    RELOAD_RECORD = "skein.dev/reload-record": DERIVED,
    /// The annotation with the `SOURCE/APP` that may prune an object.
    SYNC_APP = "skein.dev/sync-app": ORIGINAL_ONLY,
    /// The pod annotation with a digest of the ConfigMaps and Secrets that git has given it.
    SYNC_FILES = "skein.dev/sync-files": SETTING,
    /// The annotation of a git source's records with the source's name.
    SYNC_SOURCE = "skein.dev/sync-source": OUT_OF_REACH,
    /// The annotation of an app's record with its namespace.
    SYNC_NAMESPACE = "skein.dev/sync-namespace": OUT_OF_REACH,
    /// The label of a git source's record that has a problem, and the annotation that describes it.
    SYNC_PROBLEM = "skein.dev/sync-problem": OUT_OF_REACH,
    /// The annotation of an app's record with the failed updates that a good commit has followed.
    SYNC_REPAIRED = "skein.dev/sync-repaired": OUT_OF_REACH,
    /// The annotation of a git source's Lease with the time of its last renewal.
    SYNC_RENEWED = "skein.dev/sync-renewed": OUT_OF_REACH,
    /// The annotation of a git source's Lease with its status.
    SYNC_STATUS = "skein.dev/sync-status": OUT_OF_REACH,
}
