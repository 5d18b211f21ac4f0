//! Has what is made in a namespace with quotas written down before it is made, so that no two nodes spend the same.
//!
//! Where a quota has a say each new object is charged in the namespace's ledger (`object::quota`), a Lease, on which a majority
//! decides. All that waits at this node goes in with one write, since that takes a round to other disks. Where no leader is heard
//! nobody can decide for the whole side: once it has a caretaker, each node goes by what it sees itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::ResourceQuota;
use tokio::sync::oneshot;
use tokio::time::Instant;

use skein_base::ids::Uid;
use skein_handle::Handle;
use skein_node::CARETAKER;
use skein_object::Key;
use skein_object::fit::Resources;
use skein_object::kinds::{LEASE, RESOURCE_QUOTA};
use skein_object::quota::{Charge, Cost, HELD_FOR, Ledger, Quota, ledger_of};
use skein_state::store::{Change, Precondition, Rejected, Snapshot};

use super::clock::now;
use super::status::Status;

/// How long something waits for the ledger. A side without a leader has a caretaker before.
const PATIENCE: Duration = Duration::from_secs(15);
/// How long it waits for news before it looks again.
const LOOK: Duration = Duration::from_millis(200);
/// After how long others see what is shown here, so that its charge may go. The ledger has room for some 500.
const SHOWN_EVERYWHERE: Duration = Duration::from_secs(3);

/// Something that is to be made, or to grow.
#[derive(Clone, Debug)]
pub struct Wish {
    /// Where it is.
    pub key: Key,
    /// Its uid, also if it is not there yet.
    pub uid: Uid,
    /// Whether the store gives it a uid of its own, so that it is known by its key: `uid` stands for that.
    pub by_key: bool,
    /// What it takes then.
    pub cost: Cost,
    /// How much more that is than now.
    pub more: Resources,
    /// Whether it is there already.
    pub grows: bool,
}

/// The quotas of a namespace and what of each is used, with all that is being made.
pub struct Book(Vec<(Quota, Uid, Resources)>);

impl Book {
    /// Reads the quotas of a namespace, and adds up what there is and what these charges say of what is not shown.
    fn of<'a>(view: &Snapshot, namespace: &str, charges: impl Iterator<Item = &'a Charge>) -> Self {
        let now = now();
        let quotas = view.list(&RESOURCE_QUOTA, Some(namespace)).filter_map(|entry| {
            let quota = Quota::of(entry.typed::<ResourceQuota>()?);
            let used = view.tally(namespace).map(|tally| quota.used(tally, now)).unwrap_or_default();
            Some((quota, entry.uid, used))
        });
        let mut book = Self(quotas.collect());
        for charge in charges {
            if let Some(open) = open(view, charge) {
                book.add(&charge.cost, &open);
            }
        }
        book
    }

    fn add(&mut self, cost: &Cost, more: &Resources) {
        for (quota, _, used) in self.0.iter_mut().filter(|(quota, ..)| quota.counts(cost.class.as_ref())) {
            quota.add(used, more);
        }
    }

    /// Counts something in, if there is room for it.
    fn take(&mut self, wish: &Wish) -> Result<(), Status> {
        let mut quotas = self.0.iter().filter(|(quota, ..)| quota.counts(wish.cost.class.as_ref()));
        if let Some(why) = quotas.find_map(|(quota, _, used)| quota.exceeded(&wish.more, used)) {
            return Err(Status::forbidden(&wish.key, &why));
        }
        self.add(&wish.cost, &wish.more);
        Ok(())
    }

    fn limits(&self, name: &str) -> bool {
        self.0.iter().any(|(quota, ..)| quota.hard.contains_key(name))
    }
}

/// Returns what is to be counted for a charge besides what is shown.
fn open(view: &Snapshot, charge: &Charge) -> Option<Resources> {
    let shown = match &charge.key {
        Some(key) => view.get(key),
        None => view.by_uid(charge.uid),
    };
    if view.is_gone(charge.uid) || !charge.grows && shown.is_some() {
        return None;
    }
    charge.open(shown.map(|entry| Cost::read(entry.key.kind, &entry.json)).as_ref())
}

/// Says whether there is room for something, and leaves no trace.
///
/// # Errors
/// 403, in upstream's words.
pub fn try_on(view: &Snapshot, wish: &Wish) -> Result<(), Status> {
    let ledger = view.get(&ledger_of(&wish.key.namespace)).map(|lease| Ledger::of(&lease.value(), now()));
    let others = ledger.iter().flat_map(|ledger| &ledger.0).filter(|charge| charge.uid != wish.uid);
    Book::of(view, &wish.key.namespace, others).take(wish)
}

