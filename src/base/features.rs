//! Feature levels: version negotiation between the members of a cluster.
//!
//! Every build has a level, which is raised whenever the build can write or send something that older builds would not
//! understand. Each member advertises its level. The leader raises the cluster's level, stored in a quorum register, to
//! the minimum over all members, and never lowers it. A feature may be used only once the cluster has reached its
//! level. A build below the cluster's level is rejected, because it could not read the existing state.
//!
//! | level | introduces |
//! |---|---|
//! | 1 | everything up to multi-node clusters; these builds advertise no level |
//! | 2 | no feature; these builds know about levels and advertise their own |
//! | 3 | [`Feature::Epochs`], [`Feature::Watermark`], [`Feature::Caretakers`] |
//! | 4 | [`Feature::FiveVoters`], [`Feature::Generations`], [`Feature::Leases`], [`Feature::RunLeases`] |
//! | 5 | [`Feature::ServiceAccounts`]; kinds beyond the first twelve: `Kind::since` |
//! | 6 | the `APIService` kind |
//! | 7 | [`Feature::Guard`] |
//! | 8 | [`Feature::RemovalDigests`] to [`Feature::JoinProofs`] |
//! | 9 | [`Feature::Kubernetes137`], [`Feature::Updates`], [`Feature::DeferredSandboxes`] |
//! | 10 | [`Feature::Grants`], [`Feature::ConditionalWrites`], [`Feature::Relocation`] |
//! | 11 | [`Feature::ReplicaImages`], [`Feature::SigningTokens`], [`Feature::SavedBlocks`], [`Feature::EndedLogs`], [`Feature::OtherWriters`], [`Feature::ImageSurveys`], [`Feature::Browsing`], [`Feature::SourceVariables`], [`Feature::TieBreaker`], [`Feature::Rehearsals`], [`Feature::BlockCopies`], [`Feature::StartRequests`]; records of deleted projects and of kept data, which older builds ignore |
//!
//! Level 10 is released (0.3.0, commit 8bae825e), so nothing may be added to it: a new format takes level 11.

/// This build's level.
pub const LEVEL: u32 = 11;
/// The level assumed for builds that do not advertise one.
pub const FIRST_LEVEL: u32 = 1;
/// Key of the quorum register that holds the cluster's level as a decimal string.
pub const REGISTER: &str = "features/level";

/// A capability that is gated on the cluster's feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// History compaction: records that belong to a document's later epochs.
    Epochs,
    /// The GC watermark and tombstone garbage collection.
    Watermark,
    /// Caretaker decisions: a partition without a leader writes to registers of its own.
    Caretakers,
    /// Five voters. A leader running an older build would demote two of them.
    FiveVoters,
    /// Cluster generations, started by an operator after most voters are permanently lost.
    Generations,
    /// Leases stored in quorum registers, and deletion of registers.
    Leases,
    /// Run-leases, which pods that must never run twice need in order to start.
    RunLeases,
    /// Pods with service account tokens in their volumes, which an older kubelet does not mount.
    ServiceAccounts,
    /// Member roles and removals, encrypted Secrets, certificate revocation, CA replacement and the slow probe rate.
    Guard,
    /// Removals that name the accepted records of the removed member by digest.
    RemovalDigests,
    /// Keys of Secrets that the leader sends to workers, outside the quorum registers.
    KeyGrants,
    /// Encrypted Secret values that are padded, and encrypted annotations.
    PaddedSecrets,
    /// A register state of up to 5 MiB, in which volume bindings have a budget of their own.
    VolumeBindings,
    /// Cluster-wide settings that are stored in the cluster.
    ClusterSettings,
    /// Join tokens that are proved by a signature and can be bound to a node.
    JoinProofs,
    /// The kinds and fields of Kubernetes 1.37, and the API features that need every member to know them.
    Kubernetes137,
    /// Rollbacks, image updates, the volume trash and scheduled backups.
    Updates,
    /// Pods that run without a pause container, which an older build would restart after a rollback.
    DeferredSandboxes,
    /// Grants for hosts, ports and backup hooks, host programs' ports and kept data on Nodes, and hidden variables in
    /// probes and hooks.
    Grants,
    /// Conditional writes that the leader decides, and locks that are not granted without one.
    ConditionalWrites,
    /// Requests to move or fail over a whole app, which the leader carries out.
    Relocation,
    /// Reports of whether the node of a replica has its pods' images. An older leader refuses a worker's.
    ReplicaImages,
    /// The signing token of a git source's webhook, with which an older build could not read the source.
    SigningTokens,
    /// Synchronous replicas that save the blocks which a comparison overwrites.
    SavedBlocks,
    /// Nodes that answer for the logs of their ended containers. An older one closes the call.
    EndedLogs,
    /// Reports of containers outside the cluster that can write to host paths. An older leader refuses a worker's.
    OtherWriters,
    /// Checks of the images of Compose services that follow none. An older leader would not answer.
    ImageSurveys,
    /// Nodes that list, read and write the files of their volumes. An older one closes the call.
    Browsing,
    /// The variables of a git source, with which an older build could not read it.
    SourceVariables,
    /// Two voters with a tie-breaker. An older voter would drop it from the configuration without disarming it.
    TieBreaker,
    /// The records of rehearsals, which an older build's restore would take for an app's Secrets.
    Rehearsals,
    /// Checkpoints that are volume files, and seeds of synchronous replicas. An older node closes the call.
    BlockCopies,
    /// Requests to start a pod's exited containers again, which an older node ignores.
    StartRequests,
}

impl Feature {
    /// Returns the level that introduced this feature.
    pub fn level(self) -> u32 {
        match self {
            Self::Epochs | Self::Watermark | Self::Caretakers => 3,
            Self::FiveVoters | Self::Generations | Self::Leases | Self::RunLeases => 4,
            Self::ServiceAccounts => 5,
            Self::Guard => 7,
            Self::RemovalDigests
            | Self::KeyGrants
            | Self::PaddedSecrets
            | Self::VolumeBindings
            | Self::ClusterSettings
            | Self::JoinProofs => 8,
            Self::Kubernetes137 | Self::Updates | Self::DeferredSandboxes => 9,
            Self::Grants | Self::ConditionalWrites | Self::Relocation => 10,
            Self::ReplicaImages
            | Self::SigningTokens
            | Self::SavedBlocks
            | Self::EndedLogs
            | Self::OtherWriters
            | Self::Browsing
            | Self::SourceVariables
            | Self::TieBreaker
            | Self::Rehearsals
            | Self::BlockCopies
            | Self::StartRequests
            | Self::ImageSurveys => 11,
        }
    }

    /// Returns whether this feature may be used in a cluster at level `cluster`.
    pub fn is_enabled(self, cluster: u32) -> bool {
        cluster >= self.level()
    }
}

/// Decodes the cluster's level from the value of [`REGISTER`]. Returns `FIRST_LEVEL` if the value is missing or
/// invalid.
pub fn decode_level(register: Option<&[u8]>) -> u32 {
    register.and_then(|value| std::str::from_utf8(value).ok()?.parse().ok()).unwrap_or(FIRST_LEVEL)
}

/// Encodes a level as the value of [`REGISTER`].
pub fn encode_level(level: u32) -> Vec<u8> {
    level.to_string().into_bytes()
}

/// Returns the error message for an agent whose level is below the cluster's.
pub fn too_old_message(agent: u32, cluster: u32) -> String {
    format!("its feature level is {agent}, below the cluster's {cluster}: use a newer version of the agent")
}
