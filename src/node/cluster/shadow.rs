//! Full resync of a node that was away too long: the staged replacement state, and the export of objects that only this
//! node held.

use serde_json::{Value, json};

use skein_base::time::Now;
use skein_object::NoteType;
use skein_state::store::{Displaced, DisplacedKind, Index, Verified};

use crate::Effect;
use crate::ledger::Ledger;

use super::watermark::Watermarks;

/// The records received since the full resync started. Anti-entropy advertises these instead of the store's.
#[derive(Default)]
pub(super) struct Shadow {
    index: Index,
    records: Vec<Verified>,
}

impl Shadow {
    /// Adds a record unless it is already present.
    pub fn insert(&mut self, record: Verified) {
        if self.index.get(&record.id()).is_none() {
            self.index.insert(&record.record().raw);
            self.records.push(record);
        }
    }

    /// Returns the index of the staged records.
    pub fn index(&self) -> &Index {
        &self.index
    }

    pub fn into_records(self) -> Vec<Verified> {
        self.records
    }
}

impl Watermarks {
    /// Saves the objects that only this node held to a file, and records an Event about it.
    pub(super) fn displace(&mut self, now: Now, ledger: &mut Ledger, displaced: &[Displaced], why: &str) {
        if displaced.is_empty() {
            return;
        }
        let name = format!("displaced-{}.json", now.wall.0.div_euclid(1_000_000));
        let text = serde_json::to_vec_pretty(&list(displaced)).expect("a JSON value serialises");
        let message = format!(
            "{why}; {} objects that only this node had created, changed or deleted are saved in {name} in its data \
             directory",
            displaced.len()
        );
        self.push_displaced(Effect::Displaced { name, text });
        ledger.note_on_node(now, NoteType::Warning, "agent", "Displaced", message);
    }
}

/// Builds a `List` that a user can review and apply.
fn list(displaced: &[Displaced]) -> Value {
    let of = |how: DisplacedKind| displaced.iter().filter(move |d| d.kind == how);
    let names = |how: DisplacedKind| of(how).map(|d| d.key.to_string()).collect::<Vec<_>>();
    let items: Vec<&Value> = displaced.iter().filter(|d| d.kind != DisplacedKind::Deleted).map(|d| &d.object).collect();
    json!({
        "apiVersion": "v1", "kind": "List", "items": items,
        "madeHere": names(DisplacedKind::Created), "changedHere": names(DisplacedKind::Changed), "deletedHere": names(DisplacedKind::Deleted),
    })
}
