//! Message delivery between agents, and connection events.

use rand::RngExt;

use skein_node::Input;
use skein_node::message::{self, Message};
use skein_state::gossip;

use crate::network::{self, Frame, LINK_POLL_INTERVAL, Mesh};
use crate::world::{Bug, SimEvent, World};

/// Maximum number of cached decoded messages.
const MAX_CACHED_MESSAGES: usize = 256;
/// The first feature level whose mesh keeps idle links open.
const IDLE_LINKS_LEVEL: u32 = 8;

impl World {
    pub fn send(&mut self, index: usize, to: skein_base::ids::NodeId, mut messages: Vec<Message>) {
        let Some(to) = self.hosts.iter().position(|host| host.id() == to) else { return };
        if self.config.bug == Some(Bug::DeafNode) && to == 1 {
            messages.retain(|message| !matches!(message, Message::Gossip(_)));
        }
        if self.config.bug == Some(Bug::WrongClock) {
            messages.retain(|message| !matches!(message, Message::Clock(_)));
        }
        if self.hosts[index].level == skein_base::features::FIRST_LEVEL {
            // Builds at the first feature level do not send levels.
            messages.retain(|message| !matches!(message, Message::Level(_)));
        }
        let Some(connection) = self.network.connection((index, to)) else { return };
        let host = &mut self.hosts[index];
        host.longest_silence = host.longest_silence.max(self.now - host.last_sent);
        host.last_sent = self.now;
        self.network.sent(self.now, (index, to));
        let frame = Frame { direction: (index, to), connection, number: self.sequence, messages };
        if self.random.random_range(0..1_000) < self.network.loss {
            self.trace.count("frames lost");
            return;
        }
        if self.random.random_range(0..1_000) < self.network.duplication {
            self.trace.count("frames doubled");
            self.transmit(frame.clone());
        }
        self.transmit(frame);
    }

    fn transmit(&mut self, frame: Frame) {
        let wire = &mut self.network.wire;
        let needs_size = wire.meter.is_some() || wire.crosses_sites(frame.direction);
        let bytes = if needs_size { message::encode(&frame.messages).len() } else { 0 };
        let kind = || frame.messages.first().map(kind_of).unwrap_or_default();
        let arrival = wire.transmit(self.now, &mut self.random, frame.direction, bytes, kind);
        self.schedule(arrival - self.now, SimEvent::Frame(Box::new(frame)));
    }

    pub fn receive_frame(&mut self, mut frame: Frame) -> Result<(), String> {
        self.note_frame(&frame);
        if !self.network.delivers(&frame) {
            return Ok(());
        }
        self.network.received(self.now, frame.direction);
        for message in &mut frame.messages {
            if let (true, Message::LeaseRequest { write, .. }) = (self.skip_version_check, &mut *message) {
                crate::leases::bypass_version_check(write, &self.hosts[frame.direction.1].disk.registers);
            }
            if let Message::Gossip(message) = message {
                *message = self.decode(message)?;
            }
        }
        let from = self.hosts[frame.direction.0].id();
        self.deliver(frame.direction.1, Input::Received { from, messages: frame.messages })
    }

    /// Decodes a gossip message as the mesh does, which verifies its records. That dominates the run time, so a message
    /// sent to several nodes is decoded once.
    fn decode(&mut self, original: &gossip::Message) -> Result<gossip::Message, String> {
        let bytes = original.to_bytes();
        if let Some(known) = self.decoded.get(&bytes) {
            return Ok(known.clone());
        }
        let message = gossip::Message::of_bytes(&bytes).map_err(|error| error.to_string())?;
        if self.decoded.len() >= MAX_CACHED_MESSAGES {
            self.decoded.clear();
        }
        self.decoded.insert(bytes, message.clone());
        Ok(message)
    }

    pub fn poll_links(&mut self) -> Result<(), String> {
        self.schedule(LINK_POLL_INTERVAL, SimEvent::Links);
        let hosts = &self.hosts;
        let knows = |a: usize, b: usize| hosts[a].node.is_some() && hosts[a].peers.contains(&hosts[b].id());
        let wanted = |(a, b)| knows(a, b) && knows(b, a);
        let meshes: Vec<Mesh> = hosts
            .iter()
            .map(|host| Mesh { is_slow_paced: host.is_slow_paced, closes_idle_links: host.level < IDLE_LINKS_LEVEL })
            .collect();
        let changes = self.network.poll(self.now, &mut self.random, &meshes, wanted);
        self.report_link_events(changes)?;
        self.refuse_connections()
    }

    /// A host whose agent is dead refuses connections. A host without power does not respond.
    fn refuse_connections(&mut self) -> Result<(), String> {
        let hosts = &self.hosts;
        let dead = |b: &usize| hosts[*b].node.is_none() && !hosts[*b].powered_off;
        let directions = (0..hosts.len()).filter(dead).flat_map(|b| (0..hosts.len()).map(move |a| (a, b)));
        let directions: Vec<_> = directions.filter(|(a, b)| hosts[*a].peers.contains(&hosts[*b].id())).collect();
        for (a, b) in directions {
            if self.network.refuses(self.now, (a, b)) {
                self.trace.count("hosts that refused");
                self.deliver(a, Input::Refused(self.hosts[b].id()))?;
            }
        }
        Ok(())
    }

    /// Reports connection changes to the agents.
    pub fn report_link_events(&mut self, changes: Vec<network::LinkEvent>) -> Result<(), String> {
        for change in changes {
            self.line(format!("{change:?}"));
            match change {
                network::LinkEvent::Connected((host, peer)) => {
                    self.deliver(host, Input::Connected(self.hosts[peer].id()))?;
                }
                network::LinkEvent::Gone((host, peer), reset) => {
                    self.deliver(host, Input::Gone { peer: self.hosts[peer].id(), reset })?;
                }
            }
        }
        Ok(())
    }
}

/// Names a message by its variants, such as `Election Heartbeat`.
fn kind_of(message: &Message) -> String {
    format!("{message:?}").split(|c: char| !c.is_alphabetic()).take(2).collect::<Vec<_>>().join(" ")
}
