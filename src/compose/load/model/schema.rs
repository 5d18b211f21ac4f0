//! Every key of the Compose Specification.

use super::shape::{Fields, Identity, Kind, Merge, Missing, Null, Shape, Short};
use crate::load::syntax::short;

/// A document.
pub const PROJECT: Shape = record(&[
    ("name", TEXT),
    ("version", SCALAR.null(Null::Dropped)),
    ("include", list(&INCLUDE).null(Null::Dropped)),
    ("services", named(&SERVICE)),
    ("networks", map(&NETWORK)),
    ("volumes", named(&VOLUME)),
    ("secrets", named(&SECRET)),
    ("configs", named(&CONFIG)),
    ("models", named(&MODEL)),
]);

/// A service.
pub const SERVICE: Shape = record(&[
    ("image restart container_name hostname domainname user working_dir network_mode platform runtime", TEXT),
    ("cgroup_parent cpuset ipc isolation mac_address pull_policy pull_refresh_after stop_signal userns_mode uts", TEXT),
    ("environment", VARIABLES),
    ("volumes", list(&MOUNT).unique(Identity::Target(""))),
    ("ports", list(&PORT).custom(short::ports).unique(Identity::Port)),
    ("labels annotations sysctls", PAIRS),
    ("command entrypoint", COMMAND),
    ("depends_on", named(&DEPENDENCY).custom(short::dependencies)),
    ("networks", named(&ATTACHMENT).custom(short::names)),
    ("healthcheck", HEALTHCHECK),
    ("build", BUILD),
    ("deploy", DEPLOY),
    ("attach init", BOOL.kept()),
    ("oom_kill_disable privileged read_only stdin_open tty use_api_socket", BOOL),
    ("cap_add cap_drop device_cgroup_rules external_links links profiles security_opt volumes_from", SET),
    ("expose group_add", list(&SCALAR).unique(Identity::Whole)),
    ("dns dns_search tmpfs", TEXTS.short(Short::Item).unique(Identity::Key)),
    ("dns_opt", TEXTS.unique(Identity::Key)),
    ("label_file", TEXTS.short(Short::Item)),
    ("env_file", list(&ENV_FILE).short(Short::Item).unique(Identity::Path)),
    ("extra_hosts", HOSTS),
    ("devices", list(&DEVICE).unique(Identity::Target(""))),
    ("configs", list(&FILE_MOUNT).unique(Identity::Target(""))),
    ("secrets", list(&FILE_MOUNT).unique(Identity::Target("/run/secrets"))),
    ("cpu_count", COUNT),
    ("cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares pids_limit", INT),
    ("cpus cpu_percent", FLOAT),
    ("mem_limit mem_reservation mem_swappiness memswap_limit shm_size", BYTES),
    ("oom_score_adj", Shape::of(Kind::Int(-1000, 1000))),
    ("scale", COUNT.kept()),
    ("stop_grace_period", DURATION),
    ("pid", TEXT.null(Null::Dropped)),
    ("cgroup", choice("host private")),
    ("ulimits", ULIMITS),
    ("storage_opt", OPTIONS),
    ("logging", record(&[("driver", TEXT), ("options", OPTIONS)]).merge(Merge::SameDriver)),
    ("extends", record(&[("service file", TEXT)]).short(Short::Field("service"))),
    ("gpus", list(&DEVICE_REQUEST).custom(short::gpus)),
    ("blkio_config", BLKIO),
    ("credential_spec", record(&[("config file registry", TEXT)])),
    ("develop", record(&[("watch", list(&WATCH))]).null(Null::Dropped)),
    ("pre_start post_start pre_stop", list(&HOOK)),
    ("models", named(&record(&[("endpoint_var model_var", TEXT)]).null(Null::Kept)).custom(short::names)),
    ("provider", record(&[("type", TEXT.required()), ("options", map(&list(&SCALAR).short(Short::Item)))])),
]);

