//! Three disks in memory, on which the chores of one volume are done. Its content is the numbers of the writes that it has had.

use std::collections::{BTreeMap, BTreeSet};

use skein::object::kinds;
use skein::storage::chores::{self, Chore, Held, HeldCopy};
use skein::storage::{Claim, Deed, Volume, copies};
use skein::store::{Change, Snapshot};
use skein::time::Wall;

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

type Content = BTreeSet<usize>;

#[derive(Clone, Default)]
pub struct Shelves {
    volumes: [BTreeMap<u32, Content>; 3],
    copies: [Option<Content>; 3],
    writes: usize,
    /// What each tenure has begun with, and what those that were passed on have ended with.
    begun: BTreeMap<u32, Content>,
    ended: BTreeMap<u32, Content>,
    pub set_aside: usize,
}

impl Shelves {
    pub fn write(&mut self, host: usize) {
        self.writes += 1;
        self.volumes[host].values_mut().next().expect("who writes has the volume").insert(self.writes);
    }

    pub fn has_all(&self, host: usize) -> bool {
        self.volumes[host].values().any(|content| content.len() == self.writes)
    }

    pub fn moves(&self) -> usize {
        self.ended.len()
    }

    pub fn held(&self, host: usize) -> Held {
        let copy = self.copies[host].as_ref().map(|_| HeldCopy { is_whole: true, ..HeldCopy::default() });
        Held { tenures: self.volumes[host].keys().copied().collect(), copy }
    }

    /// Does a host's next chore; it can reach `other`. Returns what it asks of the cluster.
    pub fn chore(
        &mut self,
        views: &[Snapshot; 3],
        host: usize,
        other: Option<usize>,
        runs: bool,
    ) -> Result<Option<Change>, String> {
        let (view, me) = (&views[host], NODES[host]);
        let Some(uid) = view.list(&kinds::PERSISTENT_VOLUME_CLAIM, None).next().map(|claim| claim.uid) else {
            return Ok(None);
        };
        match chores::next(view, me, &format!("pvc-{uid}"), &self.held(host)) {
            Some(Chore::Make(deed, claim)) => {
                if self.volumes[host].is_empty() {
                    self.begin(host, 0, Content::new())?;
                }
                return Ok(claim.class(view).map(|class| Volume::made(&deed, &claim, &class)));
            }
            Some(Chore::Tend(deed, _)) => {
                let claim = Claim::with(view, uid).expect("it is there");
                let sent = other.filter(|other| self.round(views, &deed, host, *other));
                return Ok(copies::dropped(&claim, me).or_else(|| copies::copied(&claim, NODES[sent?], Wall(0), "")));
            }
            Some(Chore::Give(deed, to)) if !runs => {
                return Ok(other
                    .filter(|other| NODES[*other] == to && self.round(views, &deed, host, *other))
                    .map(|_| deed.give(&to)));
            }
            Some(Chore::Take(deed)) => return Ok(Some(deed.take(me))),
            Some(Chore::Promote(tenure)) => {
                let content = self.copies[host].take().expect("it has a copy");
                self.begin(host, tenure, content)?;
            }
            Some(Chore::Demote(tenure)) if !runs => {
                self.copies[host] = self.volumes[host].remove(&tenure);
                self.ended.extend(self.copies[host].clone().map(|content| (tenure, content)));
            }
            Some(Chore::SetAside(tenure)) if !runs => {
                self.set_aside += self.volumes[host].remove(&tenure).iter().count();
            }
            Some(Chore::Miss(_) | Chore::Erase(..) | Chore::Discard) => {
                return Err(format!("{me} has lost the volume"));
            }
            _ => {}
        }
        match self.ended.iter().find(|(tenure, was)| self.begun.get(&(*tenure + 1)).is_some_and(|is| is != *was)) {
            Some((tenure, _)) => Err(format!("writes of tenure {tenure} are lost")),
            None => Ok(None),
        }
    }

    fn begin(&mut self, host: usize, tenure: u32, content: Content) -> Result<(), String> {
        self.volumes[host].insert(tenure, content.clone());
        self.begun.insert(tenure, content).map_or(Ok(()), |_| Err(format!("two homes in tenure {tenure}")))
    }

    fn round(&mut self, views: &[Snapshot; 3], deed: &Deed, from: usize, to: usize) -> bool {
        let is_taken = chores::accepts(&views[to], &deed.volume, &self.held(to), &deed.home, deed.tenure).is_ok();
        if is_taken {
            self.copies[to] = Some(self.volumes[from][&deed.tenure].clone());
        }
        is_taken
    }
}
