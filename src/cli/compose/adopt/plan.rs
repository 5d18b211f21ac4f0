//! Decides which data an `up` copies into claims, checks that it can, and copies them.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};

use skein_compose::convert::Origin;
use skein_insight::text::string;
use skein_runtime::docker::local::LocalDocker;
use skein_state::storage::IMPORT;

use super::super::import::{self, Claims, has_volume, say};
use super::containers::Container;
use super::survey::{ADOPTED, ANONYMOUS};
use super::volumes::{self, Reader};

/// The data for one claim.
pub struct Copy {
    pub claim: String,
    source: Source,
}

enum Source {
    Directory(PathBuf),
    /// An inspected Docker volume, and the further annotations of its claim.
    Volume(Value, Value),
}

/// Lists the directories whose claims have no volume yet.
pub async fn directories(claims: &Claims<'_>) -> anyhow::Result<Vec<Copy>> {
    let mut copies = Vec::new();
    for import in &claims.conversion.imports {
        let source = &import.source;
        if !claims.is_filled(&import.claim).await? && source.try_exists().with_context(|| format!("{source:?}"))? {
            std::fs::File::open(source).with_context(|| format!("failed to read {source:?}"))?;
            copies.push(Copy { claim: import.claim.clone(), source: Source::Directory(source.clone()) });
        }
    }
    Ok(copies)
}

/// Lists the Docker volumes that have yet to be copied. Fails if one cannot be, or if its claim has other data.
pub async fn volumes(
    claims: &Claims<'_>,
    docker: &LocalDocker,
    project: &str,
    containers: &[Container],
) -> anyhow::Result<Vec<Copy>> {
    let (mut copies, mut found) = (Vec::new(), Vec::new());
    for claim in &claims.conversion.claims {
        let Some(volume) = volumes::find(docker, project, containers, &claim.origin).await? else { continue };
        let name = string(&volume["Name"]).to_owned();
        volumes::check_writers(docker, &name, containers).await?;
        match claims.client.find(&claims.path(&claim.name)).await?.filter(has_volume) {
            Some(stored) if stored["metadata"]["annotations"][IMPORT] == describe(&name, containers) => {}
            Some(_) => return Err(occupied(claims, &claim.name, &format!("the volume {name:?}"))),
            None => {
                copies.push(Copy { claim: claim.name.clone(), source: Source::Volume(volume, mark(&claim.origin)) });
            }
        }
        found.push(name);
    }
    for container in containers {
        for (name, path) in container.volumes().filter(|(name, _)| !found.iter().any(|it| it == name)) {
            say(&format!(
                "warning: the volume {name}, at {path} in {}, is no claim and is not copied",
                container.name()
            ));
        }
    }
    Ok(copies)
}

/// Fails if running containers may have changed a directory since it was copied.
pub async fn check_directories(claims: &Claims<'_>) -> anyhow::Result<()> {
    for import in &claims.conversion.imports {
        if claims.is_filled(&import.claim).await? {
            bail!(occupied(claims, &import.claim, &format!("{:?}", import.source)));
        }
    }
    Ok(())
}

fn occupied(claims: &Claims<'_>, claim: &str, source: &str) -> anyhow::Error {
    let namespace = &claims.conversion.namespace;
    anyhow::anyhow!(
        "claim {claim} already has data, which {source} would overwrite. To give them up: `agent compose down`, then \
         `kubectl delete -n {namespace} pvc {claim}`"
    )
}

fn mark(origin: &Origin) -> Value {
    match origin {
        Origin::Anonymous { service, target } => json!({ANONYMOUS: json!([service, target]).to_string()}),
        _ => json!({}),
    }
}

/// Describes a volume's contents by the time at which the project last ran, which tells a finished copy from a stale one.
fn describe(volume: &str, containers: &[Container]) -> String {
    let times = containers.iter().flat_map(|it| ["StartedAt", "FinishedAt"].map(|key| string(&it.0["State"][key])));
    format!("{ADOPTED} {volume}{}", times.max().map(|time| format!(" as of {time}")).unwrap_or_default())
}

/// Creates all the claims, so that none can come up empty, and then fills them. `containers` are stopped.
pub async fn execute(
    claims: &Claims<'_>,
    reader: &Reader<'_>,
    copies: &[Copy],
    containers: &[Container],
) -> anyhow::Result<()> {
    for Copy { claim, source } in copies {
        match source {
            Source::Directory(_) => claims.reserve(claim, "directory", json!({})).await?,
            Source::Volume(volume, annotations) => {
                claims.reserve(claim, &describe(string(&volume["Name"]), containers), annotations.clone()).await?;
            }
        }
    }
    for Copy { claim, source } in copies {
        let (name, archive) = match source {
            Source::Directory(dir) => (dir.display().to_string(), import::directory(dir.clone())),
            Source::Volume(volume, _) => (format!("volume {}", string(&volume["Name"])), reader.open(volume).await?),
        };
        claims.fill(claim, &name, archive).await?;
    }
    Ok(())
}
