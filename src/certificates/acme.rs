//! One order at an ACME server (RFC 8555).

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};

use crate::object::kinds;
use crate::routing::certificates::Failure;
use crate::routing::http::{Pair, data};

use super::clerk::{Clerk, ours};
use super::client::{Client, Error};

/// Until every node that the server may ask has heard of a challenge.
const SPREAD: Duration = Duration::from_secs(2);
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(70));

pub(super) async fn obtain(clerk: &Clerk, server: &str, hosts: &[String]) -> Result<Pair, Failure> {
    let client = Client::new(clerk.clock);
    let obtained = async {
        let account = account(clerk, server, client.clone()).await?;
        let names: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
        let mut refusals = Vec::new();
        // Many homes have only one of the ports 80 and 443 open.
        for (name, kind) in [("HTTP-01", ChallengeType::Http01), ("TLS-ALPN-01", ChallengeType::TlsAlpn01)] {
            let mut order = account.new_order(&NewOrder::new(&names)).await?;
            match prove(clerk, &mut order, &kind).await {
                Ok(()) => return finish(order, hosts).await,
                Err(why) => refusals.push(format!("{name}: {why}")),
            }
        }
        Err(refusals.join("; ").into())
    };
    obtained.await.map_err(|why| client.failure(why.to_string()))
}

/// The cluster has one at each server.
async fn account(clerk: &Clerk, server: &str, client: Client) -> Result<Account, Error> {
    let (key, name) = (ours(&kinds::SECRET), blake3::hash(server.as_bytes()).to_string());
    let builder = Account::builder_with_http(Box::new(client));
    let kept =
        clerk.handle.snapshot().get(&key).and_then(|secret| serde_json::from_str(&data(&secret.value(), &name)).ok());
    if let Some(credentials) = kept {
        return Ok(builder.from_credentials(credentials).await?);
    }
    let wish = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = builder.create(&wish, server.to_owned(), None).await?;
    let credentials = STANDARD.encode(serde_json::to_vec(&credentials)?);
    clerk.edit(key, |secret| secret["data"][name] = credentials.into()).await?;
    Ok(account)
}

async fn prove(clerk: &Clerk, order: &mut Order, kind: &ChallengeType) -> Result<(), Error> {
    let (mut answers, mut all) = (BTreeMap::new(), order.authorizations());
    while let Some(mut authorization) = all.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Valid {
            let challenge = authorization.challenge(kind.clone()).ok_or("it is not offered")?;
            answers.insert(challenge.identifier().to_string(), challenge.key_authorization().as_str().to_owned());
        }
    }
    clerk.at_desk(|desk| desk.challenges = answers).await?;
    tokio::time::sleep(SPREAD).await;
    let mut all = order.authorizations();
    while let Some(mut authorization) = all.next().await.transpose()? {
        if authorization.status != AuthorizationStatus::Valid {
            authorization.challenge(kind.clone()).ok_or("it is not offered")?.set_ready().await?;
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
    Err("the server does not say why".into())
}

async fn finish(mut order: Order, hosts: &[String]) -> Result<Pair, Error> {
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new(hosts)?);
    params.distinguished_name = rcgen::DistinguishedName::new();
    order.finalize_csr(params.serialize_request(&key)?.der()).await?;
    Ok(Pair { chain: order.poll_certificate(&POLLING).await?, key: key.serialize_pem() })
}
