//! Conditional writes are linearizable.
//!
//! Every write appends its request ID to the list that it has read, so a state names the whole order that led to it.
//! The writes are linearizable if all states of an object, on any node and at any time, are prefixes of one list, which
//! has every acknowledged write and no refused one.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::ids::Uid;
use skein_state::store::{Entry, Snapshot};

pub const NAME: &str = "conditional writes are linearizable";

/// Returns the writes that led to a state. Each has put the list either into the data or into the status.
pub fn writes_in(entry: &Entry) -> Vec<u64> {
    let object = entry.value();
    let lists = ["data", "status"].map(|part| object[part]["writes"].as_str().unwrap_or_default());
    let longest = lists.into_iter().max_by_key(|list| list.len()).unwrap_or_default();
    longest.split(' ').map(|id| id.parse().expect("a request ID")).collect()
}

/// Everything that clients have seen.
#[derive(Default)]
pub struct History {
    /// The longest list of each object.
    orders: BTreeMap<Uid, Vec<u64>>,
    refused: BTreeSet<u64>,
    /// The object of each deletion, the length of the list that it expects, and whether it was acknowledged.
    deletions: BTreeMap<u64, (Uid, usize, bool)>,
}

impl History {
    /// Checks a state in a snapshot or a response.
    pub fn observe(&mut self, entry: &Entry) -> Result<(), String> {
        let (seen, order) = (writes_in(entry), self.orders.entry(entry.uid).or_default());
        if seen.starts_with(order) {
            *order = seen;
        } else if !order.starts_with(&seen) {
            return Err(format!("{NAME}: {} had the writes {order:?}, and has {seen:?}", entry.key));
        }
        Ok(())
    }

    pub fn request_deletion(&mut self, id: u64, entry: &Entry) {
        self.deletions.insert(id, (entry.uid, writes_in(entry).len(), false));
    }

    pub fn acknowledge(&mut self, id: u64, entry: &Entry) -> Result<(), String> {
        match self.deletions.get_mut(&id) {
            Some((.., is_acknowledged)) => *is_acknowledged = true,
            None if writes_in(entry).last() == Some(&id) => {}
            None => return Err(format!("{NAME}: the response to {id} has the writes {:?}", writes_in(entry))),
        }
        self.observe(entry)
    }

    pub fn refuse(&mut self, id: u64) {
        self.deletions.remove(&id);
        self.refused.insert(id);
    }

    /// Checks a node's final state. Of two objects that were both given one name, one is missing here.
    pub fn at_rest(&self, view: &Snapshot) -> Result<(), String> {
        for (uid, order) in &self.orders {
            let deletions = || self.deletions.values().filter(|(of, ..)| of == uid);
            let acknowledged: Vec<usize> = deletions().filter(|(.., is)| *is).map(|(_, length, _)| *length).collect();
            let last = view.by_uid(*uid).map(|entry| writes_in(entry));
            let is_right = match &last {
                Some(last) => last == order && acknowledged.is_empty(),
                None if acknowledged.is_empty() => deletions().any(|(_, length, _)| *length == order.len()),
                None => acknowledged == [order.len()],
            };
            if !is_right {
                return Err(format!(
                    "{NAME}: {uid} had {order:?}, was deleted after {acknowledged:?}, and has {last:?}"
                ));
            }
            if let Some(id) = order.iter().find(|id| self.refused.contains(id)) {
                return Err(format!("{NAME}: {id} was refused, and took effect"));
            }
        }
        Ok(())
    }
}
