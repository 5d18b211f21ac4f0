//! External faults for the fake runtime: agent crashes, daemon outages, and killed or removed containers.

use skein_base::ids::Uid;
use skein_base::time::Now;

use crate::action::PodEvent;

use super::knobs::occurs;
use super::{FakeRuntime, Scheduled, daemon};

impl FakeRuntime {
    /// Simulates an agent crash. Each in-flight step still takes effect with a probability of 50%. Containers keep
    /// running, but nothing is reported.
    pub fn kill_agent(&mut self, now: Now) {
        self.now = now;
        self.count_fault("agent crash");
        for queue in std::mem::take(&mut self.queues).into_values() {
            let Some((pod, step)) = queue.steps.into_iter().next() else { continue };
            if self.up && !queue.hanging && occurs(&mut self.rng, 500) {
                self.execute(&pod, step);
            }
        }
        self.ready.clear();
        self.due.retain(|_, due| !due.dies_with_agent());
        self.agent_alive = false;
    }

    /// Starts a new agent, after killing the old one if needed. The new agent receives a listing.
    pub fn restart_agent(&mut self, now: Now) {
        if self.agent_alive {
            self.kill_agent(now);
        }
        self.now = now;
        self.agent_alive = true;
        let due = if self.up { Scheduled::List } else { Scheduled::Down };
        let at = self.after_latency(self.knobs.quick);
        self.schedule_at(at, due);
    }

    /// Stops the daemon. Containers keep running with `live_restore`, and are killed otherwise.
    pub fn stop_daemon(&mut self, now: Now, live_restore: bool) {
        self.now = now;
        self.up = false;
        self.count_fault("daemon down");
        if !live_restore {
            self.kill_all();
        }
        let at = self.after_latency(self.knobs.quick);
        self.schedule_at(at, Scheduled::Down);
    }

    /// Brings the daemon back.
    pub fn start_daemon(&mut self, now: Now) {
        self.now = now;
        self.up = true;
        let at = self.after_latency(self.knobs.quick);
        self.schedule_at(at, Scheduled::List);
    }

    /// Kills a container or sandbox with SIGKILL, bypassing the runtime.
    pub fn kill(&mut self, now: Now, id: &str) {
        self.now = now;
        let sandbox = |p: &daemon::Pod| p.sandbox.as_ref().is_some_and(|s| s.id == id);
        match self.daemon.pods.values().find(|p| sandbox(p)).map(|p| p.pod.uid) {
            Some(pod) => self.kill_sandbox(pod, id),
            None => self.exit_container(id, 137, ""),
        }
    }

    /// Kills a pod's containers and its sandbox.
    pub fn kill_pod(&mut self, now: Now, uid: Uid) {
        let Some(pod) = self.daemon.pods.get(&uid) else { return };
        let running = pod.containers.iter().filter(|c| c.is_running()).map(|c| c.listed.id.clone());
        let sandbox = pod.sandbox.iter().map(|sandbox| sandbox.id.clone());
        for id in running.chain(sandbox).collect::<Vec<_>>() {
            self.kill(now, &id);
        }
    }

    /// Returns the pods that have a running container.
    pub fn running(&self) -> impl Iterator<Item = Uid> + '_ {
        let runs = |pod: &&daemon::Pod| pod.containers.iter().any(daemon::Container::is_running);
        self.daemon.pods.values().filter(runs).map(|pod| pod.pod.uid)
    }

    /// Removes a container, bypassing the runtime. A listing follows.
    pub fn vanish(&mut self, now: Now, id: &str) {
        self.now = now;
        self.vanish_container(id);
    }

    pub(super) fn exit_container(&mut self, id: &str, code: i32, message: &str) {
        if let Some((pod, name, exit)) = self.daemon.exit(id, code, message, self.now.wall) {
            self.report_unsolicited(pod, PodEvent::ContainerExited { name, id: id.to_owned(), exit });
        }
    }

    pub(super) fn vanish_container(&mut self, id: &str) {
        let uid = self.daemon.container(id).map(|(pod, _)| pod.uid);
        if let Some(pod) = uid.and_then(|uid| self.daemon.pods.get_mut(&uid)) {
            pod.containers.retain(|c| c.listed.id != id);
            self.relist();
        }
    }

    pub(super) fn kill_sandbox(&mut self, pod: Uid, id: &str) {
        let Some(pod) = self.daemon.pods.get_mut(&pod) else { return };
        if pod.sandbox.take_if(|s| s.id == id).is_some() {
            let pod = pod.pod.clone();
            self.report_unsolicited(pod, PodEvent::SandboxDied);
        }
    }

    fn kill_all(&mut self) {
        let pods = self.daemon.pods.values_mut();
        let ids: Vec<String> = pods
            .flat_map(|pod| {
                pod.sandbox = None;
                pod.containers.iter().map(|c| c.listed.id.clone()).collect::<Vec<_>>()
            })
            .collect();
        for id in ids {
            self.daemon.exit(&id, 137, "", self.now.wall);
        }
    }
}
