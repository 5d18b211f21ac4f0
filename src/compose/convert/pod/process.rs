//! A container's image, command, environment, health check and hooks.

use serde_json::{Value, json};

use skein_object::typed::{Container, List};

use crate::convert::context::{Context, Service};
use crate::convert::names::image_name;
use crate::convert::report::{error, note, warn};
use crate::convert::value::{entries, integer, items, push, scalar, seconds, text};
use crate::diagnostic::Error;
use crate::model::{self, Healthcheck, Hook};

/// Docker's interval and timeout of a health check.
const DEFAULT_HEALTH_SECONDS: f64 = 30.0;

/// Returns the service's container, with what describes its process. `options` are its container options.
pub fn container(cx: &mut Context<'_>, service: &Service<'_>, options: &mut Value) -> Result<Value, Error> {
    let spec = service.spec;
    let policy = pull_policy(cx, service);
    let mut container = json!({ "name": service.label, "image": image(cx, service), "imagePullPolicy": policy });
    let image = Container::of(&container).image();
    if image.contains(|c: char| !c.is_ascii_graphic())
        || image.ends_with([':', '/', '@'])
        || image.starts_with([':', '/'])
    {
        return Err(error(cx, service, "image", &format!("{image:?} is not the name of an image")));
    }
    command(service, &mut container, options);
    if let Some(name) = exact_hostname(spec).filter(|_| cx.owner(service).name == service.name) {
        options["hostname"] = name.into();
    }
    environment(cx, service, spec.environment().json(), &mut container);
    if !spec.working_dir().is_empty() {
        container["workingDir"] = spec.working_dir().into();
    }
    for (is_on, field) in [(spec.stdin_open(), "stdin"), (spec.tty(), "tty")] {
        if is_on {
            container[field] = true.into();
        }
    }
    health_check(spec, &mut container, options);
    for (hooks, field) in [(spec.post_start(), "postStart"), (spec.pre_stop(), "preStop")] {
        if !hooks.is_empty() {
            container["lifecycle"][field]["exec"]["command"] = hook_command(hooks);
        }
    }
    logging(cx, service);
    Ok(container)
}

/// Returns the image that a service runs.
pub fn image(cx: &Context<'_>, service: &Service<'_>) -> String {
    image_name(&cx.project.name, service.name, service.spec)
}

/// Returns a service's `hostname` if its container can have exactly that name.
pub fn exact_hostname(spec: model::Service<'_>) -> Option<&str> {
    Some(spec.hostname()).filter(|name| (1..=64).contains(&name.len()) && name.bytes().all(|c| c.is_ascii_graphic()))
}

fn pull_policy(cx: &mut Context<'_>, service: &Service<'_>) -> &'static str {
    // A built image is in no registry, and other nodes have to fetch it from their peers.
    if service.spec.build().is_some() {
        return "IfNotPresent";
    }
    match service.spec.pull_policy() {
        "always" => "Always",
        "never" => "Never",
        "" | "missing" | "if_not_present" | "build" => "IfNotPresent",
        other => {
            let message = format!("pull_policy {other:?} is treated as missing; run `agent compose pull` to update");
            warn(cx, service, "pull_policy", &message);
            "IfNotPresent"
        }
    }
}

/// As in Docker, a container's `command` replaces the image's ENTRYPOINT and drops its CMD.
fn command(service: &Service<'_>, container: &mut Value, options: &mut Value) {
    let (entrypoint, command) = (service.spec.entrypoint(), items(service.spec.command()));
    let is_cleared = entrypoint.as_array().is_some_and(|words| words.is_empty() || words[..] == [""]);
    if is_cleared && command.is_empty() {
        options["noEntrypoint"] = true.into();
    }
    let (program, arguments) = if is_cleared { (command, &[][..]) } else { (items(entrypoint), command) };
    for (field, words) in [("command", program), ("args", arguments)] {
        if !words.is_empty() {
            container[field] = escape_all(words);
        }
    }
}

/// Sets `variables` in the container's environment. One without a value stays unset.
pub fn environment(cx: &mut Context<'_>, service: &Service<'_>, variables: &Value, container: &mut Value) {
    for (name, value) in entries(variables).into_iter().filter(|(_, value)| !value.is_null()) {
        if name.is_empty() || name.contains(|c| c == '=' || !(' '..='~').contains(&c)) {
            let message = format!("the variable {name:?} is not set: a name must be printable ASCII without \"=\"");
            warn(cx, service, "environment", &message);
        } else if value == "" {
            push(&mut container["env"], json!({ "name": name }));
        } else {
            push(&mut container["env"], json!({ "name": name, "value": escape(&scalar(value)) }));
        }
    }
}

