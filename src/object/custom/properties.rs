//! The properties of a schema, as a sorted vector. A `BTreeMap` allocates room for eleven however few it holds.

use std::sync::Arc;

use super::schema::Schema;

/// The known fields of an object, by name.
#[derive(Clone, Debug, Default)]
pub struct Properties(Vec<(String, Arc<Schema>)>);

impl Properties {
    /// Returns the schema of the field `name`.
    pub fn get(&self, name: &str) -> Option<&Schema> {
        self.0.binary_search_by(|(known, _)| known.as_str().cmp(name)).ok().map(|at| &*self.0[at].1)
    }

    /// Returns whether the field `name` is known.
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Adds or replaces a field.
    pub fn insert(&mut self, name: String, schema: Arc<Schema>) {
        match self.0.binary_search_by(|(known, _)| known.cmp(&name)) {
            Ok(at) => self.0[at].1 = schema,
            Err(at) => self.0.insert(at, (name, schema)),
        }
    }

    /// Iterates over the fields in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Schema)> {
        self.0.iter().map(|(name, schema)| (name, &**schema))
    }

    /// Iterates over the names.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.iter().map(|(name, _)| name)
    }

    /// Iterates over the schemas.
    pub fn values(&self) -> impl Iterator<Item = &Schema> {
        self.0.iter().map(|(_, schema)| &**schema)
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether no field is known.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(String, Arc<Schema>)> for Properties {
    fn from_iter<I: IntoIterator<Item = (String, Arc<Schema>)>>(fields: I) -> Self {
        let mut properties = Self::default();
        fields.into_iter().for_each(|(name, schema)| properties.insert(name, schema));
        properties.0.shrink_to_fit();
        properties
    }
}
