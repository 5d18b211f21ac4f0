//! Every controller there is, a row each. All else in this room, and the node's queue of keys, goes by the rows.
//!
//! A new controller is a file with its `reconcile` and a row in [`ROWS`], under a name that it gets in [`Controller`]. Its row
//! says which objects are its keys, and what wakes them:
//!
//! - a key's own object always does ([`Keys`]);
//! - so does what that object owns, and what it may adopt ([`Owns`]);
//! - for all else that the reconcile reads there is a [`Watch`]: a function from a change to the keys that it concerns.
//!
//! What is read and not watched is missed: a key that nothing wakes is not looked at before the next leader takes office.

use skein_base::time::Now;
use skein_object::{Key, Kind, Note, Selector, kinds};
use skein_state::storage::snapshots;
use skein_state::store::{Change, Entry, Snapshot, WatchEvent};

use super::caretaker::Care;
use super::{
    Plan, api_service, claim, cluster_role, cron_job, custom_resources, daemon_set, deployment, disruption,
    ephemeral_volume, garbage, horizontal_pod_autoscaler, job, namespace, pod_garbage, priority_class, replica_set,
    replication_controller, resource_quota, service_account, service_account_token, stateful_set, storage_defaults,
    taint_eviction, volume, volume_snapshot, volumes,
};

/// Which controller a key belongs to. Of keys that are due at the same moment, those of the first controller here have the
/// first turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Controller {
    /// Rolls out pod templates by scaling ReplicaSets. Keys are Deployments.
    Deployment,
    /// Keeps as many pods as asked for. Keys are ReplicaSets.
    ReplicaSet,
    /// Gives pods names that they keep. Keys are StatefulSets.
    StatefulSet,
    /// Empties and removes what is being deleted. Keys are Namespaces.
    Namespace,
    /// Deletes dependants without an owner, and holds owners back for dependants. Keys are objects of any kind.
    Garbage,
    /// Tells whose names are taken, and empties what is being deleted. Keys are CustomResourceDefinitions.
    CustomResources,
    /// Gives every namespace its ServiceAccount `default`. Keys are Namespaces.
    ServiceAccount,
    /// Deletes pods that no kubelet will ever end. Keys are Pods.
    PodGarbage,
    /// Deletes pods that do not tolerate what their node was tainted with. Keys are Nodes.
    TaintEviction,
    /// Makes Jobs when their time has come. Keys are CronJobs.
    CronJob,
    /// Runs pods to completion. Keys are Jobs.
    Job,
    /// Keeps as many pods as asked for. Keys are ReplicationControllers.
    ReplicationController,
    /// Runs a pod on every node that it fits on. Keys are DaemonSets.
    DaemonSet,
    /// Says how many pods may be evicted. Keys are PodDisruptionBudgets.
    Disruption,
    /// Makes the roles and bindings that every cluster has, and puts roles together. Keys are ClusterRoles and
    /// ClusterRoleBindings.
    ClusterRole,
    /// Has tokens of ServiceAccounts signed. Keys are Secrets that wait for one.
    ServiceAccountToken,
    /// Makes the two that every cluster has. Keys are PriorityClasses.
    PriorityClass,
    /// Says how much there is of what is limited. Keys are ResourceQuotas.
    ResourceQuota,
    /// Scales workloads by their load. Keys are HorizontalPodAutoscalers.
    HorizontalPodAutoscaler,
    /// Says whether adapters of metrics are there. Keys are APIServices.
    ApiService,
    /// Binds and protects claims. Keys are PersistentVolumeClaims.
    Claim,
    /// Releases, moves and attaches volumes. Keys are PersistentVolumes, and their deeds.
    Volume,
    /// Makes the claims that are a pod's own. Keys are Pods.
    EphemeralVolume,
    /// Makes what storage comes with. Keys are the built-in StorageClass and the definitions of snapshots.
    StorageDefaults,
    /// Says why no node takes a snapshot. Keys are VolumeSnapshots.
    VolumeSnapshot,
}

impl Controller {
    /// Returns what there is to know of it.
    pub(super) fn row(self) -> &'static Row {
        ROWS.iter().find(|row| row.controller == self).expect("every controller has a row")
    }
}

/// Compares what is asked of the object at a key with what the view shows.
pub type Reconcile = fn(&Snapshot, &Key, Now) -> Plan;

