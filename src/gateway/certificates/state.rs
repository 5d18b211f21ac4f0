//! The replicated state of orders: pending challenges, TXT records to remove, and failures with their back-off.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::cause::{Cause, OrderStep, legacy};
use skein_object::kinds;
use skein_object::typed::Data;
use skein_state::reader::Reader;

use super::names::{NAME, SYSTEM, covers};
use super::order::Order;

/// Initial retry delay, tripled after each failure. With two challenge types per attempt, this stays below Let's
/// Encrypt's limit of five failures per hour.
const INITIAL_BACKOFF: Duration = Duration::from_secs(15 * 60);
const MAX_BACKOFF: Duration = Duration::from_secs(86_400);
/// Retry delay after a failure that is not the ACME server's doing. Tripled, it allows five attempts in the first hour.
const SHORT_BACKOFF: Duration = Duration::from_secs(60);
/// Attempts to remove a TXT record before it is given up, about 18 hours after the first.
const MAX_CLEANUP_ATTEMPTS: u32 = 8;
/// Number of TXT records beyond which those that could not be removed are forgotten.
const MAX_RECORDS: usize = 500;
const MAX_REASON_CHARS: usize = 512;

/// Replicated state of certificate orders, stored in a ConfigMap. Older builds ignore the fields that they lack.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderState {
    /// Key authorizations of the pending orders, by host.
    pub challenges: BTreeMap<String, String>,
    /// Failed orders by [`Order::name`], and names that could not be proved by that name, a slash and the host.
    pub refusals: BTreeMap<String, Refusal>,
    /// The TXT records that may exist. Each is listed before it is created, so that the next leader can remove it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<TxtRecord>,
}

/// A failure and its backoff state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refusal {
    /// The issuer and hosts of an order, or the issuer and provider of a name. A change ends the back-off.
    terms: String,
    why: String,
    /// Missing if a release up to 0.2.0 was the last to write the state.
    step: Option<OrderStep>,
    times: u32,
    /// Earliest time of the next attempt, in microseconds since the Unix epoch.
    pub(super) until: i64,
}

impl Refusal {
    pub(super) fn cause(&self) -> Cause {
        Cause::OrderFailed(self.step.unwrap_or_else(|| legacy::traffic::order_step(&self.why)))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no certificate was issued {}: {}; next try at {}", self.terms, self.why, Wall(self.until))
    }
}

/// The cause of a failed order.
#[derive(Debug)]
pub struct Failure {
    /// A one-sentence error message.
    pub why: String,
    /// Whether the server responded at all.
    pub reached: bool,
    /// The server's `Retry-After` time.
    pub not_before: Option<Wall>,
}

/// The reason why one name could not be proved.
#[derive(Clone, Debug)]
pub struct NameFailure {
    /// A one-sentence error message.
    pub why: String,
    /// The step that failed.
    pub step: OrderStep,
    /// Whether the ACME server refused the name, rather than its DNS provider failing or lagging.
    pub is_refused: bool,
    /// The server's `Retry-After` time.
    pub not_before: Option<Wall>,
}

/// The TXT record of a DNS-01 challenge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TxtRecord {
    /// The [`Order::name`] for which it was created.
    pub order: String,
    /// The name of the provider's Secret.
    pub provider: String,
    /// Its name, without the final dot.
    pub name: String,
    /// Its text.
    pub value: String,
    /// The number of failed attempts to remove it.
    pub attempts: u32,
    /// Earliest time of the next attempt, in microseconds since the Unix epoch.
    pub retry_at: i64,
}

impl TxtRecord {
    /// Returns whether both stand for the same record at the provider.
    pub fn is_same(&self, other: &Self) -> bool {
        self.provider == other.provider && self.name == other.name && self.value == other.value
    }
}

impl OrderState {
    /// Parses the state from its ConfigMap.
    pub fn of(map: &Value) -> Self {
        serde_json::from_str(Data::of(map).data().get("orders").unwrap_or_default()).unwrap_or_default()
    }

    /// Writes the state to its ConfigMap.
    pub fn write(&self, map: &mut Value) {
        map["data"] = json!({"orders": format!("{:#}", json!(self))});
    }

    /// Reads the state from a snapshot.
    pub fn read(reader: &Reader) -> Self {
        reader.get(&kinds::CONFIG_MAP, SYSTEM, NAME).map(|map| Self::of(&map.value())).unwrap_or_default()
    }

    /// Records the result of an order and, on failure, schedules the next attempt.
    pub fn close(&mut self, order: &Order, failure: Option<&Failure>, now: Wall) {
        self.challenges.retain(|host, _| order.hosts.binary_search(host).is_err());
        self.refusals.retain(|_, refusal| now < Wall(refusal.until) + MAX_BACKOFF);
        let before = self.refusals.remove(&order.name()).map_or(0, |refusal| refusal.times);
        if let Some(Failure { why, reached, not_before }) = failure {
            let wait = if *reached { backoff(INITIAL_BACKOFF, before) } else { SHORT_BACKOFF };
            let (until, times) = ((now + wait).max(not_before.unwrap_or(now)).0, before + u32::from(*reached));
            let (why, step) = (printable(why), Some(OrderStep::Other));
            self.refusals.insert(order.name(), Refusal { terms: order.terms(), why, step, times, until });
        }
    }

