//! Kinds that users define: which of them are served is read off the newest snapshot, so they are there as soon as their
//! definition is, on each node.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwapOption;

use skein_base::ids::{Revision, Uid};
use skein_handle::Handle;
use skein_object::custom::{Catalog, Definition};
use skein_object::gateway;
use skein_object::kinds::CUSTOM_RESOURCE_DEFINITION;

/// What is served unless a definition of the same name is stored.
static BUILT_IN: LazyLock<Vec<Arc<Definition>>> =
    LazyLock::new(|| gateway::definitions().filter_map(|object| Definition::of(&object)).map(Arc::new).collect());

/// What is served, as it was read last.
#[derive(Debug, Default)]
pub struct Customs(ArcSwapOption<Read>);

/// The catalog of a moment.
#[derive(Debug, Default)]
pub struct Read {
    /// The last change of a definition that it knows of.
    revision: Revision,
    /// What is served.
    pub catalog: Catalog,
    /// Every definition, served or not: what has not changed is not read again.
    definitions: BTreeMap<Uid, (Revision, Arc<Definition>)>,
}

impl Customs {
    /// Returns what is served now.
    pub fn now(&self, handle: &Handle) -> Arc<Read> {
        let snapshot = handle.snapshot();
        let revision = snapshot.last_change(&CUSTOM_RESOURCE_DEFINITION);
        let before = self.0.load_full();
        if let Some(read) = before.as_ref().filter(|read| read.revision == revision) {
            return Arc::clone(read);
        }
        let mut definitions = BTreeMap::new();
        for entry in snapshot.list(&CUSTOM_RESOURCE_DEFINITION, None) {
            let known = before.as_ref().and_then(|read| read.definitions.get(&entry.uid));
            let read = match known.filter(|(at, _)| *at == entry.revision) {
                Some((_, definition)) => Some(Arc::clone(definition)),
                None => Definition::of(&entry.value()).map(Arc::new),
            };
            definitions.extend(read.map(|definition| (entry.uid, (entry.revision, definition))));
        }
        let stored = || definitions.values().map(|(_, definition)| definition);
        let built_in = BUILT_IN.iter().filter(|ours| stored().all(|theirs| theirs.name != ours.name));
        let catalog = Catalog::of(stored().chain(built_in).cloned());
        let read = Arc::new(Read { revision, catalog, definitions });
        self.0.store(Some(Arc::clone(&read)));
        read
    }
}
