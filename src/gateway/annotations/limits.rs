//! The annotations that limit each client's request rate and concurrent requests.

use std::time::Duration;

use crate::access::{Limits, Rate, ranges};
use crate::rule::Filter;

use super::parser::{Parser, Phase};

/// The burst as a multiple of the rate, unless `limit-burst-multiplier` sets it.
const DEFAULT_BURST: u32 = 5;

pub(super) fn read(parser: &mut Parser) {
    let multiplier = parser.parsed("limit-burst-multiplier").unwrap_or(DEFAULT_BURST);
    let [rps, rpm, connections] = ["limit-rps", "limit-rpm", "limit-connections"]
        .map(|name| parser.parsed::<u32>(name).filter(|limit| *limit > 0));
    let exempt = ["limit-allowlist", "limit-whitelist"].map(|name| parser.read(name, ranges).unwrap_or_default());
    let rate = |(requests, seconds): (Option<u32>, u64)| {
        let requests = requests?;
        Some(Rate { requests, period: Duration::from_secs(seconds), burst: requests.saturating_mul(multiplier) })
    };
    let rates: Vec<_> = [(rps, 1), (rpm, 60)].into_iter().filter_map(rate).collect();
    if !rates.is_empty() || connections.is_some() {
        let limits = Limits {
            zone: parser.ingress.title(),
            rates,
            connections,
            header: None,
            exempt: exempt.concat(),
            status: 503,
        };
        parser.add(Phase::Limit, Filter::Limit(Box::new(limits)));
    }
}
