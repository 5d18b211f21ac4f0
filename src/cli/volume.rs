//! `agent volume`: its commands, and the promotion of a replica to replace a volume whose node is lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use skein_agent::admin::request::Request;
use skein_app::kept::names;
use skein_app::loss::{Loss, Operation};
use skein_app::{at_stake, volume_name_of};
use skein_backup_engine::cluster::{LocalVolume, local_volumes};
use skein_base::features::Feature;
use skein_client::{self as client, Client};
use skein_host::pod_fencer::volumes_socket;
use skein_insight::naming::Part;
use skein_object::keys;
use skein_object::keys::PROMOTE;
use skein_object::typed::{self, Metadata, Object};
use skein_pki::node_dir;
use skein_state::storage::requests::Promotion;
use skein_state::storage::{damage, replicas, text};
use skein_volume_manager::synchronous;

use super::agent::Agent;
use super::connection::ConnectionArgs;
use super::trash::{Choices, Nodes, Scope};
use super::{naming, prompt};

#[derive(clap::Subcommand)]
pub enum Command {
    /// List the volumes, replicas, checkpoints, kept data and deleted volumes on all nodes
    #[command(alias = "list")]
    Ls {
        /// List only this app's namespace, even if it is deleted
        app: Option<String>,
        #[command(flatten)]
        scope: Scope,
        /// List what is deleted or set aside, by app and with handles, including replaced host paths
        #[arg(long)]
        kept: bool,
        /// The output format [default: a table]
        #[arg(short, long, value_parser = ["json"])]
        output: Option<String>,
    },
    /// Sum the disk use of volumes, replicas, checkpoints and kept data, by app and by machine
    ///
    /// Folders, images and the containers' own files are not counted. A sum with an unknown part reads "at least".
    Df {
        /// Count only this app's namespace, even if it is deleted
        app: Option<String>,
        #[command(flatten)]
        scope: Scope,
        /// The output format [default: tables]
        #[arg(short, long, value_parser = ["json"])]
        output: Option<String>,
    },
    /// Bring back an app's deleted volumes, one volume, or data that was set aside
    ///
    /// An APP gets all volumes of its last deletion. Volumes that are in the way are set aside, and their pods restart.
    Undelete {
        /// APP, APP/VOLUME, the deleted claim, or a HANDLE or NAME from `agent volume ls [--kept]`
        #[arg(value_parser = data_name)]
        name: String,
        #[command(flatten)]
        scope: Scope,
        #[command(flatten)]
        choices: Choices,
    },
    /// Stop `agent why` from reporting kept data, and leave the data where it is
    Acknowledge {
        /// HANDLEs or NAMEs of kept data from `agent volume ls [--kept]`, or their paths
        #[arg(required = true, value_parser = data_name)]
        names: Vec<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Delete volumes that no service uses, such as external ones and those that stand for a folder
    Rm {
        /// The volumes as APP/VOLUME, or their PersistentVolumeClaims
        #[arg(required_unless_present = "selector", value_name = "VOLUME")]
        names: Vec<String>,
        /// Delete the claims with this label instead, such as the copies of an interrupted restore
        #[arg(short = 'l', long, value_name = "KEY=VALUE", requires = "namespace", conflicts_with = "names")]
        selector: Option<String>,
        /// The claims' namespace [default: the context's]
        #[arg(short, long)]
        namespace: Option<String>,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Erase deleted volumes or kept data permanently
    Purge {
        /// Deleted volumes as APP/VOLUME, their claims, or HANDLEs or NAMEs from `agent volume ls [--kept]`
        #[arg(required_unless_present = "all", value_parser = data_name)]
        names: Vec<String>,
        /// Erase all deleted volumes, but no kept data
        #[arg(long, conflicts_with = "names")]
        all: bool,
        #[command(flatten)]
        scope: Scope,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Promote a replica of a volume whose node is lost
    ///
    /// Data written since the replica's last sync is lost. If the node comes back, its data is set aside on that node.
    /// A synchronous replica that is in sync loses nothing, and takes over without this command.
    Promote {
        /// The volume as APP/VOLUME, or its PersistentVolumeClaim
        claim: String,
        /// The claim's namespace [default: the context's]
        #[arg(short, long)]
        namespace: Option<String>,
        /// The node whose replica to promote [default: the one with the newest replica]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// Promote it even if its pods cannot follow, when their node or its disk is gone for good
        #[arg(long)]
        force: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Let a synchronous volume on this node go on without its replica, while no quorum can record that
    ///
    /// If the other nodes have a quorum, they may promote the replica. This node's later writes are then set aside.
    GoAlone {
        /// The volume as APP/VOLUME, or its PersistentVolumeClaim
        claim: String,
        /// The claim's namespace [default: the context's]
        #[arg(short, long)]
        namespace: Option<String>,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Repair the damaged file system of a synchronous volume on this node
    ///
    /// Makes all the repairs of `e2fsck -y`, which may drop files. Nothing changes unless a rehearsal ends in a clean
    /// mount. The damaged volume is set aside first, and the replica is overwritten afterwards.
    Repair {
        /// The volume as APP/VOLUME, or its PersistentVolumeClaim
        claim: String,
        /// The claim's namespace [default: the context's]
        #[arg(short, long)]
        namespace: Option<String>,
        /// Keep no copy of the damaged volume, as on a disk without room for one
        #[arg(long)]
        no_copy: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

/// Runs a command.
pub(super) fn run(command: Command, connection: &ConnectionArgs, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let agent = || connection.agent(settings_file.clone());
    match command {
        Command::Ls { app, scope, kept, output } => {
            Nodes::open(agent()?, scope)?.of_app(app.as_deref())?.list(kept, output.is_some())
        }
        Command::Df { app, scope, output } => {
            Nodes::open(agent()?, scope)?.of_app(app.as_deref())?.df(app.as_deref(), output.is_some())
        }
        Command::Undelete { name, scope, choices } => Nodes::open(agent()?, scope)?.undelete(&name, &choices),
        Command::Acknowledge { names, scope } => Nodes::open(agent()?, scope)?.acknowledge(&names),
        Command::Purge { names, scope, yes, .. } => Nodes::open(agent()?, scope)?.purge(&names, yes),
        Command::Rm { names, selector, namespace, yes } => {
            let agent = agent()?;
            let mut claims = match selector.as_deref().zip(namespace.as_deref()) {
                Some((label, namespace)) => super::trash::rm::labelled(&agent.client()?, namespace, label)?,
                None => Vec::new(),
            };
            for name in &names {
                let named = naming::resolve(&agent.client()?, name, namespace.as_deref(), Part::Volume)?;
                ensure!(named.app.is_none(), "{name:?} is an app: name its volume as {name}/VOLUME");
                claims.push(find_claim(&agent, name, namespace.as_deref(), false)?);
            }
            super::trash::rm::run(&agent.client()?, &claims, yes)
        }
        Command::Promote { claim, namespace, to, force, yes } => {
            let agent = agent()?;
            let (namespace, claim) = find_claim(&agent, &claim, namespace.as_deref(), true)?;
            promote(&agent, &namespace, &claim, Promotion { node: to.as_deref(), ignores_pins: force }, yes)
        }
        Command::GoAlone { claim, namespace, yes } => {
            let dir = connection.node_dir(settings_file)?;
            let (namespace, claim) = find_claim(&Agent::Local(dir.clone()), &claim, namespace.as_deref(), false)?;
            go_alone(&dir, &format!("{namespace}/{claim}"), yes)
        }
        Command::Repair { claim, namespace, no_copy, yes } => {
            let dir = connection.node_dir(settings_file)?;
            let (namespace, claim) = find_claim(&Agent::Local(dir.clone()), &claim, namespace.as_deref(), false)?;
            repair(&dir, &namespace, &claim, !no_copy, yes)
        }
    }
}

/// Returns the namespace and the name of the claim that `text` means.
fn find_claim(agent: &Agent, text: &str, namespace: Option<&str>, promotes: bool) -> anyhow::Result<(String, String)> {
    let client = agent.client()?;
    let named = naming::resolve(&client, text, namespace, Part::Volume)?;
    if let Some(app) = named.app.as_ref().filter(|_| named.objects.len() > 1) {
        let all = format!(", or promote all with `agent failover {}`", app.arguments());
        bail!("app {text:?} has several volumes: write {text}/VOLUME{}", if promotes { all.as_str() } else { "" });
    }
    let namespace = namespace.or(client.namespace.as_deref()).unwrap_or("default");
    Ok(match naming::single(text, &named)? {
        Some(claim) => (claim.namespace.clone(), claim.name.clone()),
        None => (namespace.into(), text.strip_prefix("pvc/").unwrap_or(text).into()),
    })
}

fn go_alone(dir: &Path, claim: &str, yes: bool) -> anyhow::Result<()> {
    let client = Client::of(&node_dir::kubeconfig(dir)?)?;
    let volumes =
        Vec::from_iter(client::wait(local_volumes(&client))?.into_iter().filter(|volume| volume.claim == claim));
    ensure!(!volumes.is_empty(), "claim {claim} has no local volume");
    let loss = Loss::permanent(format!("all further writes to claim {claim}, if the other nodes promote its replica")).note(
        "They are on this machine alone until the replica is back. After a promotion the app continues there without \
         them, and they are set aside here.",
    );
    prompt::consent(Operation::GoAlone, &[loss], yes)?;
    // A released volume keeps the name of its claim.
    let mut outcome = Err(anyhow::anyhow!("claim {claim} has no local volume"));
    for LocalVolume { name, primary, .. } in &volumes {
        let failed = || format!("failed to let the volume of claim {claim}, on node {primary}, go on alone");
        outcome = outcome.or_else(|_| synchronous::go_alone(&volumes_socket(dir), name).with_context(failed));
    }
    outcome?;
    println!("the volume of claim {claim} goes on without its replica");
    Ok(())
}

fn repair(dir: &Path, namespace: &str, name: &str, keeps_copy: bool, yes: bool) -> anyhow::Result<()> {
    let client = Client::of(&node_dir::kubeconfig(dir)?)?;
    let missing = || format!("there is no volume {name:?} in namespace {namespace:?}: see `agent volume ls`");
    let claim = client::wait(client.find(&claim_path(namespace, name)))?.with_context(missing)?;
    let damage = Object::of(&claim).condition(damage::DAMAGED);
    ensure!(
        damage.is_some_and(|it| it.reason() == damage::Cause::FileSystem.reason()),
        "claim {namespace}/{name} reports no error of its file system, so there is nothing to repair"
    );
    let files = format!("the files of claim {namespace}/{name} that e2fsck cannot save");
    let mut losses = vec![match keeps_copy {
        true => Loss::reversible(files, "`agent volume undelete`, since the damaged volume is set aside first"),
        false => Loss::permanent(files),
    }];
    for replica in replicas::from_json(&claim).iter().filter(|it| it.has_data()) {
        let loss = Loss::permanent(format!("the replica on node {}, which may be undamaged", replica.node));
        losses.push(loss.note("It gets the repaired data. To go on from it instead, run `agent volume promote`."));
    }
    prompt::consent(Operation::Repair, &losses, yes)?;
    let volume = typed::Claim::of(&claim).spec().volume_name();
    let done = synchronous::repair(&volumes_socket(dir), volume, keeps_copy);
    println!("{}", done.with_context(|| format!("failed to repair claim {namespace}/{name}"))?);
    Ok(())
}

fn claim_path(namespace: &str, name: &str) -> String {
    let [namespace, name] = [namespace, name].map(|part| utf8_percent_encode(part, NON_ALPHANUMERIC));
    format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")
}

/// Reads a NAME. Messages give kept data as an absolute path, which is its name or ends with it.
fn data_name(text: &str) -> Result<String, String> {
    match text.trim_end_matches('/').rsplit('/').collect::<Vec<_>>()[..] {
        _ if !text.starts_with('/') => Ok(text.to_owned()),
        [name, ..] if names::is_replaced(name) || names::read_replaced_objects(name).is_some() => {
            Ok(text.trim_end_matches('/').to_owned())
        }
        [directory, volume, _, ..] if directory.starts_with("kept-") => Ok(format!("{volume}/{directory}")),
        _ => Err("the path of kept data ends with VOLUME/kept-SUFFIX or NAME.replaced-TIME".into()),
    }
}

/// Requests the promotion by annotating the claim, and waits for the outcome.
fn promote(agent: &Agent, namespace: &str, name: &str, request: Promotion<'_>, yes: bool) -> anyhow::Result<()> {
    let Promotion { node: to, ignores_pins: force } = request;
    let mut losses =
        if force { Vec::new() } else { super::relocate::check_promotion(agent.client()?, namespace, name, to)? };
    let client = agent.client()?;
    let path = claim_path(namespace, name);
    let fetch = || {
        client::wait(async {
            let missing = || format!("there is no volume {name:?} in namespace {namespace:?}: see `agent volume ls`");
            let claim = client.find(&path).await?.with_context(missing)?;
            let volume =
                local_volumes(&client).await?.into_iter().find(|volume| claim["spec"]["volumeName"] == volume.name);
            Ok((claim, volume.with_context(|| format!("claim {namespace}/{name} has no local volume"))?.primary))
        })
    };
    let (mut claim, former) = fetch()?;
    let known = replicas::from_json(&claim);
    let mut chosen = known.iter().filter(|replica| to.is_none_or(|to| to == replica.node));
    if !chosen.clone().any(|replica| replica.as_of.is_some()) {
        if let Some(replica) = chosen.find(|replica| replica.is_synchronous) {
            bail!(
                "the replica of claim {namespace}/{name} on node {} has not caught up, so it is unusable",
                replica.node
            );
        }
        bail!(
            "claim {namespace}/{name} has no replica on {}",
            to.map_or("any node".into(), |to| format!("node {to:?}"))
        );
    }
    if losses.is_empty() {
        // The server has not said which replica the leader will choose, so the oldest bounds the loss.
        let oldest = chosen.filter_map(|replica| replica.as_of).min();
        losses.push(at_stake::promotion(namespace, &volume_name_of(Metadata::of_object(&claim)), &former, oldest));
    }
    prompt::consent(Operation::Promote, &losses, yes)?;
    loop {
        claim["metadata"]["annotations"][keys::PROMOTE] = request.to_string().into();
        if client::wait_for_write(client.put(&path, &claim))? {
            break;
        }
        let primary;
        (claim, primary) = fetch()?;
        ensure!(primary == former, "nothing was changed: the volume has moved to node {primary} meanwhile");
    }
    if force && agent.level().is_ok_and(|level| !Feature::Relocation.is_enabled(level)) {
        eprintln!(
            "warning: a leader that is not upgraded yet ignores --force, but promotes in any case after: kubectl \
             annotate --overwrite -n {namespace} pvc {name} {PROMOTE}=true"
        );
    }
    for _ in 0..150 {
        std::thread::sleep(Duration::from_millis(200));
        let (claim, primary) = fetch()?;
        if let Some(replica) = known.iter().find(|replica| replica.node == primary && primary != former)
            && let Some(synced_at) = replica.as_of
        {
            let volume = text(&claim["spec"]["volumeName"]).to_owned();
            if let Err(error) = agent.ask::<String>(Request::AwaitFence { node: former, volume }) {
                eprintln!("warning: {error:#}. If the pod still runs, clients that reach it write to the old volume");
            }
            // Only the quorum knows whether that report was still true.
            let state = match replica.is_synchronous && replica.is_healthy {
                true => "whose replica was last reported as in sync".into(),
                false => format!("as it was at {synced_at}"),
            };
            println!("the volume of {namespace}/{name} is on node {primary} now, {state}");
            return Ok(());
        }
        if claim["metadata"]["annotations"][keys::PROMOTE].is_null() {
            bail!(
                "the volume of {namespace}/{name} is on node {primary}, which is still reachable: drain that node to \
                 move it"
            );
        }
    }
    bail!(
        "the promotion is pending, waiting for a leader or for a node with a replica: kubectl describe -n \
         {namespace} pvc {name}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_data_can_be_named_by_its_path() {
        for text in ["pvc-a/kept-update-7", "/data/volumes/pvc-a/kept-update-7", "/data/volumes/pvc-a/kept-update-7/"] {
            assert_eq!(data_name(text).as_deref(), Ok("pvc-a/kept-update-7"));
        }
        assert!(data_name("/data/volumes/pvc-a/data-1").is_err());
    }
}
