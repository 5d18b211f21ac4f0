//! Decides whether a bind mount stays a host path, or travels as a ConfigMap or as a claim with its data.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use skein_object::typed::FromJson;

use super::bundle::{Budget, Bundle, Stored, file_name};
use super::claims::Claims;
use super::host::{absolute, holds_data, is_relative, shown};
use super::mount::{Mount, Source};
use super::replay;
use super::secrets::attach;
use crate::convert::context::Context;
use crate::convert::conversion::{Import, Origin};
use crate::convert::names::{MAX_LABEL_BYTES, dns_label, with_digest};
use crate::convert::report::{error, note, warn};
use crate::convert::settings::{KEY, chosen_node, host_node};
use crate::convert::value::is_set;
use crate::diagnostic::Error;
use crate::files::FileKind;
use crate::model::Settings;
use crate::project::Project;

/// The directories that well-known images only read, so that a mount there is configuration even without `:ro`.
const CONFIG_TARGETS: &str = "/docker-entrypoint-initdb.d /docker-entrypoint.d /etc/alertmanager /etc/caddy \
    /etc/grafana/provisioning /etc/haproxy /etc/loki /etc/mysql/conf.d /etc/nginx /etc/prometheus /etc/promtail \
    /usr/local/apache2/conf /usr/local/apache2/htdocs /usr/local/etc /usr/share/caddy /usr/share/nginx/html";

/// The paths that become claims, with their settings.
type Roots = BTreeMap<PathBuf, Value>;

/// Replaces the sources of the bind mounts that do not stay host paths. Returns the data that new claims start with.
pub fn resolve(cx: &mut Context<'_>, mounts: &mut [Mount<'_>], claims: &mut Claims) -> Result<Vec<Import>, Error> {
    let mut roots = chosen_roots(cx, mounts)?;
    let mut bundles = BTreeMap::new();
    let travelling = classify(cx, mounts, &mut roots, &mut bundles)?;
    let (mut stored, mut imports) = (BTreeMap::<PathBuf, Stored>::new(), Vec::new());
    for (mount, travels) in mounts.iter_mut().zip(travelling) {
        let Source::Host(path) = mount.source.clone() else { continue };
        check_node(cx, mount, &path)?;
        let bundle = bundles.get(&path).filter(|_| travels);
        // Every `up` sends a small file again, even one in a data directory.
        let is_config = bundle.is_some_and(|bundle: &Bundle| !bundle.is_directory) && !roots.contains_key(&path);
        let root =
            root_of(cx, &roots, &path).filter(|root| !is_config || is_set(&roots[*root]) || is_protected(cx, root));
        if let Some(root) = root.filter(|root| travels || !roots[*root].is_null()) {
            imports.extend(to_claim(cx, mount, &path, root, &roots[root], claims)?);
        } else if let Some(bundle) = bundle {
            let stored = stored.entry(path.clone()).or_insert_with(|| {
                let (object, stored) = bundle.store(cx, &object_name(cx.project, &path), bundle.is_private());
                cx.objects.push(object);
                stored
            });
            to_files(cx, mount, &path, stored);
        } else {
            stay(cx, mount, &path, &roots);
        }
        warn_if_moved(cx, mount, &path);
    }
    Ok(imports)
}

fn host_path<'m>(mount: &'m Mount<'_>) -> Option<&'m Path> {
    if let Source::Host(path) = &mount.source { Some(path) } else { None }
}

/// Returns the paths that `x-skein` turns into claims, and those that an earlier `up` did.
fn chosen_roots(cx: &Context<'_>, mounts: &[Mount<'_>]) -> Result<Roots, Error> {
    let mut roots = Roots::new();
    for (mount, path) in mounts.iter().filter_map(|mount| Some((mount, host_path(mount)?))) {
        // A claim that nothing writes to has no data of its own, so its path is judged afresh.
        let may_hold_data = !is_only_read(mount) || !cx.project.disabled.is_empty();
        for root in path.ancestors().filter(|root| may_hold_data && has_claim(cx, root) || is_protected(cx, root)) {
            roots.entry(root.to_owned()).or_insert_with(|| json!({}));
        }
        if let Some(settings) = mount.spec.claim_settings(mount.service.spec.settings(), &mount.target) {
            roots.insert(path.to_owned(), replicated(cx, settings));
        }
    }
    let of_services = cx.services.iter().map(|service| (vec!["services", service.name], service.spec.settings()));
    for (at, outer) in of_services.chain([(Vec::new(), cx.project.view().settings())]) {
        for (key, settings) in outer.volumes().iter() {
            let root = absolute(cx.project, key);
            let is_own = |mount: &Mount<'_>| at.get(1) == Some(&mount.service.name) && mount.target == key;
            if mounts.iter().any(is_own) {
                continue;
            } else if mounts.iter().filter_map(host_path).any(|path| path.starts_with(&root)) {
                roots.insert(root, replicated(cx, settings));
            } else if !at.is_empty() || cx.project.disabled.is_empty() {
                let message = format!("{KEY}.volumes names {key:?}, which no service mounts as a host path");
                return Err(cx.error(&[&at[..], &[KEY, "volumes", key]].concat(), message));
            }
        }
    }
    Ok(roots)
}