const TEXT: Shape = Shape::of(Kind::Text);
const SCALAR: Shape = Shape::of(Kind::Scalar);
const BOOL: Shape = Shape::of(Kind::Bool);
const INT: Shape = Shape::of(Kind::Int(i64::MIN, i64::MAX));
const COUNT: Shape = Shape::of(Kind::Int(0, i64::MAX));
const FLOAT: Shape = Shape::of(Kind::Float);
const BYTES: Shape = Shape::of(Kind::Bytes);
const DURATION: Shape = Shape::of(Kind::Duration);
const TEXTS: Shape = list(&TEXT);
const SET: Shape = TEXTS.unique(Identity::Whole);
const OPTIONS: Shape = map(&SCALAR.null(Null::Empty));
const PAIRS: Shape = map(&SCALAR.null(Null::Empty).merge(Merge::Replace)).custom(short::pairs);
const VARIABLES: Shape = map(&SCALAR.null(Null::Kept).merge(Merge::Replace)).custom(short::variables);
const COMMAND: Shape = TEXTS.custom(short::command).null(Null::Dropped).merge(Merge::Replace).kept();
const HOSTS: Shape = SET.custom(short::hosts);
const ULIMITS: Shape = map(&Shape::of(Kind::Limit(&[("soft hard", INT.kept().required())])).merge(Merge::Replace));

const INCLUDE: Shape =
    record(&[("path env_file", TEXTS.short(Short::Item)), ("project_directory", TEXT)]).short(Short::Field("path"));

const ENV_FILE: Shape =
    record(&[("path", TEXT.required()), ("format", choice("raw")), ("required", BOOL.missing(Missing::Implied))])
        .short(Short::Field("path"));

const MOUNT: Shape = record(&[
    ("type", choice("bind volume tmpfs cluster npipe image").required()),
    ("target", TEXT.required()),
    ("source consistency", TEXT),
    ("read_only", BOOL),
    ("bind", BIND),
    ("volume", record(&[("labels", PAIRS), ("nocopy", BOOL), ("subpath", TEXT)])),
    ("tmpfs", record(&[("size", BYTES), ("mode", COUNT)])),
    ("image", record(&[("subpath", TEXT)])),
])
.custom(short::mount);

const BIND: Shape = record(&[
    ("propagation", TEXT),
    ("create_host_path", BOOL.missing(Missing::Implied)),
    ("recursive", choice("enabled disabled writable readonly")),
    ("selinux", choice("z Z")),
]);

const PORT: Shape = record(&[
    ("target", Shape::of(Kind::Int(0, 65535)).required()),
    ("published", SCALAR),
    ("protocol", TEXT.missing(Missing::Text("tcp"))),
    ("mode", TEXT.missing(Missing::Text("ingress"))),
    ("name host_ip app_protocol", TEXT),
]);

const DEPENDENCY: Shape = record(&[
    ("condition", choice("service_started service_healthy service_completed_successfully").required()),
    ("required", BOOL.kept().missing(Missing::True)),
    ("restart", BOOL),
]);

const ATTACHMENT: Shape = record(&[
    ("aliases link_local_ips", SET),
    ("interface_name ipv4_address ipv6_address mac_address", TEXT),
    ("driver_opts", OPTIONS),
    ("priority gw_priority", INT),
])
.null(Null::Kept);

const HEALTHCHECK: Shape = record(&[
    ("test", TEXTS.custom(short::health_test).merge(Merge::Replace)),
    ("interval timeout start_period start_interval", DURATION),
    ("retries", COUNT.kept()),
    ("disable", BOOL),
]);

const DEVICE: Shape = record(&[("source", TEXT.required()), ("target permissions", TEXT)]).custom(short::device);

const FILE_MOUNT: Shape =
    record(&[("source target uid gid", TEXT), ("mode", Shape::of(Kind::Mode))]).short(Short::Field("source"));

const BUILD: Shape = record(&[
    ("context dockerfile dockerfile_inline network target isolation", TEXT),
    ("args", VARIABLES),
    ("labels additional_contexts", PAIRS),
    ("entitlements cache_from cache_to platforms", TEXTS),
    ("tags", SET),
    ("ssh", TEXTS.custom(short::ssh).unique(Identity::Key)),
    ("no_cache pull privileged", BOOL),
    ("no_cache_filter", TEXTS.short(Short::Item)),
    ("provenance sbom", SCALAR),
    ("shm_size", BYTES),
    ("extra_hosts", HOSTS),
    ("secrets", list(&FILE_MOUNT)),
    ("ulimits", ULIMITS),
])
.short(Short::Field("context"));

