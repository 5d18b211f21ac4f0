//! A volume's *deed*: whose it is, and on which node. It is a Lease of `kube-system`, since a majority of the voters decides each write of
//! those, and only if the writer has seen the one before.

use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_object::{Key, Selector, kinds};

use crate::store::{Change, Entry, Snapshot};

use super::{Volume, create, delete, update};

/// The label that names the node with the data: of a deed, a volume, a snapshot's content.
pub const HOME: &str = "skein.dev/home";

const NAMESPACE: &str = "kube-system";
const PREFIX: &str = "skein-deed-";
const SORT: &str = "deed";
const CLAIM: &str = "claim";
const TO: &str = "to";
const FORCED: &str = "forced";
const GIVEN_BY: &str = "given-by";

/// Who makes and deletes a volume's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sort {
    /// Its home, on its own disk.
    Local,
    /// Its home, on an NFS server. Pods may be anywhere.
    Nfs,
    /// Somebody else. It has no home.
    Foreign,
}

impl Sort {
    fn word(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Nfs => "nfs",
            Self::Foreign => "foreign",
        }
    }
}

/// What is decided about one volume.
#[derive(Clone, Debug, PartialEq)]
pub struct Deed {
    /// The volume's name. It may not be made yet.
    pub volume: String,
    /// What sort it is of.
    pub sort: Sort,
    /// Whose it is.
    pub claim: Option<Uid>,
    /// The node that has it.
    pub home: String,
    /// How many homes it has had before. A folder is of one tenure, so that old data is never taken for the volume.
    pub tenure: u32,
    /// The node that is to have it next.
    pub to: Option<String>,
    /// Whether that is to take it without a last round.
    pub forced: bool,
    /// The home of the tenure before, if it has passed on all that it had.
    pub given_by: Option<String>,
    /// What this was read from.
    pub entry: Option<Arc<Entry>>,
}

impl Deed {
    /// Begins one.
    pub fn new(volume: &str, sort: Sort, claim: Option<Uid>, home: &str) -> Self {
        let (volume, home) = (volume.to_owned(), home.to_owned());
        Self { volume, sort, claim, home, tenure: 0, to: None, forced: false, given_by: None, entry: None }
    }

    /// Finds that of a volume.
    pub fn of(view: &Snapshot, volume: &str) -> Option<Self> {
        Self::read(view.get(&Self::key(volume))?)
    }

    /// Finds the one that names a claim.
    pub fn of_claim(view: &Snapshot, claim: Uid) -> Option<Self> {
        Self::with(view, CLAIM, &claim.to_string()).next()
    }

    /// Lists those of which a node is the home, or is to be.
    pub fn of_node(view: &Snapshot, node: &str) -> impl Iterator<Item = Self> {
        Self::with(view, HOME, node).chain(Self::with(view, TO, node))
    }

    fn with<'a>(view: &'a Snapshot, label: &str, value: &str) -> impl Iterator<Item = Self> + use<'a> {
        let found = view.selected(&kinds::LEASE, Some(NAMESPACE), &Selector::of_labels([(label, value)]));
        found.into_iter().filter_map(Self::read)
    }

    /// Counts all.
    pub fn count(view: &Snapshot) -> usize {
        view.list(&kinds::LEASE, Some(NAMESPACE)).filter(|lease| Self::is_at(&lease.key)).count()
    }

    /// Returns the key of the claim that the binding in `lease` is for, or was for if the claim is deleted.
    pub fn claim_key(view: &Snapshot, lease: &Arc<Entry>) -> Option<Key> {
        let uid: Uid = lease.labels.get(CLAIM)?.parse().ok()?;
        if let Some(claim) = view.by_uid(uid).filter(|claim| *claim.key.kind == kinds::PERSISTENT_VOLUME_CLAIM) {
            return Some(claim.key.clone());
        }
        let volume = Volume::named(view, &Self::read(lease)?.volume)?;
        let field = |name: &str| volume.object["spec"]["claimRef"][name].as_str();
        Some(Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, field("namespace")?, field("name")?))
    }

    /// Tells whether a key is that of a deed.
    pub fn is_at(key: &Key) -> bool {
        *key.kind == kinds::LEASE && key.namespace == NAMESPACE && key.name.starts_with(PREFIX)
    }

    /// Returns where that of a volume is. A volume's own name may be too long to put anything before it.
    pub fn key(volume: &str) -> Key {
        let hash = hex::encode(&Uid::derived(&[volume.as_bytes()]).0[..10]);
        Key::new(&kinds::LEASE, NAMESPACE, format!("{PREFIX}{hash}"))
    }

    /// Reads a Lease; `None` if it is no deed.
    pub fn read(entry: &Arc<Entry>) -> Option<Self> {
        let label = |name: &str| entry.labels.get(name).cloned();
        let word = label(SORT).filter(|_| Self::is_at(&entry.key))?;
        let spec = entry.value()["spec"].take();
        Some(Self {
            volume: spec["holderIdentity"].as_str()?.to_owned(),
            sort: [Sort::Local, Sort::Nfs, Sort::Foreign].into_iter().find(|sort| sort.word() == word)?,
            claim: label(CLAIM).and_then(|uid| uid.parse().ok()),
            home: label(HOME).unwrap_or_default(),
            tenure: spec["leaseTransitions"].as_u64().unwrap_or_default().try_into().ok()?,
            to: label(TO),
            forced: label(FORCED).is_some(),
            given_by: label(GIVEN_BY),
            entry: Some(Arc::clone(entry)),
        })
    }

    /// Returns the change that makes it so, unless another was decided since it was read.
    pub fn write(&self) -> Change {
        let labels = [
            (SORT, Some(self.sort.word().to_owned())),
            (CLAIM, self.claim.map(|uid| uid.to_string())),
            (HOME, Some(self.home.clone()).filter(|home| !home.is_empty())),
            (TO, self.to.clone()),
            (FORCED, self.forced.then(|| "true".to_owned())),
            (GIVEN_BY, self.given_by.clone()),
        ];
        let mut object = self.entry.as_ref().map_or(Value::Null, |entry| entry.value());
        object["metadata"]["labels"] = labels.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        object["spec"] = json!({"holderIdentity": self.volume, "leaseTransitions": self.tenure});
        match &self.entry {
            Some(entry) => update(entry, object),
            None => create(Self::key(&self.volume), object),
        }
    }

    /// Returns the change that ends it.
    pub fn end(&self) -> Option<Change> {
        self.entry.as_deref().map(delete)
    }

    /// Returns the change by which its home passes it on, after a last round.
    pub fn give(&self, to: &str) -> Change {
        Self { given_by: Some(self.home.clone()), ..self.moved(to) }.write()
    }

    /// Returns the change by which a node takes it, with the copy that it has.
    pub fn take(&self, by: &str) -> Change {
        self.moved(by).write()
    }

    fn moved(&self, home: &str) -> Self {
        let tenure = self.tenure.saturating_add(1);
        Self { tenure, entry: self.entry.clone(), ..Self::new(&self.volume, self.sort, self.claim, home) }
    }
}
