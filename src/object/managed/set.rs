//! Sets of field paths and their `fieldsV1` encoding.
//!
//! A set may contain both a path and longer paths that start with it: the manager that created a list item owns the
//! item as well as its fields.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::element::{Element, Path};

/// A set of field paths, stored as a trie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSet(BTreeMap<Element, Node>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// Whether the path that ends here is in the set.
    member: bool,
    inside: FieldSet,
}

/// The `fieldsV1` key that marks a path as a member when it also has children.
const SELF: &str = ".";

impl FieldSet {
    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the set contains the one-element path `element`.
    pub fn has(&self, element: &Element) -> bool {
        self.0.get(element).is_some_and(|node| node.member)
    }

    /// Returns the paths below `element`, if there are any.
    pub fn inside(&self, element: &Element) -> Option<&Self> {
        self.0.get(element).map(|node| &node.inside).filter(|set| !set.is_empty())
    }

    /// Adds a path. The empty path, which is the whole object, cannot be owned and is ignored.
    #[cfg(test)]
    pub fn insert(&mut self, path: &[Element]) {
        let Some((first, rest)) = path.split_first() else { return };
        let node = self.0.entry(first.clone()).or_default();
        if rest.is_empty() {
            node.member = true;
        } else {
            node.inside.insert(rest);
        }
    }

    /// Sets the paths below `element`, and includes `element` itself if `member` is true.
    pub fn put(&mut self, element: Element, member: bool, inside: Self) {
        if member || !inside.is_empty() {
            self.0.insert(element, Node { member, inside });
        }
    }

    /// Returns the paths in either set.
    #[must_use]
    pub fn union(mut self, other: &Self) -> Self {
        for (element, theirs) in &other.0 {
            let ours = self.0.entry(element.clone()).or_default();
            ours.member |= theirs.member;
            ours.inside = std::mem::take(&mut ours.inside).union(&theirs.inside);
        }
        self
    }

    /// Returns the paths in `self` that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combine(|element, node| match other.0.get(element) {
            Some(theirs) => (node.member && !theirs.member, node.inside.difference(&theirs.inside)),
            None => (node.member, node.inside.clone()),
        })
    }

    /// Returns whether `other` has every path of this set.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().all(|(element, node)| {
            other
                .0
                .get(element)
                .is_some_and(|theirs| (theirs.member || !node.member) && node.inside.is_subset(&theirs.inside))
        })
    }

    /// Filters the top-level fields by name. `keep` returns whether the field's own path may stay, and can change the
    /// paths below it.
    pub fn retain_fields(&mut self, mut keep: impl FnMut(&str, &mut Self) -> bool) {
        self.0.retain(|element, node| {
            if let Element::Field(name) = element {
                node.member &= keep(name, &mut node.inside);
            }
            node.member || !node.inside.is_empty()
        });
    }

    /// Removes the top-level fields whose names match, with the paths below them.
    pub fn remove_fields(&mut self, matches: impl Fn(&str) -> bool) {
        self.0.retain(|element, _| !matches!(element, Element::Field(name) if matches(name)));
    }

    /// Returns the paths in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combine(|element, node| match other.0.get(element) {
            Some(theirs) => (node.member && theirs.member, node.inside.intersection(&theirs.inside)),
            None => (false, Self::default()),
        })
    }

    fn combine(&self, one: impl Fn(&Element, &Node) -> (bool, Self)) -> Self {
        let mut out = Self::default();
        for (element, node) in &self.0 {
            let (member, inside) = one(element, node);
            out.put(element.clone(), member, inside);
        }
        out
    }

    /// Returns the set plus those prefixes of its paths for which `include` is true. `include` gets the parent's state,
    /// which `step` derives from `state`, and the last element of the prefix.
    #[must_use]
    pub fn with_prefixes<P: Copy>(
        &self,
        state: P,
        step: impl Fn(P, &Element) -> Option<P> + Copy,
        include: impl Fn(P, &Element) -> bool + Copy,
    ) -> Self {
        let mut out = Self::default();
        for (element, node) in &self.0 {
            let is_prefix = !node.inside.is_empty() && include(state, element);
            let inside = match step(state, element) {
                Some(next) => node.inside.with_prefixes(next, step, include),
                None => node.inside.clone(),
            };
            out.put(element.clone(), node.member || is_prefix, inside);
        }
        out
    }

    /// Returns all paths in the set.
    pub fn paths(&self) -> Vec<Path> {
        let mut found = Vec::new();
        self.collect(&mut Vec::new(), &mut found);
        found
    }

    fn collect(&self, before: &mut Path, found: &mut Vec<Path>) {
        for (element, node) in &self.0 {
            before.push(element.clone());
            if node.member {
                found.push(before.clone());
            }
            node.inside.collect(before, found);
            before.pop();
        }
    }

    /// Encodes the set as `fieldsV1`.
    pub fn to_json(&self) -> Value {
        let mut members = Map::new();
        for (element, node) in &self.0 {
            let mut inside = node.inside.to_json();
            if let Value::Object(inside) = &mut inside
                && node.member
                && !inside.is_empty()
            {
                inside.insert(SELF.into(), Map::new().into());
            }
            members.insert(element.text(), inside);
        }
        members.into()
    }

    /// Parses `fieldsV1`. Recursion is bounded because body decoding has already limited the depth.
    ///
    /// # Errors
    /// A description of the invalid part.
    pub fn of_json(json: &Value) -> Result<Self, String> {
        let members = json.as_object().ok_or("fieldsV1 must be an object")?;
        let mut out = Self::default();
        for (name, value) in members.iter().filter(|(name, _)| *name != SELF) {
            let inside = Self::of_json(value)?;
            let member = inside.is_empty() || value.get(SELF).is_some();
            out.put(Element::parse(name)?, member, inside);
        }
        Ok(out)
    }
}