/// Whether `agent protect` turns `root` into a claim, or has done so.
fn is_protected(cx: &Context<'_>, root: &Path) -> bool {
    let has = |paths: &BTreeSet<String>| !paths.is_empty() && paths.contains(&shown(cx.project, root));
    has(&cx.target.paths_to_copy) || has(&cx.target.protection.paths) && has_claim(cx, root)
}

/// A path that `x-skein` names has one replica unless a setting says otherwise.
fn replicated(cx: &Context<'_>, settings: Settings<'_>) -> Value {
    let mut completed = settings.json().clone();
    if settings.copies().is_null() {
        let default = cx.project.view().settings().copies();
        completed["copies"] = if default.is_null() { 1.into() } else { default.clone() };
    }
    completed
}

/// Sorts the paths that have to leave the caller's machine into `bundles` and `roots`, where they have null settings.
/// Returns whether each mount is one of those.
fn classify(
    cx: &Context<'_>,
    mounts: &[Mount<'_>],
    roots: &mut Roots,
    bundles: &mut BTreeMap<PathBuf, Bundle>,
) -> Result<Vec<bool>, Error> {
    let (mut travelling, mut budget) = (Vec::new(), Budget::default());
    for mount in mounts {
        let path = host_path(mount).filter(|path| is_relative(cx.project, path) && !is_local(cx, mount));
        let path = path.filter(|_| earlier_path(cx, mount).is_none());
        travelling.push(path.is_some());
        check_exists(cx, mount, path.is_some())?;
        let Some(path) = path else { continue };
        if let Some(bundle) = small_files(cx, mount, path, mounts)? {
            if !bundles.contains_key(path) {
                budget.take(&bundle).map_err(|why| error(cx, mount.service, &mount.key, &why))?;
                bundles.insert(path.to_owned(), bundle);
            }
        } else {
            roots.entry(path.to_owned()).or_default();
        }
    }
    // A directory that holds data is data.
    for (path, _) in bundles.iter().filter(|(_, bundle)| bundle.is_directory) {
        if roots.keys().any(|root| root.starts_with(path)) {
            roots.entry(path.clone()).or_default();
        }
    }
    Ok(travelling)
}

fn is_local(cx: &Context<'_>, mount: &Mount<'_>) -> bool {
    cx.target.local_node.is_some()
        && host_node(cx, mount.service) == cx.target.local_node
        && !is_beyond_replay(cx, mount)
}

/// Whether a replay mounts a part of the folder that `up` has not, and which therefore does not become a host path.
fn is_beyond_replay(cx: &Context<'_>, mount: &Mount<'_>) -> bool {
    let path = host_path(mount).filter(|path| cx.project.relative_binds.contains(*path));
    cx.target.replay.as_ref().zip(path).is_some_and(|(replay, path)| !replay.has_mounted(path))
}

/// Returns the path that the mount has on its node, if an `up` on that node made it a host path.
fn earlier_path(cx: &Context<'_>, mount: &Mount<'_>) -> Option<PathBuf> {
    let node = host_node(cx, mount.service).filter(|_| !is_local(cx, mount))?;
    cx.target.path_on(&node, cx.project, mount.service.name, host_path(mount)?)
}

/// Fails if the node with a mount's data has left the cluster, and the file chooses no other.
fn check_node(cx: &Context<'_>, mount: &Mount<'_>, path: &Path) -> Result<(), Error> {
    let service = mount.service;
    if let Some(node) = cx.target.pinned.get(service.name).filter(|node| !cx.target.may_have_node(node))
        && chosen_node(cx, service).or_else(|| chosen_node(cx, cx.owner(service))).is_none()
        && let Some(earlier) = cx.target.path_on(node, cx.project, service.name, path)
    {
        let message = format!("{earlier:?} is on node {node}, which has left the cluster; {KEY}.node chooses another");
        return Err(error(cx, service, &mount.key, &message));
    }
    Ok(())
}

/// Warns if a mount of the caller's `path` no longer shows the data that it had, as when `sudo` has changed `~`.
fn warn_if_moved(cx: &mut Context<'_>, mount: &Mount<'_>, path: &Path) {
    let entry = cx.target.remembered(mount.service.name);
    let Some(earlier) = entry.mounts().get(&mount.target).and_then(|it| it.path()).map(Path::new) else { return };
    let now = match &mount.source {
        Source::Host(now) if now != earlier => format!("{now:?}"),
        Source::Claim { name, .. } if path != earlier || !is_local(cx, mount) => format!("the claim {name}"),
        _ => return,
    };
    let (target, node) = (&mount.target, entry.node());
    let message = format!("{target:?} is now {now}; its data so far stays in {earlier:?} on node {node}");
    warn(cx, mount.service, &mount.key, &message);
}

fn check_exists(cx: &Context<'_>, mount: &Mount<'_>, travels: bool) -> Result<(), Error> {
    let is_required = mount.spec.bind().create_host_path() == Some(false) && (travels || is_local(cx, mount));
    match host_path(mount).filter(|_| is_required).map(|path| (path, cx.files.metadata(path))) {
        Some((path, Err(why))) if why.kind() == io::ErrorKind::NotFound => Err(error(
            cx,
            mount.service,
            &mount.key,
            &format!("{path:?} does not exist, and create_host_path is false"),
        )),
        _ => Ok(()),
    }
}

/// Whether a mount is read-only, or is where well-known images only read.
pub fn is_only_read(mount: &Mount<'_>) -> bool {
    mount.read_only || is_config_target(&mount.target)
}

/// Whether well-known images only read at this path of a container.
pub fn is_config_target(target: &str) -> bool {
    CONFIG_TARGETS.split_whitespace().any(|config| Path::new(target).starts_with(config))
}

/// Returns the files at `path` if they are configuration rather than data.
fn small_files(cx: &Context<'_>, mount: &Mount<'_>, path: &Path, all: &[Mount<'_>]) -> Result<Option<Bundle>, Error> {
    let target = Path::new(&mount.target);
    let kind = cx.files.metadata(path).map(|metadata| metadata.kind);
    if matches!(kind, Ok(FileKind::Directory)) {
        // No mount point can be created in a ConfigMap's directory.
        let is_below = |other: &Mount<'_>| other.target != mount.target && Path::new(&other.target).starts_with(target);
        if !is_only_read(mount) || all.iter().any(|other| other.service.name == mount.service.name && is_below(other)) {
            return Ok(None);
        }
    }
    match replay::read(cx.target, cx.files, path) {
        Ok(bundle) => Ok((bundle.is_text() || mount.read_only && !bundle.files.is_empty()).then_some(bundle)),
        Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::FileTooLarge) => Ok(None),
        Err(_) if matches!(kind, Ok(FileKind::Directory)) => Ok(None),
        Err(why) => {
            Err(error(cx, mount.service, &mount.key, &format!("failed to send {path:?} to the cluster: {why}")))
        }
    }
}

/// Returns the outermost root at or above `path`. One whose claim exists comes first, since the data is there.
fn root_of<'p>(cx: &Context<'_>, roots: &Roots, path: &'p Path) -> Option<&'p Path> {
    let above = || path.ancestors().filter(|root| roots.contains_key(*root));
    let existing = above().find(|root| has_claim(cx, root));
    existing.or_else(|| above().filter(|root| !roots[*root].is_null()).last()).or_else(|| above().last())
}

/// Returns the name of the object that stands for `path`.
pub fn object_name(project: &Project, path: &Path) -> String {
    let shown = shown(project, path);
    with_digest(&dns_label(&shown, MAX_LABEL_BYTES), &shown, MAX_LABEL_BYTES)
}

/// Returns the name of the claim for `root`, and whether it holds a file. A file's claim has a name of its own, so a
/// file that was missing at first does not stay an empty directory.
fn claim_name(cx: &Context<'_>, root: &Path) -> (String, bool) {
    let name = object_name(cx.project, root);
    let of_file = with_digest(&dns_label(&file_name(root), MAX_LABEL_BYTES), &name, MAX_LABEL_BYTES);
    let is_file = match cx.files.metadata(root) {
        Ok(metadata) => metadata.kind == FileKind::File,
        Err(_) => cx.target.claims.contains(&of_file),
    };
    let restored =
        cx.target.restored_paths.get(&shown(cx.project, root)).filter(|it| ![&name, &of_file].contains(it)).cloned();
    (restored.unwrap_or(if is_file { of_file } else { name }), is_file)
}

fn has_claim(cx: &Context<'_>, root: &Path) -> bool {
    !cx.target.claims.is_empty() && cx.target.claims.contains(&claim_name(cx, root).0)
}

fn to_claim(
    cx: &mut Context<'_>,
    mount: &mut Mount<'_>,
    path: &Path,
    root: &Path,
    settings: &Value,
    claims: &mut Claims,
) -> Result<Option<Import>, Error> {
    let ((name, is_file), shown) = (claim_name(cx, root), shown(cx.project, root));
    let is_new = !cx.target.claims.contains(&name);
    // A mount is remembered as a host path until its copy has succeeded.
    let is_uncopied = is_new || cx.target.remembered(mount.service.name).mounts().get(&mount.target).is_some();
    if is_uncopied && earlier_path(cx, mount).is_some() {
        let node = host_node(cx, mount.service).unwrap_or_default();
        let message = format!("the data of {shown:?} is on node {node}; run `up` there to copy it into a claim");
        return Err(error(cx, mount.service, &mount.key, &message));
    }
    let is_first = !claims.0.contains_key(&name);
    let has_data = !matches!(cx.files.metadata(root), Err(why) if why.kind() == io::ErrorKind::NotFound);
    let is_command = !cx.target.is_from_git && cx.target.replay.is_none();
    if is_first && is_command && (is_new || !is_set(settings) && !is_protected(cx, root)) {
        let start = match (is_new, has_data) {
            (true, true) => "which starts with a copy of it; `up` sends the files that you edit here",
            (true, false) => "which starts empty",
            (false, _) => "which keeps its data; `up` sends the files that you edit here",
        };
        note(cx, mount.service, &mount.key, &format!("{shown:?} is the claim {name}, {start}"));
    }
    claims.add(cx, &name, Origin::Path(root.to_owned()), &[Settings::of(settings)], FromJson::from_json(&Value::Null));
    let inner = path.strip_prefix(root).unwrap_or(path).to_string_lossy().into_owned();
    mount.sub_path = if is_file { file_name(root) } else { inner };
    mount.source = Source::Claim { name: name.clone(), is_seeded: false };
    Ok((is_first && is_new && has_data).then(|| Import { claim: name, source: root.to_owned() }))
}

fn to_files(cx: &mut Context<'_>, mount: &mut Mount<'_>, path: &Path, stored: &Stored) {
    if !mount.read_only {
        let (shown, kind) = (shown(cx.project, path), if stored.is_secret { "Secret" } else { "ConfigMap" });
        let message = format!("{shown:?} is a {kind}, which is read-only; {KEY}.volumes makes it a writable claim");
        note(cx, mount.service, &mount.key, &message);
    }
    // Root owns the files, so a container that is known to run as another user needs them readable.
    let spec = mount.service.spec;
    let readable = if is_set(spec.user()) || spec.environment().get("PUID").is_some_and(is_set) { 0o444 } else { 0 };
    attach(mount, stored, &|own| own | readable);
}

fn stay(cx: &mut Context<'_>, mount: &mut Mount<'_>, path: &Path, roots: &Roots) {
    let shown = shown(cx.project, path);
    if let Some(earlier) = earlier_path(cx, mount).filter(|earlier| earlier != path || is_relative(cx.project, path)) {
        let node = host_node(cx, mount.service).unwrap_or_default();
        let message =
            format!("{shown:?} stays {earlier:?} on node {node}, where `up` first ran; changes here are not sent");
        if cx.target.replay.is_none() {
            note(cx, mount.service, &mount.key, &message);
        }
        mount.source = Source::Host(earlier);
    } else if let Some(root) = roots.keys().find(|root| root.starts_with(path) || path.starts_with(root))
        && holds_data(path)
    {
        let message = format!("the host path {shown:?} does not show the data of {root:?}, which is in a claim");
        warn(cx, mount.service, &mount.key, &message);
    }
}
