//! Sans-IO identity and access control: membership, tokens, certificates and RBAC.

pub mod authorization;
pub mod trust;
