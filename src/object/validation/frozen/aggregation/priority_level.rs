//! Frozen validation of a PriorityLevelConfiguration's spec.

use crate::validation::field::{Causes, Field};

const MAX_QUEUES: i64 = 10_000_000;
/// Maximum number of bits of a flow's hash that dealing its hand may use.
const MAX_HASH_BITS: f64 = 60.0;

/// Checks the spec of the PriorityLevelConfiguration `name`.
pub(super) fn spec(name: &str, spec: &Field<'_>, causes: &mut Causes) {
    let [kind, limited, exempt] = ["type", "limited", "exempt"].map(|member| spec.child(member));
    if (name == "exempt") != (kind.text() == "Exempt") {
        causes.invalid_each(&kind, vec!["must be 'Exempt' if and only if `name` is 'exempt'".into()]);
    }
    match kind.text() {
        "Exempt" => {
            if limited.is_set() {
                causes.forbidden(&limited, "must be nil if the type is not Limited");
            }
            shares(&exempt, causes);
        }
        "Limited" => {
            if exempt.is_set() {
                causes.forbidden(&exempt, "must be nil if the type is Limited");
            }
            if limited.is_set() {
                shares(&limited, causes);
                limit_response(&limited.child("limitResponse"), causes);
            } else {
                causes.required(&limited, "must not be empty when type is Limited");
            }
        }
        _ => causes.not_supported(&kind, &["Exempt", "Limited"]),
    }
}

fn shares(level: &Field<'_>, causes: &mut Causes) {
    let [shares, lendable, borrowing] =
        ["nominalConcurrencyShares", "lendablePercent", "borrowingLimitPercent"].map(|member| level.child(member));
    if shares.number().is_some_and(|n| n < 0) {
        causes.invalid(&shares, "must be a non-negative integer");
    }
    if lendable.number().is_some_and(|n| !(0..=100).contains(&n)) {
        causes.invalid(&lendable, "must be between 0 and 100, inclusive");
    }
    if borrowing.number().is_some_and(|n| n < 0) {
        causes.invalid(&borrowing, "if specified, must be a non-negative integer");
    }
}

fn limit_response(response: &Field<'_>, causes: &mut Causes) {
    let (kind, settings) = (response.child("type"), response.child("queuing"));
    match (kind.text(), settings.is_set()) {
        ("Reject", false) => {}
        ("Reject", true) => causes.forbidden(&settings, "must be nil if limited.limitResponse.type is not Limited"),
        ("Queue", false) => causes.required(&settings, "must not be empty if limited.limitResponse.type is Limited"),
        ("Queue", true) => queuing(&settings, causes),
        _ => causes.not_supported(&kind, &["Queue", "Reject"]),
    }
}

fn queuing(queuing: &Field<'_>, causes: &mut Causes) {
    let fields = ["queueLengthLimit", "queues", "handSize"].map(|member| queuing.child(member));
    for field in fields.iter().filter(|field| field.number().unwrap_or_default() <= 0) {
        causes.invalid(field, "must be positive");
    }
    let [_, queues, hand] = &fields;
    let (deck_size, hand_size) = (queues.number().unwrap_or_default(), hand.number().unwrap_or_default());
    if deck_size > MAX_QUEUES {
        causes.invalid(queues, &format!("must not be greater than {MAX_QUEUES}"));
    }
    let bits = queues.value.as_f64().unwrap_or(1.0).log2() * hand.value.as_f64().unwrap_or_default();
    if hand_size > deck_size.max(0) {
        causes.invalid(hand, &format!("should not be greater than queues ({deck_size})"));
    } else if hand_size > 0 && bits > MAX_HASH_BITS {
        let what = format!("required entropy bits of deckSize {deck_size} and handSize {hand_size}");
        causes.invalid(hand, &format!("{what} should not be greater than {MAX_HASH_BITS}"));
    }
}
