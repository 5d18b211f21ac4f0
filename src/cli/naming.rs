//! Asks the server what the name of an app, a service or a volume means.

use anyhow::{Context as _, bail};
use hyper::{Method, StatusCode};

use skein_client::{self as client, Client};
use skein_deploy::speech;
use skein_insight::ObjectRef;
use skein_insight::naming::{Name, Named, Part};

/// Resolves `text`. `namespace` is the argument of `-n`.
pub fn resolve(client: &Client, text: &str, namespace: Option<&str>, part: Part) -> anyhow::Result<Named> {
    let default_namespace = client.namespace.as_deref().unwrap_or("default").to_owned();
    let name = Name { text: text.into(), namespace: namespace.map(str::to_owned), default_namespace, part };
    match client::wait(client.send(Method::POST, "/skein.dev/resolve", &serde_json::to_value(name)?)) {
        // An older build knows only Kubernetes' names.
        Err(error) if matches!(client::refused_with(&error), Some(StatusCode::NOT_FOUND | StatusCode::FORBIDDEN)) => {
            Ok(Named::default())
        }
        answer => {
            let named: Named = serde_json::from_value(answer?).context("the server's answer is not understood")?;
            if let Some(app) = &named.app {
                crate::words::focus(app);
            } else if let Some(namespace) = named.objects.first().map(|it| it.namespace.as_str()).or(namespace) {
                speech::focus(namespace);
            }
            Ok(named)
        }
    }
}

/// Returns the one object that `text` names, or `None` if it is to be taken as it is.
pub fn single<'a>(text: &str, named: &'a Named) -> anyhow::Result<Option<&'a ObjectRef>> {
    match &named.objects[..] {
        [] if named.app.is_some() => bail!("app {text:?} has nothing for this command"),
        [] => Ok(None),
        [only] => Ok(Some(only)),
        several => bail!("{text:?} means several objects: name one of {}", choices(several)),
    }
}

/// Lists objects of one namespace as arguments.
pub fn choices(objects: &[ObjectRef]) -> String {
    let namespace = objects.first().map_or("", |object| &object.namespace);
    format!("{}, with -n {namespace}", Vec::from_iter(objects.iter().map(reference)).join(", "))
}

/// Formats an object as `KIND/NAME`.
pub fn reference(object: &ObjectRef) -> String {
    format!("{}/{}", object.kind.to_ascii_lowercase(), object.name)
}