const DEPLOY: Shape = record(&[
    ("mode endpoint_mode", TEXT),
    ("replicas", COUNT.kept()),
    ("labels", PAIRS),
    ("update_config rollback_config", UPDATE),
    ("resources", record(&[("limits", LIMITS), ("reservations", RESERVATIONS)])),
    ("restart_policy", record(&[("condition", TEXT), ("delay window", DURATION), ("max_attempts", COUNT.kept())])),
    ("placement", PLACEMENT),
])
.null(Null::Dropped);

const UPDATE: Shape = record(&[
    ("parallelism", COUNT.kept()),
    ("delay monitor", Shape { keeps_zero: false, ..DURATION }),
    ("failure_action", TEXT),
    ("max_failure_ratio", FLOAT),
    ("order", choice("start-first stop-first")),
]);

const LIMITS: Shape = record(&[("cpus", FLOAT), ("memory", BYTES), ("pids", INT)]);

const RESERVATIONS: Shape = record(&[
    ("cpus", FLOAT),
    ("memory", BYTES),
    ("devices", list(&DEVICE_REQUEST)),
    ("generic_resources", list(&record(&[("discrete_resource_spec", record(&[("kind", TEXT), ("value", INT)]))]))),
]);

const DEVICE_REQUEST: Shape = record(&[
    ("capabilities device_ids", TEXTS),
    ("count", INT.custom(short::count).kept()),
    ("driver", TEXT),
    ("options", PAIRS),
]);

const PLACEMENT: Shape = record(&[
    ("constraints", TEXTS),
    ("preferences", list(&record(&[("spread", TEXT)]))),
    ("max_replicas_per_node", COUNT),
]);

const BLKIO: Shape = record(&[
    ("weight", COUNT),
    ("weight_device", list(&record(&[("path", TEXT), ("weight", COUNT)]))),
    ("device_read_bps device_read_iops device_write_bps device_write_iops", list(&THROTTLE)),
]);

const THROTTLE: Shape = record(&[("path", TEXT), ("rate", BYTES)]);

const WATCH: Shape = record(&[
    ("path", TEXT.required()),
    ("action", choice("rebuild sync restart sync+restart sync+exec").required()),
    ("target", TEXT),
    ("ignore include", TEXTS.short(Short::Item)),
    ("exec", HOOK),
    ("initial_sync", BOOL),
]);

const HOOK: Shape = record(&[
    ("command", COMMAND),
    ("image user working_dir", TEXT),
    ("privileged per_replica", BOOL),
    ("environment", VARIABLES),
]);

const NETWORK: Shape = resource(&[
    ("name driver", TEXT),
    ("external internal attachable", BOOL),
    ("enable_ipv4 enable_ipv6", BOOL.kept()),
    ("driver_opts", OPTIONS),
    ("labels", PAIRS),
    ("ipam", record(&[("driver", TEXT), ("config", list(&POOL).merge(Merge::Subnets)), ("options", OPTIONS)])),
]);

const POOL: Shape = record(&[("subnet ip_range gateway", TEXT), ("aux_addresses", OPTIONS)]);

const VOLUME: Shape =
    resource(&[("name driver", TEXT), ("external", BOOL), ("driver_opts", OPTIONS), ("labels", PAIRS)]);

const SECRET: Shape = resource(&[
    ("name file environment driver template_driver", TEXT),
    ("external", BOOL),
    ("driver_opts", OPTIONS),
    ("labels", PAIRS),
]);

const CONFIG: Shape = resource(&[
    ("name file environment template_driver", TEXT),
    ("content", TEXT.kept()),
    ("external", BOOL),
    ("labels", PAIRS),
]);

const MODEL: Shape =
    record(&[("name", TEXT), ("model", TEXT.required()), ("context_size", INT), ("runtime_flags", TEXTS)]);

const fn record(fields: Fields) -> Shape {
    Shape::of(Kind::Record(fields))
}

const fn resource(fields: Fields) -> Shape {
    record(fields).custom(short::external).null(Null::Empty)
}

const fn list(item: &'static Shape) -> Shape {
    Shape::of(Kind::List(item))
}

const fn map(value: &'static Shape) -> Shape {
    Shape::of(Kind::Map(value))
}

const fn named(value: &'static Shape) -> Shape {
    Shape::of(Kind::Named(value))
}

const fn choice(words: &'static str) -> Shape {
    Shape::of(Kind::Choice(words))
}