type Answer = Result<(), Status>;

/// What waits at this node, by namespace.
#[derive(Default)]
pub struct Charges(Mutex<BTreeMap<String, Arc<Desk>>>);

/// What waits in one namespace. Whoever has its turn does the work of all.
#[derive(Default)]
struct Desk {
    waiting: Mutex<Vec<(Wish, oneshot::Sender<Answer>)>>,
    /// What was charged and is not made after all.
    void: Mutex<BTreeSet<Uid>>,
    turn: tokio::sync::Mutex<Notes>,
}

/// What this node remembers of charges.
#[derive(Default)]
struct Notes {
    /// When each was seen first: clocks of nodes may differ.
    seen: BTreeMap<Uid, Instant>,
    /// Charges that no leader was there for.
    own: Vec<Charge>,
}

/// What stands between a look at the ledger and its answer.
enum Undecided {
    /// Somebody else was faster: look again.
    Before,
    /// There is no room for so many at once.
    TooMany,
    /// The namespace's budget for Leases has no room for the ledger; the message names the limit.
    OverBudget(String),
    /// No leader is heard.
    NoLeader,
    Not(Status),
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Charges {
    /// Charges something, if there is room for it.
    ///
    /// # Errors
    /// 403 if there is none, in upstream's words; 503 if nobody can say.
    pub async fn charge(&self, handle: &Handle, wish: Wish) -> Answer {
        let desk = self.desk(handle, &wish.key.namespace);
        loop {
            let (sender, mut answer) = oneshot::channel();
            lock(&desk.waiting).push((wish.clone(), sender));
            let mut notes = desk.turn.lock().await;
            // Whoever had the turn before may have done this too.
            match answer.try_recv() {
                Ok(answer) => return answer,
                Err(oneshot::error::TryRecvError::Empty) => desk.work(&mut notes, handle, &wish.key.namespace).await,
                Err(oneshot::error::TryRecvError::Closed) => {}
            }
            if let Ok(answer) = answer.try_recv() {
                return answer;
            }
            // It was called off, or there was no room for all: once more.
        }
    }

    /// Takes a charge back: what it was for is not made.
    pub fn discharge(&self, handle: &Handle, namespace: &str, uid: Uid) {
        lock(&self.desk(handle, namespace).void).insert(uid);
    }

    fn desk(&self, handle: &Handle, namespace: &str) -> Arc<Desk> {
        let mut desks = lock(&self.0);
        if !desks.contains_key(namespace) {
            let view = handle.snapshot();
            desks.retain(|name, desk| Arc::strong_count(desk) > 1 || view.tally(name).is_some());
        }
        Arc::clone(desks.entry(namespace.to_owned()).or_default())
    }
}

impl Desk {
    /// Answers all who wait. Whoever gets no answer has to ask again.
    async fn work(&self, notes: &mut Notes, handle: &Handle, namespace: &str) {
        let mut waiting = std::mem::take(&mut *lock(&self.waiting));
        waiting.retain(|(_, sender)| !sender.is_closed());
        // Who was too slow with a change asks for the same once more.
        let asked: BTreeSet<Uid> = waiting.iter().map(|(wish, _)| wish.uid).collect();
        let until = Instant::now() + PATIENCE;
        let mut snapshots = handle.snapshots();
        loop {
            let view = snapshots.borrow_and_update().clone();
            let charges = self.charges(notes, &view, namespace);
            let others = charges.0.iter().chain(&notes.own).filter(|charge| !asked.contains(&charge.uid));
            let mut book = Book::of(&view, namespace, others);
            let judged: Vec<Answer> = waiting.iter().map(|(wish, _)| book.take(wish)).collect();
            let granted: Vec<Charge> = waiting
                .iter()
                .zip(&judged)
                .filter(|(_, answer)| answer.is_ok())
                .map(|((w, _), _)| charge(&book, w))
                .filter(|charge| !charge.cost.takes.is_empty())
                .collect();
            let written = match granted.is_empty() {
                true => Ok(()),
                false => write(handle, &view, namespace, &book, charges, &granted).await,
            };
            match written {
                Ok(()) => return answer(waiting, judged),
                Err(Undecided::NoLeader) if has_caretaker(&view) => {
                    notes.own.extend(granted);
                    return answer(waiting, judged);
                }
                Err(Undecided::Not(status)) => {
                    let judged = judged.into_iter().map(|answer| answer.and(Err(status.clone()))).collect();
                    return answer(waiting, judged);
                }
                Err(Undecided::TooMany | Undecided::OverBudget(_)) if waiting.len() > 1 => {
                    waiting.truncate(waiting.len() / 2);
                }
                Err(why) if Instant::now() >= until => {
                    let text = match why {
                        Undecided::OverBudget(limit) => format!("failed to reserve quota in a Lease: {limit}"),
                        _ => format!("the quotas of namespace {namespace:?} cannot be looked at now: try again"),
                    };
                    let judged =
                        judged.into_iter().map(|answer| answer.and(Err(Status::unavailable(&*text)))).collect();
                    return answer(waiting, judged);
                }
                Err(_) => drop(tokio::time::timeout(LOOK, snapshots.changed()).await),
            }
        }
    }

