//! Reads the annotations by which a workload asks for image updates.

use std::time::Duration;

use serde_json::Value;

use skein_object::Kind;
use skein_object::keys;
use skein_object::keys::UPDATE_PREFIX;
use skein_object::typed::{self, Metadata, Workload, has_rollouts};
use skein_state::store::Entry;

use super::pins;
use super::version::{Range, Reference};
use super::window::Window;
use crate::views::template_of;
use crate::{Invalid, annotation, mentions};

pub(super) const OFF: &str = "off";

const DEFAULT_INTERVAL: Duration = Duration::from_hours(6);
const MIN_INTERVAL: Duration = Duration::from_mins(1);

/// A workload's settings.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The containers whose images are followed.
    pub containers: Vec<Container>,
    pub(super) min_age: Duration,
    pub(super) window: Option<Window>,
    pub(super) is_automatic: bool,
    pub(super) interval: Duration,
}

/// A container whose image is followed.
#[derive(Clone, Debug)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// The image in the pod template.
    pub declared: String,
    /// The annotation's value.
    pub rule: String,
    /// The meaning of that value.
    pub track: Track,
    /// Whether its pull policy is `Never`.
    pub is_never_pulled: bool,
}

/// The releases that a container follows.
#[derive(Clone, Debug)]
pub enum Track {
    /// Those of the declared tag.
    Digest,
    /// Those of the highest tag in a range.
    Range(Range),
}

/// Checks the annotations of image updates.
pub fn validate(kind: &Kind, object: &Value) -> Result<(), Invalid> {
    if has_rollouts(kind) {
        Policy::of(object)?;
        pins::of(template_of(object))?;
    }
    Ok(())
}

/// Returns whether a workload asks for image updates.
pub fn is_followed(object: &Value) -> bool {
    annotations(object)
        .any(|(name, value)| (name == keys::UPDATE || name.starts_with(keys::UPDATE_PREFIX)) && value != OFF)
}

/// Returns false if a workload has neither a policy nor a status, without parsing it.
pub fn may_be_followed(entry: &Entry) -> bool {
    mentions(entry, keys::UPDATE) || mentions(entry, keys::UPDATE_PREFIX)
}

impl Policy {
    pub(super) fn of(object: &Value) -> Result<Self, Invalid> {
        let invalid = |name, reason| Invalid::new(name, annotation::get(object, name).unwrap_or_default(), reason);
        let bad_window = "must be [DAYS] HH:MM-HH:MM [TIME ZONE], such as \"Sat,Sun 02:00-05:00 Europe/Berlin\"";
        let window = annotation::get(object, keys::UPDATE_WINDOW).map(Window::parse);
        let window = window.map(|window| window.ok_or_else(|| invalid(keys::UPDATE_WINDOW, bad_window))).transpose()?;
        let is_automatic = match annotation::get(object, keys::UPDATE_MODE) {
            None | Some("auto") => true,
            Some("notify") => false,
            Some(_) => return Err(invalid(keys::UPDATE_MODE, "must be \"auto\" or \"notify\"")),
        };
        let interval = annotation::duration(object, keys::UPDATE_INTERVAL)?.unwrap_or(DEFAULT_INTERVAL);
        if interval < MIN_INTERVAL {
            return Err(invalid(keys::UPDATE_INTERVAL, "must be at least 1m"));
        }
        let min_age = annotation::duration(object, keys::UPDATE_MIN_AGE)?.unwrap_or_default();
        Ok(Self { containers: containers(object)?, min_age, window, is_automatic, interval })
    }
}

fn containers(object: &Value) -> Result<Vec<Container>, Invalid> {
    let spec = Workload::of(object).pod_spec();
    let all = || spec.containers().chain(spec.init_containers());
    for (name, value) in annotations(object) {
        if name.strip_prefix(keys::UPDATE_PREFIX).is_some_and(|name| all().all(|container| container.name() != name)) {
            return Err(Invalid::new(name, value, "must be named after a container of the pod template"));
        }
    }
    let first = spec.containers().next().map_or("", typed::Container::image);
    let (shared, main) = (rule(object, keys::UPDATE)?, Reference::parse(first).repository);
    let mut followed = Vec::new();
    for container in all() {
        let (name, declared) = (container.name(), container.image());
        let own = format!("{UPDATE_PREFIX}{name}");
        // The versions of the main image say nothing about those of a sidecar.
        let applies = |track: &Track| matches!(track, Track::Digest) || Reference::parse(declared).repository == main;
        let found = match annotation::get(object, &own) {
            Some(_) => rule(object, &own)?,
            None => shared.clone().filter(|(_, track)| applies(track)),
        };
        if let Some((rule, track)) = found {
            let is_never_pulled = container.image_pull_policy() == "Never";
            followed.push(Container { name: name.into(), declared: declared.into(), rule, track, is_never_pulled });
        }
    }
    Ok(followed)
}

fn rule(object: &Value, name: &str) -> Result<Option<(String, Track)>, Invalid> {
    let Some(value) = annotation::get(object, name).filter(|value| *value != OFF) else { return Ok(None) };
    let track = if value == "digest" { Some(Track::Digest) } else { Range::parse(value).map(Track::Range) };
    let reason = "must be \"digest\", \"off\" or a range of versions, such as \"1.x\", \"~1.27\" or \">=2.1 <3\"";
    Ok(Some((value.into(), track.ok_or_else(|| Invalid::new(name, value, reason))?)))
}

fn annotations(object: &Value) -> impl Iterator<Item = (&str, &str)> {
    Metadata::of_object(object).annotations().iter()
}
