//! The documents that describe the API.

pub mod openapi;
pub mod resources;
pub mod unstored;
pub mod version;
