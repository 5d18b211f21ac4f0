//! Restores one app, namespace, workload or claim into the running cluster.
//!
//! ```text
//! Request -> plan -> Planned -> stage -> Ready -> replace -> Restored
//! ```
//!
//! Planning changes nothing, and staging only fills new volumes. Between the steps the caller shows the [`Summary`],
//! asks, and learns what an interruption would leave.

pub(crate) mod doubts;
pub(crate) mod source;
pub(crate) mod volumes;

mod check;
mod directories;
mod execute;
mod images;
mod naming;
mod room;
mod standby;
mod summary;

use std::path::{Path, PathBuf};

use skein_backup_policy::past::Moment;
use skein_backup_policy::restore::{self as policy, Brief, Objects, Plan, Target};
use skein_host::pod_fencer::volumes_socket;
use skein_object::{Key, Kind, kinds};
use skein_pki::node_dir;

use crate::cluster::{Cluster, Via, local_client};
use crate::generation::SavedGeneration;
use crate::report::{Notice, Reporter};
use crate::repository::{Choice, Opened};
use directories::Directories;
use images::Images;
use source::{Lineage, Source};

pub use execute::Ready;
pub use naming::{is_app, parse_name};
pub use summary::{Change, Effect, Summary};

/// The kinds that a survey omits, and through which another app may use an object.
static OTHER_USERS: [&Kind; 5] =
    [&kinds::CRON_JOB, &kinds::JOB, &kinds::REPLICATION_CONTROLLER, &kinds::SERVICE_ACCOUNT, &kinds::INGRESS];

/// What to restore, from where, and where to.
#[derive(Clone, Debug)]
pub struct Request {
    /// The app or the object, as the user names it.
    pub object: String,
    /// Its namespace in the backup.
    pub namespace: Option<String>,
    /// The backup.
    pub backup: Backup,
    /// The name of a copy.
    pub rename: Option<String>,
    /// The namespace of a copy.
    pub to_namespace: Option<String>,
    /// The node for the volumes.
    pub to_node: Option<String>,
    /// Whether to go on without the data that the backup lacks.
    pub allows_missing_data: bool,
}

/// The backup to read.
#[derive(Clone, Debug)]
pub enum Backup {
    /// A backup file or directory.
    Path {
        /// Its path or URL.
        path: PathBuf,
        /// The file with the key to its Secrets.
        key: Option<PathBuf>,
    },
    /// A generation of a repository.
    Repository {
        /// The repository.
        choice: Choice,
        /// The start of its ID. The default is the newest that has the object and its data.
        generation: Option<String>,
        /// The time after which no generation counts.
        at: Option<Moment>,
    },
}

/// A restore that the server would accept. It keeps its generation from being pruned.
pub struct Planned {
    request: policy::Request,
    plan: Plan,
    source: Source,
    live: Objects,
    cluster: Cluster,
    nodes: Directories,
    reporter: Reporter,
    /// Last, because `source` reads from its mount.
    _opened: Option<Opened>,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The app or the object in the backup, as a sentence names it.
    pub object: String,
    /// The object in the cluster, if it is a copy.
    pub copy: Option<Key>,
    /// The claims that have got data. Only a synchronous replica may have it yet.
    pub claims: Vec<Key>,
}

/// Plans a restore on the node of the data directory `dir`. Changes nothing.
///
/// # Errors
/// Fails if the backup lacks the object or its data, or if the server would refuse a step.
pub fn plan(dir: &Path, request: &Request, reporter: &Reporter) -> anyhow::Result<Planned> {
    let name = parse_name(&request.object, request.namespace.as_deref())?;
    let cluster = Cluster::new(local_client(dir)?)?;
    let mut opened = None;
    let (mut source, resolved) = match &request.backup {
        Backup::Path { path, key } => {
            let resolved = request.resolved(naming::in_path(&name, path, key.as_deref(), reporter)?)?;
            (Source::of_path(path, key.as_deref(), &resolved, reporter)?, resolved)
        }
        Backup::Repository { choice, generation, at } => {
            let repository = &opened.insert(choice.open(Via::Node(dir), reporter)?).repository;
            let id = generation.as_deref();
            let lineage = Lineage::of(dir, &cluster)?;
            let at = at.as_ref();
            let resolved = request.resolved(naming::in_repository(&name, repository, id, at, &lineage, reporter)?)?;
            (Source::of_repository(repository, id, at, &lineage, &resolved, reporter)?, resolved)
        }
    };
    name.check_alone(resolved.app.as_ref(), &source.objects)?;
    let live = cluster.survey(&resolved.to, &source.selection.items)?;
    if resolved.app.is_some() {
        let mut present = cluster.list(&OTHER_USERS, &resolved.to)?;
        present.extend(live.clone());
        policy::spare_present(&resolved, &present, &mut source.selection, &mut source.directories);
    }
    let nodes = Directories(volumes_socket(dir));
    let mut plan = source.plan(&resolved, &live, &node_dir::identity(dir)?.name, &nodes)?;
    source.images = Images::plan((dir, &cluster), &resolved, &source, &live, &mut plan)?;
    check::check(&cluster, &mut plan, &live)?;
    policy::check_quotas(&plan, &resolved.to, &live)?;
    standby::plan(dir, &mut plan, &source, &live);
    Ok(Planned { request: resolved, plan, source, live, cluster, nodes, reporter: reporter.clone(), _opened: opened })
}

/// Opens the generation `id` for a new cluster, or else that with the newest data up to `until`.
pub fn generation(
    opened: &Opened,
    id: Option<&str>,
    until: Option<&Moment>,
    reporter: &Reporter,
) -> anyhow::Result<SavedGeneration> {
    let (reader, listed) = opened.repository.reader_and_generations()?;
    let candidates = source::candidates(listed.clone(), id, until, None)?;
    let saved = SavedGeneration { reader, generation: candidates[0].clone() };
    source::report_taken(&saved.generation, until, reporter);
    // The restore itself reports a table of contents that cannot be read.
    let contents = saved.contents().unwrap_or_default();
    let passed_over = doubts::passed_over(&saved.generation, &candidates, &|_| true);
    for doubt in passed_over.into_iter().chain(doubts::of_chosen(&saved.generation, &contents, &listed, &|_| true)) {
        reporter.notice(Notice::GenerationInDoubt(doubt));
    }
    Ok(saved)
}

impl Request {
    fn resolved(&self, target: Target) -> anyhow::Result<policy::Request> {
        let request = policy::Request::of(target, self.rename.as_deref(), self.to_namespace.as_deref())?;
        Ok(policy::Request { node: self.to_node.clone(), allows_missing_data: self.allows_missing_data, ..request })
    }
}

impl Planned {
    /// Returns all that the user has to know before it is carried out. Asks the nodes whether they have the room.
    pub fn summary(&self) -> Summary {
        let Self { request, plan, source, live, nodes, .. } = self;
        Summary {
            backup: source.name.clone(),
            generation: source.generation().map(|saved| saved.generation.id.clone()),
            namespace: request.to.clone(),
            changes: summary::changes(plan, &source.images.lines(), &source.selection.left_out),
            losses: plan.losses(live, source.time),
            risks: plan.warnings.clone(),
            remarks: [source.warnings(), plan.remarks.clone()].concat(),
            caveat: plan.caveat(),
            outline: Brief { time: source.time, ..plan.brief(&request.to, live) },
            purged: room::losses(&nodes.0, plan, source, live),
        }
    }
}
