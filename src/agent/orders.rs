//! The socket by which commands on this machine have the leader asked for something. Only root opens it, and it takes no
//! certificate: that may be the very one that is revoked, and a worker has none.

use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use tokio::net::{UnixListener, UnixStream};

use crate::beneath::unless_gone;
use crate::handle::{Call, Calls, Handle};
use crate::node::Order;
use crate::time::Wall;
use crate::trust::credential::Entry;
use crate::trust::{Credential, Declined, Roll};

use super::authority::Keyholder;
use super::upgrade::Upgrader;
use super::{clock, warden, wire};

/// For how long an order is given again that is declined for now; five times as long at the slow pace.
const PATIENCE: Duration = Duration::from_secs(6);
const AGAIN: Duration = Duration::from_millis(200);

/// What a command wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Wish {
    /// Take a member out.
    Remove {
        /// Its name; none for this one.
        node: Option<String>,
        /// Whether it may be in wrong hands.
        lost: bool,
    },
    /// Revoke a certificate by its serial number.
    Revoke(String),
    /// Revoke those of a user.
    Bar(String),
    /// Replace the authority, with this overlap.
    Rotate(Duration),
    /// Make a new key for Secrets.
    Turn,
    /// Set whether the pace is slow, or only tell.
    Pace(Option<bool>),
    /// Tell of certificates and keys.
    List,
    /// Name all members, a line each, this one last.
    Members,
    /// Make this connection one to a member, for a step of its upgrade.
    Upgrade(String),
}

/// The agent has ended before it answered.
#[derive(Debug, thiserror::Error)]
#[error("the agent has ended without an answer")]
pub struct Unanswered;

fn socket(folder: &Path) -> PathBuf {
    warden::folder_of(folder).join("orders.sock")
}

/// Tells the agent of a data folder, and returns its answer.
///
/// # Errors
/// One sentence: it does not run, or why that is not done.
pub fn ask(folder: &Path, wish: &Wish) -> anyhow::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(tell(folder, wish))?.0)
}

/// The same, and returns the connection too.
///
/// # Errors
/// As [`ask`].
pub async fn tell(folder: &Path, wish: &Wish) -> anyhow::Result<(String, UnixStream)> {
    let nobody = || format!("no agent runs with the data folder {}, or you are not root", folder.display());
    let mut stream = UnixStream::connect(socket(folder)).await.with_context(nobody)?;
    wire::write(&mut stream, wish).await?;
    let answer: Result<String, String> = wire::read(&mut stream).await.context(Unanswered)?;
    Ok((answer.map_err(|why| anyhow!(why))?, stream))
}

/// Serves commands for ever.
pub(super) async fn serve(
    folder: PathBuf,
    node: String,
    handle: Handle,
    keyholder: Keyholder,
    calls: Arc<dyn Calls>,
    upgrader: Arc<Upgrader>,
) {
    let listener = match listen(&socket(&folder)) {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!(%error, "members cannot be removed from here, nor certificates revoked"),
    };
    let commands = futures_util::stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let serve = async |accepted: io::Result<(UnixStream, _)>| {
        let Ok((mut stream, _)) = accepted else { return tokio::time::sleep(AGAIN).await };
        let done = async {
            let wish = wire::read(&mut stream).await?;
            let Wish::Upgrade(member) = &wish else {
                return wire::write(&mut stream, &grant(&wish, &node, &handle, &keyholder).await).await;
            };
            let far = if *member == node { Ok(None) } else { calls.call(member, Call::Upgrade).await.map(Some) };
            wire::write(&mut stream, &far.as_ref().map(|_| "").map_err(ToString::to_string)).await?;
            match far? {
                Some(mut far) => tokio::io::copy_bidirectional(&mut stream, &mut far).await.map(drop),
                None => upgrader.serve(&mut stream).await,
            }
        };
        done.await.ok();
    };
    commands.for_each_concurrent(4, serve).await;
}

fn listen(socket: &Path) -> io::Result<UnixListener> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(socket.parent().unwrap_or(socket))?;
    unless_gone(std::fs::remove_file(socket))?;
    let listener = UnixListener::bind(socket)?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600)).map(|()| listener)
}