/// Which objects are the keys of a controller. Each is looked at whenever everything is.
#[derive(Debug)]
pub enum Keys {
    /// Those of these kinds. A change of one wakes it.
    Of(&'static [&'static Kind]),
    /// The same, and some that are looked after even while they are not there: what is not there wakes nobody.
    Always(&'static [&'static Kind], fn() -> Vec<Key>),
    /// Those of any kind for which this is true. What the controller watches says which changes wake one.
    Any(fn(&Entry) -> bool),
}

impl Keys {
    /// Returns the kinds whose objects are all keys.
    pub fn kinds(&self) -> &'static [&'static Kind] {
        match *self {
            Self::Of(kinds) | Self::Always(kinds, _) => kinds,
            Self::Any(_) => &[],
        }
    }
}

/// What the objects at a controller's keys own, by owner references with `controller: true`. It wakes its owner whenever it comes,
/// changes or goes.
///
/// Pods do more, since whoever owns them counts those that run: when they come, end or go, and when their node does or gets other
/// taints, they wake the owner of their owner as well. So a Deployment need not watch the pods of its ReplicaSets.
#[derive(Debug)]
pub struct Owns {
    /// Of which kinds it is.
    pub kinds: &'static [&'static Kind],
    /// Reads which objects the one at a key adopts if nobody controls them.
    pub selector: fn(&Entry) -> Option<Selector>,
}

/// Something else that a reconcile reads: which of a controller's keys it wakes.
#[derive(Debug)]
pub struct Watch {
    /// Of which kind it is; `None`: of any.
    pub kind: Option<&'static Kind>,
    /// Names the keys whose plan may differ after an event, which the view shows already.
    pub wakes: fn(&WatchEvent, &Snapshot) -> Vec<Key>,
}

/// Words what the user is told at an object, for which a change was wanted that was refused, and why. `None` where upstream
/// says nothing either.
pub type Refused = fn(&Entry, &Change, &str) -> Option<Note>;

/// One controller.
#[derive(Debug)]
pub struct Row {
    /// Its name.
    pub controller: Controller,
    /// The ServiceAccount of `kube-system` in whose name it acts, for whoever is asked about what it does.
    pub account: &'static str,
    /// What it looks after.
    pub keys: Keys,
    /// What that owns.
    pub owns: Option<Owns>,
    /// What else it reads.
    pub watches: &'static [Watch],
    /// What it does.
    pub reconcile: Reconcile,
    /// What it says when it may not; `None`: nothing.
    pub refused: Option<Refused>,
    /// What is done of it where no leader is heard.
    pub caretaker: Care,
}

