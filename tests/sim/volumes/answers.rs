//! What the real controllers, chores and kubelet's check say about a view of eight objects, worked out once for each view.
//!
//! They are pure functions, and most of their time goes into reading JSON. Schedules come through the same views again and again, so
//! here each text of an object gets a number, and answers are kept by those numbers. Revisions and uids are the schedule's own matter.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::ids::{Revision, Uid};
use skein_base::time::{Mono, Now, Wall};
use skein_control::controllers::{Controller, reconcile};
use skein_kubelet::lasting;
use skein_object::{Key, kinds};
use skein_state::storage::chores::Held;
use skein_state::storage::damage::Cause;
use skein_state::storage::{self, Deed, PROMOTE, class, disk};
use skein_state::store::{Change, Entry, Precondition, Snapshot, UNREACHABLE};

use crate::volumes::shelves::{self, NODES, Task};

/// The places of the objects. The three before these are the nodes.
pub const CLASS: usize = 3;
pub const CLAIM: usize = 4;
pub const POD: usize = 5;
pub const VOLUME: usize = 6;
pub const DEED: usize = 7;

/// The number of an object's text.
pub type Text = u32;
/// What a node sees.
pub type Sight = [Option<Text>; 8];
/// What a disk holds: a bit for each tenure, and whether it has a copy.
type Holding = (u128, bool);

/// What must be true of an object for a write to count.
#[derive(Clone, Copy, PartialEq)]
pub enum Needs {
    Absent,
    Unchanged,
    Same,
    Nothing,
}

/// A change of the store.
#[derive(Clone, Copy)]
pub struct Write {
    pub place: usize,
    /// `None`: it is deleted.
    pub text: Option<Text>,
    pub needs: Needs,
}

/// All texts that objects have had.
struct Texts {
    keys: [Key; 8],
    entries: Vec<Arc<Entry>>,
    numbers: BTreeMap<Arc<[u8]>, Text>,
}

impl Texts {
    fn uid(place: usize) -> Uid {
        Uid::derived(&[&place.to_be_bytes()])
    }

    fn number(&mut self, place: usize, mut object: Value) -> Text {
        object["metadata"]["uid"] = json!(Self::uid(place));
        let entry = Entry::of(self.keys[place].clone(), Revision(1), &object);
        *self.numbers.entry(entry.json.clone()).or_insert_with(|| {
            self.entries.push(Arc::new(entry));
            (self.entries.len() - 1) as Text
        })
    }

    fn made(&mut self, place: usize, object: Value) -> Text {
        self.write(&[None; 8], storage::create(self.keys[place].clone(), object)).text.expect("it is made")
    }

    fn view(&self, sight: &Sight) -> Snapshot {
        let mut view = Snapshot::default();
        // As a new leader's, which knows that it may not have heard of everything.
        view.set_complete(false);
        for entry in sight.iter().flatten().map(|text| &self.entries[*text as usize]) {
            view.show(&entry.key, Some(entry.clone()), view.revision().next());
        }
        view
    }

    fn write(&mut self, sight: &Sight, change: Change) -> Write {
        let place = self.keys.iter().position(|key| key == change.key()).expect("nothing else is written");
        let needs = |when: Precondition| match (when.revision, when.uid) {
            (Some(_), _) => Needs::Unchanged,
            (None, Some(_)) => Needs::Same,
            (None, None) => Needs::Nothing,
        };
        let (object, needs) = match change {
            Change::Create { object, .. } => (Some(object), Needs::Absent),
            Change::Update { object, when, .. } => (Some(object), needs(when)),
            Change::Status { status, when, .. } if when.revision.is_some() => {
                let mut object = self.entries[sight[place].expect("it was seen") as usize].value();
                object["status"] = status;
                (Some(object), Needs::Unchanged)
            }
            Change::Delete { options, .. } => (None, needs(options.when)),
            other => panic!("schedules know no {other:?}"),
        };
        Write { place, text: object.map(|object| self.number(place, object)), needs }
    }
}

/// The answers so far.
pub struct Answers {
    texts: Texts,
    /// Whether each is shown only the objects that it reads, which makes many views the same.
    is_narrow: bool,
    /// The cluster at the start.
    pub first: Sight,
    /// Each node as it answers and as it does not, and the pod on each.
    pub nodes: [[Text; 2]; 3],
    pub pods: [Text; 3],
    plans: [BTreeMap<Sight, Vec<Write>>; 2],
    tasks: BTreeMap<(Sight, usize, Holding, bool), Task<Write>>,
    starts: BTreeMap<(Sight, usize), Option<u32>>,
    rounds: BTreeMap<(Sight, Holding, usize, u32), bool>,
    words: BTreeMap<Text, Text>,
    deeds: BTreeMap<Text, Deed>,
}

