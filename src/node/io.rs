//! The words between the node and the world: inputs, outputs, requests.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use skein_auth::trust::ring::Parcel;
use skein_auth::trust::{Admission, Declined, JoinRequest, Roll};
use skein_base::ids::{NodeId, PersistId, RequestId, Uid};
use skein_base::time::Mono;
use skein_base::transport::Lane;
use skein_consensus::election::{Ballot, Registers, SaveId};
use skein_control::controllers::{Measured, Survey, Unsigned};
use skein_kubelet::action::{Action, DnsSpec, Observation};
use skein_kubelet::gauges::Chore;
use skein_object::Note;
use skein_routing::Routes;
use skein_state::store::{Change, Committed, Rejected, Snapshot};

use super::cluster::partition::Partition;
use super::guard::{Done, Order};
use super::message::Message;

/// Something that happened.
#[derive(Debug)]
pub enum Input {
    /// An API client asks for something. Answered by exactly one [`Effect::Answer`].
    Request {
        /// Correlates the answer.
        id: RequestId,
        /// What is asked.
        request: Request,
    },
    /// All batches up to this one are durable.
    Persisted(PersistId),
    /// The runtime reports.
    Observed(Observation),
    /// A member says something; what one frame carried, in order.
    Received {
        /// Who.
        from: NodeId,
        /// What.
        messages: Vec<Message>,
    },
    /// A member can be sent to from now on.
    Connected(NodeId),
    /// A member cannot be sent to any more.
    Gone {
        /// Which.
        peer: NodeId,
        /// Whether its host is there and ended the connection: its agent has died or been stopped.
        reset: bool,
    },
    /// A member's host refuses connections: it lives, and its agent does not.
    Refused(NodeId),
    /// All saves of ballot and registers up to this one are durable.
    Saved(SaveId),
    /// The result of [`Effect::SaveGrant`].
    GrantSaved {
        /// Whether the grant is on the disk.
        is_durable: bool,
    },
    /// A stranger asks to be admitted. Answered by exactly one [`Effect::Admit`].
    Join {
        /// Correlates the answer.
        id: RequestId,
        /// Who, and with what.
        request: JoinRequest,
    },
    /// The disk refuses to be written, or takes writes again.
    Disk {
        /// Why; `None`: it takes writes.
        trouble: Option<String>,
    },
    /// The names of all volumes that cannot be used on this node.
    DamagedVolumes(std::collections::BTreeSet<String>),
    /// This host has another address.
    Address(Ipv4Addr),
    /// This host's resolv.conf says something else.
    Resolver(DnsSpec),
    /// A human wants this node to be the first voter of a new generation of the cluster, since most voters are gone for
    /// good. Answered by [`Effect::Recovered`].
    Recover {
        /// Correlates the answer.
        id: RequestId,
        /// Do so even if they are not gone.
        force: bool,
    },
    /// The leader is to be asked for something. Answered by exactly one [`Effect::Done`].
    Order {
        /// Correlates the answer.
        id: RequestId,
        /// What.
        order: Box<Order>,
    },
    /// Admission webhooks have looked at what a controller wants to make.
    Reviewed {
        /// The number of the [`Review`].
        id: u64,
        /// The change as they want it, or why it is refused: one sentence.
        result: Result<Change, String>,
    },
    /// What [`Effect::Measure`] asked for. What could not be measured is left out.
    Measured(Measured),
    /// Users are to be told something.
    Note(Note),
    /// A worker has made a call that it may not make, and which was not served.
    Overstepped {
        /// Which.
        worker: NodeId,
        /// What it wanted: the end of "a worker may not".
        what: &'static str,
    },
    /// The machine is being shut down: its pods are to stop within this time.
    Shutdown(std::time::Duration),
    /// The agent is about to stop: if this node leads, another shall.
    Leave,
    /// Nothing has happened: go on with what the last turn left ([`super::Node::is_busy`]).
    Continue,
    /// Time has passed. Comes every [`TICK`].
    Tick,
}