/// All controllers.
pub const ROWS: &[Row] = &[
    Row {
        controller: Controller::Deployment,
        account: "deployment-controller",
        keys: Keys::Of(&[&kinds::DEPLOYMENT]),
        owns: Some(Owns { kinds: &[&kinds::REPLICA_SET], selector: deployment::selector }),
        watches: &[],
        reconcile: deployment::reconcile,
        refused: Some(deployment::refused),
        caretaker: Care::Other(deployment::look_after),
    },
    Row {
        controller: Controller::ReplicaSet,
        account: "replicaset-controller",
        keys: Keys::Of(&[&kinds::REPLICA_SET]),
        owns: Some(Owns { kinds: &[&kinds::POD], selector: replica_set::selector }),
        watches: &[],
        reconcile: replica_set::reconcile,
        refused: Some(replica_set::refused),
        caretaker: Care::Other(replica_set::look_after),
    },
    Row {
        controller: Controller::StatefulSet,
        account: "statefulset-controller",
        keys: Keys::Of(&[&kinds::STATEFUL_SET]),
        owns: Some(Owns { kinds: &[&kinds::POD, &kinds::CONTROLLER_REVISION], selector: stateful_set::selector }),
        watches: &[
            Watch { kind: Some(&kinds::POD), wakes: stateful_set::heir_of_name },
            Watch { kind: Some(&kinds::PERSISTENT_VOLUME_CLAIM), wakes: stateful_set::sets_of_claim },
        ],
        reconcile: stateful_set::reconcile,
        refused: Some(stateful_set::refused),
        // Another side may have a pod of any name.
        caretaker: Care::Other(stateful_set::look_after),
    },
    Row {
        controller: Controller::Namespace,
        account: "namespace-controller",
        keys: Keys::Of(&[&kinds::NAMESPACE]),
        owns: None,
        watches: &[Watch { kind: None, wakes: namespace::home_of }],
        reconcile: namespace::reconcile,
        refused: None,
        caretaker: Care::Within(namespace::may_without_leader),
    },
    Row {
        controller: Controller::Garbage,
        account: "generic-garbage-collector",
        keys: Keys::Any(garbage::concerns),
        owns: None,
        watches: &[Watch { kind: None, wakes: garbage::relatives }],
        reconcile: garbage::reconcile,
        refused: None,
        caretaker: Care::Within(garbage::may_without_leader),
    },
    Row {
        controller: Controller::CustomResources,
        account: "custom-resources-controller",
        keys: Keys::Of(&[&kinds::CUSTOM_RESOURCE_DEFINITION]),
        owns: None,
        watches: &[
            Watch { kind: Some(&kinds::CUSTOM_RESOURCE_DEFINITION), wakes: custom_resources::rivals },
            Watch { kind: None, wakes: custom_resources::definition_above },
        ],
        reconcile: custom_resources::reconcile,
        refused: None,
        caretaker: Care::Within(custom_resources::may_without_leader),
    },
    Row {
        controller: Controller::ServiceAccount,
        account: "service-account-controller",
        keys: Keys::Of(&[&kinds::NAMESPACE]),
        owns: None,
        watches: &[Watch { kind: Some(&kinds::SERVICE_ACCOUNT), wakes: service_account::home_of }],
        reconcile: service_account::reconcile,
        refused: None,
        caretaker: Care::All,
    },
    Row {
        controller: Controller::PodGarbage,
        account: "pod-garbage-collector",
        keys: Keys::Of(&[&kinds::POD]),
        owns: None,
        watches: &[Watch { kind: Some(&kinds::NODE), wakes: pod_garbage::pods_of_node }],
        reconcile: pod_garbage::reconcile,
        refused: None,
        // Their node may be on another side.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::TaintEviction,
        account: "taint-eviction-controller",
        keys: Keys::Of(&[&kinds::NODE]),
        owns: None,
        watches: &[Watch { kind: Some(&kinds::POD), wakes: taint_eviction::node_of_pod }],
        reconcile: taint_eviction::reconcile,
        refused: None,
        caretaker: Care::All,
    },
    Row {
        controller: Controller::CronJob,
        account: "cronjob-controller",
        keys: Keys::Of(&[&kinds::CRON_JOB]),
        // Pods would wake it if it owned Jobs.
        owns: None,
        watches: &[Watch { kind: Some(&kinds::JOB), wakes: cron_job::owner_of_run }],
        reconcile: cron_job::reconcile,
        refused: Some(cron_job::refused),
        // Another side may have made the same run.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::Job,
        account: "job-controller",
        keys: Keys::Of(&[&kinds::JOB]),
        owns: Some(Owns { kinds: &[&kinds::POD], selector: job::selector }),
        watches: &[],
        reconcile: job::reconcile,
        refused: Some(job::refused),
        // What has been tried elsewhere it cannot know.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::ReplicationController,
        account: "replication-controller",
        keys: Keys::Of(&[&kinds::REPLICATION_CONTROLLER]),
        owns: Some(Owns { kinds: &[&kinds::POD], selector: replication_controller::selector }),
        watches: &[],
        reconcile: replication_controller::reconcile,
        refused: Some(replication_controller::refused),
        caretaker: Care::Other(replication_controller::look_after),
    },
    Row {
        controller: Controller::DaemonSet,
        account: "daemon-set-controller",
        keys: Keys::Of(&[&kinds::DAEMON_SET]),
        owns: Some(Owns { kinds: &[&kinds::POD, &kinds::CONTROLLER_REVISION], selector: daemon_set::selector }),
        watches: &[
            Watch { kind: Some(&kinds::NODE), wakes: daemon_set::sets_of_node },
            Watch { kind: Some(&kinds::CLUSTER_ROLE_BINDING), wakes: daemon_set::sets_of_binding },
            Watch { kind: Some(&kinds::ROLE_BINDING), wakes: daemon_set::sets_of_binding },
        ],
        reconcile: daemon_set::reconcile,
        refused: Some(daemon_set::refused),
        caretaker: Care::Other(daemon_set::look_after),
    },
    Row {
        controller: Controller::Disruption,
        account: "disruption-controller",
        keys: Keys::Of(&[&kinds::POD_DISRUPTION_BUDGET]),
        owns: None,
        watches: &[
            Watch { kind: Some(&kinds::POD), wakes: disruption::budgets_of_pod },
            Watch { kind: Some(&kinds::LEASE), wakes: disruption::budgets_of_ledger },
            Watch { kind: None, wakes: disruption::budgets_of_scaled },
        ],
        reconcile: disruption::reconcile,
        refused: None,
        // Evictions that it allows need a leader.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::ClusterRole,
        account: "clusterrole-aggregation-controller",
        keys: Keys::Always(&[&kinds::CLUSTER_ROLE, &kinds::CLUSTER_ROLE_BINDING], cluster_role::wanted),
        owns: None,
        watches: &[Watch { kind: Some(&kinds::CLUSTER_ROLE), wakes: cluster_role::aggregates }],
        reconcile: cluster_role::reconcile,
        refused: None,
        // They are there.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::ServiceAccountToken,
        account: "tokens-controller",
        keys: Keys::Any(service_account_token::waits),
        owns: None,
        watches: &[
            Watch { kind: Some(&kinds::SECRET), wakes: service_account_token::itself },
            Watch { kind: Some(&kinds::SERVICE_ACCOUNT), wakes: service_account_token::secrets_of_account },
        ],
        reconcile: service_account_token::reconcile,
        refused: None,
        // Another side's would fill the same Secret with another token.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::PriorityClass,
        account: "priority-class-controller",
        keys: Keys::Always(&[&kinds::PRIORITY_CLASS], priority_class::wanted),
        owns: None,
        watches: &[],
        reconcile: priority_class::reconcile,
        refused: None,
        // Pods may name them before they are there.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::ResourceQuota,
        account: "resourcequota-controller",
        keys: Keys::Of(&[&kinds::RESOURCE_QUOTA]),
        owns: None,
        watches: &[Watch { kind: None, wakes: resource_quota::quotas_near }],
        reconcile: resource_quota::reconcile,
        refused: None,
        // It tells what its side sees. A leader counts anew.
        caretaker: Care::All,
    },
    Row {
        controller: Controller::HorizontalPodAutoscaler,
        account: "horizontal-pod-autoscaler",
        keys: Keys::Of(&[&kinds::HORIZONTAL_POD_AUTOSCALER]),
        owns: None,
        watches: &[],
        reconcile: horizontal_pod_autoscaler::reconcile,
        refused: None,
        // Half of the load may be on another side.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::ApiService,
        account: "apiservice-controller",
        keys: Keys::Of(&[&kinds::API_SERVICE]),
        owns: None,
        watches: &[Watch { kind: None, wakes: api_service::concerned }],
        reconcile: api_service::reconcile,
        refused: None,
        // Only a leader asks adapters.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::Claim,
        account: "persistent-volume-binder",
        keys: Keys::Of(&[&kinds::PERSISTENT_VOLUME_CLAIM]),
        owns: None,
        watches: &[Watch { kind: None, wakes: volumes::wakes::claims }],
        reconcile: claim::reconcile,
        refused: None,
        // A deed takes a majority.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::Volume,
        account: "attachdetach-controller",
        keys: Keys::Any(volumes::wakes::is_volume),
        owns: None,
        watches: &[Watch { kind: None, wakes: volumes::wakes::volumes }],
        reconcile: volume::reconcile,
        refused: None,
        // Its pods may run on another side.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::EphemeralVolume,
        account: "ephemeral-volume-controller",
        keys: Keys::Any(ephemeral_volume::may_lack),
        owns: None,
        watches: &[Watch { kind: None, wakes: ephemeral_volume::lacking }],
        reconcile: ephemeral_volume::reconcile,
        refused: Some(ephemeral_volume::refused),
        // Nobody would bind them.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::StorageDefaults,
        account: "storage-defaults-controller",
        keys: Keys::Always(&[], storage_defaults::wanted),
        owns: None,
        watches: &[Watch { kind: None, wakes: storage_defaults::missed }],
        reconcile: storage_defaults::reconcile,
        refused: None,
        // Another side would make them too.
        caretaker: Care::Nothing,
    },
    Row {
        controller: Controller::VolumeSnapshot,
        account: "snapshot-controller",
        keys: Keys::Any(snapshots::is_wanted),
        owns: None,
        watches: &[Watch { kind: None, wakes: volume_snapshot::itself }],
        reconcile: volume_snapshot::reconcile,
        refused: None,
        // Its claim may be on another side.
        caretaker: Care::Nothing,
    },
];
