//! The TXT records of DNS-01 challenges: creates them, waits until they can be seen, and removes them.
//!
//! A record is listed in the cluster's state before it is created and until it is gone, so that it is also removed
//! after a crash or a change of leader.

mod api;
mod authority;
mod cloudflare;
mod rfc2136;
mod web;
mod wire;

#[cfg(test)]
mod tests;

use futures_util::future::join_all;

use skein_gateway::certificates::{self, DnsApi, DnsProvider, DnsSettings, TxtRecord};
use skein_http::Client;

use super::store::Store;
use crate::MAX_RESPONSE_BYTES;

use api::{ApiError, Edit};
use authority::{Resolvers, Target};

/// Maximum number of records that one order has at a provider at once.
const MAX_BATCH: usize = 25;
/// The number of values that an acme-dns account keeps.
const ACME_DNS_VALUES: usize = 2;

/// The outcome of [`publish`].
pub(super) struct Published {
    /// The state of each answer's record.
    pub states: Vec<RecordState>,
    /// The records that may exist, to be passed to [`remove_all`].
    pub records: Vec<TxtRecord>,
}

/// The state of a record after the wait for it.
#[derive(Clone)]
pub(super) enum RecordState {
    /// The name servers have it, or the check is turned off.
    Visible,
    /// The provider has accepted it, but it has not appeared in time.
    Unseen(String),
    /// The provider has not accepted it.
    Failed(String),
}

/// Returns how many answers may be published at once.
pub(super) fn batch_size(provider: &DnsProvider) -> usize {
    let is_acme_dns = provider.settings.as_ref().is_ok_and(|it| matches!(it.api, DnsApi::AcmeDns(..)));
    if is_acme_dns { ACME_DNS_VALUES } else { MAX_BATCH }
}

/// Publishes each answer, a host with a value, for the order named `order`. Fails only if the state cannot be written.
pub(super) async fn publish(
    store: &Store,
    provider: &DnsProvider,
    order: &str,
    answers: &[(String, String)],
) -> Result<Published, String> {
    let settings = match &provider.settings {
        Ok(settings) => settings,
        Err(why) => {
            let states = vec![RecordState::Failed(format!("the provider's Secret is invalid: {why}")); answers.len()];
            return Ok(Published { states, records: Vec::new() });
        }
    };
    let resolvers = Resolvers::of(settings).await;
    let targets = join_all(answers.iter().map(|(host, _)| resolvers.locate(host))).await;
    let record = |(target, (_, value)): (&Target, &(String, String))| TxtRecord {
        order: order.to_owned(),
        provider: provider.name.clone(),
        name: target.name(),
        value: value.clone(),
        attempts: 0,
        retry_at: 0,
    };
    let all: Vec<_> = targets.iter().zip(answers).map(record).collect();
    store.edit_state(|state| all.iter().for_each(|record| state.open_record(record))).await?;
    let created = edit_all(store, &settings.api, Edit::Add, &all).await;
    let is_absent = |(_, result): &(&TxtRecord, &Result<(), ApiError>)| result.as_ref().is_err_and(|it| it.is_definite);
    let (absent, records): (Vec<_>, Vec<_>) = all.iter().zip(&created).partition(is_absent);
    store.edit_state(|state| state.records.retain(|it| absent.iter().all(|(other, _)| !it.is_same(other)))).await?;
    let records = records.into_iter().map(|(record, _)| record.clone()).collect();
    let waits = (0..all.len()).map(|n| confirm(&resolvers, settings, &targets[n], &all[n], &created[n]));
    Ok(Published { states: join_all(waits).await, records })
}

/// Waits until a record can be seen, if it was `created`.
async fn confirm(
    resolvers: &Resolvers,
    settings: &DnsSettings,
    target: &Target,
    record: &TxtRecord,
    created: &Result<(), ApiError>,
) -> RecordState {
    if let Err(error) = created {
        return RecordState::Failed(format!("failed to create the TXT record {}: {}", record.name, error.why));
    }
    if !settings.timeout.is_zero()
        && let Err(at) = resolvers.wait_for(target, &record.value, settings.timeout).await
    {
        let advice = match settings.api {
            DnsApi::AcmeDns(..) if !target.is_delegated => "it must be a CNAME for the account's fulldomain",
            _ => "check the provider's keys resolvers and propagation-timeout",
        };
        let seconds = settings.timeout.as_secs();
        let why = format!("the TXT record {} did not appear at {at} within {seconds} s; {advice}", record.name);
        return RecordState::Unseen(why);
    }
    tokio::time::sleep(settings.delay).await;
    RecordState::Visible
}

/// Removes records. Those that remain are retried later, with back-off.
pub(super) async fn remove_all(store: &Store, records: &[TxtRecord]) {
    for group in records.chunk_by(|a, b| a.provider == b.provider) {
        let provider = certificates::provider(&store.handle.snapshot(), &group[0].provider);
        let results = match provider.and_then(|provider| provider.settings.ok()) {
            Some(settings) => edit_all(store, &settings.api, Edit::Remove, group).await,
            None => vec![Err(ApiError::definite("the provider's Secret is missing or invalid")); group.len()],
        };
        let close = |state: &mut certificates::OrderState| {
            for (record, result) in group.iter().zip(results) {
                let is_given_up = state.close_record(record, result.is_ok(), store.now());
                if let Err(ApiError { why, .. }) = result {
                    tracing::warn!(record.name, record.provider, why, is_given_up, "failed to remove a TXT record");
                }
            }
        };
        if let Err(why) = store.edit_state(close).await {
            tracing::debug!(why, "failed to record the removal of TXT records");
        }
    }
}

/// Edits records one after the other. Once the provider has not answered, the rest fail without being tried.
async fn edit_all(store: &Store, api: &DnsApi, edit: Edit, records: &[TxtRecord]) -> Vec<Result<(), ApiError>> {
    let (http, mut results, mut outage) = (Client::new(MAX_RESPONSE_BYTES), Vec::new(), None);
    for record in records {
        let result = match (&outage, api) {
            (Some(why), _) => Err(ApiError::definite(why)),
            (_, DnsApi::Rfc2136(server, key)) => rfc2136::edit(server, key, edit, record, store.now()).await,
            (_, DnsApi::Cloudflare(endpoint)) => cloudflare::edit(&http, endpoint, edit, record).await,
            (_, DnsApi::AcmeDns(endpoint, subdomain)) => web::acme_dns(&http, endpoint, subdomain, edit, record).await,
            (_, DnsApi::Webhook(endpoint)) => web::webhook(&http, endpoint, edit, record).await,
        };
        outage = outage.or(result.as_ref().err().filter(|error| !error.is_definite).map(|error| error.why.clone()));
        results.push(result);
    }
    results
}
