//! Turns a service's `build` section into the arguments of `docker build`.

use std::path::Path;

use anyhow::bail;
use serde_json::Value;

use skein_compose::Project;
use skein_compose::convert::names::image_name;
use skein_insight::text::{items, string};

/// The keys that stand for a flag. A list or a mapping repeats it, and `true` gives it without a value.
const FLAGS: [(&str, &str); 15] = [
    ("args", "--build-arg"),
    ("cache_from", "--cache-from"),
    ("cache_to", "--cache-to"),
    ("entitlements", "--allow"),
    ("isolation", "--isolation"),
    ("labels", "--label"),
    ("network", "--network"),
    ("no_cache", "--no-cache"),
    ("no_cache_filter", "--no-cache-filter"),
    ("provenance", "--provenance"),
    ("pull", "--pull"),
    ("sbom", "--sbom"),
    ("shm_size", "--shm-size"),
    ("tags", "--tag"),
    ("target", "--target"),
];

/// Returns the arguments that build the image of `service`. An inline Dockerfile is expected on standard input.
pub fn of(project: &Project, service: &str, spec: &Value) -> anyhow::Result<Vec<String>> {
    let build = &spec["build"];
    let mut arguments = vec![
        "build".to_owned(),
        format!("--tag={}", image_name(&project.name, service, skein_compose::model::Service::of(spec))),
    ];
    for (key, flag) in FLAGS {
        match &build[key] {
            Value::Bool(true) => arguments.push(flag.to_owned()),
            value => arguments.extend(values(value).iter().map(|value| format!("{flag}={value}"))),
        }
    }
    let context = build["context"].as_str().unwrap_or(".");
    arguments.extend(dockerfile(build, context).map(|file| format!("--file={file}")));
    arguments.extend(platforms(project, spec).map(|platforms| format!("--platform={platforms}")));
    arguments.extend(values(&build["extra_hosts"]).iter().map(|it| format!("--add-host={}", it.replacen('=', ":", 1))));
    arguments.extend(values(&build["ssh"]).iter().map(|key| format!("--ssh={}", ssh(key))));
    arguments.extend((build["privileged"] == true).then(|| "--allow=security.insecure".to_owned()));
    for (name, limit) in entries(&build["ulimits"]) {
        let limit = if limit.is_object() { format!("{}:{}", limit["soft"], limit["hard"]) } else { limit.to_string() };
        arguments.push(format!("--ulimit={name}={limit}"));
    }
    for (name, context) in entries(&build["additional_contexts"]) {
        arguments.push(format!("--build-context={name}={}", additional_context(project, string(context))));
    }
    for secret in items(&build["secrets"]) {
        arguments.push(format!("--secret={}", self::secret(project, secret)?));
    }
    arguments.extend(["--".to_owned(), context.to_owned()]);
    Ok(arguments)
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Lists a scalar, the items of a list, or a mapping as `KEY=VALUE`. A key without a value is left out.
fn values(value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(false) => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(all) => all.iter().flat_map(values).collect(),
        Value::Object(all) => {
            all.iter().flat_map(|(key, value)| values(value).into_iter().map(move |it| format!("{key}={it}"))).collect()
        }
        other => vec![other.to_string()],
    }
}

/// Returns the Dockerfile unless it is the default, for which Docker also accepts the name `dockerfile`.
fn dockerfile(build: &Value, context: &str) -> Option<String> {
    if build["dockerfile_inline"].is_string() {
        return Some("-".to_owned());
    }
    let file = build["dockerfile"].as_str().filter(|file| !["", "Dockerfile"].contains(file))?;
    let is_local = Path::new(context).is_absolute();
    Some(if is_local { Path::new(context).join(file).to_string_lossy().into_owned() } else { file.to_owned() })
}

