//! The labels of containers in Docker.

use super::fates::OUT_OF_REACH;

declare! {
    /// The cluster and node that own a container. Also the annotation of a worker's log of grants with its name.
    NODE = "skein.dev/node": OUT_OF_REACH,
    /// The adopted Compose project for which a container, never started, holds a name.
    GUARD = "skein.dev/guard": OUT_OF_REACH,
    /// The node whose agent looks after such a container. It is empty on a machine that is no node.
    GUARD_NODE = "skein.dev/guard-node": OUT_OF_REACH,
    /// `container` or `sandbox`.
    TYPE = "skein.dev/type": OUT_OF_REACH,
    /// The number of a container's or sandbox's attempt.
    ATTEMPT = "skein.dev/attempt": OUT_OF_REACH,
    /// The hash of a container's or sandbox's spec.
    HASH = "skein.dev/hash": OUT_OF_REACH,
    /// The pod's address, on a sandbox.
    ADDRESS = "skein.dev/address": OUT_OF_REACH,
    /// The handler of the pod's RuntimeClass, on a sandbox.
    RUNTIME = "skein.dev/runtime": OUT_OF_REACH,
    /// The image as the pod names it, on a container. Docker may know it only under a mirror's name.
    IMAGE = "skein.dev/image": OUT_OF_REACH,
    /// The name that the pod has chosen for a container.
    NAME = "skein.dev/name": OUT_OF_REACH,
    /// A container's devices, comma-separated.
    DEVICES = "skein.dev/devices": OUT_OF_REACH,
    /// The IDs of a container's devices from plugins, as a JSON object by resource.
    PLUGIN_DEVICES = "skein.dev/plugin-devices": OUT_OF_REACH,
    /// Set on a container whose log tail is the fallback for its termination message.
    MESSAGE_FROM_LOG = "skein.dev/message-from-log": OUT_OF_REACH,
    /// The termination message path, on a container.
    TERMINATION_MESSAGE_PATH = "skein.dev/termination-message-path": OUT_OF_REACH,
    /// The label of a Docker container with the workload that its log belongs to, as a JSON object.
    LOG_OWNER = "skein.dev/log-owner": OUT_OF_REACH,
}
