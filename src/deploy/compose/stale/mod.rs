//! Keeps the original of a path that has become a claim from passing for the app's data.

pub mod note;
