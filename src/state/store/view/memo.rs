//! Lets a simulation parse each version of an object once, though the controllers that it runs keep no state.
//!
//! Invariant: *the memo changes no result*. A value depends on its object's JSON alone, and is reused only for equal JSON.
//! Outside [`with_memo`] nothing is kept.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Uid;
use skein_packed::Packed;

use super::entry::Entry;

/// Maximum total size of the JSON whose values are kept. Parsed, it takes about ten times as much.
const MAX_JSON_BYTES: usize = 4 << 20;

thread_local!(static MEMO: RefCell<Option<Memo>> = const { RefCell::new(None) });

type Shared = Arc<dyn Any + Send + Sync>;

/// A value that follows from an object's JSON and from nothing else.
pub trait Derived: Any + Send + Sync + Sized {
    /// Computes it. `None` if the object has the wrong shape.
    fn derive(entry: &Entry) -> Option<Self>;
}

/// The last value of each type for each object, with the JSON that it came from.
#[derive(Default)]
struct Memo {
    values: BTreeMap<(Uid, TypeId), (Packed, Shared)>,
    json_bytes: usize,
}

/// Puts the previous memo back, also after a panic.
struct Restore(Option<Memo>);

impl Drop for Restore {
    fn drop(&mut self) {
        MEMO.set(self.0.take());
    }
}

/// Runs `work`, during which [`Entry::derived`] remembers its results on this thread.
pub fn with_memo<T>(work: impl FnOnce() -> T) -> T {
    let _restore = Restore(MEMO.replace(Some(Memo::default())));
    work()
}

impl Entry {
    /// Returns [`Derived::derive`], from the memo if there is one.
    pub fn derived<T: Derived>(&self) -> Option<Arc<T>> {
        if let Some(known) = recall(self, TypeId::of::<T>()) {
            return known.downcast().ok();
        }
        let value = Arc::new(T::derive(self)?);
        remember(self, TypeId::of::<T>(), Arc::<T>::clone(&value));
        Some(value)
    }

    /// Like [`Entry::value`], for a reader that a simulation calls often.
    pub fn shared_value(&self) -> Arc<Value> {
        self.derived().expect("every entry has a value")
    }
}

impl Derived for Value {
    fn derive(entry: &Entry) -> Option<Self> {
        Some(entry.value())
    }
}

fn recall(entry: &Entry, kind: TypeId) -> Option<Shared> {
    MEMO.with_borrow(|memo| {
        let (json, value) = memo.as_ref()?.values.get(&(entry.uid, kind))?;
        (*json == entry.json).then(|| Arc::clone(value))
    })
}

fn remember(entry: &Entry, kind: TypeId, value: Shared) {
    MEMO.with_borrow_mut(|memo| {
        let Some(memo) = memo else { return };
        let key = (entry.uid, kind);
        memo.json_bytes -= memo.values.remove(&key).map_or(0, |(json, _)| json.len());
        if memo.json_bytes + entry.json.len() <= MAX_JSON_BYTES {
            memo.json_bytes += entry.json.len();
            memo.values.insert(key, (entry.json.clone(), value));
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_base::ids::Revision;
    use skein_object::{Key, kinds};

    use super::*;

    #[test]
    fn a_value_is_reused_only_inside_a_memo_and_for_the_same_json() {
        // Two simulations can give one object different contents at one revision.
        let [first, second] = [1, 2].map(|data| {
            let object = json!({"metadata": {"uid": Uid([1; 16])}, "data": data});
            Entry::of(Key::new(&kinds::CONFIG_MAP, "shop", "a"), Revision(1), &object)
        });
        let is_reused = || Arc::ptr_eq(&first.shared_value(), &first.shared_value());
        with_memo(|| {
            assert!(is_reused());
            assert_eq!(second.shared_value()["data"], 2);
            assert_eq!(first.shared_value()["data"], 1);
        });
        assert!(!is_reused());
    }
}
