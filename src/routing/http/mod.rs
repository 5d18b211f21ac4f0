//! The gateway's routes, from Ingresses and the objects of the Gateway API.
//!
//! [`compile`] reads all of them, the oldest first, and returns a [`Web`] for the data path and a report from which statuses are
//! written. A request finds its [`Rule`] by look-ups, so the last route is as quick as the first:
//!
//! ```text
//!   port ─> Entrance ─ name ─> Site (a listener: certificates) ─ host ─> Paths ─ path ─> Choice ─> Rule ─> Share ─> Upstream
//! ```
//!
//! What is wrong with one object takes nothing from the others, and a guard that cannot be applied closes, with 503, every
//! request that it might cover (`guards`, `closing`).

mod annotations;
mod backends;
mod builder;
mod closing;
mod expression;
mod gateways;
mod guards;
mod ingresses;
mod matching;
mod names;
mod pairs;
mod path;
mod routes;
mod rule;
mod rules;
mod spelling;
mod web;

#[cfg(test)]
mod guard_tests;
#[cfg(test)]
mod tests;

pub use ingresses::admit;
pub use matching::{Asked, Choice, Hosts, Paths, Pattern};
pub use pairs::{Pair, data};
pub use path::plain;
pub use rule::{
    Auth, Cors, Edit, Filter, NewPath, Place, Redirect, Roots, Rule, Share, Trust, Upstream, VARIABLES, draw,
};
pub use web::{Entrance, Mode, Site, Web};

pub(super) use builder::{Condition, Report, compile};
pub(super) use gateways::Gateway;
pub(super) use ingresses::default_class;

/// The name of the built-in IngressClass and GatewayClass.
pub const CLASS: &str = "skein";
/// Any class that names this controller is served.
pub const CONTROLLER: &str = "skein.dev/gateway";
/// Where ACME servers look for the answer to a challenge.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

pub(super) const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
