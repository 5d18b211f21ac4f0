//! Runs one order against an ACME server (RFC 8555).

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use x509_parser::extensions::GeneralName;

use skein_object::kinds;
use skein_routing::certificates::Failure;
use skein_routing::http::{TlsPair, data};

use super::client::{Client, Error};
use super::issuer::{CertIssuer, state_key};

/// Time for a challenge to reach every node that the server may contact.
const CHALLENGE_PROPAGATION_DELAY: Duration = Duration::from_secs(2);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(70));
const ACCOUNT_DOES_NOT_EXIST: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

pub(super) async fn obtain(cert_issuer: &CertIssuer, server: &str, hosts: &[String]) -> Result<TlsPair, Failure> {
    let client = Client::new(cert_issuer.clock);
    let obtained = async {
        let names: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut refusals = Vec::new();
        // Many home networks have only one of ports 80 and 443 open.
        for (name, kind) in [("HTTP-01", ChallengeType::Http01), ("TLS-ALPN-01", ChallengeType::TlsAlpn01)] {
            let mut order = new_order(cert_issuer, server, client.clone(), &names).await?;
            match solve_challenges(cert_issuer, &mut order, &kind).await {
                Ok(()) => return finish(order, hosts).await,
                Err(why) => refusals.push(format!("{name}: {why}")),
            }
        }
        Err(refusals.join("; ").into())
    };
    obtained.await.map_err(|why| client.failure(why.to_string()))
}

/// Creates an order with the cluster's account at the server. Registers an account first if there is none, or if the
/// server no longer knows it (RFC 8555, section 6.7), as after the reset of a private CA.
async fn new_order(
    cert_issuer: &CertIssuer,
    server: &str,
    client: impl HttpClient + Clone,
    names: &[Identifier],
) -> Result<Order, Error> {
    let (key, name) = (state_key(&kinds::SECRET), blake3::hash(server.as_bytes()).to_string());
    let stored = cert_issuer
        .handle
        .snapshot()
        .get(&key)
        .and_then(|secret| serde_json::from_str(&data(&secret.value(), &name)).ok());
    if let Some(credentials) = stored {
        let account = Account::builder_with_http(Box::new(client.clone())).from_credentials(credentials).await?;
        match account.new_order(&NewOrder::new(names)).await {
            Err(instant_acme::Error::Api(problem)) if problem.r#type.as_deref() == Some(ACCOUNT_DOES_NOT_EXIST) => {
                tracing::warn!(server, "the ACME server does not know the account; registering a new one");
            }
            order => return Ok(order?),
        }
    }
    let request = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let builder = Account::builder_with_http(Box::new(client));
    let (account, credentials) = builder.create(&request, server.to_owned(), None).await?;
    let credentials = STANDARD.encode(serde_json::to_vec(&credentials)?);
    cert_issuer.edit(key, |secret| secret["data"][name] = credentials.into()).await?;
    Ok(account.new_order(&NewOrder::new(names)).await?)
}

async fn solve_challenges(cert_issuer: &CertIssuer, order: &mut Order, kind: &ChallengeType) -> Result<(), Error> {
    let (mut answers, mut all) = (BTreeMap::new(), order.authorizations());
    while let Some(mut authorization) = all.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Valid {
            let challenge = authorization.challenge(kind.clone()).ok_or("the server does not offer this challenge")?;
            answers.insert(challenge.identifier().to_string(), challenge.key_authorization().as_str().to_owned());
        }
    }
    cert_issuer.edit_state(|state| state.challenges = answers).await?;
    tokio::time::sleep(CHALLENGE_PROPAGATION_DELAY).await;
    let mut all = order.authorizations();
    while let Some(mut authorization) = all.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Valid {
            authorization
                .challenge(kind.clone())
                .ok_or("the server does not offer this challenge")?
                .set_ready()
                .await?;
        }
    }
    if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
        return Ok(());
    }
    let mut all = order.authorizations();
    while let Some(mut authorization) = all.next().await.transpose()? {
        if let Some(problem) =
            authorization.refresh().await?.challenges.iter().find_map(|challenge| challenge.error.clone())
        {
            return Err(problem.into());
        }
    }
    Err("the server gave no reason".into())
}

async fn finish(mut order: Order, hosts: &[String]) -> Result<TlsPair, Error> {
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new(hosts)?);
    params.distinguished_name = rcgen::DistinguishedName::new();
    order.finalize_csr(params.serialize_request(&key)?.der()).await?;
    let chain = order.poll_certificate(&POLLING).await?;
    check_names(&chain, hosts)?;
    Ok(TlsPair { chain, key: key.serialize_pem() })
}

/// Rejects a certificate that lacks one of the ordered names, because it would replace a working one.
fn check_names(chain: &str, hosts: &[String]) -> Result<(), Error> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).map_err(|error| error.to_string())?;
    let leaf = pem.parse_x509().map_err(|error| error.to_string())?;
    let names = leaf.subject_alternative_name()?.map_or(&[][..], |names| &names.value.general_names);
    let is_named = |host: &str| {
        names.iter().any(|name| matches!(name, GeneralName::DNSName(name) if name.eq_ignore_ascii_case(host)))
    };
    match hosts.iter().find(|host| !is_named(host)) {
        Some(host) => Err(format!("the issued certificate is not valid for {host}").into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