impl Answers {
    pub fn new(is_narrow: bool) -> Self {
        let ([n1, n2, n3], volume) =
            (NODES.map(|node| Key::cluster(&kinds::NODE, node)), format!("pvc-{}", Texts::uid(CLAIM)));
        let (claim, pod) =
            (Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data"), Key::new(&kinds::POD, "default", "db"));
        let (class, deed) = (Key::cluster(&kinds::STORAGE_CLASS, "local"), Deed::key(&volume));
        let keys = [n1, n2, n3, class, claim, pod, Key::cluster(&kinds::PERSISTENT_VOLUME, volume), deed];
        let mut texts = Texts { keys, entries: Vec::new(), numbers: BTreeMap::new() };
        let nodes = [0, 1, 2].map(|place| {
            [json!([]), json!([{"key": UNREACHABLE, "effect": "NoSchedule"}])].map(|taints| {
                texts.made(
                    place,
                    json!({"metadata": {"annotations": {disk::CAPACITY: "9Gi"}}, "spec": {"taints": taints}}),
                )
            })
        });
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let pods = NODES.map(|node| {
            texts.made(POD, json!({"spec": {"nodeName": node, "volumes": volumes}, "status": {"phase": "Pending"}}))
        });
        let mut first: Sight = std::array::from_fn(|place| nodes.get(place).map(|node| node[0]));
        first[CLASS] = Some(texts.made(CLASS, class::built_in(&Snapshot::default())));
        first[CLAIM] = Some(
            texts
                .made(CLAIM, json!({"metadata": {"annotations": {"skein.dev/copies": "2"}}, "spec": {}, "status": {}})),
        );
        let (plans, tasks, starts, rounds, words, deeds) = Default::default();
        Self { texts, is_narrow, first, nodes, pods, plans, tasks, starts, rounds, words, deeds }
    }

    /// Counts those that had to be worked out.
    pub fn count(&self) -> [usize; 5] {
        [self.plans[0].len(), self.plans[1].len(), self.tasks.len(), self.starts.len(), self.rounds.len()]
    }

    /// Leaves out objects. A test holds that this changes no schedule.
    fn without(&self, mut sight: Sight, places: &[usize]) -> Sight {
        places.iter().filter(|_| self.is_narrow).for_each(|place| sight[*place] = None);
        sight
    }

    /// Returns what the controllers of claims and of volumes plan.
    pub fn plan(&mut self, sight: Sight) -> Vec<Write> {
        let now = Now { mono: Mono::default(), wall: Wall(0) };
        // Once there is a volume, a claim's controller has no more choices to make.
        let of_claim = if sight[VOLUME].is_some() && sight[DEED].is_some() {
            self.without(sight, &[0, 1, 2, POD, DEED])
        } else {
            sight
        };
        let (asked, texts) =
            ([(Controller::Claim, CLAIM, of_claim), (Controller::Volume, VOLUME, sight)], &mut self.texts);
        let mut all = Vec::new();
        for (plans, (controller, place, sight)) in self.plans.iter_mut().zip(asked) {
            all.extend_from_slice(plans.entry(sight).or_insert_with(|| {
                let plan = reconcile(controller, &texts.view(&sight), &texts.keys[place], now);
                plan.changes.into_iter().map(|change| texts.write(&sight, change)).collect()
            }));
        }
        all
    }

    /// Returns a host's next chore.
    pub fn task(&mut self, sight: Sight, host: usize, held: &Held, fault: Option<Cause>) -> Task<Write> {
        let (sight, texts) = (self.without(sight, &[0, 1, 2]), &mut self.texts);
        let task = || Task::of(&texts.view(&sight), host, held, (fault, Wall(0)), |change| texts.write(&sight, change));
        *self.tasks.entry((sight, host, holding(held), fault.is_some())).or_insert_with(task)
    }

    /// Tells whether a host takes a round from another, which is in that tenure.
    pub fn accepts(&mut self, sight: Sight, held: &Held, from: usize, tenure: u32) -> bool {
        let sight = self.without(sight, &[0, 1, 2, CLASS, POD, VOLUME]);
        let accepts = || shelves::accepts(&self.texts.view(&sight), held, from, tenure);
        *self.rounds.entry((sight, holding(held), from, tenure)).or_insert_with(accepts)
    }

    /// Returns the tenure on which a host's kubelet would start the pod, if it would.
    pub fn start(&mut self, sight: Sight, host: usize) -> Option<u32> {
        sight[POD].filter(|pod| *pod == self.pods[host])?;
        let sight = self.without(sight, &[0, 1, 2]);
        *self.starts.entry((sight, host)).or_insert_with(|| {
            let view = self.texts.view(&sight);
            let pod = view.on_node(NODES[host]).next()?.typed().expect("it is a pod");
            lasting::find(&view, NODES[host], &pod).ok()?;
            Some(Deed::of(&view, &self.texts.keys[VOLUME].name).expect("it has one").tenure)
        })
    }

    /// Returns a claim with the word to promote a copy.
    pub fn with_word(&mut self, claim: Text) -> Text {
        *self.words.entry(claim).or_insert_with(|| {
            let mut object = self.texts.entries[claim as usize].value();
            object["metadata"]["annotations"][PROMOTE] = "true".into();
            self.texts.number(CLAIM, object)
        })
    }

    pub fn deed(&mut self, text: Text) -> &Deed {
        self.deeds.entry(text).or_insert_with(|| Deed::read(&self.texts.entries[text as usize]).expect("it is a deed"))
    }
}

fn holding(held: &Held) -> Holding {
    (held.tenures.iter().map(|tenure| 1 << tenure).sum(), held.copy.is_some())
}
