//! ResourceQuota admission: the limits of a namespace and the accounting of its usage.
//!
//! An object's [`Cost`] depends only on the object. A namespace's [`Tally`] is the sum of these costs, maintained by
//! the `Snapshot` so that creating a pod never scans the namespace. Scoped quotas count only some pods, so the tally
//! keeps a separate sum per [`Class`] of pod, and a quota adds up the classes that it matches.
//!
//! Two nodes must not both spend the remaining quota. A node therefore reserves quota in a [`Ledger`], which a quorum
//! decides, before it creates an object. The reservation counts until other nodes see the object itself.

mod cost;
mod ledger;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceQuota, ScopedResourceSelectorRequirement};
use serde_json::Value;

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;

use super::fit::{Resources, amounts};
use crate::cause::{Cause, Failure};

pub use cost::{Class, Cost, is_counted, may_grow};
pub use ledger::{CHARGE_TTL, Charge, Ledger, ledger_of};
pub use tally::Tally;

/// Resources that every container must specify if a quota limits them. Other resources are optional.
const REQUIRED_RESOURCES: [&str; 6] =
    ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// The resource that counts all pods, including those that no longer use any other resource.
const PODS: &str = "count/pods";

/// The parsed spec of a ResourceQuota.
#[derive(Clone, Debug, Default)]
pub struct Quota {
    /// Name of the ResourceQuota.
    pub name: String,
    /// Hard limits by resource name.
    pub hard: Resources,
    scopes: Vec<ScopedResourceSelectorRequirement>,
}

impl Quota {
    /// Parses a ResourceQuota.
    pub fn of(quota: ResourceQuota) -> Self {
        let spec = quota.spec.unwrap_or_default();
        let exists =
            |scope_name| ScopedResourceSelectorRequirement { operator: "Exists".into(), scope_name, values: None };
        let selected = spec.scope_selector.and_then(|selector| selector.match_expressions).unwrap_or_default();
        Self {
            name: quota.metadata.name.unwrap_or_default(),
            hard: amounts(spec.hard.as_ref()),
            scopes: spec.scopes.unwrap_or_default().into_iter().map(exists).chain(selected).collect(),
        }
    }

    /// Returns whether the quota's scopes match `class`. `None` stands for all objects other than pods.
    pub fn matches_class(&self, class: Option<&Class>) -> bool {
        self.scopes.iter().all(|scope| class.is_some_and(|class| class.is_in(scope)))
    }

    /// Returns the usage of each limited resource according to `tally`.
    pub fn used(&self, tally: &Tally, now: Wall) -> Resources {
        let mut used: Resources = self.hard.keys().map(|name| (name.clone(), super::Quantity::ZERO)).into_map();
        for (class, sum) in tally.classes().filter(|(class, _)| self.matches_class(*class)) {
            let is_expired = class.is_some_and(|class| class.is_expired(now));
            self.add(&mut used, sum.iter().filter(|(name, _)| !is_expired || *name == PODS));
        }
        used
    }

    /// Adds the resources in `more` that this quota limits to `used`.
    pub fn add<'a>(&self, used: &mut Resources, more: impl IntoIterator<Item = (&'a String, &'a super::Quantity)>) {
        for (name, amount) in more.into_iter().filter(|(name, _)| self.hard.contains_key(*name)) {
            *used.entry(name.clone()).or_default() += *amount;
        }
    }

    /// Returns the refusal if adding `more` to `used` would exceed the quota.
    pub fn exceeded(&self, more: &Resources, used: &Resources) -> Option<Failure> {
        let limit = |name: &String| self.hard.get(name).copied();
        let sum = |name: &String, amount: super::Quantity| {
            let mut sum = used.get(name).copied().unwrap_or_default();
            sum += amount;
            sum
        };
        let exceeds_limit = |(name, amount): &(&String, &super::Quantity)| {
            !amount.is_zero() && limit(name).is_some_and(|limit| sum(name, **amount) > limit)
        };
        let names: BTreeSet<&String> = more.iter().filter(exceeds_limit).map(|(name, _)| name).collect();
        let shown = |amounts: &Resources| {
            let shown = names.iter().map(|name| format!("{name}={}", amounts.get(*name).copied().unwrap_or_default()));
            shown.collect::<Vec<_>>().join(",")
        };
        let text = || {
            let (name, requested, used, hard) = (&self.name, shown(more), shown(used), shown(&self.hard));
            let message = format!("exceeded quota: {name}, requested: {requested}, used: {used}, limited: {hard}");
            Cause::QuotaExceeded { quota: name.clone(), limits: hard }.saying(message)
        };
        (!names.is_empty()).then(text)
    }

    /// Returns the refusal if `pod` omits requests or limits that this quota requires.
    pub fn missing_resources(&self, pod: &Value) -> Option<Failure> {
        let spec = crate::json::typed::<Pod>(pod)?.spec?;
        let all = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
        let missing = REQUIRED_RESOURCES.iter().filter(|name| self.hard.contains_key(**name)).filter_map(|name| {
            let missing_in: BTreeSet<&str> = all().filter(|c| !specifies(c, name)).map(|c| c.name.as_str()).collect();
            let names = || missing_in.iter().copied().collect::<Vec<_>>().join(",");
            (!missing_in.is_empty()).then(|| format!("{name} for: {}", names()))
        });
        let mut missing: Vec<String> = missing.collect();
        missing.sort();
        let message = || format!("failed quota: {}: must specify {}", self.name, missing.join("; "));
        (!missing.is_empty()).then(|| Cause::QuotaNeedsResources(self.name.clone()).saying(message()))
    }
}

/// Returns whether `container` specifies the quota resource `name`.
fn specifies(container: &Container, name: &str) -> bool {
    let Some(resources) = &container.resources else { return false };
    let (list, name) = match name.strip_prefix("limits.") {
        Some(name) => (&resources.limits, name),
        None => (&resources.requests, name.strip_prefix("requests.").unwrap_or(name)),
    };
    list.as_ref().is_some_and(|list| list.contains_key(name))
}
