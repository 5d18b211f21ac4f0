//! Invariant (election safety): each term has at most one leader, and one incarnation of it.

use skein_base::ids::Term;

use crate::ledger::Ledger;

pub const NAME: &str = "one leader per term";

/// Records that an incarnation of a host leads `term`. Returns whether that is new.
pub fn check(ledger: &mut Ledger, host: usize, incarnation: u64, term: Term) -> Result<bool, String> {
    let known = ledger.leaders.insert(term, (host, incarnation));
    match known.filter(|known| *known != (host, incarnation)) {
        Some(known) => Err(format!("{NAME}: {term} is led by (host, run) {known:?} and {:?}", (host, incarnation))),
        None => Ok(known.is_none()),
    }
}
