//! Proves the names of an order: by DNS-01 where a provider has the zone, else by HTTP-01 and then TLS-ALPN-01.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use instant_acme::ChallengeType;

use skein_gateway::certificates::{DnsProvider, NameFailure, Order};
use skein_object::cause::OrderStep;

use crate::Error;
use crate::dns::{self, RecordState};
use crate::store::Store;

use super::authorizations::{self, Challenge};

/// Time for a challenge to reach every node that the server may contact.
const CHALLENGE_PROPAGATION_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Prover<'a> {
    store: &'a Store,
    order: &'a Order,
    /// The names that failed HTTP-01, with the reason. Many home networks have only one of ports 80 and 443 open.
    without_http: BTreeMap<String, String>,
    /// The names whose earlier proof by DNS-01 has been deactivated.
    deactivated: BTreeSet<String>,
}

/// The challenges of one round that have failed.
type Failures<'c> = Vec<(&'c Challenge, NameFailure)>;

impl<'a> Prover<'a> {
    pub fn new(store: &'a Store, order: &'a Order) -> Self {
        Self { store, order, without_http: BTreeMap::new(), deactivated: BTreeSet::new() }
    }

    /// Meets the challenges of `placed`, an order for `names`, and returns whether all are valid. Adds the names for
    /// which no type of challenge is left to `failed`.
    pub async fn prove(
        &mut self,
        placed: &mut instant_acme::Order,
        names: &[String],
        failed: &mut BTreeMap<String, NameFailure>,
    ) -> Result<bool, Error> {
        let all = authorizations::pending(placed, &|name| self.choose(name)).await?;
        if let Some(other) = all.iter().find(|challenge| !names.contains(&challenge.name)) {
            return Err(format!("the server asks to prove {:?}, which was not ordered", other.name).into());
        }
        if self.reject_foreign_proofs(placed, names, failed).await? {
            return Ok(false);
        }
        let failures = self.meet(placed, &all).await?;
        let is_valid = failures.is_empty();
        failed.extend(failures.into_iter().filter_map(|(challenge, failure)| self.give_up(challenge, failure)));
        Ok(is_valid)
    }

    /// Returns whether the order rests on a proof by a DNS provider that it may not use, and voids that proof.
    ///
    /// All namespaces share one account, and servers reuse its authorizations for weeks. So a namespace could otherwise
    /// get a certificate for any name that a provider has proved for another.
    async fn reject_foreign_proofs(
        &mut self,
        placed: &mut instant_acme::Order,
        names: &[String],
        failed: &mut BTreeMap<String, NameFailure>,
    ) -> Result<bool, Error> {
        let found = authorizations::deactivate_foreign(placed, &|name| self.order.providers.contains_key(name)).await?;
        for (name, is_deactivated) in &found {
            if !names.contains(name) {
                return Err(format!("the server has an authorization for {name:?}, which was not ordered").into());
            }
            if !is_deactivated || !self.deactivated.insert(name.clone()) {
                let why = "the server reuses a proof by a DNS provider that this namespace may not use";
                failed.insert(name.clone(), refusal(why.into()));
            }
        }
        Ok(!found.is_empty())
    }

    async fn meet<'c>(&self, placed: &mut instant_acme::Order, all: &'c [Challenge]) -> Result<Failures<'c>, Error> {
        let (mut failures, mut groups) = (Failures::new(), BTreeMap::<_, Vec<_>>::new());
        for challenge in all {
            match challenge.answer {
                Some(_) => groups.entry(self.provider(challenge).map(|it| &it.name)).or_default().push(challenge),
                None => failures.push((challenge, refusal("the server does not offer this challenge".into()))),
            }
        }
        for group in groups.into_values() {
            let Some(provider) = self.provider(group[0]) else {
                failures.extend(self.by_gateway(placed, group).await?);
                continue;
            };
            for batch in group.chunks(dns::batch_size(provider)) {
                failures.extend(self.by_dns(placed, provider, batch).await?);
            }
        }
        Ok(failures)
    }

    fn choose(&self, name: &str) -> ChallengeType {
        if self.order.providers.contains_key(name) {
            ChallengeType::Dns01
        } else if self.without_http.contains_key(name) {
            ChallengeType::TlsAlpn01
        } else {
            ChallengeType::Http01
        }
    }

    fn provider(&self, challenge: &Challenge) -> Option<&'a DnsProvider> {
        self.order.providers.get(&challenge.name).map(|provider| &**provider)
    }

    /// Returns the failure of a name, unless it has another type of challenge left for the next round.
    fn give_up(&mut self, challenge: &Challenge, failure: NameFailure) -> Option<(String, NameFailure)> {
        let name = challenge.name.clone();
        let (step, why) = match (&challenge.kind, self.without_http.get(&name)) {
            (ChallengeType::Dns01, _) => (OrderStep::DnsChallenge, format!("DNS-01: {}", failure.why)),
            (_, Some(first)) => {
                (OrderStep::GatewayChallenge, format!("HTTP-01: {first:.240}; TLS-ALPN-01: {}", failure.why))
            }
            (_, None) => {
                self.without_http.insert(name, failure.why);
                return None;
            }
        };
        Some((name, NameFailure { why, step, ..failure }))
    }

    async fn by_gateway<'c>(
        &self,
        placed: &mut instant_acme::Order,
        challenges: Vec<&'c Challenge>,
    ) -> Result<Failures<'c>, Error> {
        let answers = answers(&challenges);
        self.store.edit_state(|state| state.challenges.extend(answers)).await?;
        tokio::time::sleep(CHALLENGE_PROPAGATION_DELAY).await;
        let refused = authorizations::validate(placed, challenges).await?;
        Ok(refused.into_iter().map(|(challenge, why)| (challenge, refusal(why))).collect())
    }

    async fn by_dns<'c>(
        &self,
        placed: &mut instant_acme::Order,
        provider: &DnsProvider,
        challenges: &[&'c Challenge],
    ) -> Result<Failures<'c>, Error> {
        let published = dns::publish(self.store, provider, &self.order.name(), &answers(challenges)).await?;
        let (mut ready, mut unseen, mut failures) = (Vec::new(), BTreeMap::new(), Failures::new());
        for (&challenge, state) in challenges.iter().zip(published.states) {
            match state {
                RecordState::Visible => ready.push(challenge),
                // The server may see what this network does not, as with split DNS or a cached absence.
                RecordState::Unseen(why) => {
                    ready.push(challenge);
                    unseen.insert(challenge.index, why);
                }
                RecordState::Failed(why) => failures.push((challenge, provider_failure(why))),
            }
        }
        let refused = authorizations::validate(placed, ready).await;
        dns::remove_all(self.store, &published.records).await;
        failures.extend(refused?.into_iter().map(|(challenge, why)| match unseen.get(&challenge.index) {
            Some(lag) => (challenge, provider_failure(format!("{lag}; the ACME server says: {why}"))),
            None => (challenge, refusal(why)),
        }));
        Ok(failures)
    }
}

fn answers(challenges: &[&Challenge]) -> Vec<(String, String)> {
    challenges.iter().map(|it| (it.name.clone(), it.answer.clone().unwrap_or_default())).collect()
}

fn provider_failure(why: String) -> NameFailure {
    NameFailure { why, step: OrderStep::Other, is_refused: false, not_before: None }
}

fn refusal(why: String) -> NameFailure {
    NameFailure { why, step: OrderStep::Other, is_refused: true, not_before: None }
}
