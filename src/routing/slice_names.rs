//! The name suffix and the Service label of computed and mirrored EndpointSlices.

use sha2::{Digest, Sha256};

use skein_base::ids::Uid;

/// The label that names a slice's Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Returns a deterministic five-character suffix from the alphabet of Kubernetes' generated names.
pub(super) fn suffix(service: Uid, index: usize) -> String {
    const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let digest = Sha256::new().chain_update(service.0).chain_update((index as u64).to_be_bytes()).finalize();
    digest.iter().take(5).map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect()
}
