//! Finds the folder or the Docker volume that each claim goes to. Only the files choose a path, never an annotation.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use skein_app::project::Remembered;
use skein_app::volume_name_of;
use skein_compose::Project;
use skein_compose::convert::{Conversion, Origin, shown_path};
use skein_deploy::compose::import::has_volume;
use skein_deploy::compose::{adopted, objects, record, source, writers};
use skein_object::claims::anonymous_name;
use skein_object::keys;
use skein_object::typed::{Claim, Metadata, Workload};

use super::Context;
use super::docker::{self, Slot};
use crate::compose::adopt::containers::{Container, PROJECT};

/// The most replicas of a service whose volumes are told apart.
const MAX_REPLICAS: u64 = 1_000;

/// The data of one claim.
pub struct Piece {
    /// Its name in the Compose file.
    pub title: String,
    /// Its PersistentVolume.
    pub volume: String,
    pub home: Home,
    /// Whether it is known to have started as a copy of a Docker volume.
    pub is_adopted: bool,
}

/// The place where Docker has some data.
pub enum Home {
    /// A directory or, with its name in the claim, a file.
    Path(PathBuf, Option<PathBuf>),
    Volume(Volume),
}

/// A Docker volume.
pub struct Volume {
    pub name: String,
    /// The labels that it gets if it is new.
    pub labels: Value,
    pub user: User,
}

/// The way in which Compose finds a volume.
#[derive(PartialEq, Eq)]
pub enum User {
    /// By its name in the files.
    Files,
    /// As the one that a container has at this path.
    Container(Slot, String),
    /// It does not: the claim is left over from earlier files.
    Nobody,
}

struct Mapper<'a> {
    cx: &'a Context<'a>,
    project: &'a Project,
    conversion: &'a Conversion,
    containers: &'a [Container],
}

/// Lists the claims that have data. `containers` are the project's old ones on Docker.
pub fn pieces(
    cx: &Context<'_>,
    project: &Project,
    conversion: &Conversion,
    containers: &[Container],
) -> anyhow::Result<Vec<Piece>> {
    let mapper = Mapper { cx, project, conversion, containers };
    let mut pieces = Vec::new();
    for claim in cx.claims().filter(|claim| has_volume(claim)) {
        let mut title = volume_name_of(Metadata::of_object(claim));
        let home = mapper.home(claim, &title)?;
        if let Home::Volume(Volume { user: User::Container(slot, target), .. }) = &home {
            title = format!("{}:{target}", slot.service);
        }
        let volume = Claim::of(claim).spec().volume_name().to_owned();
        pieces.push(Piece { title, volume, home, is_adopted: adopted::is_adopted(claim) });
    }
    Ok(pieces)
}

