//! The requests of a move or a failover, and the wait for its outcome.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use skein_app::{App, Departure, Outcome, Plan};
use skein_base::time::Wall;
use skein_client::{Blocking, Client};
use skein_insight::apps::{ServiceSummary, State, Summary};
use skein_insight::why::HOST_PATH_EMPTY;
use skein_object::keys;
use skein_object::text::printable;
use skein_object::typed::{Event, Metadata};
use skein_state::storage::items;
use skein_state::storage::requests::Move;

use super::copying::Copying;
use crate::{apps, plans};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which the end of a move may be known here before its last effects are.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The Event about a move that was given up.
#[derive(PartialEq, Eq)]
pub struct Failure {
    at: Option<Wall>,
    message: String,
}

/// A blocking client.
pub struct Session {
    client: Client,
    runtime: Blocking,
}

impl Session {
    pub fn new(client: Client) -> anyhow::Result<Self> {
        Ok(Self { client, runtime: Blocking::new()? })
    }

    pub fn apps(&self, name: Option<&str>, namespace: Option<&str>) -> anyhow::Result<Vec<Summary>> {
        let parameters =
            [("name", name.unwrap_or_default()), ("namespace", namespace.unwrap_or_default()), ("safety", "false")];
        Ok(self.runtime.wait(apps::fetch(&self.client, &parameters))?.apps)
    }