    /// Schedules the next attempt for each name that `failed`, and forgets the failures of those that were `issued`.
    pub fn close_names(&mut self, order: &Order, issued: &[String], failed: &BTreeMap<String, NameFailure>, now: Wall) {
        for host in order.hosts.iter().filter(|host| covers(issued, host)) {
            self.refusals.remove(&name_key(order, host));
        }
        for (host, NameFailure { why, step, is_refused, not_before }) in failed {
            let before = self.unproved(order, host).map_or(0, |refusal| refusal.times);
            let wait = backoff(if *is_refused { INITIAL_BACKOFF } else { SHORT_BACKOFF }, before);
            let until = (now + wait).max(not_before.unwrap_or(now)).0;
            let (why, step) = (printable(why), Some(*step));
            let refusal = Refusal { terms: name_terms(order, host), why, step, times: before + 1, until };
            self.refusals.insert(name_key(order, host), refusal);
        }
    }

    /// Lists a record that is about to be created. In a full list it replaces one that could not be removed.
    pub fn open_record(&mut self, record: &TxtRecord) {
        self.records.retain(|other| !other.is_same(record));
        if self.records.len() >= MAX_RECORDS
            && let Some(oldest) = self.records.iter().position(|other| other.attempts > 0)
        {
            self.records.remove(oldest);
        }
        self.records.push(record.clone());
    }

    /// Records an attempt to remove `record`. Returns whether it has been given up.
    pub fn close_record(&mut self, record: &TxtRecord, is_removed: bool, now: Wall) -> bool {
        let is_last = record.attempts + 1 >= MAX_CLEANUP_ATTEMPTS;
        self.records.retain(|other| !other.is_same(record));
        if !is_removed && !is_last {
            let retry_at = (now + backoff(SHORT_BACKOFF, record.attempts)).0;
            self.records.push(TxtRecord { attempts: record.attempts + 1, retry_at, ..record.clone() });
        }
        !is_removed && is_last
    }

    /// Returns a failure of the order `name`, or else of one of its names.
    pub(crate) fn any_refusal(&self, name: &str) -> Option<&Refusal> {
        let prefix = format!("{name}/");
        let of_name = self.refusals.range(prefix.clone()..).next().filter(|(key, _)| key.starts_with(&prefix));
        self.refusals.get(name).or(of_name.map(|(_, refusal)| refusal))
    }

    /// Returns the failure of a whole order, unless the order has changed since.
    pub(super) fn refusal(&self, order: &Order) -> Option<&Refusal> {
        self.refusals.get(&order.name()).filter(|refusal| refusal.terms == order.terms())
    }

    /// Returns the failure of one name, unless its issuer or provider has changed since.
    pub(super) fn unproved(&self, order: &Order, host: &str) -> Option<&Refusal> {
        self.refusals.get(&name_key(order, host)).filter(|refusal| refusal.terms == name_terms(order, host))
    }
}

fn name_key(order: &Order, host: &str) -> String {
    format!("{}/{host}", order.name())
}

fn name_terms(order: &Order, host: &str) -> String {
    let through = order.providers.get(host).map(|it| format!(" through {it:?} (version {})", it.version));
    format!("by {} for {host}{}", order.acme.as_deref().unwrap_or_default(), through.unwrap_or_default())
}

fn backoff(initial: Duration, failures: u32) -> Duration {
    initial.saturating_mul(3_u32.saturating_pow(failures)).min(MAX_BACKOFF)
}

/// Shortens a server's message, and replaces the control characters in it.
fn printable(why: &str) -> String {
    why.chars().take(MAX_REASON_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_stored_failure_count_only_if_it_has_no_step() {
        for (mut stored, step) in [
            (json!({"why": "HTTP-01: timeout; TLS-ALPN-01: timeout"}), OrderStep::GatewayChallenge),
            (json!({"why": "DNS-01: bad token"}), OrderStep::DnsChallenge),
            (json!({"why": "too many names"}), OrderStep::Other),
            (json!({"why": "HTTP-01: timeout", "step": "DnsChallenge"}), OrderStep::DnsChallenge),
            (json!({"why": "DNS-01: bad token", "step": "OfALaterBuild"}), OrderStep::Other),
        ] {
            (stored["terms"], stored["times"], stored["until"]) = (json!(""), json!(1), json!(0));
            assert_eq!(Refusal::deserialize(&stored).unwrap().cause(), Cause::OrderFailed(step), "{stored}");
        }
    }
}
