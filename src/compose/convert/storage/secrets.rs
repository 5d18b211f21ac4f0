//! A service's `secrets` and `configs`.

use std::collections::BTreeMap;
use std::io;

use serde_json::Value;

use super::bundle::{self, Budget, Bundle, MAX_BUNDLE_BYTES, Stored};
use super::claims::object_name;
use super::mount::{Mount, Source};
use crate::convert::context::{Context, Service};
use crate::convert::labels::{add_labels, finish};
use crate::convert::names::is_subdomain;
use crate::convert::report::warn;
use crate::convert::value::{is_set, items, scalar, text};
use crate::diagnostic::Error;

/// The objects of the secrets and configs so far, by `SECTION/KEY`.
#[derive(Default)]
pub struct Secrets {
    stored: BTreeMap<String, Stored>,
    budget: Budget,
}

impl Secrets {
    /// Returns the mounts of a service's secrets and configs.
    pub fn mounts<'a>(&mut self, cx: &mut Context<'a>, service: &'a Service<'a>) -> Result<Vec<Mount<'a>>, Error> {
        let mut mounts = Vec::new();
        for (section, directory) in [("secrets", "/run/secrets"), ("configs", "")] {
            for (index, spec) in items(&service.spec[section]).iter().enumerate() {
                let (key, at) = (text(&spec["source"]), format!("{section}.{index}"));
                let id = format!("{section}/{key}");
                if !self.stored.contains_key(&id) {
                    self.stored.insert(id.clone(), store(cx, section, key, &mut self.budget)?);
                }
                let target = spec["target"].as_str().filter(|target| !target.is_empty()).unwrap_or(key);
                let target = if target.starts_with('/') { target.to_owned() } else { format!("{directory}/{target}") };
                let mode = mode(cx, service, &at, spec, is_set(&cx.project.model[section][key]["file"]));
                let mut mount = Mount::new(service, at, spec, &target, Source::Tmpfs(String::new()));
                attach(&mut mount, &self.stored[&id], &|own| mode.unwrap_or(own & 0o555 | 0o444));
                mounts.push(mount);
            }
        }
        Ok(mounts)
    }
}

/// Makes `mount` show the files of `stored`. `mode` maps each file's own mode to the one that it is to have.
pub fn attach(mount: &mut Mount<'_>, stored: &Stored, mode: &dyn Fn(u32) -> u32) {
    mount.source =
        Source::Files { name: stored.name.clone(), volume: stored.volume(mode), digest: stored.digest.clone() };
    mount.read_only = true;
    if let Some((_, path, _)) = stored.items.first().filter(|_| !stored.is_directory) {
        mount.sub_path.clone_from(path);
    }
}

/// Returns the mode that an entry asks for. Root owns the file, so one that is meant for another user stays readable.
fn mode(cx: &mut Context<'_>, service: &Service<'_>, at: &str, spec: &Value, is_file: bool) -> Option<u32> {
    let written = spec["mode"].as_u64().map(|mode| mode as u32);
    let mode = written.or_else(|| u32::from_str_radix(text(&spec["mode"]), 8).ok())? & 0o777;
    let is_other = |id: &Value| !["", "0", "0:0", "root"].contains(&scalar(id).as_str());
    let has_owner = is_other(&spec["uid"]) || is_other(&spec["gid"]);
    if mode & 0o004 != 0 || !(has_owner || is_file && is_other(&service.spec["user"])) {
        return Some(mode);
    }
    let message = format!("{} belongs to root and is readable by all users of the container", spec["source"]);
    warn(cx, service, at, &message);
    Some(mode | 0o444)
}

fn store(cx: &mut Context<'_>, section: &str, key: &str, budget: &mut Budget) -> Result<Stored, Error> {
    let spec = &cx.project.model[section][key];
    let subject = format!("{} {key:?}", section.trim_end_matches('s'));
    if is_set(&spec["external"]) {
        let written = spec["name"].as_str().unwrap_or(key);
        let name = if is_subdomain(written) { written.to_owned() } else { object_name(written) };
        return Ok(left_to_user(cx, [section, key], name, written, &format!("{subject} is external")));
    }
    let bundle = match read(cx, key, spec) {
        Ok(bundle) => bundle,
        Err(why) if why.kind() == io::ErrorKind::NotFound && cx.target.is_preview => {
            let reason = format!("{subject}: {why}. `up` refuses that, and this output lacks the object");
            return Ok(left_to_user(cx, [section, key], object_name(key), key, &reason));
        }
        Err(why) => return Err(cx.error(&[section, key], format!("{subject}: {why}"))),
    };
    budget.take(&bundle).map_err(|why| cx.error(&[section, key], format!("{subject}: {why}")))?;
    let (mut object, stored) = bundle.store(cx, &object_name(key), section == "secrets");
    add_labels(&mut object["metadata"], &spec["labels"]);
    finish(&mut object["metadata"]);
    cx.objects.push(object);
    Ok(stored)
}

/// Refers to an object that the user has to create, and notes the command for that.
fn left_to_user(cx: &mut Context<'_>, at: [&str; 2], name: String, file: &str, reason: &str) -> Stored {
    let (item, is_secret) = (bundle::key(file), at[0] == "secrets");
    let kind = if is_secret { "secret generic" } else { "configmap" };
    let command = format!("kubectl -n {} create {kind} {name} --from-file={item}=FILE", cx.namespace);
    cx.note(&at, format!("{reason}, so its pods wait for `{command}`"));
    Stored { name, is_secret, items: vec![(item.clone(), item, 0o444)], is_directory: false, digest: String::new() }
}

fn read(cx: &Context<'_>, key: &str, spec: &Value) -> io::Result<Bundle> {
    let too_large = || {
        let limit = MAX_BUNDLE_BYTES >> 10;
        io::Error::other(format!("it is larger than {limit} KiB or has too many files; mount it as a volume"))
    };
    if let Some(file) = spec["file"].as_str() {
        return Bundle::read(cx.files, &cx.project.dir.join(file)).map_err(|why| match why.kind() {
            io::ErrorKind::FileTooLarge => too_large(),
            kind => io::Error::new(kind, format!("failed to read {file:?}: {why}")),
        });
    }
    let content = match (spec["content"].as_str(), spec["environment"].as_str()) {
        (None, Some(variable)) => {
            let unset = || io::Error::new(io::ErrorKind::NotFound, format!("the variable {variable:?} is not set"));
            cx.project.environment.get(variable).ok_or_else(unset)?
        }
        (content, _) => content.unwrap_or_default(),
    };
    if content.len() > MAX_BUNDLE_BYTES { Err(too_large()) } else { Ok(Bundle::of(key, content.into())) }
}