    /// Reads the charges that still count, and forgets the others.
    fn charges(&self, notes: &mut Notes, view: &Snapshot, namespace: &str) -> Ledger {
        let lease = view.get(&ledger_of(namespace)).map(|lease| lease.value());
        let mut ledger = lease.map(|lease| Ledger::of(&lease, now())).unwrap_or_default();
        let at = Instant::now();
        let all = || ledger.0.iter().chain(&notes.own).map(|charge| charge.uid);
        let mut void = lock(&self.void);
        void.retain(|uid| all().any(|known| known == *uid));
        notes.seen = all().map(|uid| (uid, notes.seen.get(&uid).copied().unwrap_or(at))).collect();
        let counts = |charge: &Charge| {
            let age = at.duration_since(notes.seen[&charge.uid]);
            let is_open = || open(view, charge).is_some_and(|open| !open.is_empty());
            !void.contains(&charge.uid) && (age < SHOWN_EVERYWHERE || age < HELD_FOR && is_open())
        };
        ledger.0.retain(counts);
        notes.own.retain(counts);
        ledger
    }
}

fn answer(waiting: Vec<(Wish, oneshot::Sender<Answer>)>, judged: Vec<Answer>) {
    for ((_, sender), answer) in waiting.into_iter().zip(judged) {
        // Whoever asked may have gone away.
        drop(sender.send(answer));
    }
}

/// Of what something takes only what is limited is written down.
fn charge(book: &Book, wish: &Wish) -> Charge {
    let mut cost = wish.cost.clone();
    cost.takes.retain(|name, _| book.limits(name));
    Charge { uid: wish.uid, key: wish.by_key.then(|| wish.key.stored()), at: now(), cost, grows: wish.grows }
}

async fn write(
    handle: &Handle,
    view: &Snapshot,
    namespace: &str,
    book: &Book,
    mut ledger: Ledger,
    granted: &[Charge],
) -> Result<(), Undecided> {
    // Some may be there already: from a write of which nobody knew whether it was made, or from an earlier try.
    ledger.0.retain(|old| granted.iter().all(|new| new.uid != old.uid));
    ledger.0.extend(granted.iter().cloned());
    let key = ledger_of(namespace);
    let lease = view.get(&key);
    let quotas: Vec<(String, Uid)> = book.0.iter().map(|(quota, uid, _)| (quota.name.clone(), *uid)).collect();
    let object = ledger.written(&key, lease.map(|lease| lease.value()), &quotas).ok_or(Undecided::TooMany)?;
    let change = match lease {
        Some(lease) => Change::Update { key, object, when: Precondition::unchanged(lease) },
        None => Change::Create { key, object },
    };
    match handle.commit(change, false).await {
        // Nothing can be made there: the store says so of what was asked for.
        Ok(_) | Err(Rejected::NamespaceTerminating { .. } | Rejected::NoNamespace { .. }) => Ok(()),
        Err(Rejected::NoLeader { .. }) => Err(Undecided::NoLeader),
        Err(
            Rejected::Stale { .. }
            | Rejected::AlreadyExists { .. }
            | Rejected::NotFound { .. }
            | Rejected::Unknown { .. }
            | Rejected::NotYet { .. },
        ) => Err(Undecided::Before),
        Err(Rejected::NoRoom { message, .. }) => Err(Undecided::OverBudget(message)),
        Err(other) => Err(Undecided::Not(other.into())),
    }
}

/// Tells whether the side that this node is on does without a leader.
fn has_caretaker(view: &Snapshot) -> bool {
    view.get(&Key::new(&LEASE, "kube-node-lease", CARETAKER)).is_some()
}
