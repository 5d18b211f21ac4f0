//! Obtains one certificate from an ACME server (RFC 8555).
//!
//! A server fails a whole order for one name. So orders are placed in rounds, each without the names that have failed,
//! until one is ready or too few names are left. Servers reuse the authorizations of earlier rounds.

mod account;
mod authorizations;
mod challenges;
mod problems;

use std::collections::BTreeMap;
use std::time::Duration;

use instant_acme::{OrderStatus, RetryPolicy};
use x509_parser::extensions::GeneralName;

use skein_gateway::TlsPair;
use skein_gateway::certificates::{Failure, NameFailure, Order};
use skein_object::cause::OrderStep;

use super::client::Client;
use super::store::Store;
use crate::Error;

use challenges::Prover;
use problems::with_fresh_nonce;

const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(70));
/// Time for all rounds, besides the waits for DNS records.
const ORDER_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of names that are ordered one by one to find those that a server rejects without naming them.
const MAX_PROBED_NAMES: usize = 20;

/// Returns a certificate and its names, or `None` if the names that could be proved are not worth one. Adds the others
/// to `failed`.
pub(super) async fn obtain(
    store: &Store,
    server: &str,
    order: &Order,
    failed: &mut BTreeMap<String, NameFailure>,
) -> Result<Option<(Vec<String>, TlsPair)>, Failure> {
    let client = Client::new(store.clock);
    let waits = order.providers.values().filter_map(|it| it.settings.as_ref().ok()).map(|it| it.timeout + it.delay);
    // Names may lag one after the other, and must then fail on their own rather than as a whole order.
    let limit = ORDER_TIMEOUT + waits.clone().max().unwrap_or_default() * 3 + waits.sum::<Duration>();
    let mut rounds = Rounds { store, server, order, client: &client, prover: Prover::new(store, order), failed };
    let obtained = tokio::time::timeout(limit, rounds.run()).await;
    let obtained = obtained.unwrap_or_else(|_| Err(format!("the order took more than {} s", limit.as_secs()).into()));
    obtained.map_err(|why| client.failure(why.to_string()))
}

struct Rounds<'a> {
    store: &'a Store,
    server: &'a str,
    order: &'a Order,
    client: &'a Client,
    prover: Prover<'a>,
    failed: &'a mut BTreeMap<String, NameFailure>,
}

impl Rounds<'_> {
    async fn run(&mut self) -> Result<Option<(Vec<String>, TlsPair)>, Error> {
        let now = self.store.now().max(self.order.due);
        loop {
            let names = self.order.names(now, &|host| self.failed.contains_key(host));
            if !self.order.is_improved_by(&names, now) {
                return Ok(None);
            }
            match self.round(&names).await {
                Ok(Some(pair)) => return Ok(Some((names, pair))),
                Ok(None) => {}
                Err(error) => self.blame(error, &names).await?,
            }
        }
    }

    /// Places one order. Returns `None` if a challenge has failed, which makes the next round differ.
    async fn round(&mut self, names: &[String]) -> Result<Option<TlsPair>, Error> {
        let current = self.order.current.as_ref().filter(|it| names.iter().any(|name| it.names.contains(name)));
        let replaces = current.and_then(|current| current.id.as_deref());
        let mut placed = account::new_order(self.store, self.server, self.client.clone(), names, replaces).await?;
        if self.prover.prove(&mut placed, names, self.failed).await? {
            finish(placed, names).await.map(Some)
        } else {
            Ok(None)
        }
    }

    /// Marks the names that `error` is about as failed, or returns the error if it is about the whole order.
    async fn blame(&mut self, error: Error, names: &[String]) -> Result<(), Error> {
        let Some(problem) = problems::of(&error) else { return Err(error) };
        let mut blamed = problems::blame(problem, names);
        if blamed.is_empty() && problems::is_rejection(problem) && (2..=MAX_PROBED_NAMES).contains(&names.len()) {
            for name in names.chunks(1) {
                let probe = account::new_order(self.store, self.server, self.client.clone(), name, None).await.err();
                let rejection = probe.as_ref().and_then(problems::of).filter(|it| problems::is_rejection(it));
                blamed.extend(rejection.map(|problem| (name[0].clone(), problems::describe(problem))));
            }
        }
        if blamed.is_empty() {
            return Err(error);
        }
        let not_before = self.client.take_not_before();
        self.failed.extend(
            blamed
                .into_iter()
                .map(|(name, why)| (name, NameFailure { why, step: OrderStep::Other, is_refused: true, not_before })),
        );
        Ok(())
    }
}

async fn finish(mut order: instant_acme::Order, hosts: &[String]) -> Result<TlsPair, Error> {
    if with_fresh_nonce!(order.poll_ready(&POLLING))? != OrderStatus::Ready {
        return Err("the server refused the order and gave no reason".into());
    }
    let (key, mut params) = (rcgen::KeyPair::generate()?, rcgen::CertificateParams::new(hosts)?);
    params.distinguished_name = rcgen::DistinguishedName::new();
    let request = params.serialize_request(&key)?;
    with_fresh_nonce!(order.finalize_csr(request.der()))?;
    let chain = with_fresh_nonce!(order.poll_certificate(&POLLING))?;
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
