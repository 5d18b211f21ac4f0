//! Watches the Docker daemon: connects, lists containers, reports events, and reconnects when the connection ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use bollard::models::{EventMessage, SystemInfo, SystemInfoCgroupDriverEnum};
use futures_util::StreamExt;
use tokio::time::{MissedTickBehavior, interval_at};

use skein_kubelet::action::{ContainerState, ListedPod, Observation, PodEvent, PodRef, RuntimeInfo, labels};

use super::client::Client;
use super::error::Error;
use super::listing::{Phase, Phases, pod_from};
use super::{Engine, body, daemon, lock, quirks};

/// The events that affect a listing. Exec and health check events would be a flood. The last two are Podman's names.
const ACTIONS: [&str; 6] = ["create", "start", "die", "destroy", "died", "remove"];
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_secs(1);
/// Seconds between pings. A hung daemon keeps its event stream open, so only a ping detects it.
const PING_INTERVAL_SECS: u64 = 5;
/// Seconds between comparisons of a listing with the state derived from events.
const RESYNC_INTERVAL_SECS: u64 = 30;

/// Watches the daemon until the shutdown token is cancelled.
pub async fn run(engine: &Arc<Engine>) {
    let shutdown = engine.shutdown.clone();
    shutdown.run_until_cancelled(watch_forever(engine)).await;
}

async fn watch_forever(engine: &Engine) {
    let mut wait = MIN_BACKOFF;
    let mut outage = Outage::default();
    loop {
        let started = Instant::now();
        let mut session =
            Session { engine, outage: &mut outage, seen: Phases::new(), info: RuntimeInfo::default(), listed: false };
        let error = match session.run().await {
            Ok(()) => stream_closed(engine),
            Err(error) => error,
        };
        let message = error.to_string();
        *lock(&engine.client) = Err(message.clone());
        engine.network_ready.store(false, Ordering::Relaxed);
        if started.elapsed() > MAX_BACKOFF {
            wait = MIN_BACKOFF;
        }
        // Reconnect once after a broken connection before reporting `Down`.
        let broke = session.listed && !matches!(error, Error::Timeout { .. });
        if !broke && outage.mark_down(&message) {
            engine.reporter.send(Observation::Down { message }).await;
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(MAX_BACKOFF);
    }
}

/// The reported state of a daemon outage.
#[derive(Debug, Default)]
struct Outage {
    /// The last reported cause; `None` while the daemon is up.
    reported: Option<String>,
}

impl Outage {
    /// Records that the daemon is down, and logs it once. Returns whether the outage or its cause is new.
    fn mark_down(&mut self, why: &str) -> bool {
        let before = self.reported.replace(why.to_owned());
        if before.is_none() {
            tracing::warn!("container runtime is down: {why}");
        }
        before.as_deref() != Some(why)
    }

    /// Records that the daemon is up.
    fn mark_up(&mut self, version: &str) {
        if self.reported.take().is_some() {
            tracing::info!("container runtime is up again: {version}");
        }
    }
}

/// Returns the error for an event stream that ended cleanly, which happens when the daemon stops.
fn stream_closed(engine: &Engine) -> Error {
    let socket = engine.config.socket.display().to_string();
    Error::Unreachable { socket, reason: "the connection was closed".into() }
}

/// A single connection to the daemon and its event stream.
struct Session<'a> {
    engine: &'a Engine,
    outage: &'a mut Outage,
    /// Container phases derived from listings and events.
    seen: Phases,
    info: RuntimeInfo,
    listed: bool,
}