    pub fn has_node(&self, name: &str) -> anyhow::Result<bool> {
        let path = format!("/api/v1/nodes/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        Ok(self.runtime.wait(self.client.find(&path))?.is_some())
    }

    pub fn plan(&self, app: &App, action: &[(&str, &str)]) -> anyhow::Result<Plan> {
        let parameters = [action, &[("name", app.name.as_str()), ("namespace", app.namespace.as_str())]].concat();
        self.runtime.wait(plans::fetch(&self.client, &parameters))
    }

    /// Plans again, since the user may have taken long to answer, and starts that unless it touches other volumes.
    pub fn start(&self, app: &App, action: &[(&str, &str)], confirmed: &Plan) -> anyhow::Result<()> {
        let plan = self.plan(app, action)?;
        let volumes = |plan: &Plan| plan.outcome.clone().unwrap_or_default().volumes;
        let is_confirmed = volumes(&plan).iter().all(|it| volumes(confirmed).contains(it));
        let is_needed = volumes(confirmed).is_empty() || !volumes(&plan).is_empty();
        ensure!(
            is_confirmed && is_needed,
            "the state of {} has changed since the plan: run the command again",
            app.name
        );
        self.runtime.wait_for_write(plans::apply(&self.client, &plan))
    }

    /// Waits until the leader has ended a move, and fails unless everything is on node `to`. `earlier` is the last
    /// failure from before this move.
    pub fn await_move(
        &self,
        app: &App,
        outcome: &Outcome,
        to: &str,
        earlier: Option<&Failure>,
        show_copies: &dyn Fn() -> Option<Copying>,
    ) -> anyhow::Result<()> {
        let mut last = "";
        let mut copying = None;
        while let Some(request) = self.pending_move(app).context("failed to watch the move, which goes on")? {
            let phase = match request.switchover {
                None => "Preparing, which stops nothing. The move goes on if you interrupt this.",
                Some(_) => "Switching over.",
            };
            if std::mem::replace(&mut last, phase) != phase {
                drop(copying.take());
                println!("{phase}");
                copying = request.switchover.is_none().then(show_copies).flatten();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(copying);
        let behind = self.poll(app, SETTLE_TIMEOUT, |summary| {
            let services = summary.services.iter().filter(|it| outcome.services.contains(&it.name) && it.nodes != [to]);
            let volumes = summary.volumes.iter().filter(|it| outcome.volumes.iter().any(|own| own.claim == it.claim));
            let volumes = volumes.filter(|it| it.node.as_deref() != Some(to));
            services.map(|it| it.name.clone()).chain(volumes.map(|it| format!("the volume {}", it.name))).collect()
        })?;
        let Some(behind) = behind else { return Ok(()) };
        let failure = self.last_failure(app).filter(|it| Some(it) != earlier);
        bail!("{}", unfinished_move(to, &behind, failure.as_ref().map(|it| it.message.as_str())))
    }

    /// Waits until the volumes have left their nodes and the services are ready.
    pub fn await_outcome(&self, app: &App, outcome: &Outcome, timeout: Duration) -> anyhow::Result<()> {
        let is_down =
            |it: &ServiceSummary| outcome.services.contains(&it.name) && (it.state == State::Stopped || !it.is_up());
        // No replica brings the data of a host path, so it is no use waiting for that.
        let empty_path = |it: &ServiceSummary| {
            it.missing_data.as_ref().filter(|it| it.cause == HOST_PATH_EMPTY).map(|it| printable(&it.summary))
        };
        let blocked = Cell::new(None);
        let awaited = self.poll(app, timeout, |summary| {
            let services = summary.services.iter().filter(|it| is_down(it) && empty_path(it).is_none());
            let volumes = summary.volumes.iter().filter(|it| outcome.volumes.iter().any(|own| it.awaits(own)));
            blocked.set(summary.services.iter().filter(|it| is_down(it)).find_map(empty_path));
            services.map(|it| it.name.clone()).chain(volumes.map(|it| format!("the volume {}", it.name))).collect()
        })?;
        if let Some(reason) = blocked.take() {
            bail!("{reason} See `agent why {}`", app.arguments());
        }
        let Some(awaited) = awaited else { return Ok(()) };
        bail!("{} still waits for {awaited} after {timeout:?}; see `agent why {}`", app.name, app.arguments())
    }

    /// Returns whether a volume has left its node and is back there, which leaves no pod to fence.
    pub fn has_returned(&self, app: &App, volume: &Departure) -> bool {
        let found = self.apps(Some(&app.name), Some(&app.namespace)).unwrap_or_default();
        let now = found.iter().flat_map(|it| &it.volumes).find(|it| it.claim == volume.claim);
        now.is_some_and(|it| it.node.as_ref() == Some(&volume.from) && !it.awaits(volume))
    }

    /// Waits until the synchronous volumes have their replicas in sync.
    pub fn await_replicas(&self, app: &App, outcome: &Outcome, timeout: Duration) -> anyhow::Result<()> {
        let awaited = self.poll(app, timeout, |summary| {
            let volumes = summary.volumes.iter().filter(|it| outcome.synchronous.contains(&it.claim));
            volumes.filter(|it| it.synchronous.is_none()).map(|it| it.name.clone()).collect()
        })?;
        let Some(awaited) = awaited else { return Ok(()) };
        bail!(
            "{} has moved, but cannot fail over by itself yet: no replica of {awaited} is in sync after {timeout:?}; see \
             `agent why {}`",
            app.name,
            app.arguments()
        )
    }

    /// Polls until `awaited` lists nothing. Returns what it still lists after `timeout`.
    fn poll(
        &self,
        app: &App,
        timeout: Duration,
        awaited: impl Fn(&Summary) -> Vec<String>,
    ) -> anyhow::Result<Option<String>> {
        let start = Instant::now();
        loop {
            let found = self.apps(Some(&app.name), Some(&app.namespace));
            match found.map(|all| Vec::from_iter(all.iter().flat_map(&awaited))) {
                Ok(names) if names.is_empty() => return Ok(None),
                result if start.elapsed() >= timeout => return Ok(Some(printable(&result?.join(", ")))),
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    fn pending_move(&self, app: &App) -> anyhow::Result<Option<Move>> {
        let namespace = self.runtime.wait(self.client.get(&format!("/api/v1/namespaces/{}", app.namespace)))?;
        Ok(Metadata::of_object(&namespace).annotation(keys::MOVE).and_then(|it| serde_json::from_str(it).ok()))
    }

    pub fn last_failure(&self, app: &App) -> Option<Failure> {
        let selector =
            format!("involvedObject.kind=Namespace,involvedObject.name={},reason=MoveGivenUp", app.namespace);
        let list = self
            .runtime
            .wait(self.client.get(&format!("/api/v1/namespaces/default/events?fieldSelector={selector}")))
            .ok()?;
        let last = items(&list["items"]).map(Event::of).max_by_key(|it| it.last_timestamp())?;
        Some(Failure { at: last.last_timestamp(), message: printable(last.message()) })
    }
}

/// Describes a move that was cancelled or given up. `behind` lists what is not on the node `to`.
fn unfinished_move(to: &str, behind: &str, failure: Option<&str>) -> String {
    let cause = failure.map(|it| format!(". {it}")).unwrap_or_default();
    format!("the move to {to} has stopped before it was complete. Not moved: {behind}{cause}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_move_says_what_has_not_moved() {
        assert_eq!(
            unfinished_move("n3", "db, the volume data", None),
            "the move to n3 has stopped before it was complete. Not moved: db, the volume data"
        );
    }
}
