//! Finds the edits in a project's folder that its services do not see yet. It writes nothing, and starts no pod.

use std::path::Path;

use serde_json::Value;

use skein_app::join_names;
use skein_client::Client;
use skein_compose::convert::{FileSource, absolute_path, shown_path};
use skein_compose::load::{self, Options};
use skein_compose::{Files as _, Project, remembered};
use skein_insight::Finding;
use skein_object::kinds::NAMESPACE;
use skein_object::text::printable;
use skein_object::{Key, keys};
use skein_volume_manager::files::MAX_FILE_BYTES;

use super::super::namespace::Namespace;
use super::super::source::{self, Disk};
use super::super::{data, objects, remember};
use super::baseline::Baseline;
use super::database::Databases;
use super::{bundles, restart};

/// Reports the edited files of the project that `options` load, unless that is not the one in namespace `within`.
/// Returns `None` also if there is no such project, or the user may not read it.
pub async fn finding(client: &Client, options: &Options, within: Option<&str>) -> Option<Finding> {
    let project = load::has_file(options, &Disk).then(|| source::load(options, &[], false).ok())??;
    let namespace = Namespace::new(client, &project.name);
    let sources = FileSource::all(&project);
    if sources.is_empty() || within.is_some_and(|it| it != namespace.name) {
        return None;
    }
    let contents = namespace.contents().await.ok()?;
    let deployed = remember::find(&contents).and_then(remembered::read)?;
    let is_other_checkout = deployed.folder.as_ref().is_some_and(|it| it.dir != project.dir);
    if is_other_checkout || restart::obstacle(&deployed, &project, false).is_some() {
        return None;
    }
    let running = Vec::from_iter(contents.iter().filter(|it| objects::is_workload(it) && !objects::is_idle(it)));
    let mut edited = Vec::new();
    for object in contents.iter().filter(|it| bundles::is_mounted(it, &running)) {
        edited.extend(bundles::edited(&sources, object).map(|path| shown_path(&project, path)));
    }
    for claim in data::claims(&contents).filter(|claim| running.iter().any(|it| objects::uses(it, claim))) {
        edited.extend(in_claim(&project, &contents, claim).unwrap_or_default());
    }
    let summary = format!(
        "Project {} does not see your edit of {}, because it runs on a copy in the cluster.",
        project.name,
        join_names(&edited)
    );
    let key = Key::cluster(&NAMESPACE, namespace.name.as_str());
    let finding = Finding::warning("FileNotSent", &key, printable(&summary))
        .evidence("A reload inside the container reads that copy too. The command sends the edit.");
    (!edited.is_empty()).then(|| finding.command("agent compose up -d"))
}

/// Lists the files that have changed since they were sent to a claim. Those of a database are never sent.
fn in_claim(project: &Project, contents: &[Value], claim: &Value) -> Option<Vec<String>> {
    let root = absolute_path(project, objects::annotation(claim, keys::COMPOSE_PATH)?);
    let baseline = Baseline::find(contents, objects::name(claim))?;
    let databases = Databases::among(baseline.files.keys());
    let mut edited = Vec::new();
    for (name, sent) in &baseline.files {
        let path = if root.is_dir() { root.join(name) } else { root.clone() };
        if !databases.own(name, true) && sent.differs_from(&path) && is_text(&path) {
            edited.push(shown_path(project, &path));
        }
    }
    Some(edited)
}

fn is_text(path: &Path) -> bool {
    Disk.read(path, MAX_FILE_BYTES as usize).is_ok_and(|bytes| !bytes.contains(&0))
}