/// Protects `text` from Kubernetes, which replaces `$(NAME)` by a variable and `$$` by `$`.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, c) in text.char_indices() {
        if c == '$' && text[index + 1..].starts_with(['$', '(']) {
            escaped.push('$');
        }
        escaped.push(c);
    }
    escaped
}

/// Returns the words of a command, protected from Kubernetes' variable expansion.
pub fn escape_all(words: &[Value]) -> Value {
    Value::Array(words.iter().map(|word| escape(&scalar(word)).into()).collect())
}

/// A health check is a readiness probe. The container options add the parts of Docker's timing that a probe lacks.
fn health_check(spec: model::Service<'_>, container: &mut Value, options: &mut Value) {
    let check = spec.healthcheck();
    let test = check.test().json();
    if check.disable() || test.first().is_some_and(|form| form == "NONE") {
        return;
    }
    health_timing(check, options);
    let mut probe = json!({});
    for (duration, field) in [(check.interval(), "periodSeconds"), (check.timeout(), "timeoutSeconds")] {
        let default = (test.len() > 1).then_some(DEFAULT_HEALTH_SECONDS);
        if let Some(seconds) = positive_seconds(duration).or(default) {
            probe[field] = (seconds.ceil() as i32).into();
        }
    }
    if let Some(retries) = integer(check.retries()).filter(|retries| *retries > 0) {
        probe["failureThreshold"] = retries.min(i32::MAX.into()).into();
    }
    let Some((form, words)) = test.split_first().filter(|(_, words)| !words.is_empty()) else {
        options["imageHealthcheck"] = probe;
        return;
    };
    let shell = if form == "CMD-SHELL" { vec!["/bin/sh".into(), "-c".into()] } else { Vec::new() };
    probe["exec"]["command"] = escape_probe(spec, [&shell, words].concat());
    container["readinessProbe"] = probe;
}

/// A probe is expanded only against the container's own variables, so a shell's `$(...)` can mostly stay as it is.
fn escape_probe(spec: model::Service<'_>, command: Vec<Value>) -> Value {
    let expands = |word: &str| {
        let mut names = word.split("$(").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        word.contains("$$") || names.any(|name| spec.environment().get(name).is_some())
    };
    if command.iter().map(text).any(expands) { escape_all(&command) } else { command.into() }
}

fn health_timing(check: Healthcheck<'_>, options: &mut Value) {
    for (seconds, field) in [
        (positive_seconds(check.interval()).filter(|seconds| seconds.fract() != 0.0), "intervalMs"),
        (positive_seconds(check.start_period()), "startPeriodMs"),
        (positive_seconds(check.start_interval()), "startIntervalMs"),
    ] {
        if let Some(seconds) = seconds {
            options["healthcheckTiming"][field] = ((seconds * 1000.0).round() as i32).max(1).into();
        }
    }
}

fn positive_seconds(duration: &Value) -> Option<f64> {
    seconds(duration).filter(|seconds| *seconds > 0.0)
}

/// A container has one handler for each event, so several hooks, or one with its own surroundings, need a shell.
fn hook_command(hooks: List<'_, Hook<'_>>) -> Value {
    if let [hook] = hooks.json()
        && let hook = Hook::of(hook)
        && hook.environment().is_empty()
        && hook.working_dir().is_empty()
    {
        return hook.command().clone();
    }
    let quote = |word: &str| format!("'{}'", word.replace('\'', r"'\''"));
    let step = |hook: Hook<'_>| {
        let mut words = Vec::new();
        if !hook.working_dir().is_empty() {
            words.push(format!("cd {} &&", quote(hook.working_dir())));
        }
        for (name, value) in hook.environment().iter().filter(|(_, value)| !value.is_null()) {
            words.push(format!("export {} &&", quote(&format!("{name}={}", scalar(value)))));
        }
        words.extend(items(hook.command()).iter().map(|word| quote(&scalar(word))));
        format!("({})", words.join(" "))
    };
    json!(["/bin/sh", "-c", hooks.map(step).collect::<Vec<_>>().join(" && ")])
}

fn logging(cx: &mut Context<'_>, service: &Service<'_>) {
    let logging = service.spec.logging();
    match logging.driver() {
        "" | "json-file" | "local" if !logging.options().is_empty() => {
            let message = "logging.options is ignored: the node rotates the logs of all pods";
            note(cx, service, "logging.options", message);
        }
        "" | "json-file" | "local" => {}
        driver => {
            let message = format!("the logging driver {driver:?} is ignored: the logs stay on the node");
            warn(cx, service, "logging.driver", &message);
        }
    }
}
