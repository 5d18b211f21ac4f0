//! Watch lines of a custom resource whose CRD has a conversion webhook.

use std::sync::Arc;

use skein_state::store::Entry;

use crate::extensions::conversion_webhook::Converter;
use crate::serving::status::Status;
use crate::verbs::filter::Filter;

use super::lines::{EventType, Line};

/// Converts the objects of a watch, and then applies its field selector, which names fields of the requested version.
pub struct Conversion {
    /// The converter to the requested version.
    pub converter: Converter,
    /// The request's selectors, if they include fields.
    pub filter: Option<Filter>,
}

impl Conversion {
    /// Converts `lines` with one call for all.
    pub(super) async fn lines(&self, lines: Vec<Line>) -> Result<Vec<Line>, Status> {
        let entries: Vec<Arc<Entry>> = lines.iter().flat_map(|line| self.entries_of(line)).cloned().collect();
        let mut converted = self.converter.entries(&entries).await?.into_iter();
        let convert = |line: Line| {
            let Line::Object { kind, revision, before, .. } = line else { return Some(line) };
            let entry = converted.next()?;
            let before = before.filter(|_| self.filter.is_some()).and_then(|_| converted.next());
            let (kind, entry) = self.selected(kind, before, entry)?;
            Some(Line::Object { kind, entry, revision, before: None })
        };
        Ok(lines.into_iter().filter_map(convert).collect())
    }

    fn entries_of<'a>(&self, line: &'a Line) -> Vec<&'a Arc<Entry>> {
        let Line::Object { entry, before, .. } = line else { return Vec::new() };
        std::iter::once(entry).chain(before.as_ref().filter(|_| self.filter.is_some())).collect()
    }

    /// An object that starts to match is ADDED, and one that stops matching is DELETED.
    fn selected(
        &self,
        kind: EventType,
        before: Option<Arc<Entry>>,
        entry: Arc<Entry>,
    ) -> Option<(EventType, Arc<Entry>)> {
        let matches = |entry: &Entry| self.filter.as_ref().is_none_or(|filter| filter.matches(entry));
        match (before, matches(&entry)) {
            (Some(before), true) if !matches(&before) => Some((EventType::Added, entry)),
            (Some(before), false) if matches(&before) => Some((EventType::Deleted, before)),
            (_, is_selected) => is_selected.then_some((kind, entry)),
        }
    }
}
