//! Views of pods and their specs.

use serde_json::Value;

use super::{
    Condition, CsiSource, LabelSelector, List, Metadata, NodeSelector, NodeSelectorTerm, PathSource, PodStatus,
    Reference, StringMap,
};

crate::views! {
    /// A pod, or the template of one.
    pub struct Pod in "api.core.v1.Pod" {
        "metadata" => metadata: Metadata<'a>,
        "spec" => spec: PodSpec<'a>,
        "status" => status: PodStatus<'a>,
    }

    /// The spec of a [`Pod`].
    pub struct PodSpec in "api.core.v1.PodSpec" {
        "containers" => containers: List<'a, Container<'a>>,
        "initContainers" => init_containers: List<'a, Container<'a>>,
        "ephemeralContainers" => ephemeral_containers: List<'a, Container<'a>>,
        "volumes" => volumes: List<'a, PodVolume<'a>>,
        "nodeName" => node_name: Option<&'a str>,
        "nodeSelector" => node_selector: StringMap<'a>,
        "affinity" => affinity: Affinity<'a>,
        "tolerations" => tolerations: List<'a, Toleration<'a>>,
        "topologySpreadConstraints" => topology_spread_constraints: List<'a, SpreadConstraint<'a>>,
        "schedulerName" => scheduler_name: Option<&'a str>,
        "schedulingGates" => scheduling_gates: List<'a, Reference<'a>>,
        "readinessGates" => readiness_gates: List<'a, ReadinessGate<'a>>,
        "priorityClassName" => priority_class_name: Option<&'a str>,
        "priority" => priority: Option<i64>,
        "runtimeClassName" => runtime_class_name: Option<&'a str>,
        "serviceAccountName" => service_account_name: Option<&'a str>,
        "imagePullSecrets" => image_pull_secrets: List<'a, Reference<'a>>,
        "restartPolicy" => restart_policy: &'a str,
        "activeDeadlineSeconds" => active_deadline_seconds: Option<i64>,
        "terminationGracePeriodSeconds" => termination_grace_period_seconds: Option<i64>,
        "hostname" => hostname: Option<&'a str>,
        "subdomain" => subdomain: Option<&'a str>,
        "hostNetwork" => host_network: bool,
        "overhead" => overhead: StringMap<'a>,
        "resources" => resources: Resources<'a>,
    }

    /// A container of a pod.
    pub struct Container in "api.core.v1.Container" {
        "name" => name: &'a str,
        "image" => image: &'a str,
        "imagePullPolicy" => image_pull_policy: &'a str,
        "command" => command: List<'a, &'a str>,
        "args" => args: List<'a, &'a str>,
        "env" => env: List<'a, EnvVar<'a>>,
        "envFrom" => env_from: List<'a, EnvFrom<'a>>,
        "ports" => ports: List<'a, ContainerPort<'a>>,
        "resources" => resources: Resources<'a>,
        "volumeMounts" => volume_mounts: List<'a, VolumeMount<'a>>,
        "restartPolicy" => restart_policy: &'a str,
        "readinessProbe" => readiness_probe: Option<Probe<'a>>,
        "livenessProbe" => liveness_probe: Option<Probe<'a>>,
        "startupProbe" => startup_probe: Option<Probe<'a>>,
    }

    /// An environment variable.
    pub struct EnvVar in "api.core.v1.EnvVar" {
        "name" => name: &'a str,
        "value" => value: Option<&'a str>,
        "valueFrom" => value_from: EnvSource<'a>,
    }

    /// The source of an [`EnvVar`].
    pub struct EnvSource in "api.core.v1.EnvVarSource" {
        "configMapKeyRef" => config_map_key_ref: Option<Reference<'a>>,
        "secretKeyRef" => secret_key_ref: Option<Reference<'a>>,
    }

    /// An object whose keys all become environment variables.
    pub struct EnvFrom in "api.core.v1.EnvFromSource" {
        "configMapRef" => config_map_ref: Option<Reference<'a>>,
        "secretRef" => secret_ref: Option<Reference<'a>>,
    }

    /// A port of a container.
    pub struct ContainerPort in "api.core.v1.ContainerPort" {
        "name" => name: &'a str,
        "containerPort" => container_port: Option<u64>,
        "hostPort" => host_port: Option<u64>,
        "hostIP" => host_ip: &'a str,
        "protocol" => protocol: &'a str,
    }

    /// The requests and limits of a container, a pod or a claim.
    pub struct Resources in "api.core.v1.ResourceRequirements" {
        "requests" => requests: StringMap<'a>,
        "limits" => limits: StringMap<'a>,
    }

    /// The place of a volume in a container.
    pub struct VolumeMount in "api.core.v1.VolumeMount" {
        "name" => name: &'a str,
        "mountPath" => mount_path: &'a str,
        "subPath" => sub_path: &'a str,
        "readOnly" => read_only: bool,
    }

    /// A probe of a container.
    pub struct Probe in "api.core.v1.Probe" {
        "exec" => exec: Option<ProbeAction<'a>>,
        "httpGet" => http_get: Option<ProbeAction<'a>>,
        "tcpSocket" => tcp_socket: Option<ProbeAction<'a>>,
        "grpc" => grpc: Option<ProbeAction<'a>>,
        "initialDelaySeconds" => initial_delay_seconds: Option<i64>,
        "periodSeconds" => period_seconds: Option<i64>,
        "timeoutSeconds" => timeout_seconds: Option<i64>,
        "failureThreshold" => failure_threshold: Option<i64>,
    }

    /// The command or request of a [`Probe`].
    pub struct ProbeAction in "api.core.v1.ExecAction" | "api.core.v1.HTTPGetAction" {
        "command" => command: List<'a, &'a str>,
        "path" => path: &'a str,
        "port" => port: &'a Value,
    }

    /// A volume of a pod.
    pub struct PodVolume in "api.core.v1.Volume" {
        "name" => name: &'a str,
        "persistentVolumeClaim" => persistent_volume_claim: Option<ClaimSource<'a>>,
        "configMap" => config_map: Option<Reference<'a>>,
        "secret" => secret: Option<SecretSource<'a>>,
        "projected" => projected: Projected<'a>,
        "hostPath" => host_path: Option<PathSource<'a>>,
        "nfs" => nfs: Option<PathSource<'a>>,
        "csi" => csi: Option<CsiSource<'a>>,
        "emptyDir" => empty_dir: &'a Value,
        "ephemeral" => ephemeral: &'a Value,
    }

    /// The claim behind a [`PodVolume`].
    pub struct ClaimSource in "api.core.v1.PersistentVolumeClaimVolumeSource" {
        "claimName" => claim_name: &'a str,
        "readOnly" => read_only: bool,
    }

    /// The Secret behind a [`PodVolume`].
    pub struct SecretSource in "api.core.v1.SecretVolumeSource" {
        "secretName" => secret_name: &'a str,
        "items" => items: List<'a, Reference<'a>>,
        "optional" => optional: bool,
    }

    /// The sources of a projected volume.
    pub struct Projected in "api.core.v1.ProjectedVolumeSource" {
        "sources" => sources: List<'a, Projection<'a>>,
    }

    /// One source of a projected volume.
    pub struct Projection in "api.core.v1.VolumeProjection" {
        "configMap" => config_map: Option<Reference<'a>>,
        "secret" => secret: Option<Reference<'a>>,
    }

    /// A toleration of a taint.
    pub struct Toleration in "api.core.v1.Toleration" {
        "key" => key: &'a str,
        "operator" => operator: &'a str,
        "value" => value: &'a str,
        "effect" => effect: &'a str,
        "tolerationSeconds" => toleration_seconds: Option<i64>,
    }

    /// A condition that a pod needs in order to be ready.
    pub struct ReadinessGate in "api.core.v1.PodReadinessGate" {
        "conditionType" => condition_type: &'a str,
    }

    /// A topology spread constraint.
    pub struct SpreadConstraint in "api.core.v1.TopologySpreadConstraint" {
        "topologyKey" => topology_key: &'a str,
        "whenUnsatisfiable" => when_unsatisfiable: &'a str,
        "maxSkew" => max_skew: Option<i64>,
        "labelSelector" => label_selector: LabelSelector<'a>,
    }

    /// A pod's affinities.
    pub struct Affinity in "api.core.v1.Affinity" {
        "nodeAffinity" => node_affinity: NodeAffinity<'a>,
        "podAffinity" => pod_affinity: PodAffinity<'a>,
        "podAntiAffinity" => pod_anti_affinity: PodAffinity<'a>,
    }

    /// The nodes that a pod needs or prefers.
    pub struct NodeAffinity in "api.core.v1.NodeAffinity" {
        "requiredDuringSchedulingIgnoredDuringExecution" => required: NodeSelector<'a>,
        "preferredDuringSchedulingIgnoredDuringExecution" => preferred: List<'a, PreferredTerm<'a>>,
    }

    /// A preference for some nodes.
    pub struct PreferredTerm in "api.core.v1.PreferredSchedulingTerm" {
        "weight" => weight: Option<i64>,
        "preference" => preference: NodeSelectorTerm<'a>,
    }

    /// The pods that a pod wants to be with, or away from.
    pub struct PodAffinity in "api.core.v1.PodAffinity" {
        "requiredDuringSchedulingIgnoredDuringExecution" => required: List<'a, PodAffinityTerm<'a>>,
        "preferredDuringSchedulingIgnoredDuringExecution" => preferred: List<'a, &'a Value>,
    }

    /// A term of a [`PodAffinity`].
    pub struct PodAffinityTerm in "api.core.v1.PodAffinityTerm" {
        "topologyKey" => topology_key: &'a str,
        "labelSelector" => label_selector: LabelSelector<'a>,
    }
}

/// Returns whether a pod in this phase has terminated for good.
pub fn is_final_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

impl<'a> Pod<'a> {
    /// Returns the status condition of the given type.
    pub fn condition(self, kind: &str) -> Option<Condition<'a>> {
        self.status().conditions().named(kind)
    }

    /// Returns whether the `Ready` condition is true.
    pub fn is_ready(self) -> bool {
        self.status().conditions().is_true("Ready")
    }

    /// Returns whether the pod has terminated for good.
    pub fn is_finished(self) -> bool {
        is_final_phase(self.status().phase())
    }
}

impl<'a> PodSpec<'a> {
    /// Lists the init containers, and then the others.
    pub fn all_containers(self) -> impl Iterator<Item = Container<'a>> + Clone {
        self.init_containers().chain(self.containers())
    }

    /// Lists the claims that the volumes name.
    pub fn claims(self) -> impl Iterator<Item = ClaimSource<'a>> + Clone {
        self.volumes().filter_map(PodVolume::persistent_volume_claim)
    }
}
