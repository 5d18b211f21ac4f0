//! Collects the mounts of all services.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use skein_object::keys;
use skein_object::typed::{Metadata, Object};

use super::binds;
use super::claims::Claims;
use super::host::absolute;
use super::mount::{Mount, Source};
use super::secrets::Secrets;
use crate::convert::context::{Context, Service};
use crate::convert::conversion::{Bind, Claim, Import, Origin};
use crate::convert::report::{error, warn};
use crate::convert::services::{MAX_MOUNTS, referenced, replicas};
use crate::convert::settings::is_global;
use crate::convert::value::integer;
use crate::diagnostic::Error;
use crate::model::{self, Settings};

/// The most mounts in a project.
const MAX_PROJECT_MOUNTS: usize = 5_000;

/// The storage of a project.
pub struct Storage<'a> {
    mounts: BTreeMap<&'a str, Vec<Mount<'a>>>,
    /// The claims, sorted by name.
    pub claims: Vec<Claim>,
    /// The data that new claims start with.
    pub imports: Vec<Import>,
}

impl<'a> Storage<'a> {
    /// Decides on the source of every mount, and adds the claims, ConfigMaps and Secrets to the objects.
    pub fn plan(cx: &mut Context<'a>) -> Result<Self, Error> {
        let (mut all, mut claims, mut secrets) = (Vec::new(), Claims::default(), Secrets::default());
        for service in cx.services {
            all.extend(tmpfs_mounts(service));
            for entry in service.spec.volumes().enumerate() {
                all.extend(declared(cx, service, entry, &mut claims)?);
            }
            all.extend(secrets.mounts(cx, service)?);
            if all.len() > MAX_PROJECT_MOUNTS {
                return Err(error(
                    cx,
                    service,
                    "volumes",
                    &format!("the project has over {MAX_PROJECT_MOUNTS} mounts"),
                ));
            }
        }
        let imports = binds::resolve(cx, &mut all, &mut claims)?;
        let mut storage = Self { mounts: BTreeMap::new(), claims: claims.0.into_values().collect(), imports };
        for mount in all {
            check(cx, &mount)?;
            let mounts = storage.mounts.entry(mount.service.name).or_default();
            mounts.retain(|other| other.target != mount.target);
            mounts.push(mount);
        }
        let mut visited = BTreeMap::new();
        cx.services.iter().try_for_each(|service| storage.inherit(cx, service, &mut visited))?;
        storage.restrict_roots(cx);
        Ok(storage)
    }

    /// Gives Docker's mode 755 to the root of each volume that one container mounts. A shared one keeps 777: it takes
    /// its owner from an image only when that container starts, which may be after another has written to it.
    fn restrict_roots(&self, cx: &mut Context<'_>) {
        let mut users = BTreeMap::<&str, usize>::new();
        for mount in self.mounts.values().flatten() {
            if let Source::Claim { name, .. } = &mount.source {
                *users.entry(name).or_default() += 1 + mount.service.spec.pre_start().len();
            }
        }
        for claim in self.claims.iter().filter(|claim| matches!(claim.origin, Origin::Path(_))) {
            users.remove(claim.name.as_str());
        }
        for claim in cx.objects.iter_mut().filter(|object| Object::of(object).kind() == "PersistentVolumeClaim") {
            if users.get(Metadata::of_object(claim).name()) == Some(&1) {
                claim["metadata"]["annotations"][keys::WORLD_WRITABLE] = "false".into();
            }
        }
    }

    /// Returns the mounts of a service.
    pub fn mounts(&self, service: &Service<'_>) -> &[Mount<'a>] {
        self.mounts.get(service.name).map_or(&[], Vec::as_slice)
    }

    /// Lists the mounts of a service that are host paths, or claims that stand for one.
    pub fn binds(&self, cx: &Context<'_>, service: &Service<'_>) -> Vec<Bind> {
        let bind = |mount: &Mount<'_>| {
            let (path, claim) = match &mount.source {
                Source::Host(path) => (path.clone(), None),
                Source::Claim { name, .. } => match &self.claims.iter().find(|it| it.name == *name)?.origin {
                    _ if mount.spec.kind() == "bind" => (absolute(cx.project, mount.spec.source()), Some(name.clone())),
                    Origin::Path(root) => (root.clone(), Some(name.clone())),
                    _ => return None,
                },
                _ => return None,
            };
            Some(Bind { service: service.name.to_owned(), path, claim, is_only_read: binds::is_only_read(mount) })
        };
        self.mounts(service).iter().filter_map(bind).collect()
    }

    /// Adds the mounts of `volumes_from`. A service's own mount of the same path wins.
    fn inherit(
        &mut self,
        cx: &mut Context<'a>,
        service: &'a Service<'a>,
        visited: &mut BTreeMap<&'a str, ()>,
    ) -> Result<(), Error> {
        if visited.insert(service.name, ()).is_some() {
            return Ok(());
        }
        for entry in service.spec.volumes_from() {
            let name = entry.trim_end_matches(":ro").trim_end_matches(":rw");
            let Some(other) = cx.service(name).or_else(|| referenced(cx, name)) else {
                warn(
                    cx,
                    service,
                    "volumes_from",
                    &format!("volumes_from {entry:?} is ignored: it is not in this project"),
                );
                continue;
            };
            self.inherit(cx, other, visited)?;
            let message = format!(
                "volumes_from shares no VOLUME that only the image of {0:?} declares; list any such path in the volumes of {0:?}",
                other.name
            );
            warn(cx, service, "volumes_from", &message);
            let inherited = self.mounts(other).to_vec();
            let mounts = self.mounts.entry(service.name).or_default();
            for mount in inherited.into_iter().filter(|mount| is_inherited(cx, mount)) {
                if !mounts.iter().any(|own| own.target == mount.target) {
                    mounts.push(Mount { read_only: mount.read_only || entry.ends_with(":ro"), ..mount });
                }
            }
            if mounts.len() > MAX_MOUNTS {
                return Err(error(cx, service, "volumes_from", &format!("it has more than {MAX_MOUNTS} mounts")));
            }
        }
        Ok(())
    }
}

