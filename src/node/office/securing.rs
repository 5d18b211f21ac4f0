//! Pods that controllers make get what their classes say, and are held to the Pod Security Standards, like those that clients make.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::classes::{self, Classes};
use skein_object::kinds::{NAMESPACE, POD, PRIORITY_CLASS};
use skein_object::pod_security::{DEFAULT, Level, Rules, SYSTEM};
use skein_object::{Key, Kind};
use skein_state::storage;
use skein_state::store::{Author, Change, Precondition, Snapshot};

use crate::Node;
use crate::cluster::Office;
use crate::ledger::{Ledger, Waiter};

use super::work::{Work, reason};

/// What this agent was told of pod security.
pub(super) struct Securing {
    /// The agent's data folder, which is no pod's business.
    folder: PathBuf,
    /// The level to which the cluster's default is still to be raised.
    wanted: Option<Level>,
}

impl Securing {
    pub fn new(folder: PathBuf, wanted: Option<Level>) -> Self {
        Self { folder, wanted }
    }

    /// Says why a pod may not be made, as a client would be told.
    fn forbidden(&self, view: &Snapshot, change: &Change) -> Option<String> {
        let Change::Create { key, object } = change else { return None };
        if *key.kind != POD {
            return None;
        }
        let labels = |name: &str| Some(Arc::clone(&view.get(&Key::cluster(&NAMESPACE, name))?.labels));
        let verdict = Rules::of(&key.namespace, labels).on_pod(object, &Value::Null, &self.folder);
        verdict.refused.map(|why| format!("pods {:?} is forbidden: {why}", key.name))
    }

    /// Returns what a namespace that every cluster has is made with.
    pub fn first_labels(&self, namespace: &str) -> Value {
        match self.wanted.filter(|level| namespace == SYSTEM && *level > Level::Privileged) {
            Some(level) => json!({"metadata": {"labels": {(DEFAULT): level.to_string()}}}),
            None => json!({}),
        }
    }

    /// Raises the cluster's default to the level that this agent was started with. It does so once: whoever lowers it later is not
    /// overruled, and of agents that were started with different levels the strictest counts, in whatever order they start.
    /// `knows`: whether this node knows what others have set meanwhile; else this would be written over it. Returns whether
    /// it is to be looked at again soon.
    pub fn raise_default(&mut self, now: Now, ledger: &mut Ledger, knows: bool) -> bool {
        let Some(wanted) = self.wanted else { return false };
        let key = Key::cluster(&NAMESPACE, SYSTEM);
        let Some(entry) = ledger.store.snapshot().get(&key).filter(|_| knows) else { return true };
        let is = entry.labels.get(DEFAULT).map_or(Ok(Level::Privileged), |level| level.parse());
        if let Ok(is) = is
            && is >= wanted
        {
            if is > wanted {
                tracing::warn!(
                    "the cluster's default Pod Security Standard stays {is}, though this agent was started with {wanted}: \
                     to lower it, kubectl label namespace {SYSTEM} {DEFAULT}={wanted} --overwrite"
                );
            }
            self.wanted = None;
            return false;
        }
        let mut object = entry.value();
        object["metadata"]["labels"][DEFAULT] = wanted.to_string().into();
        let change = Change::Update { key: key.clone(), object, when: Precondition::same(entry) };
        if let Err(rejected) = ledger.write(now, Author::Client, change) {
            tracing::debug!(%key, %rejected, "the default Pod Security Standard is not raised yet");
        }
        // Done once it is shown.
        true
    }
}

/// Writes into a new pod what its PriorityClass and RuntimeClass say, and into a claim its class, as into a client's.
///
/// # Errors
/// Why the pod may not be made, as a client would be told.
pub(super) fn classified(view: &Snapshot, change: Change) -> Result<Change, String> {
    let Change::Create { key, mut object } = change else { return Ok(change) };
    if *key.kind == POD {
        classify(view, &mut object).map_err(|why| format!("pods {:?} is forbidden: {why}", key.name))?;
    }
    storage::admit(view, key.kind, &mut object);
    Ok(Change::Create { key, object })
}

/// Writes into a new pod what the classes that it names say, as they are shown.
///
/// # Errors
/// Why the pod is forbidden.
pub fn classify(view: &Snapshot, pod: &mut Value) -> Result<(), String> {
    let named = |kind: &'static Kind, name: &str| Some(view.get(&Key::cluster(kind, name))?.value());
    let priorities = || view.list(&PRIORITY_CLASS, None).map(|class| class.value()).collect();
    classes::fill(pod, &Classes { named: &named, priorities: &priorities })
}

impl Node {
    /// Commits what a controller wants, once webhooks have had their say.
    ///
    /// # Errors
    /// Why not, if that is worth telling.
    pub(super) fn make(&mut self, now: Now, office: Office, work: &Work, change: Change) -> Result<(), Option<String>> {
        if let Some(why) = self.desk.securing.forbidden(self.ledger.store.snapshot(), &change) {
            return Err(Some(why));
        }
        self.commit(now, office.author(), None, change, Waiter::Work(work.clone())).map_err(reason)
    }
}