impl Session<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        let engine = self.engine;
        // Replay events from before the listing, so that none is missed. Duplicates are harmless.
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let since = format!("{}.{:09}", since.as_secs(), since.subsec_nanos());
        let client = Client::connect(&engine.config.socket).await?;
        let (info, version) = (client.info().await?, client.version().await?);
        engine.systemd.store(info.cgroup_driver == Some(SystemInfoCgroupDriverEnum::SYSTEMD), Ordering::Relaxed);
        if let Some(why) = quirks::incompatibility(&info, &engine.config.dir) {
            return Err(Error::Disconnected(why));
        }
        engine.apparmor.store(quirks::has_security_option(&info, "apparmor"), Ordering::Relaxed);
        engine.selinux.store(quirks::has_security_option(&info, "selinux"), Ordering::Relaxed);
        *lock(&engine.host) = daemon::Host::of(&info, &version);
        engine.slice_weighted.store(false, Ordering::Relaxed);
        if engine.systemd.load(Ordering::Relaxed) {
            super::units::install().await;
        }
        self.info = describe(info, client.is_podman, lock(&engine.host).architecture.clone());
        *lock(&engine.client) = Ok(client.clone());
        if let Err(error) = engine.ensure_network().await {
            tracing::warn!(%error, "failed to set up the pod network");
        }
        self.list(&client).await?;
        engine.images_changed.notify_one();
        let mut events = client.events(&body::node_label(&engine.config.node), &ACTIONS, &since);
        let mut ticks = interval_at(skein_io::poll::tick(TICK).deadline(), TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut age = 0_u64;
        loop {
            tokio::select! {
                event = events.next() => match event {
                    Some(event) => self.on_event(event?).await,
                    None => return Ok(()),
                },
                _ = ticks.tick() => {
                    age += 1;
                    self.on_tick(&client, age).await?;
                }
            }
        }
    }

    async fn on_tick(&mut self, client: &Client, age: u64) -> Result<(), Error> {
        if age.is_multiple_of(PING_INTERVAL_SECS) {
            client.ping().await?;
        }
        if self.engine.needs_relist.swap(false, Ordering::Relaxed) {
            return self.list(client).await;
        }
        if age.is_multiple_of(RESYNC_INTERVAL_SECS) && self.engine.phases(client).await? != self.seen {
            // An event may just be in flight, but a redundant listing is harmless.
            return self.list(client).await;
        }
        Ok(())
    }

    /// Lists all pods and reports them. Worker reports are blocked meanwhile, because they are newer than the listing.
    async fn list(&mut self, client: &Client) -> Result<(), Error> {
        let engine = self.engine;
        let _order = engine.reporter.order.lock().await;
        let known = lock(&engine.inventory).containers();
        // A record is deleted after its pause container has started, so in this order one of the two is seen.
        let deferred = engine.deferred_pods().await?;
        let phases = engine.phases(client).await?;
        let pods = engine.pods(client, deferred, phases.keys().cloned().collect()).await?;
        track_listing(engine, &pods);
        engine.forget_unlisted(&known, &phases.keys().map(String::as_str).collect());
        self.seen = phases;
        self.listed = true;
        self.outage.mark_up(&self.info.version);
        engine.reporter.send(Observation::Listed { pods, info: self.info.clone() }).await;
        Ok(())
    }

    async fn on_event(&mut self, event: EventMessage) {
        let Some((id, attributes)) = event.actor.and_then(|a| Some((a.id?, a.attributes?))) else { return };
        let Some(pod) = pod_from(|name| attributes.get(name).map(String::as_str)) else { return };
        let is_sandbox = attributes.get(labels::TYPE).is_some_and(|t| t == body::SANDBOX);
        match event.action.as_deref() {
            Some("create") => self.on_appeared(&pod, id, Phase::Created),
            Some("start") => self.on_appeared(&pod, id, Phase::Running),
            Some("die") => {
                self.seen.insert(id.clone(), Phase::Exited);
                lock(&self.engine.inventory).mark_exited(pod.uid, &id);
                self.on_died(&pod, &id, is_sandbox).await;
            }
            Some("destroy" | "remove") => {
                self.seen.remove(&id);
                self.engine.forget(pod.uid, &id);
                self.on_vanished(&pod, &id);
            }
            _ => {}
        }
    }

    /// Requests a listing if no worker created the container (a timed-out call did), or if it was restarted externally.
    fn on_appeared(&mut self, pod: &PodRef, id: String, phase: Phase) {
        let (known, is_own_restart) = lock(&self.engine.pods).get_mut(&pod.uid).map_or((false, false), |known| {
            known.ended.remove(&id);
            (known.busy || known.tracked.contains(&id), known.restarted.remove(&id))
        });
        if is_own_restart {
            // The event of its last exit may have come after the worker has inspected it.
            lock(&self.engine.inventory).mark_running(pod.uid, &id);
        }
        let before = self.seen.insert(id, phase);
        if !known || (before == Some(Phase::Exited) && phase == Phase::Running && !is_own_restart) {
            self.engine.needs_relist.store(true, Ordering::Relaxed);
        }
    }

    async fn on_died(&self, pod: &PodRef, id: &str, is_sandbox: bool) {
        let engine = self.engine;
        let should_report = match lock(&engine.pods).get_mut(&pod.uid) {
            None => false,
            Some(known) if known.removing => false,
            Some(known) if known.starting.as_deref() == Some(id) => {
                known.died_early = true;
                false
            }
            Some(known) if is_sandbox => known.sandbox.take_if(|s| s == id).is_some(),
            Some(known) => known.ended.insert(id.to_owned()),
        };
        match (should_report, is_sandbox) {
            (true, true) => engine.report(pod, PodEvent::SandboxDied).await,
            (true, false) => engine.report_exit(pod, id).await,
            (false, _) => {}
        }
    }

    /// Requests a listing if the container was removed externally.
    fn on_vanished(&self, pod: &PodRef, id: &str) {
        let removed_externally = lock(&self.engine.pods).get_mut(&pod.uid).is_some_and(|known| {
            known.ended.remove(id);
            !known.removing && known.tracked.contains(id)
        });
        if removed_externally {
            self.engine.needs_relist.store(true, Ordering::Relaxed);
        }
    }
}

