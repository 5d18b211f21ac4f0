//! Admission control: everything that may change or refuse a write before it is stored.

pub mod charges;
pub mod classes;
pub mod dynamic;
pub mod grants;
pub mod hooks;
pub mod pod_security;
pub mod quota;
pub mod sources;
