//! Client-only validation of `certificates.k8s.io`, and the check of a TLS Secret's key pair.

mod bundle;
mod pem;
mod pod_request;
pub(super) mod signing_request;

pub(super) use bundle::trust_bundle;
pub(super) use pem::key_pair_fault;
pub(super) use pod_request::{pod_request, pod_request_status};
pub(super) use signing_request::signing_request_status;

pub(super) fn is_faulty((_, errors): &(&str, Vec<String>)) -> bool {
    !errors.is_empty()
}