fn platforms(project: &Project, spec: &Value) -> Option<String> {
    let default = project.environment.get("DOCKER_DEFAULT_PLATFORM").cloned();
    let listed = values(&spec["build"]["platforms"]).join(",");
    let chosen = spec["platform"].as_str().map(str::to_owned).or(default);
    chosen.filter(|it| !it.is_empty()).or(Some(listed).filter(|it| !it.is_empty()))
}

/// Converts `ID`, `ID=PATH` or `ID: PATH`, which is how Compose prints a key.
fn ssh(key: &str) -> String {
    key.replacen(": ", "=", 1).trim_end_matches('=').to_owned()
}

fn additional_context(project: &Project, context: &str) -> String {
    let Some(service) = context.strip_prefix("service:") else { return context.to_owned() };
    let spec = project.disabled.get(service).unwrap_or(&project.model["services"][service]);
    format!("docker-image://{}", image_name(&project.name, service, skein_compose::model::Service::of(spec)))
}

/// Returns the value of `--secret`, a line of CSV.
fn secret(project: &Project, secret: &Value) -> anyhow::Result<String> {
    let source = secret.as_str().unwrap_or(string(&secret["source"]));
    let (id, defined) = (secret["target"].as_str().unwrap_or(source), &project.model["secrets"][source]);
    let from = match (defined["file"].as_str(), defined["environment"].as_str()) {
        (Some(file), _) => format!("src={file}"),
        (_, Some(variable)) => format!("env={variable}"),
        _ => bail!("the secret {source:?} needs a `file` or an `environment`"),
    };
    Ok([format!("id={id}"), from].map(|field| format!("\"{}\"", field.replace('"', "\"\""))).join(","))
}

/// Lists the variables that the build's secrets come from. They may be set only in `.env`.
pub fn secret_variables<'a>(project: &'a Project, spec: &'a Value) -> impl Iterator<Item = (&'a String, &'a String)> {
    items(&spec["build"]["secrets"]).iter().filter_map(|secret| {
        let source = secret.as_str().unwrap_or(string(&secret["source"]));
        project.environment.get_key_value(project.model["secrets"][source]["environment"].as_str()?)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn line(build: &Value) -> String {
        let model =
            json!({"services": {"base": {}}, "secrets": {"key": {"file": "/a,b"}, "outer": {"external": true}}});
        let project = Project { name: "shop".into(), model, ..Project::default() };
        of(&project, "Web", &json!({"build": build})).map_or_else(|error| error.to_string(), |all| all[1..].join(" "))
    }

    #[test]
    fn keys_become_flags() {
        let build = json!({
            "context": "/src", "dockerfile": "ci/Dockerfile", "args": {"A": "1 2", "EMPTY": "", "UNSET": null},
            "no_cache": true, "pull": false, "target": "run", "platforms": ["linux/amd64", "linux/arm64"],
            "extra_hosts": ["db=::1"], "ssh": ["default"], "ulimits": {"nofile": {"soft": 1, "hard": 2}},
            "additional_contexts": {"b": "service:base"}, "secrets": [{"source": "key", "target": "k"}],
        });
        let expected = "--tag=shop-web --build-arg=A=1 2 --build-arg=EMPTY= --no-cache --target=run \
            --file=/src/ci/Dockerfile --platform=linux/amd64,linux/arm64 --add-host=db:::1 --ssh=default \
            --ulimit=nofile=1:2 --build-context=b=docker-image://shop-base --secret=\"id=k\",\"src=/a,b\" -- /src";
        assert_eq!(line(&build), expected);
    }

    #[test]
    fn a_dockerfile_may_be_inline_or_remote() {
        assert_eq!(line(&json!({"context": "-x", "dockerfile_inline": "FROM a"})), "--tag=shop-web --file=- -- -x");
        let remote = json!({"context": "https://git.example/a.git", "dockerfile": "b"});
        assert_eq!(line(&remote), "--tag=shop-web --file=b -- https://git.example/a.git");
        assert!(line(&json!({"secrets": ["outer"]})).contains("\"outer\" needs a `file`"));
    }
}
