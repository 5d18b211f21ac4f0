//! Adapts requests and answers to Podman's version of the Docker API. Podman ignores the settings that it lacks, so they
//! are refused here. Performs no I/O.

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, HostConfig, SystemVersion};

use super::error::Error;

/// The start of the name of a container that counts as removed. Podman keeps a container for as long as another, even
/// one that has exited, is set to join its namespaces.
pub const RETIRED: &str = "skein_retired_";
/// The cgroup, beside those of the containers, of the processes that Podman watches them with.
pub const MONITORS: &str = "conmon";
/// Podman parses a limit as a float, so the highest ones overflow.
const MAX_MEMORY_BYTES: i64 = 1 << 62;
/// Docker's defaults for a network namespace, which let every user listen on any port, and ping.
const SYSCTLS: [(&str, &str); 2] =
    [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// Returns whether a daemon is Podman.
pub fn is_podman(version: &SystemVersion) -> bool {
    version.components.iter().flatten().any(|component| component.name == "Podman Engine")
}

/// Rewrites the request for a container so that it means to Podman what it means to Docker.
pub fn adapt(body: &mut ContainerCreateBody) -> Result<(), Error> {
    let host = body.host_config.get_or_insert_default();
    if host.device_requests.iter().flatten().any(|request| request.driver.as_deref() != Some("cdi")) {
        return Err(unsupported("a GPU that is not given as a CDI device"));
    }
    if host.security_opt.iter().flatten().any(|option| option.starts_with("seccomp={")) {
        return Err(unsupported("a seccomp profile that is not a file on the node"));
    }
    for limit in host.memory.iter_mut().chain(&mut host.memory_swap) {
        *limit = MAX_MEMORY_BYTES.min(*limit);
    }
    if host.network_mode.as_deref() == Some("none") {
        for (name, value) in SYSCTLS {
            host.sysctls.get_or_insert_default().entry(name.into()).or_insert_with(|| value.into());
        }
    }
    adapt_mounts(host)
}

/// Takes the options off the mounts, since with any of them Podman leaves out the mounts below the source.
fn adapt_mounts(host: &mut HostConfig) -> Result<(), Error> {
    for mut mount in host.mounts.take().into_iter().flatten() {
        let propagation = mount.bind_options.take().and_then(|options| options.propagation);
        let [source, target] = [&mount.source, &mount.target].map(|path| path.as_deref().unwrap_or_default());
        // Podman joins a mount's fields without quoting and parses them again, so a path could name another source.
        let separators: &[char] = if propagation.is_some() { &[':'] } else { &[',', '"', '\r', '\n'] };
        if let Some(found) = source.chars().chain(target.chars()).find(|c| separators.contains(c)) {
            return Err(unsupported(&format!("{found:?} in a path of the mount at {target:?}")));
        }
        let mode = if mount.read_only == Some(true) { "ro" } else { "rw" };
        match propagation {
            Some(how) => host.binds.get_or_insert_default().push(format!("{source}:{target}:{mode},{how}")),
            None => host.mounts.get_or_insert_default().push(mount),
        }
    }
    Ok(())
}

/// Returns the error for a setting that Podman lacks.
pub fn unsupported(what: &str) -> Error {
    Error::Files(format!("this node runs Podman, whose Docker API does not support {what}"))
}

/// Keeps Podman from repeating a failed pull. It would be silent about a rate limit for two minutes, like a stuck pull.
pub fn without_retries<B>(mut request: hyper::Request<B>) -> hyper::Request<B> {
    if request.uri().path().ends_with("/images/create")
        && let Ok(uri) = format!("{}&retry=0", request.uri()).parse()
    {
        *request.uri_mut() = uri;
    }
    request
}

/// Gives the refusal of a name that is in use the status that Docker gives it.
pub fn with_conflict_status(error: Error) -> Error {
    match error {
        Error::Refused { message, .. } if message.ends_with("name is already in use") => {
            Error::Refused { status: 409, message }
        }
        other => other,
    }
}

/// Returns whether a removal failed because the container can only be [retired](RETIRED).
pub fn has_dependents(error: &Error) -> bool {
    error.daemon_says(&["has dependent containers"])
}

/// Returns whether a container is [retired](RETIRED).
pub fn is_retired(found: &ContainerInspectResponse) -> bool {
    found.name.as_ref().is_some_and(|name| name.trim_start_matches('/').starts_with(RETIRED))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn adapted(host: &Value) -> Result<Value, Error> {
        let mut body = serde_json::from_slice(json!({"HostConfig": host}).to_string().as_bytes()).unwrap();
        adapt(&mut body).map(|()| json!(body.host_config))
    }

    #[test]
    fn what_podman_would_ignore_or_misread_is_refused() {
        for host in [
            json!({"Mounts": [{"Source": "/a", "Target": "/b,c"}]}),
            json!({"Mounts": [{"Source": "/a\n", "Target": "/b"}]}),
            json!({"Mounts": [{"Source": "/a", "Target": "/b:c", "BindOptions": {"Propagation": "rslave"}}]}),
            json!({"DeviceRequests": [{"DeviceIDs": ["0"]}]}),
            json!({"SecurityOpt": ["seccomp={}"]}),
        ] {
            assert!(adapted(&host).is_err(), "{host}");
        }
    }

    #[test]
    fn mounts_lose_their_options_and_keep_their_propagation() {
        let host = json!({"Mounts": [
            {"Source": "/a", "Target": "/b:c", "BindOptions": {"ReadOnlyNonRecursive": true}},
            {"Source": "/d", "Target": "/e", "ReadOnly": true, "BindOptions": {"Propagation": "rslave"}},
        ]});
        let expected = json!({"Mounts": [{"Source": "/a", "Target": "/b:c"}], "Binds": ["/d:/e:ro,rslave"]});
        assert_eq!(adapted(&host).unwrap(), expected);
    }

    #[test]
    fn a_pods_sysctls_come_before_the_defaults() {
        let [(ports, _), (ping, everybody)] = SYSCTLS;
        let host = adapted(&json!({"NetworkMode": "none", "Sysctls": {ports: "80"}})).unwrap();
        assert_eq!(host["Sysctls"], json!({ports: "80", ping: everybody}));
    }

    #[test]
    fn a_pull_is_not_repeated() {
        let request = hyper::Request::post("unix://2f/images/create?fromImage=a").body(()).unwrap();
        assert_eq!(without_retries(request).uri(), "unix://2f/images/create?fromImage=a&retry=0");
    }
}