async fn grant(wish: &Wish, own: &str, handle: &Handle, keyholder: &Keyholder) -> Result<String, String> {
    let end = Instant::now() + if handle.roll().slow { 5 * PATIENCE } else { PATIENCE };
    let succession = || keyholder.succession().map_err(|error| error.to_string());
    loop {
        let order = match wish.clone() {
            Wish::List => return Ok(list(&handle.roll(), clock::now().wall)),
            Wish::Members | Wish::Upgrade(_) => {
                let mut names: Vec<_> =
                    handle.roll().members.iter().map(|member| (member.name == own, member.name.clone())).collect();
                names.sort();
                return Ok(names.into_iter().map(|(_, name)| name + "\n").collect());
            }
            Wish::Pace(None) => {
                return Ok(format!("the cluster's pace is {}", if handle.roll().slow { "slow" } else { "quick" }));
            }
            Wish::Pace(Some(slow)) => Order::Pace { slow },
            Wish::Remove { node: Some(node), lost: true } if node == own => {
                return Err(format!("node {node} is this machine: if it is lost, say so on another"));
            }
            Wish::Remove { node, lost } => {
                Order::Remove { node: node.unwrap_or(own.into()), lost: lost.then(succession).transpose()? }
            }
            Wish::Revoke(serial) => Order::Revoke(serial),
            Wish::Bar(user) => Order::Bar(user),
            Wish::Rotate(overlap) => Order::Succeed { succession: succession()?, overlap },
            Wish::Turn => Order::Turn,
        };
        let done = handle.order(order).await;
        // Who leaves is cut off before the leader's answer.
        let leaves = matches!(wish, Wish::Remove { node, .. } if node.as_ref().is_none_or(|node| node == own));
        if done.is_err() && leaves && keyholder.is_removed() {
            return Ok(format!("node {own} is removed"));
        }
        match done {
            Err(Declined { passing: true, .. }) if Instant::now() < end => tokio::time::sleep(AGAIN).await,
            done => return done.map_err(|declined| declined.reason),
        }
    }
}

/// Users choose their names, so those are quoted where they are not plain.
fn list(roll: &Roll, now: Wall) -> String {
    let mut rows = vec![["SERIAL", "USER", "FROM", "USED", "HOLDS UNTIL"].map(String::from)];
    let made = roll.authorities().and_then(|all| Credential::of_pem(&all.current)).map(|authority| authority.issued);
    for entry in roll.credentials.0.values() {
        let Entry::Seen { credential, used, .. } = entry else { continue };
        let from = credential.node.and_then(|node| roll.members.ever(&node)).map_or("-", |member| &member.name);
        let former = made.filter(|made| credential.issued < *made);
        let overlap = || roll.authorities().and_then(|all| all.former.first()).map_or(Wall(0), |(_, until)| *until);
        let until = match roll.until(credential).map(|until| former.map_or(until, |_| until.min(overlap()))) {
            Some(until) if now <= until => until.to_string(),
            Some(_) => "ended".into(),
            None => "revoked".into(),
        };
        let (serial, day) = (credential.serial.chars().take(12).collect(), used.to_string().chars().take(10).collect());
        rows.push([serial, credential.user.escape_debug().to_string(), from.into(), day, until]);
    }
    let widths: Vec<_> =
        (0..5).map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or_default()).collect();
    let line = |row: &[String; 5]| {
        row.iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}   "))
            .collect::<String>()
            .trim_end()
            .to_owned()
    };
    let keys = match &roll.summary.seals[..] {
        [] => "Secrets are not sealed yet: that takes feature level 7".into(),
        [one] if roll.summary.current.is_some() => {
            format!("Secrets are sealed with key {one} of {}", roll.summary.since)
        }
        _ => "The key of Secrets is turning: that waits for every member that is no worker".into(),
    };
    rows.iter().map(line).chain([String::new(), keys]).collect::<Vec<_>>().join("\n")
}
