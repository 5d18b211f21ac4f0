//! The note that tells the pushed images of adoptions, which are copies of their registries', from all others.

use std::collections::BTreeMap;

use skein_object::typed::Data;
use skein_object::{Key, kinds};
use skein_state::store::Snapshot;

use super::catalog;
use super::version::Reference;
use crate::rollback::retained::NAMESPACE;

/// The ConfigMap beside the catalog that has the notes.
pub const NOTES: &str = "skein-adopted-images";
/// Its entry, which maps the catalog's names to the IDs of the images that adoptions have pushed.
pub const IMAGES: &str = "images";

/// The reason why a name is in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// An adoption has kept the version that ran.
    ByAdoption,
    /// It was built or pushed by hand, or adopted by a release that noted nothing.
    Otherwise,
}

/// Returns `None` if no image was pushed under the name `image`.
pub fn pushed(view: &Snapshot, image: &str) -> Option<Pushed> {
    let entries = catalog::named(view, &Reference::parse(image).canonical());
    let entry = entries.first()?;
    let notes = view.get(&Key::new(&kinds::CONFIG_MAP, NAMESPACE, NOTES)).map(|it| it.value()).unwrap_or_default();
    let notes = Data::of(&notes).data().get(IMAGES).unwrap_or_default();
    let notes: BTreeMap<String, String> = serde_json::from_str(notes).unwrap_or_default();
    // With several entries, somebody has pushed another architecture by hand.
    let is_noted = entries.len() == 1 && notes.get(&entry.name).is_some_and(|id| id == entry.id());
    Some(if is_noted { Pushed::ByAdoption } else { Pushed::Otherwise })
}
