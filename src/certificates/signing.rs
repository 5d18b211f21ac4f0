//! Signs the certificates of Ingresses and Gateways that no ACME server issues.
//!
//! They come from the gateway CA, which no kubeconfig trusts. Earlier builds used the cluster's CA. Browsers may trust
//! that one, so such a certificate is still renewed by it, for the same hosts and while none of them names the API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::KeyPair;
use serde_json::json;

use skein_auth::trust::Ca;
use skein_base::time::Wall;
use skein_gateway::TlsPair;
use skein_gateway::certificates::{GATEWAY_CA, Order};
use skein_object::{Key, kinds};

use super::store::Store;

/// A certificate with its key, plus the gateway CA's certificate if that CA signed it.
pub(super) type Issued = (TlsPair, Option<String>);

/// Issues the certificate of an order, and creates the gateway CA when it is first needed.
pub(super) async fn issue(store: &Store, cluster: &Ca, order: &Order) -> Result<Issued, String> {
    let now = store.now();
    if keeps_cluster_ca(cluster, order.renews.as_deref(), &order.hosts) {
        return Ok((sign(cluster, &order.hosts, now)?, None));
    }
    let ca = gateway_ca(store, now).await?;
    Ok((sign(&ca, &order.hosts, now)?, Some(ca.pem().to_owned())))
}

async fn gateway_ca(store: &Store, now: Wall) -> Result<Ca, String> {
    let key = Key::new(&kinds::SECRET, "kube-system", GATEWAY_CA);
    if let Some(secret) = store.handle.snapshot().get(&key) {
        let TlsPair { chain, key } = TlsPair::of(&secret.value());
        return Ca::of_pem(&chain, &key).map_err(|error| {
            format!("failed to load Secret kube-system/{GATEWAY_CA}: {error}; delete it for a new CA")
        });
    }
    let failed = |error: String| format!("failed to create Secret kube-system/{GATEWAY_CA}: {error}");
    let pair = KeyPair::generate().map_err(|error| failed(error.to_string()))?;
    // Clients distinguish CAs by name, and may trust those of several clusters.
    let name = format!("skein-gateway-{}", &blake3::hash(pair.public_key_pem().as_bytes()).to_hex()[..8]);
    let ca = Ca::new(pair, &name, now).map_err(|error| failed(error.to_string()))?;
    let data = json!({"tls.crt": STANDARD.encode(ca.pem()), "tls.key": STANDARD.encode(ca.key_pem())});
    store
        .edit(key, |secret| (secret["type"], secret["data"]) = ("kubernetes.io/tls".into(), data))
        .await
        .map_err(failed)?;
    Ok(ca)
}

fn sign(ca: &Ca, hosts: &[String], now: Wall) -> Result<TlsPair, String> {
    let key = KeyPair::generate().map_err(|error| error.to_string())?;
    let chain = ca.server(&key, hosts, &[], now).map_err(|error| error.to_string())?;
    Ok(TlsPair { chain, key: key.serialize_pem() })
}

/// Returns whether the cluster CA signed `current` for all of `hosts` and for no IP address.
///
/// A tenant can write anything into a Secret, so only the signature counts. A tenant can also copy the API's
/// certificate, which is recognizable by its addresses.
fn keeps_cluster_ca(cluster: &Ca, current: Option<&str>, hosts: &[String]) -> bool {
    use x509_parser::extensions::GeneralName;
    let check = || {
        let [ca, leaf] = [cluster.pem(), current?].map(|pem| x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok());
        let (ca, leaf) = (ca?.1, leaf?.1);
        let (ca, leaf) = (ca.parse_x509().ok()?, leaf.parse_x509().ok()?);
        leaf.verify_signature(Some(ca.public_key())).ok()?;
        let names = &leaf.subject_alternative_name().ok()??.value.general_names;
        let covers =
            |host: &String| names.iter().any(|name| matches!(name, GeneralName::DNSName(it) if *it == host.as_str()));
        Some(names.iter().all(|name| matches!(name, GeneralName::DNSName(_))) && hosts.iter().all(covers))
    };
    check() == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_ca_renews_only_what_it_signed_for_an_ingress() {
        let now = Wall::from_secs(1_800_000_000);
        let [cluster, forged] = [(); 2].map(|()| Ca::new(KeyPair::generate().unwrap(), "skein", now).unwrap());
        let hosts = ["photos.lan".to_owned()];
        let own = sign(&cluster, &hosts, now).unwrap().chain;
        assert!(keeps_cluster_ca(&cluster, Some(&own), &hosts));
        assert!(!keeps_cluster_ca(&cluster, Some(&own), &["photos.lan".into(), "nas.local".into()]));
        let api = cluster.server(&KeyPair::generate().unwrap(), &hosts, &[[10, 96, 0, 1].into()], now).unwrap();
        for other in [None, Some("rubbish"), Some(&*api), Some(&*sign(&forged, &hosts, now).unwrap().chain)] {
            assert!(!keeps_cluster_ca(&cluster, other, &hosts));
        }
    }
}