impl Mapper<'_> {
    fn home(&self, claim: &Value, title: &str) -> anyhow::Result<Home> {
        let name = objects::name(claim);
        let workloads = &self.cx.survey.snapshot.workloads;
        let is_mounted = workloads.iter().any(|it| objects::volume_of(objects::template(it), claim).is_some());
        let declared = self.conversion.claims.iter().find(|it| it.name == name).map(|it| it.origin.clone());
        let origin = declared.or_else(|| self.only_read_path(claim).filter(|_| is_mounted));
        match origin {
            Some(Origin::Volume { key, name, external }) => return self.named(&key, name, external),
            Some(Origin::Anonymous { service, target }) => {
                return Ok(self.anonymous(name, Slot { service, number: 1 }, target));
            }
            // After a rollback the folder is the data again, and the claim an old copy.
            Some(Origin::Path(path)) if self.is_live(&path) => {
                ensure!(
                    !is_mounted,
                    "the services use both {path:?} and its copy in the cluster: run `agent compose up -d`"
                );
            }
            Some(Origin::Path(path)) => {
                let file = self.file_name(name, &path);
                return Ok(Home::Path(path, file));
            }
            None if is_mounted => bail!(
                "the services use the volume {title:?}, which the files do not have: use the directory, flags and \
                 variables of `agent compose up` (`sudo -E` keeps the variables), or run that if the files have changed"
            ),
            None => {}
        }
        if let Some((slot, target)) = self.of_image(claim) {
            return Ok(self.anonymous(name, slot, target));
        }
        let labels = self.labels(name);
        Ok(Home::Volume(Volume { name: format!("{}_{name}", self.project.name), labels, user: User::Nobody }))
    }

    fn named(&self, key: &str, name: String, is_external: bool) -> anyhow::Result<Home> {
        let declared = self.project.view().volume(key);
        let is_plain = ["", "local"].contains(&declared.driver())
            && source::entries(declared.driver_opts().json()).next().is_none();
        ensure!(
            is_plain,
            "the volume {key:?} has a driver or driver_opts, and only a plain volume can be filled: remove them"
        );
        let mut labels = if is_external { json!({}) } else { self.labels(key) };
        for (label, value) in declared.labels().iter() {
            labels[label] = value.as_str().map_or_else(|| value.to_string(), str::to_owned).into();
        }
        Ok(Home::Volume(Volume { name, labels, user: User::Files }))
    }

    fn labels(&self, key: &str) -> Value {
        json!({PROJECT: self.project.name, "com.docker.compose.volume": key})
    }

    /// Returns the volume that the old container has at `target`, or else one whose name is the same in every run and
    /// looks like those that Docker makes up.
    fn anonymous(&self, claim: &str, slot: Slot, target: String) -> Home {
        let old = self.containers.iter().find(|it| Slot::of(it) == slot);
        let present =
            old.and_then(|it| docker::anonymous_volumes(it).find(|(_, path)| Path::new(path) == Path::new(&target)));
        let derived = || hex::encode(Sha256::digest(format!("{}/{claim}", self.project.name)));
        let name = present.map_or_else(derived, |(name, _)| name.to_owned());
        let labels = json!({"com.docker.volume.anonymous": ""});
        Home::Volume(Volume { name, labels, user: User::Container(slot, target) })
    }

    /// Finds the container and the path of a volume that only an image declares.
    fn of_image(&self, claim: &Value) -> Option<(Slot, String)> {
        let metadata = Metadata::of_object(claim);
        let owner = metadata.label(keys::IMAGE_VOLUME)?;
        let path = metadata.annotation(keys::IMAGE_VOLUME_PATH)?;
        let (service, _) = self.conversion.services.iter().find(|(_, it)| it.container == owner)?;
        let spec = self.project.view().service(service);
        if spec.volumes().any(|mount| Path::new(mount.target()) == Path::new(path)) {
            return None;
        }
        let count = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let replicas = count(spec.scale()).or(count(spec.deploy().replicas())).unwrap_or(1).min(MAX_REPLICAS);
        let others = (1..replicas).map(|slot| (format!("@{slot}"), slot + 1));
        // A global service has a claim for each node.
        let mut suffixes = [(String::new(), 1), (format!("@{}", self.cx.node), 1)].into_iter().chain(others);
        let (_, number) =
            suffixes.find(|(suffix, _)| anonymous_name(&format!("{owner}{suffix}"), path) == metadata.name())?;
        Some((Slot { service: service.clone(), number }, path.to_owned()))
    }

    /// Finds the path of a claim that the services only read. On a node, the conversion makes that a host path again.
    fn only_read_path(&self, claim: &Value) -> Option<Origin> {
        let shown = objects::annotation(claim, keys::COMPOSE_PATH)?;
        let bind = self.conversion.binds.iter().find(|it| shown_path(self.project, &it.path) == shown)?;
        Some(Origin::Path(bind.path.clone()))
    }

    /// Whether the services last used `path` itself, or a part of it.
    fn is_live(&self, path: &Path) -> bool {
        let survey = &self.cx.survey;
        if !survey.snapshot.workloads.is_empty() {
            return survey.snapshot.workloads.iter().any(|it| writers::mounts(objects::template(it), path));
        }
        let remembered = record::read(&survey.contents, record::HOST_PATHS);
        let mut mounts = source::entries(&remembered).flat_map(|(_, entry)| Remembered::of(entry).mounts().iter());
        mounts.any(|(_, mount)| mount.path().is_some_and(|it| Path::new(it).starts_with(path)))
    }

    /// Returns the name in the claim of a path that is a file. A mount of the path itself then has that as its subpath.
    fn file_name(&self, claim: &str, path: &Path) -> Option<PathBuf> {
        let name = Path::new(path.file_name()?);
        let has_subpath = |workload: &Value| {
            let pod = Workload::of(workload).pod_spec();
            let mut volumes =
                pod.volumes().filter(|it| it.persistent_volume_claim().is_some_and(|it| it.claim_name() == claim));
            let mounts = || pod.containers().flat_map(|container| container.volume_mounts());
            volumes.any(|volume| mounts().any(|it| it.name() == volume.name() && Path::new(it.sub_path()) == name))
        };
        let is_below = self.conversion.binds.iter().any(|bind| bind.path == path.join(name));
        let mut workloads = self.cx.survey.snapshot.workloads.iter().chain(&self.conversion.objects);
        (!is_below && workloads.any(has_subpath)).then(|| name.to_owned())
    }
}
