//! The names that one Compose project has for its objects.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_app::kept::names::read_replaced_claim;
use skein_app::{App, Scope, service_name_of, volume_name_of};
use skein_object::typed::{Metadata, Object, Workload};
use skein_object::{Kind, keys, kinds};

use crate::origin;

/// The characters of the random end of a pod's name.
const POD_SUFFIX: &str = "bcdfghjklmnpqrstvwxz2456789";
/// The length of that end.
const POD_SUFFIX_CHARS: usize = 5;
/// The fewest digits of the digest that ends a generated name.
const MIN_DIGEST_CHARS: usize = 6;

/// The thing that a kind of object is to the author of a Compose file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Noun {
    Project,
    Service,
    Container,
    Volume,
    /// The name and the published ports of a service.
    Ports,
    /// The host names of a service.
    Route,
    Config,
    Secret,
    Network,
}

static NOUNS: [(&Kind, Noun); 11] = [
    (&kinds::NAMESPACE, Noun::Project),
    (&kinds::DEPLOYMENT, Noun::Service),
    (&kinds::DAEMON_SET, Noun::Service),
    (&kinds::JOB, Noun::Service),
    (&kinds::POD, Noun::Container),
    (&kinds::PERSISTENT_VOLUME_CLAIM, Noun::Volume),
    (&kinds::SERVICE, Noun::Ports),
    (&kinds::INGRESS, Noun::Route),
    (&kinds::CONFIG_MAP, Noun::Config),
    (&kinds::SECRET, Noun::Secret),
    (&kinds::NETWORK_POLICY, Noun::Network),
];

impl Noun {
    /// Looks up a kind such as `Deployment`.
    pub fn of_kind(word: &str) -> Option<Self> {
        Self::find(|kind| kind.kind == word)
    }

    /// Looks up a kind as kubectl's arguments have it: `deployment`, `pvc`.
    pub fn of_singular(word: &str) -> Option<Self> {
        if word == "pvc" { Some(Self::Volume) } else { Self::find(|kind| kind.singular == word) }
    }

    /// Looks up a resource such as `deployments.apps`.
    pub fn of_resource(word: &str) -> Option<Self> {
        let plural = word.split('.').next()?;
        Self::find(|kind| kind.plural == plural)
    }

    fn find(is_wanted: impl Fn(&Kind) -> bool) -> Option<Self> {
        NOUNS.iter().find(|(kind, _)| is_wanted(kind)).map(|(_, noun)| *noun)
    }
}

/// The names of one project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Project {
    pub name: String,
    /// The services, by the names of their workloads.
    services: BTreeMap<String, String>,
    /// The volumes, by the names of their claims.
    volumes: BTreeMap<String, String>,
    /// The workloads behind the Services and Ingresses.
    fronts: BTreeMap<String, String>,
    /// The images whose name is a single word, such as `node`.
    images: BTreeSet<String>,
    /// Whether a Helm release has objects in its namespace.
    is_shared: bool,
}

impl Project {
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Reads the objects of `app` that the user may list.
    pub fn read(scope: &Scope<'_>, app: &App) -> Self {
        let mut project = Self::named(&app.name);
        let listed = NOUNS.iter().filter(|it| matches!(it.1, Noun::Service | Noun::Volume | Noun::Ports | Noun::Route));
        for (kind, noun) in listed {
            for entry in scope.list(kind, Some(&app.namespace)) {
                if !origin::is_composed(entry) {
                    project.is_shared |= !app.owns(entry);
                } else if matches!(noun, Noun::Service | Noun::Volume) {
                    project.add(&entry.value());
                } else if let Some(label) = entry.labels.get(keys::COMPOSE_SERVICE) {
                    project.fronts.insert(entry.key.name.clone(), label.clone());
                }
            }
        }
        project
    }

