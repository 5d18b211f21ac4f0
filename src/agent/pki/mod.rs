//! The node's PKI: the cluster CA, certificates, signers, the kubeconfig and the key store.

pub mod admin_kubeconfig;
pub mod at_rest;
pub mod cluster_ca;
pub(crate) mod csr_signer;
pub(crate) mod front_proxy;
pub(crate) mod key_store;
pub mod node_certs;
pub(crate) mod token_secrets;