/// How often [`Input::Tick`] comes.
pub const TICK: std::time::Duration = std::time::Duration::from_millis(100);

/// What an API client asks of the node. Reads go to the [`Snapshot`] instead.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// The change; an object in it is defaulted and validated.
    pub change: Change,
    /// Do all but keep it: the answer shows what would have been.
    pub dry_run: bool,
    /// Who asks, for the object's history.
    pub user: Option<String>,
}

/// What a controller wants to make, for admission webhooks to look at.
#[derive(Clone, Debug, PartialEq)]
pub struct Review {
    /// Correlates the answer.
    pub id: u64,
    /// The ServiceAccount of `kube-system` in whose name the controller acts.
    pub by: &'static str,
    /// A complete change.
    pub change: Change,
}

/// Something to do. Executed in order.
#[derive(Debug)]
pub enum Effect {
    /// Append records to the log. `urgent`: make them durable now; else within a few seconds will do.
    Persist {
        /// The batch; ids are given in order, and [`Input::Persisted`] comes in order.
        id: PersistId,
        /// The records.
        records: Vec<Vec<u8>>,
        /// Whether somebody waits for it.
        urgent: bool,
    },
    /// Write a file into the data folder, before what comes after: what only this node held.
    Displaced {
        /// The file's name.
        name: String,
        /// What is in it.
        text: Vec<u8>,
    },
    /// Answer an API client.
    Answer {
        /// Which.
        id: RequestId,
        /// What.
        result: Result<Committed, Rejected>,
    },
    /// Show the cluster as it is now. Comes before the answers to the writes it shows.
    Publish(Snapshot),
    /// Show what is known of partitions: the last few, the newest last, of which one may last still.
    Partitions(Arc<Vec<Partition>>),
    /// Let in as this says from now on.
    Roll(Arc<Roll>),
    /// Replace this worker's stored key grant, for [`super::Node::load_grant`]. Answered by one [`Input::GrantSaved`].
    SaveGrant(Parcel),
    /// Rewrite the log: it may hold Secrets that are gone.
    Scrub,
    /// Answer one that gave an order.
    Done {
        /// Which.
        id: RequestId,
        /// What.
        done: Done,
    },
    /// Send traffic there from now on.
    Route(Arc<Routes>),
    /// Have the runtime do something.
    Act(Box<Action>),
    /// Have the runtime do something for the machine.
    Chore(Chore),
    /// Have all containers of a pod killed that still run at its moment; before what comes after. The whole list: other
    /// pods are not to be watched.
    Deadlines(BTreeMap<Uid, Mono>),
    /// Send a frame to a member, now; it may be lost.
    Send {
        /// To whom.
        to: NodeId,
        /// On which lane.
        lane: Lane,
        /// What it carries, in order.
        messages: Vec<Message>,
    },
    /// Make durable what is given, ballot before registers, then say [`Input::Saved`].
    Save {
        /// Which.
        id: SaveId,
        /// The ballot, if it changed.
        ballot: Option<Ballot>,
        /// All registers, if one changed.
        registers: Option<Registers>,
    },
    /// These are the other members from now on, and where each was last known to be: name and mesh addresses.
    Peers(BTreeMap<NodeId, (String, Vec<SocketAddrV4>)>),
    /// Answer one that wanted a new generation of the cluster: what has been done, or why not.
    Recovered {
        /// Which.
        id: RequestId,
        /// What.
        result: Result<String, String>,
    },
    /// Ask the admission webhooks that want to hear of it about a change. Answered by one [`Input::Reviewed`], or by none if the
    /// agent ends.
    Review(Box<Review>),
    /// Sign a ServiceAccount's token and have it written into its Secret by an [`Input::Request`]. It may be lost: then it is asked for
    /// again.
    Sign(Unsigned),
    /// Ask nodes and adapters for the load. Answered by one [`Input::Measured`], or by none if the agent ends.
    Measure(Survey),
    /// Answer one that asked to be admitted.
    Admit {
        /// Which.
        id: RequestId,
        /// What.
        result: Result<Admission, Declined>,
    },
}
