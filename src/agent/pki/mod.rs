//! The node's PKI: the cluster CA, certificates, signers, the kubeconfig and the key store.

pub mod access;
pub(crate) mod account_secrets;
pub mod at_rest;
pub mod authority;
pub mod certificates;
pub(crate) mod signer;
pub(crate) mod strongbox;