/// Updates the tracked state from a listing. A pod whose worker is busy keeps its sandbox ID.
fn track_listing(engine: &Engine, pods: &[ListedPod]) {
    let mut known = lock(&engine.pods);
    known.retain(|uid, pod| pod.busy || pods.iter().any(|p| p.pod.uid == *uid));
    for listed in pods {
        let pod = known.entry(listed.pod.uid).or_default();
        let sandbox = listed.sandbox.as_ref().map(|s| s.id.clone());
        let ended = listed.containers.iter().filter(|c| matches!(c.state, ContainerState::Exited(_)));
        pod.ended.extend(ended.map(|c| c.id.clone()));
        // The event of a start may have been missed, and the next exit must be reported.
        for running in listed.containers.iter().filter(|c| matches!(c.state, ContainerState::Running { .. })) {
            pod.ended.remove(&running.id);
            pod.restarted.remove(&running.id);
        }
        pod.tracked.extend(listed.containers.iter().map(|c| c.id.clone()).chain(sandbox.clone()));
        if !pod.busy {
            pod.sandbox = sandbox;
        }
    }
}

fn describe(info: SystemInfo, is_podman: bool, architecture: String) -> RuntimeInfo {
    RuntimeInfo {
        version: format!(
            "{}://{}",
            if is_podman { "podman" } else { "docker" },
            info.server_version.unwrap_or_default()
        ),
        os_image: info.operating_system.unwrap_or_default(),
        kernel: info.kernel_version.unwrap_or_default(),
        architecture,
        operating_system: info.os_type.unwrap_or_default(),
        cpus: info.ncpu.and_then(|n| u32::try_from(n).ok()).unwrap_or_default(),
        memory: info.mem_total.and_then(|n| u64::try_from(n).ok()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::sync::Mutex;

    /// Captures log output.
    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_outage_is_logged_once_when_it_begins_and_once_when_it_ends() {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .without_time()
            .with_target(false)
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        let is_new = tracing::subscriber::with_default(subscriber, || {
            let mut outage = Outage::default();
            outage.mark_up("docker://27.1.0");
            let causes = ["cannot reach Docker at /run/d.sock: no answer", "the same", "the same"];
            let is_new = causes.map(|why| outage.mark_down(why));
            outage.mark_up("docker://27.1.0");
            outage.mark_up("docker://27.1.0");
            is_new
        });
        assert_eq!(is_new, [true, true, false], "a new cause is reported but not logged");
        let logged = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
        let lines: Vec<&str> = logged.lines().map(str::trim).collect();
        assert_eq!(
            lines,
            [
                "WARN container runtime is down: cannot reach Docker at /run/d.sock: no answer",
                "INFO container runtime is up again: docker://27.1.0",
            ]
        );
    }
}
