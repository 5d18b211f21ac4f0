//! The allow-list of container options, with the form of each value.

use serde_json::Value;

use crate::validation::quoted;
use crate::{Quantity, sysctl};

/// The most items in a list or map.
const MAX_ITEMS: usize = 256;
const MAX_TEXT_BYTES: usize = 4_096;

const ULIMITS: &str = "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack";
const REPLICATION: &str = "copies copies-on copy-every when-lost";
/// Mount flags such as `bind` or `shared` are left out: they would make the mount something other than a tmpfs.
const TMPFS_OPTIONS: &str = "defaults ro rw exec noexec suid nosuid dev nodev sync async dirsync mand nomand atime \
    noatime diratime nodiratime relatime norelatime strictatime nostrictatime size mode uid gid nr_inodes nr_blocks mpol";

/// A description of the valid texts, and their test.
type Rule = (&'static str, fn(&str) -> bool);

enum Shape {
    Flag,
    /// Any object, which Docker checks.
    Opaque,
    Number(i64, i64),
    Text(Rule),
    /// One of these space-separated words.
    Word(&'static str),
    List(&'static Shape),
    Map(Rule, &'static Shape),
    /// The number of leading fields that are required, and all fields.
    Record(usize, &'static [(&'static str, Shape)]),
}

use Shape::{Flag, List, Map, Number, Opaque, Record, Text, Word};

const NAME: Rule = ("a text that is not empty", |text| !text.is_empty());
pub(super) const PATH: Rule = ("an absolute path without \"..\"", is_path);
const SIZE: Shape = Number(0, i64::MAX);
const LIMIT: Shape = Number(-1, i64::MAX);
const POSITIVE: Shape = Number(1, i32::MAX as i64);

const DEVICE: Shape = Record(
    1,
    &[
        ("source", Text(("a path in /dev or a CDI name", is_device))),
        ("target", Text(NAME)),
        ("permissions", Text(("some of the letters r, w and m", is_access))),
    ],
);

const GPU: Shape = Record(
    0,
    &[
        ("driver", Text(NAME)),
        ("count", LIMIT),
        ("deviceIds", List(&Text(NAME))),
        ("capabilities", List(&Text(NAME))),
        ("options", Map(NAME, &Text(("a text", |_| true)))),
    ],
);

const DEPENDENCY: Shape = Record(
    1,
    &[
        ("condition", Word("started ready completed")),
        ("kind", Word("Deployment DaemonSet StatefulSet Job")),
        ("name", Text(NAME)),
        ("container", Text(NAME)),
        ("optional", Flag),
    ],
);

const IMAGE_VOLUMES: Shape = Record(
    0,
    &[
        ("claim", Text(("a DNS label", is_dns_label))),
        ("version", Text(NAME)),
        ("size", Text(("a size such as 1Gi", |text| text.parse::<Quantity>().is_ok_and(|size| size.value() > 0)))),
        ("replication", Map(("a setting such as copies", |name| has_word(REPLICATION, name)), &Text(NAME))),
        ("shareWith", List(&Text(NAME))),
    ],
);

const HEALTHCHECK: Shape =
    Record(0, &[("periodSeconds", POSITIVE), ("timeoutSeconds", POSITIVE), ("failureThreshold", POSITIVE)]);
const TIMING: Shape =
    Record(0, &[("intervalMs", POSITIVE), ("startPeriodMs", POSITIVE), ("startIntervalMs", POSITIVE)]);
const ID: Shape = Number(0, i32::MAX as i64);
const FILE: Shape = Record(3, &[("uid", ID), ("gid", ID), ("mode", Number(0, 0o777))]);
const ULIMIT: Shape = Record(2, &[("soft", LIMIT), ("hard", LIMIT)]);

static CONTAINER: Shape = Record(
    0,
    &[
        ("blkioWeight", Number(0, 1_000)),
        ("cgroup", Word("host private")),
        ("cpuShares", Number(0, 262_144)),
        ("cpuset", Text(("a list of CPUs such as 0-2,4", is_cpu_list))),
        ("deviceCgroupRules", List(&Text(("a rule such as \"c 189:* rwm\"", is_cgroup_rule)))),
        ("devices", List(&DEVICE)),
        ("files", Map(PATH, &FILE)),
        ("gpus", List(&GPU)),
        ("groupAdd", List(&Text(NAME))),
        ("healthcheckTiming", TIMING),
        ("hostname", Text(("1 to 64 printable ASCII characters without spaces", is_hostname))),
        ("imageHealthcheck", HEALTHCHECK),
        ("imageVolumes", IMAGE_VOLUMES),
        ("init", Flag),
        ("memoryReservation", SIZE),
        ("memorySwap", LIMIT),
        ("memorySwappiness", Number(0, 100)),
        ("noEntrypoint", Flag),
        ("oomKillDisable", Flag),
        ("oomScoreAdj", Number(-1_000, 1_000)),
        ("pidsLimit", LIMIT),
        ("restart", Text(("no, on-failure or on-failure:N", |text| max_restarts(text).is_some()))),
        ("runtime", Text(NAME)),
        ("seccomp", Opaque),
        ("securityOpt", List(&Text(("label=... or a flag such as systempaths=unconfined", is_security_option)))),
        ("seed", List(&Text(NAME))),
        ("shmSize", SIZE),
        ("stopSignal", Text(("a signal's name or number", is_signal))),
        ("sysctls", Map(("a sysctl of the network or IPC namespace", is_sysctl), &Text(("a text", |_| true)))),
        ("tmpfs", Map(PATH, &Text(("tmpfs options such as size=64m,mode=1777", is_tmpfs_options)))),
        ("ulimits", Map(("a limit such as nofile", |name| has_word(ULIMITS, name)), &ULIMIT)),
        ("user", Text(NAME)),
        ("usernsMode", Word("host")),
        ("uts", Word("host")),
        ("waitFor", List(&DEPENDENCY)),
    ],
);

/// Checks the options of one container.
pub(super) fn check_container(options: &Value) -> Result<(), String> {
    check(&CONTAINER, options, "")
}

/// Parses `restart` into the most restarts after a failure. As in Docker, `on-failure:0` sets no limit.
pub(super) fn max_restarts(text: &str) -> Option<u32> {
    match text {
        "no" => Some(0),
        "on-failure" | "on-failure:0" => Some(u32::MAX),
        _ => text.strip_prefix("on-failure:")?.parse().ok(),
    }
}

fn check(shape: &Shape, value: &Value, path: &str) -> Result<(), String> {
    let expected = match (shape, value) {
        (Flag, Value::Bool(_)) | (Opaque, Value::Object(_)) => return Ok(()),
        (Number(min, max), _) if value.as_i64().is_some_and(|n| (*min..=*max).contains(&n)) => return Ok(()),
        (Text(rule), Value::String(text)) if follows(rule, text) => return Ok(()),
        (Word(words), Value::String(text)) if has_word(words, text) => return Ok(()),
        (List(item), Value::Array(items)) if items.len() <= MAX_ITEMS => {
            return items.iter().enumerate().try_for_each(|(i, value)| check(item, value, &format!("{path}[{i}]")));
        }
        (Map(rule, item), Value::Object(entries)) if entries.len() <= MAX_ITEMS => {
            return entries.iter().try_for_each(|(key, value)| check_entry(rule, item, key, value, path));
        }
        (Record(required, fields), Value::Object(_)) => return check_record(*required, fields, value, path),
        (Flag, _) => "true or false".into(),
        (Number(min, i64::MAX), _) => format!("a whole number of at least {min}"),
        (Number(min, max), _) => format!("a whole number from {min} to {max}"),
        (Text((what, _)), _) => (*what).into(),
        (Word(words), _) => words.replace(' ', " or "),
        (List(_), _) => format!("a list of at most {MAX_ITEMS} items"),
        (Map(..), _) => format!("an object with at most {MAX_ITEMS} keys"),
        (Record(..) | Opaque, _) => "an object".into(),
    };
    let shown: String = value.to_string().chars().take(80).collect();
    Err(format!("{path} must be {expected}, not {shown}").trim_start().into())
}

fn check_entry(rule: &Rule, item: &Shape, key: &str, value: &Value, path: &str) -> Result<(), String> {
    if !follows(rule, key) {
        return Err(format!("{path} has the key {}, which is not {}", quoted(key), rule.0));
    }
    check(item, value, &format!("{path}[{}]", quoted(key)))
}

fn check_record(required: usize, fields: &[(&str, Shape)], value: &Value, path: &str) -> Result<(), String> {
    let child = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    for (key, value) in value.as_object().into_iter().flatten() {
        let field = fields.iter().find(|(name, _)| name == key);
        let (_, shape) = field.ok_or_else(|| format!("unknown option {}", quoted(&child(key))))?;
        check(shape, value, &child(key))?;
    }
    let missing = fields[..required].iter().find(|(name, _)| value[name].is_null());
    missing.map_or(Ok(()), |(name, _)| Err(format!("{} is required", child(name))))
}

pub(super) fn follows((_, test): &Rule, text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control) && test(text)
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

fn consists_of(text: &str, letters: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| letters.contains(c))
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && text.split('/').all(|part| part != "..")
}

fn is_dns_label(text: &str) -> bool {
    text.len() <= 63 && consists_of(text, "abcdefghijklmnopqrstuvwxyz0123456789-") && text.trim_matches('-') == text
}

fn is_hostname(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_device(text: &str) -> bool {
    let is_cdi = !text.starts_with('/') && text.contains('/') && text.contains('=');
    is_cdi || is_path(text) && (text == "/dev" || text.starts_with("/dev/"))
}

fn is_access(text: &str) -> bool {
    consists_of(text, "rwm")
}

fn is_cpu_list(text: &str) -> bool {
    consists_of(text, "0123456789,-")
}

fn is_cgroup_rule(text: &str) -> bool {
    let [kind, major, minor, access] = text.split([' ', ':']).collect::<Vec<_>>()[..] else { return false };
    has_word("a b c", kind) && [major, minor].iter().all(|n| *n == "*" || n.parse::<u32>().is_ok()) && is_access(access)
}

fn is_security_option(text: &str) -> bool {
    text.starts_with("label=") || has_word("systempaths=unconfined no-new-privileges writable-cgroups=true", text)
}

fn is_signal(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '+' || c == '-')
}

fn is_sysctl(name: &str) -> bool {
    sysctl::namespace(name).is_some() && name.split(['.', '/']).all(|part| !part.is_empty())
}

fn is_tmpfs_options(text: &str) -> bool {
    text.is_empty() || text.split(',').all(|option| has_word(TMPFS_OPTIONS, option.split('=').next().unwrap_or(option)))
}
