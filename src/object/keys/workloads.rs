//! The keys of workloads and their pods.

use super::fates::{DERIVED, ESSENTIAL, ORIGINAL_ONLY, OUT_OF_REACH, SETTING, STATE};

declare! {
    /// The pod annotation with the container options. A drill keeps those that it knows to be harmless.
    CONTAINERS = "skein.dev/containers": SETTING,
    /// The pod annotation that asks for Docker's behaviour, such as a lasting host name.
    DOCKER = "skein.dev/docker": ESSENTIAL,
    /// The pod annotation with each container's name and labels in Docker. Tools that read Docker's socket would take a
    /// copy for the original.
    DOCKER_METADATA = "skein.dev/docker-metadata": ORIGINAL_ONLY,
    /// Annotation that selects a workload's behavior during a network partition: `hold` or `run`.
    PARTITION = "skein.dev/partition": SETTING,
    /// Opt-out annotation. With the value `false` on a pod, its Deployment or its namespace, the pod is not moved. On a
    /// Node, no pods are moved to it.
    REBALANCE = "skein.dev/rebalance": SETTING,
    /// Marks an object, or all objects of a namespace, as locks. `"false"` opts out, and any other value marks.
    LOCK = "skein.dev/lock": SETTING,
    /// The key of the toleration that lets a privileged pod run on workers.
    WORKER = "skein.dev/worker": SETTING,
    /// Annotation holding the replica count of a workload before it was scaled to zero.
    REPLICAS_AWAKE = "skein.dev/replicas-awake": SETTING,
    /// The annotation with the time until which a workload that scales to zero stays awake.
    AWAKE_UNTIL = "skein.dev/awake-until": STATE,
    /// Annotation with the time since which the pod's Node is missing. Stored on the pod to survive restarts and leader
    /// changes.
    NODE_MISSING_SINCE = "skein.dev/node-missing-since": STATE,
    /// Annotation on a Namespace whose deletion no longer waits for its contents.
    FINALIZED = "skein.dev/finalized": STATE,
    /// The annotation of a static pod, which no admission has judged.
    FILE = "skein.dev/file": DERIVED,
    /// Immutable annotation that holds a replica's index.
    SLOT = "skein.dev/slot": OUT_OF_REACH,
    /// Immutable annotation that holds the uid of the workload to which a replica's index belongs: its Deployment, or
    /// its ReplicaSet if that has no Deployment.
    SLOT_OF = "skein.dev/slot-of": OUT_OF_REACH,
    /// Annotation of a Compose service's pod. Each new value has its node start the exited containers at once.
    START_REQUESTED = "skein.dev/start-requested": OUT_OF_REACH,
    /// Annotation on pods created by a caretaker.
    MADE_BY_CARETAKER = "skein.dev/made-by-caretaker": OUT_OF_REACH,
    /// The annotation of a DaemonSet's pod with the number of consecutive pods that terminated on the node before it.
    DAEMON_FAILURES = "skein.dev/daemon-failures": OUT_OF_REACH,
    /// Label that sets the level for namespaces that do not enforce one themselves.
    DEFAULT_POD_SECURITY = "skein.dev/default-pod-security": SETTING,
    /// The annotation with the uids of the deleted workloads whose logs this one has taken over, comma-separated.
    REPLACES = "skein.dev/replaces": STATE,
}
