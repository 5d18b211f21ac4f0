//! Round-robin scheduling of certificate orders among namespaces, and the size limit of their shared failure records.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use skein_base::time::Wall;
use skein_gateway::certificates::{Order, OrderState};

/// Maximum total size of the failure records. They share one ConfigMap, without which no order can start or finish.
const MAX_RECORD_BYTES: usize = 256 * 1024;
/// The back-off of an order whose failure record did not fit.
const EVICTED_BACKOFF: Duration = Duration::from_secs(3_600);

/// Picks the next order. Few orders run at a time and a failing one takes minutes, so without round-robin one namespace
/// could block all other renewals.
#[derive(Debug, Default)]
pub(super) struct Queue {
    last_namespace: String,
    /// Earliest retries of the orders without a failure record, by [`Order::name`].
    evicted: BTreeMap<String, Wall>,
}

impl Queue {
    /// Returns the order to run next, and the time until it is due.
    pub fn next<'a>(&mut self, orders: impl Iterator<Item = &'a Order>, now: Wall) -> Option<(&'a Order, Duration)> {
        self.evicted.retain(|_, until| now < *until);
        let wait =
            |order: &Order| self.evicted.get(&order.name()).map_or(order.due, |at| order.due.max(*at)).since(now);
        let (order, wait) = orders.map(|order| (order, wait(order))).min_by_key(|&(order, wait)| {
            let namespace = &order.secret.namespace;
            (wait, *namespace <= self.last_namespace, namespace, order.due)
        })?;
        if wait.is_zero() {
            self.last_namespace.clone_from(&order.secret.namespace);
        }
        Some((order, wait))
    }

    /// Evicts failure records until all fit, starting with the largest record of the namespace that uses the most
    /// space.
    pub fn trim(&mut self, state: &mut OrderState, now: Wall) {
        let mut namespaces = BTreeMap::<String, Vec<(usize, String)>>::new();
        for (name, record) in &state.refusals {
            let namespace = name.split('/').next().unwrap_or_default();
            namespaces
                .entry(namespace.into())
                .or_default()
                .push((json!({name: record}).to_string().len(), name.clone()));
        }
        namespaces.values_mut().for_each(|records| records.sort());
        let size = |records: &[(usize, String)]| records.iter().map(|(bytes, _)| bytes).sum::<usize>();
        let mut total: usize = namespaces.values().map(|records| size(records)).sum();
        while total > MAX_RECORD_BYTES
            && let Some((bytes, name)) = namespaces.values_mut().max_by_key(|records| size(records)).and_then(Vec::pop)
        {
            total -= bytes;
            state.refusals.remove(&name);
            let order: Vec<_> = name.split('/').take(2).collect();
            self.evicted.insert(order.join("/"), now + EVICTED_BACKOFF);
        }
    }

    /// Returns whether the failure record of an order was evicted.
    pub fn is_evicted(&self, order: &Order) -> bool {
        self.evicted.contains_key(&order.name())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_gateway::certificates::Failure;
    use skein_object::{Key, kinds};
    use skein_state::store::Entry;

    use super::*;

    const NOW: Wall = Wall(1_000_000_000);

    fn order(namespace: &str, name: &str, hosts: usize, due: Wall) -> Order {
        let secret = Key::new(&kinds::SECRET, namespace, name);
        let metadata = json!({"name": name, "namespace": namespace, "uid": "00000000-0000-4000-8000-000000000001"});
        let by = Arc::new(Entry::of(secret.clone(), Default::default(), &json!({"metadata": metadata})));
        let hosts = (0..hosts).map(|n| format!("{n:060}.example.com")).collect();
        Order { due, ..Order::new(by, secret, hosts, Some("https://acme.test/directory".into())) }
    }

    #[test]
    fn new_orders_of_one_namespace_do_not_starve_a_renewal() {
        let orders = [
            order("a", "new", 1, Wall(0)),
            order("b", "renewal", 1, Wall(5)),
            order("c", "later", 1, NOW + Duration::from_secs(9)),
        ];
        let mut queue = Queue::default();
        let picked = [(); 3].map(|()| queue.next(orders.iter(), NOW).unwrap().0.name());
        assert_eq!(picked, ["a/new", "b/renewal", "a/new"]);
        assert_eq!(queue.next(orders[2..].iter(), NOW).unwrap().1, Duration::from_secs(9));
    }

    #[test]
    fn failures_of_one_namespace_neither_fill_the_config_map_nor_repeat_at_once() {
        let failure = Failure { why: "too many names".into(), reached: true, not_before: None };
        let (mut queue, mut state, mut map) = (Queue::default(), OrderState::default(), json!({}));
        let large = (0..30).map(|n| order("a", &format!("tls-{n}"), 1_000, Wall(0)));
        let orders = Vec::from_iter([order("b", "tls", 1, Wall(0))].into_iter().chain(large));
        for order in &orders {
            state.close(order, Some(&failure), NOW);
            queue.trim(&mut state, NOW);
        }
        state.write(&mut map);
        assert!(map.to_string().len() < 2 * MAX_RECORD_BYTES);
        assert!(state.refusals.contains_key("b/tls"));
        let evicted = orders.iter().filter(|order| !state.refusals.contains_key(&order.name()));
        assert_eq!(queue.next(evicted, NOW).unwrap().1, EVICTED_BACKOFF);
    }
}