    /// Adds an object that Compose has generated.
    pub fn add(&mut self, object: &Value) {
        let metadata = Metadata::of_object(object);
        let name = metadata.name().to_owned();
        match Noun::of_kind(Object::of(object).kind()) {
            Some(Noun::Service) => {
                let images = Workload::of(object).pod_spec().containers().map(|it| it.image());
                self.images.extend(images.filter(|image| !image.contains([':', '/'])).map(str::to_owned));
                self.services.insert(name, service_name_of(metadata));
            }
            // Data that a restore has set aside must not pass for the volume that replaced it.
            Some(Noun::Volume) if metadata.label(keys::REPLACED).is_none() => {
                self.volumes.insert(name, volume_name_of(metadata));
            }
            Some(Noun::Ports | Noun::Route) => {
                self.fronts.extend(metadata.label(keys::COMPOSE_SERVICE).map(|label| (name, label.to_owned())));
            }
            _ => {}
        }
    }

    /// Returns whether an object in the project's namespace is spoken of as the project's. It may be gone.
    pub fn has(&self, noun: Noun, name: &str) -> bool {
        !self.is_shared || self.is_known(noun, name)
    }

    /// Returns whether Compose has generated an object, and its name in the file is known.
    pub fn is_known(&self, noun: Noun, name: &str) -> bool {
        match noun {
            Noun::Project => true,
            Noun::Service => self.services.contains_key(name),
            Noun::Container => self.service_of_pod(name).is_some(),
            Noun::Volume => self.volumes.contains_key(name),
            Noun::Ports | Noun::Route => self.fronts.contains_key(name),
            Noun::Config | Noun::Secret | Noun::Network => false,
        }
    }

    /// Returns whether `word` is a name that the user has chosen.
    pub fn is_name(&self, word: &str) -> bool {
        let mut names = self.services.values().chain(self.volumes.values()).chain(&self.images);
        self.name == word || names.any(|name| name == word)
    }

    /// Returns whether a service and a volume are both called `name`.
    pub fn is_ambiguous(&self, name: &str) -> bool {
        [&self.services, &self.volumes].iter().all(|names| names.values().any(|it| it == name))
    }

    pub fn service<'a>(&'a self, workload: &'a str) -> &'a str {
        self.services.get(workload).map_or(workload, String::as_str)
    }

    pub fn volume(&self, claim: &str) -> Option<&str> {
        self.volumes.get(claim).map(String::as_str)
    }

    /// Names the claim in which a restore or an undelete has left a volume's former data.
    pub fn replaced_volume(&self, claim: &str) -> Option<String> {
        let original = read_replaced_claim(claim).filter(|_| self.volume(claim).is_none())?;
        Some(format!("{} (replaced)", self.volume(original).unwrap_or(original)))
    }

    /// Returns the user's name for an object, or for the service that it belongs to.
    pub fn name_of<'a>(&'a self, noun: Noun, name: &'a str) -> &'a str {
        match noun {
            Noun::Project => &self.name,
            Noun::Service => self.service(name),
            Noun::Container => self.service_of_pod(name).unwrap_or(name),
            Noun::Volume => self.volume(name).unwrap_or(name),
            Noun::Ports | Noun::Route => self.service(self.fronts.get(name).map_or(name, String::as_str)),
            Noun::Config | Noun::Secret | Noun::Network => without_digest(name).unwrap_or(name),
        }
    }

    /// Returns the user's name for a word that can only be a generated name: a pod's, or a claim's with a digest.
    pub fn name_of_generated(&self, word: &str) -> Option<&str> {
        without_digest(word).and_then(|_| self.volume(word)).or_else(|| self.service_of_pod(word))
    }

    /// Goes by the name, since a command meets pods that are newer than its glossary: `WORKLOAD[-HASH]-SUFFIX`.
    fn service_of_pod(&self, pod: &str) -> Option<&str> {
        let is_random = |part: &str| part.len() >= POD_SUFFIX_CHARS && part.chars().all(|c| POD_SUFFIX.contains(c));
        let (owner, _) = pod.rsplit_once('-').filter(|(_, end)| end.len() == POD_SUFFIX_CHARS && is_random(end))?;
        let deployment = || owner.rsplit_once('-').and_then(|(name, _)| self.services.get(name));
        self.services.get(owner).or_else(deployment).filter(|_| !self.is_name(pod)).map(String::as_str)
    }
}

fn without_digest(name: &str) -> Option<&str> {
    let (stem, digest) = name.rsplit_once('-')?;
    (digest.len() >= MIN_DIGEST_CHARS && digest.chars().all(|c| c.is_ascii_hexdigit())).then_some(stem)
}