/// Whether `volumes_from` passes a mount on. Compose writes a secret or config that has no file into its container.
fn is_inherited(cx: &Context<'_>, mount: &Mount<'_>) -> bool {
    match mount.key.split_once('.') {
        Some((section @ ("secrets" | "configs"), _)) => {
            cx.project.view().file(section, mount.spec.source()).file().is_some()
        }
        _ => !matches!(mount.source, Source::Tmpfs(_)),
    }
}

fn tmpfs_mounts<'a>(service: &'a Service<'a>) -> Vec<Mount<'a>> {
    let mount = |key: &str, target, flags| {
        Mount::new(service, key.to_owned(), model::Mount::of(&Value::Null), target, Source::Tmpfs(flags))
    };
    let shm = integer(service.spec.shm_size()).filter(|size| *size > 0);
    let mut mounts = Vec::from_iter(shm.map(|size| mount("shm_size", "/dev/shm", format!("size={size}"))));
    for entry in service.spec.tmpfs() {
        let (target, flags) = entry.split_once(':').unwrap_or((entry, ""));
        mounts.push(mount("tmpfs", target, flags.to_owned()));
    }
    mounts
}

/// Returns the mount of one entry of a service's `volumes`. A bind mount is a host path so far.
fn declared<'a>(
    cx: &mut Context<'a>,
    service: &'a Service<'a>,
    (index, spec): (usize, model::Mount<'a>),
    claims: &mut Claims,
) -> Result<Option<Mount<'a>>, Error> {
    let key = format!("volumes.{index}");
    let (source, target, is_seeded) = (spec.source(), spec.target(), !spec.volume().nocopy());
    let settings = spec.claim_settings(service.spec.settings(), target).unwrap_or(Settings::of(&Value::Null));
    // Each replica has an anonymous volume of its own.
    let is_single = !is_global(cx.owner(service)) && replicas(cx, cx.owner(service)) <= 1;
    let source = match spec.kind() {
        "bind" if source.is_empty() => {
            return Err(error(cx, service, &key, &format!("the mount at {target:?} has no source")));
        }
        "bind" => Source::Host(absolute(cx.project, source)),
        "volume" if !source.is_empty() => claims.named(cx, source, settings, is_seeded),
        "volume" if is_single => Source::Claim { name: claims.anonymous(cx, service, spec, settings), is_seeded },
        "volume" => {
            let message = format!(
                "with several replicas, the volume at {target:?} is new in each pod and goes with it: an update, \
                 `restart`, `stop` or scaling down deletes its data, as do automatic updates and scaling"
            );
            warn(cx, service, &key, &message);
            Source::Inline(json!({ "emptyDir": {} }))
        }
        "tmpfs" => Source::Tmpfs(tmpfs_flags(spec)),
        kind => {
            warn(cx, service, &key, &format!("the mount of the type {kind:?} at {target:?} is left out"));
            return Ok(None);
        }
    };
    let mut mount = Mount::new(service, key, spec, target, source);
    match (&mut mount.source, spec.volume().subpath()) {
        (_, "") => {}
        (Source::Host(path), inner) => path.push(inner),
        (_, inner) => inner.clone_into(&mut mount.sub_path),
    }
    Ok(Some(mount))
}

fn tmpfs_flags(spec: model::Mount<'_>) -> String {
    let size = integer(spec.tmpfs().size()).map(|size| format!("size={size}"));
    let mode = integer(spec.tmpfs().mode()).map(|mode| format!("mode={mode:o}"));
    let read_only = spec.read_only().then(|| "ro".to_owned());
    [size, mode, read_only].into_iter().flatten().collect::<Vec<_>>().join(",")
}

fn check(cx: &mut Context<'_>, mount: &Mount<'_>) -> Result<(), Error> {
    let Mount { service, key, target, sub_path, .. } = mount;
    if target == "/" {
        return Err(error(cx, service, key, "a mount cannot replace the container's root"));
    }
    if sub_path.starts_with('/') || sub_path.split('/').any(|part| part == "..") {
        return Err(error(cx, service, key, &format!("the subpath {sub_path:?} leaves its volume")));
    }
    if matches!(mount.source, Source::Claim { .. }) && is_global(cx.owner(service)) {
        warn(
            cx,
            service,
            key,
            &format!("the claim at {target:?} is on one node, so the pods on other nodes cannot start"),
        );
    }
    Ok(())
}
