//! Registry credentials: parses the entries of a Docker config, such as a pod's `imagePullSecrets`, and selects those
//! that match an image.

use std::cmp::Reverse;

use base64::Engine as _;
use k8s_openapi::api::core::v1::{Pod, Secret};
use serde_json::Value;

use skein_base::image::{canonical_registry, split_registry};
use skein_base::order::Order as _;
use skein_object::go_base64::STANDARD_NO_PAD;
use skein_state::store::{Entry, Snapshot};

use super::action::RegistryAuth;
use super::env::secret;

/// Returns the credentials for an image, longest path match first, and the names of missing Secrets.
pub(super) fn credentials<'a>(view: &Snapshot, pod: &'a Pod, image: &str) -> (Vec<RegistryAuth>, Vec<&'a str>) {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let secrets = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    named(view, namespace, secrets.map(|one| one.name.as_str()), image)
}

/// Returns the same as [`credentials`] for the Secrets with these names.
pub(super) fn named<'a>(
    view: &Snapshot,
    namespace: &str,
    names: impl Iterator<Item = &'a str>,
    image: &str,
) -> (Vec<RegistryAuth>, Vec<&'a str>) {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in names.filter(|name| !name.is_empty()) {
        match secret(view, namespace, name).unwrap_or_default() {
            Some(secret) => found.extend(entries(&secret).into_iter().flatten()),
            None => missing.push(name),
        }
    }
    (select(found, image), missing)
}

/// Returns the credentials for an image in a stored pod's pull secrets.
pub fn of_pod(view: &Snapshot, pod: &Entry, image: &str) -> Vec<RegistryAuth> {
    pod.typed().map(|pod| credentials(view, &pod, image).0).unwrap_or_default()
}

/// Returns the credentials whose scope matches an image, longest path first.
pub fn select(mut entries: Vec<(String, RegistryAuth)>, image: &str) -> Vec<RegistryAuth> {
    entries.retain(|(scope, _)| matches_image(scope, image));
    entries.order_by_key(|(scope, _)| Reverse(split_scope(scope).1.len()));
    entries.into_iter().map(|(_, login)| login).collect()
}

/// Parses a Secret in either Docker config format into pairs of registry scope and credentials.
fn entries(secret: &Secret) -> Option<Vec<(String, RegistryAuth)>> {
    let read = |key: &str| serde_json::from_slice::<Value>(&secret.data.as_ref()?.get(key)?.0).ok();
    let all = match secret.type_.as_deref()? {
        "kubernetes.io/dockerconfigjson" => read(".dockerconfigjson")?.get_mut("auths")?.take(),
        "kubernetes.io/dockercfg" => read(".dockercfg")?,
        _ => return None,
    };
    Some(all.as_object()?.iter().filter_map(|(scope, entry)| Some((scope.clone(), parse_auth(entry)?))).collect())
}

/// Parses one entry of a Docker config.
pub fn parse_auth(entry: &Value) -> Option<RegistryAuth> {
    if let Some(token) = entry["identitytoken"].as_str().filter(|token| !token.is_empty()) {
        return Some(RegistryAuth::identity_token(token.into()));
    }
    let Some(auth) = entry["auth"].as_str().filter(|auth| !auth.is_empty()) else {
        return Some(RegistryAuth {
            user: entry["username"].as_str()?.into(),
            password: entry["password"].as_str()?.into(),
        });
    };
    decode_auth(auth)
}

/// Decodes `USER:PASSWORD` in base64.
pub fn decode_auth(auth: &str) -> Option<RegistryAuth> {
    // The `base64` command wraps long lines.
    let auth = auth.replace(['\r', '\n', '='], "");
    let auth = String::from_utf8(STANDARD_NO_PAD.decode(auth).ok()?).ok()?;
    auth.split_once(':').map(|(user, password)| RegistryAuth { user: user.into(), password: password.into() })
}

/// Splits a scope, which may be a registry API URL, into registry and path.
fn split_scope(scope: &str) -> (&str, &str) {
    let scope = scope.split_once("://").map_or(scope, |(_, rest)| rest);
    let (registry, path) = scope.split_once('/').unwrap_or((scope, ""));
    let path = ["v1/", "v2/"].iter().find_map(|api| path.strip_prefix(api)).unwrap_or(path);
    (canonical_registry(registry), path)
}

/// Returns whether an image matches a scope: same port, same host (`*` is a wildcard within one label), and the scope's
/// path as a prefix.
fn matches_image(scope: &str, image: &str) -> bool {
    let (registry, path) = split_registry(image);
    let (pattern, prefix) = split_scope(scope);
    let [(pattern, wanted), (host, port)] = [pattern, registry].map(|at| at.split_once(':').unwrap_or((at, "")));
    let matches = |(pattern, part): (&str, &str)| match pattern.split_once('*') {
        Some((head, tail)) => part.strip_prefix(head).is_some_and(|rest| rest.ends_with(tail)),
        None => pattern == part,
    };
    wanted == port
        && path.starts_with(prefix)
        && pattern.split('.').count() == host.split('.').count()
        && pattern.split('.').zip(host.split('.')).all(matches)
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use crate::tests::world;

    use super::*;

    #[test]
    fn credentials_match_only_their_registry() {
        for (scope, image, expected) in [
            ("https://index.docker.io/v1/", "nginx:1", true),
            ("docker.io", "team/app", true),
            ("https://index.docker.io/v1/", "r.example/team/app", false),
            ("r.example", "r.example/app:1", true),
            ("r.example", "r.example:5000/app", false),
            ("r.example", "r.example.evil.example/app", false),
            ("r.example", "r.example:1", false),
            ("http://r.example:5000/v2/", "r.example:5000/app", true),
            ("*.r.example", "eu.r.example/app", true),
            ("*.r.example", "a.b.r.example/app", false),
            ("r.example/team", "r.example/team/app", true),
            ("r.example/team", "r.example/other/app", false),
        ] {
            assert_eq!(matches_image(scope, image), expected, "{scope} {image}");
        }
    }

    #[test]
    fn reads_both_formats_and_sorts_longest_match_first() {
        let secret = |name: &str, format: &str, text: Value| {
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "shop"},
                "type": format!("kubernetes.io/{format}"), "data": {format!(".{format}"): STANDARD.encode(text.to_string())}})
        };
        let view = world::view(&[
            secret("new", "dockerconfigjson", json!({"auths": {"r.example": {"auth": STANDARD.encode("all:p:w")}}})),
            secret("old", "dockercfg", json!({"r.example/team": {"username": "team", "password": "hunter2"}})),
            secret("odd", "dockerconfigjson", json!([])),
        ]);
        let names = ["new", "gone", "old", "odd"].map(|name| json!({"name": name}));
        let pod = json!({"metadata": {"namespace": "shop"}, "spec": {"containers": [], "imagePullSecrets": names}});
        let pod = serde_json::from_value(pod).unwrap();
        let (found, missing) = credentials(&view, &pod, "r.example/team/app");
        let pairs: Vec<_> = found.iter().map(|login| (&*login.user, &*login.password)).collect();
        assert_eq!((pairs, missing), (vec![("team", "hunter2"), ("all", "p:w")], vec!["gone"]));
        assert!(!format!("{found:?}").contains("hunter2"));
    }
}
