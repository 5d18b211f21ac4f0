//! Updates the ConfigMaps and Secrets that stand for mounted files, without a change to any workload.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_compose::convert::{FileSource, shown_path};
use skein_compose::files::Metadata;
use skein_compose::load::{Options, load};
use skein_compose::remembered::Remembered;
use skein_compose::{Files, Project};
use skein_object::typed::{Data, Pod};

use super::super::namespace::Namespace;
use super::super::plan::{Action, Step};
use super::super::source::Disk;
use super::super::{objects, report};

/// A project's folder, and the Compose files that were deployed from it.
pub struct Folder<'a> {
    pub project: &'a Project,
    pub options: &'a Options,
    pub sources: &'a [FileSource],
    pub deployed: &'a Remembered,
}

/// Whether `object` is a ConfigMap or a Secret of the project that one of `workloads` has as a volume.
pub fn is_mounted(object: &Value, workloads: &[&Value]) -> bool {
    let mut volumes = workloads.iter().flat_map(|it| Pod::of(objects::template(it)).spec().volumes());
    let name = objects::name(object);
    objects::is_managed(object)
        && volumes.any(|volume| match objects::kind(object) {
            "ConfigMap" => volume.config_map().is_some_and(|it| it.name() == name),
            "Secret" => volume.secret().is_some_and(|it| it.secret_name() == name),
            _ => false,
        })
}

/// Lists the services whose files `steps` change. After a [`send`], their templates may not show that.
pub fn changed_services(steps: &[Step<'_>]) -> Vec<String> {
    let mut services = Vec::new();
    for step in steps.iter().filter(|it| it.action == Action::Update && objects::is_mountable(it.wanted)) {
        let stored = step.existing.map(contents).unwrap_or_default();
        if contents(step.wanted).iter().any(|(key, bytes)| stored.get(key) != Some(bytes)) {
            let users = steps.iter().map(|it| it.wanted).filter(|it| is_mounted(step.wanted, &[it]));
            services.extend(users.flat_map(objects::members).map(|member| member.1));
        }
    }
    services
}

/// Gives `object` the present contents of its files, if it stands for some.
pub async fn send(namespace: &Namespace<'_>, folder: &Folder<'_>, object: &Value) -> anyhow::Result<()> {
    let Some(source) = source_of(folder.sources, object) else { return Ok(()) };
    let shown = shown_path(folder.project, &source.path);
    let stored = contents(object);
    let mut local = match source.read(&Disk) {
        Ok(local) if local == stored => return Ok(()),
        Ok(_) if is_older(&source.path, object) => {
            report::warn(&format!("only `up` sends {shown}, since it is older than the version that was sent last"));
            return Ok(());
        }
        Ok(local) if folder.names_deployed_file(source) => local,
        Ok(_) => {
            report::warn(&format!("only `up` sends {shown}, since the deployed Compose file may name another file"));
            return Ok(());
        }
        Err(error) => {
            report::warn(&format!("no edit of {shown} is sent: {error}"));
            return Ok(());
        }
    };
    // A pod's template lists the files by name.
    if !local.keys().eq(stored.keys()) {
        report::warn(&format!("files were added to {shown} or removed from it, and only `up` sends that"));
    }
    local.retain(|key, bytes| stored.get(key).is_some_and(|old| old != bytes));
    if !local.is_empty() {
        namespace.apply(&with_contents(object, stored.into_iter().chain(local))).await?;
        report::progress(&format!("{shown} sent"));
    }
    Ok(())
}

/// Returns the path that `object` stands for, if that has been edited since it was sent.
pub fn edited<'a>(sources: &'a [FileSource], object: &Value) -> Option<&'a Path> {
    let source = source_of(sources, object)?;
    let differs = source.read(&Disk).is_ok_and(|local| local != contents(object));
    (differs && !is_older(&source.path, object)).then_some(source.path.as_path())
}

fn source_of<'a>(sources: &'a [FileSource], object: &Value) -> Option<&'a FileSource> {
    let section = if objects::kind(object) == "Secret" { "secrets" } else { "configs" };
    sources.iter().find(|it| it.object == objects::name(object) && it.entry.as_ref().is_none_or(|it| it.0 == section))
}

/// Whether nothing at `path` was edited after the last write of `object`, as in an older checkout.
fn is_older(path: &Path, object: &Value) -> bool {
    let written = Data::of(object).metadata().managed_fields().filter_map(|it| it.time()).max();
    written.zip(last_edit(path)).is_some_and(|(written, edited)| edited < written)
}

fn last_edit(path: &Path) -> Option<Wall> {
    let own = Wall::from_secs(fs::metadata(path).ok()?.mtime());
    let is_directory = fs::symlink_metadata(path).is_ok_and(|it| it.is_dir());
    let children = if is_directory { Disk.list(path).unwrap_or_default() } else { Vec::new() };
    children.iter().filter_map(|child| last_edit(child)).chain([own]).max()
}

fn contents(object: &Value) -> BTreeMap<String, Vec<u8>> {
    let view = Data::of(object);
    let is_secret = objects::kind(object) == "Secret";
    let decode = |text: &str| STANDARD.decode(text).unwrap_or_default();
    let mut all = BTreeMap::new();
    for (key, text) in view.data().iter() {
        all.insert(key.to_owned(), if is_secret { decode(text) } else { text.into() });
    }
    all.extend(view.binary_data().iter().map(|(key, text)| (key.to_owned(), decode(text))));
    all
}

/// Returns the manifest of `object` with `files`, of which the later ones win.
fn with_contents(object: &Value, files: impl Iterator<Item = (String, Vec<u8>)>) -> Value {
    let kind = objects::kind(object);
    let mut manifest = json!({"apiVersion": "v1", "kind": kind, "metadata": {}});
    for field in ["name", "namespace", "labels", "annotations"] {
        if let Some(value) = object["metadata"].get(field) {
            manifest["metadata"][field] = value.clone();
        }
    }
    let mut latest = BTreeMap::new();
    latest.extend(files);
    for (key, bytes) in latest {
        let was_text = Data::of(object).data().get(&key).is_some();
        match std::str::from_utf8(&bytes) {
            _ if kind == "Secret" => manifest["data"][key] = STANDARD.encode(&bytes).into(),
            Ok(text) if was_text => manifest["data"][key] = text.into(),
            _ => manifest["binaryData"][key] = STANDARD.encode(&bytes).into(),
        }
    }
    manifest
}

impl Folder<'_> {
    /// Whether the deployed object was made from this very path. That of a bind mount is named after its path.
    fn names_deployed_file(&self, source: &FileSource) -> bool {
        let Some((section, key)) = &source.entry else { return true };
        let is_known = self.project.files.iter().all(|path| self.deployed_text(path).is_some());
        is_known
            && !self.project.uses_variables(&[section, key, "file"])
            && load(self.options, self).is_ok_and(|earlier| FileSource::all(&earlier).contains(source))
    }

    fn deployed_text(&self, path: &Path) -> Option<&str> {
        let mut files = self.deployed.files.iter();
        files.find(|(name, _)| self.project.dir.join(name) == path).map(|(_, text)| text.as_str())
    }
}

/// The disk, with the Compose files as they were deployed.
impl Files for Folder<'_> {
    fn read(&self, path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
        self.deployed_text(path).map_or_else(|| Disk.read(path, max_bytes), |text| Ok(text.into()))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        Disk.metadata(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        Disk.list(dir)
    }
}
