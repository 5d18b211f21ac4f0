//! Sends the edited files that services mount before they start again, as Docker would show them.
//!
//! The mounts are those of the deployed workloads, so nothing of the Compose file or the variables is applied.

use std::path::Path;

use serde_json::Value;

use skein_compose::Project;
use skein_compose::convert::{Bind, Claim, Conversion, FileSource, Origin, absolute_path, is_config_target};
use skein_compose::load::{self, Options};
use skein_compose::remembered::{self, Remembered};
use skein_object::keys;
use skein_object::typed::Pod;

use super::super::import::Claims;
use super::super::namespace::Namespace;
use super::super::source::{self, Disk};
use super::super::{data, objects, remember, report};
use super::bundles;

/// Sends the edits that `workloads` mount. `project` is that of the files, unless it was chosen by name alone.
///
/// # Errors
/// Fails if an edit cannot be written. One that cannot be found or must not be sent is a warning.
pub async fn send(
    namespace: &Namespace<'_>,
    options: &Options,
    project: Option<&Project>,
    workloads: &[&Value],
) -> anyhow::Result<()> {
    let may_have_copy = workloads.iter().any(|workload| {
        let mut volumes = Pod::of(objects::template(workload)).spec().volumes();
        volumes.any(|it| it.persistent_volume_claim().is_some() || it.config_map().is_some() || it.secret().is_some())
    });
    if !may_have_copy {
        return Ok(());
    }
    let is_by_name = project.is_none();
    let nearby =
        (is_by_name && load::has_file(options, &Disk)).then(|| source::load(options, &[], false).ok()).flatten();
    let Some(project) = project.or(nearby.as_ref()) else { return Ok(()) };
    let sources = FileSource::all(project);
    let contents = match namespace.contents().await {
        Ok(contents) => contents,
        Err(_) if sources.is_empty() => return Ok(()),
        Err(error) => {
            report::warn(&format!("no edited file is sent: {error:#}"));
            return Ok(());
        }
    };
    let deployed = remember::find(&contents).and_then(remembered::read).unwrap_or_default();
    if let Some(reason) = obstacle(&deployed, project, is_by_name) {
        if !sources.is_empty() {
            report::note(&format!("no file of this folder is sent, since {reason}"));
        }
        return Ok(());
    }
    send_to_claims(namespace, project, &sources, &contents, workloads).await?;
    for object in contents.iter().filter(|it| bundles::is_mounted(it, workloads)) {
        bundles::send(namespace, &bundles::Folder { project, options, sources: &sources, deployed: &deployed }, object)
            .await?;
    }
    Ok(())
}

/// Returns the reason why the folder of `project` may not be the one that the app's files come from.
pub(super) fn obstacle(deployed: &Remembered, project: &Project, is_by_name: bool) -> Option<&'static str> {
    let is_here = |(name, text): &(String, String)| {
        let path = project.dir.join(name);
        path.is_file() && std::fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes())
    };
    match deployed.origin {
        remembered::Origin::Source(_) => Some("the project comes from git"),
        remembered::Origin::Browser if deployed.folder.as_ref().is_some_and(|it| it.dir == project.dir) => None,
        remembered::Origin::Browser => Some("the project was last deployed from the browser"),
        // `-p` works in any folder, also in that of another project.
        remembered::Origin::Cli if is_by_name && !deployed.files.first().is_some_and(is_here) => {
            Some("its Compose file is not the deployed one; if it is this project's, name it with -f")
        }
        remembered::Origin::Cli => None,
    }
}

async fn send_to_claims(
    namespace: &Namespace<'_>,
    project: &Project,
    sources: &[FileSource],
    contents: &[Value],
    workloads: &[&Value],
) -> anyhow::Result<()> {
    let mut conversion = Conversion { namespace: namespace.name.clone(), ..Conversion::default() };
    for claim in data::claims(contents).filter(|claim| workloads.iter().any(|it| objects::uses(it, claim))) {
        let Some(shown) = objects::annotation(claim, keys::COMPOSE_PATH) else { continue };
        let name = objects::name(claim);
        let root = absolute_path(project, shown);
        if sources.iter().any(|it| it.path.starts_with(&root)) {
            conversion.binds.extend(binds(contents, name, &root));
            conversion.claims.push(Claim { name: name.to_owned(), origin: Origin::Path(root), node: None });
        } else if root.exists() {
            report::warn(&format!("no edit of {shown} is sent, since the Compose file no longer mounts it"));
        }
    }
    let claims = Claims { client: namespace.client, conversion: &conversion };
    for edits in super::find(&claims, project, contents, &[]).await? {
        edits.announce(contents).await?;
        edits.send().await?;
        // The next `up` has to find the edits whose other services have not restarted.
        let restarts =
            |service: &String| workloads.iter().any(|it| objects::runs_any(it, std::slice::from_ref(service)));
        if edits.services().iter().all(restarts) {
            edits.commit().await?;
        }
    }
    Ok(())
}

/// Lists the deployed mounts of `claim`, which stands for `root`.
fn binds(contents: &[Value], claim: &str, root: &Path) -> Vec<Bind> {
    let mut all = Vec::new();
    for workload in contents.iter().filter(|it| objects::is_workload(it)) {
        let members = objects::members(workload);
        for mount in data::mounts(workload) {
            let data::Place::Claim(name, inner) = &mount.place else { continue };
            let member = members.iter().find(|(container, _)| container.name() == mount.container);
            let Some((_, service)) = member.filter(|_| name == claim) else { continue };
            all.push(Bind {
                service: service.clone(),
                path: if root.is_dir() { root.join(inner) } else { root.to_owned() },
                claim: Some(claim.to_owned()),
                is_only_read: mount.is_read_only || is_config_target(&mount.target),
            });
        }
    }
    all
}
