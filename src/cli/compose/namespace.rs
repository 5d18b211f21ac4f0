//! Reads and writes the objects in a project's namespace.

use anyhow::{Context as _, bail};
use futures_util::future::try_join_all;
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use skein_compose::convert::names;
use skein_insight::text::quote;

use crate::cli::client::{Client, JSON};

use super::objects::{self, Kind, SUPPORTING, WORKLOADS};

/// The field manager of changes that the next `up` must not undo, such as a restart.
const COMMAND_MANAGER: &str = "skein-compose-command";

/// The namespace of one project, which need not exist.
pub struct Namespace<'a> {
    /// The cluster's API.
    pub client: &'a Client,
    /// The project's exact name.
    pub project: String,
    /// The namespace's name.
    pub name: String,
}

impl<'a> Namespace<'a> {
    /// Names the namespace of `project`.
    pub fn new(client: &'a Client, project: &str) -> Self {
        Self { client, project: project.to_owned(), name: names::namespace(project) }
    }

    /// Reads the Namespace object.
    ///
    /// # Errors
    /// Fails if it exists and is not this project's.
    pub async fn object(&self) -> anyhow::Result<Option<Value>> {
        let Self { project, name, .. } = self;
        let Some(object) = self.client.find(&format!("/api/v1/namespaces/{name}")).await? else { return Ok(None) };
        match objects::annotation(&object, names::PROJECT) {
            Some(owner) if owner == project => Ok(Some(object)),
            Some(owner) => {
                bail!("namespace {name} belongs to project {owner:?}, not {project:?}: choose another name with -p")
            }
            None => bail!(
                "namespace {name} is not a Compose project's: choose another name with -p, or give it to this project \
                 with `kubectl annotate namespace {name} {}={}`",
                names::PROJECT,
                quote(project)
            ),
        }
    }

    /// Lists all objects of some kinds, whoever has created them. A kind that is not served has none.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn list(&self, kinds: &[Kind]) -> anyhow::Result<Vec<Value>> {
        let lists = try_join_all(kinds.iter().map(|&kind| self.list_kind(kind))).await?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn list_kind(&self, (api_version, kind, resource): Kind) -> anyhow::Result<Vec<Value>> {
        let list = self.client.find(&objects::collection(api_version, &self.name, resource)).await?;
        let mut listed = take_items(list.unwrap_or_default());
        for object in &mut listed {
            (object["apiVersion"], object["kind"]) = (api_version.into(), kind.into());
        }
        Ok(listed)
    }

    /// Lists the objects of all kinds that a project can have.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn contents(&self) -> anyhow::Result<Vec<Value>> {
        self.list(&[&WORKLOADS[..], &SUPPORTING].concat()).await
    }

    /// Applies an object server-side.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn apply(&self, object: &Value) -> anyhow::Result<Value> {
        let applied = self.client.apply(&objects::path(object), names::MANAGER, object).await;
        applied.with_context(|| format!("failed to apply {}", objects::title(object)))
    }

    /// Changes an object with a merge patch.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn patch(&self, object: &Value, patch: &Value) -> anyhow::Result<()> {
        let path = format!("{}?fieldManager={COMMAND_MANAGER}", objects::path(object));
        let body = serde_json::to_vec(patch)?.into();
        match self.client.raw(Method::PATCH, &path, "application/merge-patch+json", body).await? {
            (status, _) if status.is_success() => Ok(()),
            (status, body) => {
                Err(self.client.refusal(status, &body).context(format!("failed to change {}", objects::title(object))))
            }
        }
    }

    /// Deletes an object that has been read, unless it is gone or another has taken its name.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn delete(&self, object: &Value, grace_seconds: Option<u32>) -> anyhow::Result<()> {
        let options = json!({
            "propagationPolicy": "Background",
            "preconditions": {"uid": object["metadata"]["uid"]},
            // With 0 the pod would vanish from the API while its containers still run.
            "gracePeriodSeconds": grace_seconds.map(|seconds| seconds.max(1)),
        });
        let body = serde_json::to_vec(&options)?.into();
        match self.client.raw(Method::DELETE, &objects::path(object), JSON, body).await? {
            (StatusCode::NOT_FOUND | StatusCode::CONFLICT, _) => Ok(()),
            (status, _) if status.is_success() => Ok(()),
            (status, body) => {
                Err(self.client.refusal(status, &body).context(format!("failed to delete {}", objects::title(object))))
            }
        }
    }

    /// Lists a collection of the whole cluster. It is empty for a user who may not read it.
    ///
    /// # Errors
    /// Fails if the server is unreachable.
    pub async fn list_if_allowed(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        match self.client.raw(Method::GET, path, JSON, bytes::Bytes::new()).await? {
            (StatusCode::FORBIDDEN, _) => Ok(Vec::new()),
            (status, body) if status.is_success() => Ok(take_items(serde_json::from_slice(&body)?)),
            (status, body) => Err(self.client.refusal(status, &body)),
        }
    }
}

fn take_items(mut list: Value) -> Vec<Value> {
    match list.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => items.into_iter().filter(Value::is_object).collect(),
        _ => Vec::new(),
    }
}
