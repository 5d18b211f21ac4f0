//! Requests of strangers that were refused. Each address has its first one told in full; how many more there were is
//! told once in a while. So nobody without credentials can push out of the log what the known did.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use skein_base::time::Wall;

use super::super::places::host;

/// How long is counted before it is told.
const WHILE: Duration = Duration::from_secs(600);
/// How many addresses are told apart in that time. Those of all others are counted together.
const ADDRESSES: usize = 16;
/// Says on an event how many requests it stands for.
pub const COUNT: &str = "skein.dev/refused-requests";

/// What is counted.
#[derive(Debug, Default)]
pub struct Refused {
    since: Option<Wall>,
    /// By the address as text; the empty one stands for all that have none of their own.
    counts: BTreeMap<String, Count>,
}

/// Requests of one address that were not told.
#[derive(Debug, Default)]
struct Count {
    times: u64,
    /// One of the last of them.
    event: Value,
}

impl Refused {
    /// Counts a request. Returns its event if it is to be told now.
    pub fn count(&mut self, from: Option<SocketAddr>, now: Wall, event: impl FnOnce() -> Value) -> Option<Value> {
        self.since.get_or_insert(now);
        let mut from = from.map(|at| host(at.ip()).to_string()).unwrap_or_default();
        if !self.counts.contains_key(&from) {
            if self.counts.len() < ADDRESSES {
                self.counts.insert(from, Count::default());
                return Some(event());
            }
            from.clear();
        }
        let count = self.counts.entry(from).or_default();
        count.times += 1;
        // An example is enough, and costs nothing while they come by the thousand.
        if count.times.is_power_of_two() {
            count.event = event();
        }
        None
    }

    /// Returns what is to be told, once the time is over.
    pub fn due(&mut self, now: Wall) -> Vec<Value> {
        let over = self.since.is_some_and(|since| now >= since + WHILE || now < since);
        if over { self.rest() } else { Vec::new() }
    }

    /// Returns what has not been told yet, and begins anew.
    pub fn rest(&mut self) -> Vec<Value> {
        let Self { counts, .. } = mem::take(self);
        let counted = counts.into_iter().filter(|(_, count)| count.times > 0);
        let events = counted.map(|(from, Count { times, mut event })| {
            event["annotations"][COUNT] = times.to_string().into();
            if from.is_empty() {
                event["sourceIPs"] = Value::Array(Vec::new());
            }
            event
        });
        events.collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ask(refused: &mut Refused, from: &str, now: Wall) -> Option<Value> {
        let from = from.parse::<std::net::IpAddr>().unwrap();
        refused.count(Some((from, 5).into()), now, || json!({"sourceIPs": [from.to_string()]}))
    }

    #[test]
    fn the_first_is_told_and_the_others_are_counted() {
        let (mut refused, now) = (Refused::default(), Wall::from_secs(1_000));
        assert!(ask(&mut refused, "192.0.2.1", now).is_some());
        assert_eq!((0..399).find_map(|_| ask(&mut refused, "192.0.2.1", now)), None);
        assert!(ask(&mut refused, "192.0.2.2", now).is_some());
        assert_eq!(refused.due(Wall::from_secs(1_599)), [Value::Null; 0]);
        let expected = json!({"sourceIPs": ["192.0.2.1"], "annotations": {COUNT: "399"}});
        assert_eq!(refused.due(Wall::from_secs(1_600)), [expected]);
        assert!(ask(&mut refused, "192.0.2.1", Wall::from_secs(1_600)).is_some(), "and begins anew");
    }

    #[test]
    fn many_addresses_cost_few_lines() {
        let (mut refused, now) = (Refused::default(), Wall::from_secs(1_000));
        let asked = (0..10_000_u32).filter_map(|n| ask(&mut refused, &std::net::Ipv4Addr::from(n).to_string(), now));
        assert_eq!(asked.count(), ADDRESSES);
        let others = json!({"sourceIPs": [], "annotations": {COUNT: (10_000 - ADDRESSES).to_string()}});
        assert_eq!(refused.rest(), [others]);
        assert_eq!(refused.rest(), [Value::Null; 0]);
    }
}
