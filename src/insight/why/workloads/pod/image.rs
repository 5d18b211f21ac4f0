//! Images that cannot be had. The words of Docker and of the registries decide the cause.

use skein_object::kinds::{POD, SECRET};

use super::subject::{Container, Pod};
use crate::text::{items, quote, string};
use crate::why::workloads::cause::{BLOCKED, Cause, has_any, kubectl, some_of};

/// Parts of pull errors in lower case, with the cause and its wording around the image's name. The first match counts.
const PULL_ERRORS: &[(&[&str], &str, [&str; 2])] = &[
    (
        &[
            "has no build for",
            "no matching manifest for",
            "no match for platform",
            "does not match the specified platform",
        ],
        "ImageWrongArchitecture",
        ["the image", "is not built for the node's processor architecture"],
    ),
    (
        &["toomanyrequests", "rate limit", "429 too many requests"],
        "RegistryRateLimited",
        ["the registry of the image", "limits how often it may be pulled"],
    ),
    (&["no space left on device"], "ImageDiskFull", ["the image", "does not fit on the node's disk"]),
    (
        &["x509:", "tls: failed to verify", "http response to https client"],
        "RegistryUntrusted",
        ["the registry of the image", "has no certificate that the node's Docker trusts"],
    ),
    (
        &[
            "dial tcp",
            "no such host",
            "i/o timeout",
            "connection refused",
            "connection reset",
            "network is unreachable",
            "client.timeout",
            "handshake timeout",
            "deadline exceeded",
            "proxyconnect",
            "service unavailable",
            "bad gateway",
            "docker did not",
            ": eof",
        ],
        "RegistryUnreachable",
        ["the node cannot reach the registry of the image", ""],
    ),
    // Docker Hub gives one answer for private and for unknown repositories.
    (&["repository does not exist"], "ImagePullDenied", ["the image", "does not exist or needs a login"]),
    (
        &["unauthorized", "authentication required", "no basic auth", "denied", "forbidden", "authorization failed"],
        "ImagePullDenied",
        ["the registry refuses to hand out the image", "without a valid login"],
    ),
    (
        &["manifest unknown", "not found", "name unknown"],
        "ImageNotFound",
        ["the image", "does not exist in its registry"],
    ),
];

/// Explains a container that waits for its image.
pub fn explain(pod: &Pod<'_>, container: &Container<'_>) -> Option<Cause> {
    let (waiting, message) = container.waiting();
    let image = string(&container.spec["image"]);
    let cause = match waiting {
        "InvalidImageName" => Cause::new("InvalidImageName", BLOCKED, format!("{image:?} is not a valid image name"))
            .evidence("A name has the form [REGISTRY/]REPOSITORY[:TAG], with the repository in lower case."),
        "ErrImageNeverPull" => {
            let reason = format!("the image {image} is not on the node and imagePullPolicy is Never");
            Cause::new("ImageNotOnNode", BLOCKED, reason)
        }
        "ErrImagePull" | "ImagePullBackOff" => pull_failure(pod, image, message),
        _ => return None,
    };
    // The image is one of the few fields of a pod that can be changed.
    let edit = if *pod.workload.kind == POD { kubectl("edit", pod.workload) } else { pod.edit() };
    let place = format!("Container {} on node {} is in the state {waiting}.", container.name, pod.node_name());
    let command = cause.command.clone().unwrap_or(edit);
    Some(cause.evidence(place).command(command))
}

fn pull_failure(pod: &Pod<'_>, image: &str, message: &str) -> Cause {
    let error = message.split_once("ErrImagePull: ").map_or(message, |(_, error)| error);
    let (name, [before, after]) = classify(error, image);
    let cause = Cause::new(name, BLOCKED, format!("{before} {image} {after}").trim_end());
    let cause = cause.evidence(format!("Docker says: {error}"));
    match name {
        "ImagePullDenied" => login(pod, cause),
        "RegistryUnreachable" | "RegistryUntrusted" | "RegistryRateLimited" | "ImageDiskFull" => cause
            .evidence(format!("Run the command below on node {} to try it by hand.", pod.node_name()))
            .command(format!("docker pull -- {}", quote(image))),
        _ => cause,
    }
}

fn classify(error: &str, image: &str) -> (&'static str, [&'static str; 2]) {
    // The image's own name must not be mistaken for a part of the error.
    let repository = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next()).unwrap_or_default();
    let error = error.replace(image, "").replace(&format!("/{repository}"), "").to_lowercase();
    let known = PULL_ERRORS.iter().find(|(parts, ..)| has_any(&error, parts));
    known.map_or(("ImagePullFailed", ["the image", "cannot be pulled"]), |(_, name, words)| (name, *words))
}

fn login(pod: &Pod<'_>, cause: Cause) -> Cause {
    let names: Vec<_> = items(&pod.spec()["imagePullSecrets"]).iter().map(|secret| string(&secret["name"])).collect();
    if let Some(name) = names.iter().find(|name| pod.scope.get(&pod.sibling(&SECRET, name)).is_absent()) {
        let reason = format!("the registry wants a login and the pull secret {name} does not exist");
        return Cause { name: "PullSecretMissing".into(), reason, ..cause }.evidence(CREATE_LOGIN);
    }
    if names.is_empty() {
        return cause.evidence("The pod has no imagePullSecrets.").evidence(CREATE_LOGIN);
    }
    cause.evidence(format!("Check the server, user and password in the pull secret {}.", some_of(names)))
}

const CREATE_LOGIN: &str = "`kubectl create secret docker-registry` stores a login, for use in imagePullSecrets.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_name_is_not_taken_for_the_error() {
        let error = "manifest for registry.example/access-denied:1 not found: manifest unknown: manifest unknown";
        assert_eq!(classify(error, "registry.example/access-denied:1").0, "ImageNotFound");
    }
}
