//! Turns a service's `build` section into the arguments of `docker build`.

use std::path::Path;

use anyhow::bail;
use serde_json::Value;

use skein_compose::Project;
use skein_compose::convert::names::image_name;
use skein_compose::model::{Build, Mount, Service};

/// Lists the values that stand for a flag. A list or a mapping repeats it, and `true` gives it without a value.
fn flags(build: Build<'_>) -> [(&Value, &'static str); 15] {
    [
        (build.args(), "--build-arg"),
        (build.cache_from(), "--cache-from"),
        (build.cache_to(), "--cache-to"),
        (build.entitlements(), "--allow"),
        (build.isolation(), "--isolation"),
        (build.labels(), "--label"),
        (build.network(), "--network"),
        (build.no_cache(), "--no-cache"),
        (build.no_cache_filter(), "--no-cache-filter"),
        (build.provenance(), "--provenance"),
        (build.pull(), "--pull"),
        (build.sbom(), "--sbom"),
        (build.shm_size(), "--shm-size"),
        (build.tags(), "--tag"),
        (build.target(), "--target"),
    ]
}

/// Returns the arguments that build the image of `service`. An inline Dockerfile is expected on standard input.
pub fn of(project: &Project, service: &str, spec: Service<'_>) -> anyhow::Result<Vec<String>> {
    let build = spec.build().unwrap_or(Build::of(&Value::Null));
    let mut arguments = vec!["build".to_owned(), format!("--tag={}", image_name(&project.name, service, spec))];
    for (value, flag) in flags(build) {
        match value {
            Value::Bool(true) => arguments.push(flag.to_owned()),
            value => arguments.extend(values(value).iter().map(|value| format!("{flag}={value}"))),
        }
    }
    let context = build.context().unwrap_or(".");
    arguments.extend(dockerfile(build, context).map(|file| format!("--file={file}")));
    arguments.extend(platforms(project, spec, build).map(|platforms| format!("--platform={platforms}")));
    arguments.extend(build.extra_hosts().map(|it| format!("--add-host={}", it.replacen('=', ":", 1))));
    arguments.extend(build.ssh().map(|key| format!("--ssh={}", ssh(key))));
    arguments.extend(build.privileged().then(|| "--allow=security.insecure".to_owned()));
    for (name, limit) in build.ulimits().iter() {
        let limit = if limit.json().is_object() {
            format!("{}:{}", limit.soft(), limit.hard())
        } else {
            limit.json().to_string()
        };
        arguments.push(format!("--ulimit={name}={limit}"));
    }
    for (name, context) in build.additional_contexts().iter() {
        arguments.push(format!("--build-context={name}={}", additional_context(project, context)));
    }
    for secret in build.secrets() {
        arguments.push(format!("--secret={}", self::secret(project, secret)?));
    }
    arguments.extend(["--".to_owned(), context.to_owned()]);
    Ok(arguments)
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
fn dockerfile(build: Build<'_>, context: &str) -> Option<String> {
    if build.dockerfile_inline().is_some() {
        return Some("-".to_owned());
    }
    let file = build.dockerfile().filter(|file| !["", "Dockerfile"].contains(file))?;
    let is_local = Path::new(context).is_absolute();
    Some(if is_local { Path::new(context).join(file).to_string_lossy().into_owned() } else { file.to_owned() })
}

fn platforms(project: &Project, spec: Service<'_>, build: Build<'_>) -> Option<String> {
    let default = project.environment.get("DOCKER_DEFAULT_PLATFORM").cloned();
    let listed = build.platforms().collect::<Vec<_>>().join(",");
    let chosen = Some(spec.platform().to_owned()).filter(|it| !it.is_empty()).or(default);
    chosen.filter(|it| !it.is_empty()).or(Some(listed).filter(|it| !it.is_empty()))
}

/// Converts `ID`, `ID=PATH` or `ID: PATH`, which is how Compose prints a key.
fn ssh(key: &str) -> String {
    key.replacen(": ", "=", 1).trim_end_matches('=').to_owned()
}

fn additional_context(project: &Project, context: &str) -> String {
    let Some(service) = context.strip_prefix("service:") else { return context.to_owned() };
    let spec = project.service(service);
    format!("docker-image://{}", image_name(&project.name, service, spec))
}

/// Returns the value of `--secret`, a line of CSV.
fn secret(project: &Project, secret: Mount<'_>) -> anyhow::Result<String> {
    let source = secret.json().as_str().unwrap_or(secret.source());
    let id = if secret.target().is_empty() { source } else { secret.target() };
    let defined = project.view().file("secrets", source);
    let from = match (defined.file(), defined.environment()) {
        (Some(file), _) => format!("src={file}"),
        (_, Some(variable)) => format!("env={variable}"),
        _ => bail!("the secret {source:?} needs a `file` or an `environment`"),
    };
    Ok([format!("id={id}"), from].map(|field| format!("\"{}\"", field.replace('"', "\"\""))).join(","))
}

/// Lists the variables that the build's secrets come from. They may be set only in `.env`.
pub fn secret_variables<'a>(project: &'a Project, spec: Service<'a>) -> impl Iterator<Item = (&'a String, &'a String)> {
    spec.build().into_iter().flat_map(Build::secrets).filter_map(|secret| {
        let source = secret.json().as_str().unwrap_or(secret.source());
        project.environment.get_key_value(project.view().secrets().get(source)?.environment()?)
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
        of(&project, "Web", Service::of(&json!({"build": build})))
            .map_or_else(|error| error.to_string(), |all| all[1..].join(" "))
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
