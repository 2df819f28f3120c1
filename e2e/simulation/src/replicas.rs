//! The three servers apart from their store: their clocks, who leads, and what they know of
//! heartbeats and outages. The heartbeat table and the measurement of outages are the real ones.

use stoa_apiserver::{Heartbeats, LeaderContact};
use stoa_controllers::core::CoreSettings;
use stoa_manifests::kinds::recovery::RECOVERY_STATE_NAME;
use stoa_manifests::wire::{HeartbeatAges, HeartbeatSerial};

use crate::host::SimulatedHost;
use crate::leader::LeaderControllers;
use crate::server::SimulatedServer;
use crate::transport::{ApiClient, ClockOffset, SimulatedNetwork};

const SERVERS: usize = 3;

/// An agent's default.
const HEARTBEAT_INTERVAL_MS: u64 = 4_000;

/// The interval at which a server notes that the leader works, and at which a leader that cannot
/// start tries again.
const TICK_MS: u64 = 1_000;

/// Why the cluster has no controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerFault {
    /// No server responds, and an election follows.
    NewEpoch,
    /// The leader loses its majority, and regains it before any election.
    SameEpoch,
    /// All servers are frozen. The controllers continue afterwards.
    Frozen,
    /// A server with this clock leads. It serves requests, but runs no controllers.
    SkewedLeader(i64),
}

#[derive(Debug)]
pub(crate) struct SimulatedReplicas {
    pub controllers: Option<LeaderControllers>,
    /// Until then, no server responds.
    pub down_until_ms: u64,
    /// When the controllers last started or were thawed.
    pub leading_since_ms: u64,
    agent_timeout_ms: u64,
    clocks: [ClockOffset; SERVERS],
    contacts: [LeaderContact; SERVERS],
    heartbeats: Heartbeats,
    leader: usize,
    runs: u64,
    /// The epoch in which the controllers last ran.
    last_epoch: Option<u64>,
    needs_election: bool,
    next_start_ms: u64,
    next_tick_ms: u64,
    /// A badly skewed clock, and until when a server with it serves requests.
    skewed: (ClockOffset, u64),
}

impl SimulatedReplicas {
    pub(crate) fn new(agent_timeout_ms: u64, clocks: [ClockOffset; SERVERS]) -> Self {
        Self {
            controllers: None,
            down_until_ms: 0,
            leading_since_ms: 0,
            agent_timeout_ms,
            clocks,
            contacts: Default::default(),
            heartbeats: Heartbeats::default(),
            leader: 0,
            runs: 0,
            last_epoch: None,
            needs_election: true,
            next_start_ms: 0,
            next_tick_ms: 0,
            skewed: (ClockOffset::default(), 0),
        }
    }

    pub(crate) const fn is_down(&self, now_ms: u64) -> bool {
        now_ms < self.down_until_ms
    }

    pub(crate) const fn leader_clock(&self) -> ClockOffset {
        self.clocks[self.leader]
    }

    /// Returns the clock of the server that takes a client's next request.
    pub(crate) fn clock_for(
        &self,
        client: ApiClient,
        network: &mut SimulatedNetwork,
    ) -> ClockOffset {
        if let ApiClient::Controllers(_) | ApiClient::Workloads(_) = client {
            return self.leader_clock();
        }
        match network.draw(0..SERVERS as u64) as usize {
            0 if network.now_ms < self.skewed.1 => self.skewed.0,
            index => self.clocks[index],
        }
    }

    pub(crate) fn stop(
        &mut self,
        length_ms: u64,
        fault: ServerFault,
        network: &mut SimulatedNetwork,
    ) {
        let until_ms = network.now_ms + length_ms;
        self.next_start_ms = self.next_start_ms.max(until_ms);
        self.leading_since_ms = self.next_start_ms;
        self.needs_election |=
            matches!(fault, ServerFault::NewEpoch | ServerFault::SkewedLeader(_));
        match fault {
            ServerFault::SkewedLeader(offset_ms) => {
                self.skewed = (ClockOffset(offset_ms), until_ms + 60_000);
            }
            ServerFault::NewEpoch | ServerFault::SameEpoch | ServerFault::Frozen => {
                self.down_until_ms = self.down_until_ms.max(until_ms);
            }
        }
        let stopped = self.controllers.take_if(|_| fault != ServerFault::Frozen);
        for client in stopped.iter().flat_map(LeaderControllers::clients) {
            network.disconnect(client);
        }
    }

    /// New servers do not know when the old ones last worked.
    pub(crate) fn forget_contacts(&mut self) {
        self.contacts = Default::default();
    }

    /// Returns the epoch of a leader that now tries to start its controllers.
    pub(crate) fn elect(&mut self, epoch: u64, network: &mut SimulatedNetwork) -> Option<u64> {
        if self.controllers.is_some() || network.now_ms < self.next_start_ms {
            return None;
        }
        self.next_start_ms = network.now_ms + TICK_MS;
        if !std::mem::take(&mut self.needs_election) {
            return Some(epoch);
        }
        self.leader = network.draw(0..SERVERS as u64) as usize;
        Some(epoch + 1)
    }

    pub(crate) fn start_controllers(&mut self, epoch: u64, network: &mut SimulatedNetwork) {
        self.runs += 1;
        let settings = CoreSettings {
            epoch,
            run: self.runs,
            agent_timeout_ms: self.agent_timeout_ms,
            offer_timeout_ms: 60_000,
        };
        let clock = self.leader_clock();
        let mut controllers = LeaderControllers::start(settings, clock, network);
        if self.last_epoch.replace(epoch) == Some(epoch) {
            controllers.resume();
        }
        self.controllers = Some(controllers);
        self.leading_since_ms = network.now_ms;
        self.next_start_ms = network.now_ms;
    }

    pub(crate) fn next_ms(&self, now_ms: u64) -> u64 {
        match &self.controllers {
            Some(_) if self.is_down(now_ms) => self.down_until_ms,
            Some(controllers) => controllers.next_ms().min(self.next_tick_ms),
            None => self.next_start_ms,
        }
    }

    /// Takes the heartbeats that are due, and steps the controllers.
    pub(crate) fn step(
        &mut self,
        server: &SimulatedServer,
        hosts: &mut [SimulatedHost],
        network: &mut SimulatedNetwork,
    ) {
        let (now_ms, epoch) = (network.now_ms, server.api.epoch);
        if self.is_down(now_ms) {
            return;
        }
        let Some(controllers) = &mut self.controllers else {
            return;
        };
        self.heartbeats.reset_if_stale(epoch, now_ms);
        for host in hosts.iter_mut().filter(|it| it.next_heartbeat_ms <= now_ms) {
            let sent_ms = now_ms - (now_ms - host.next_heartbeat_ms) % HEARTBEAT_INTERVAL_MS;
            host.next_heartbeat_ms = sent_ms + HEARTBEAT_INTERVAL_MS;
            if sent_ms >= host.connected_from_ms().max(self.leading_since_ms) {
                self.heartbeats
                    .record(&host.name, "boot", HeartbeatSerial::default(), sent_ms);
            }
        }
        if self.next_tick_ms <= now_ms {
            self.next_tick_ms = now_ms + TICK_MS;
            let stored = server.get("recoverystates", RECOVERY_STATE_NAME);
            if stored.is_some_and(|state| state["status"]["epoch"] == epoch) {
                for (contact, clock) in self.contacts.iter_mut().zip(self.clocks) {
                    contact.record(epoch, clock.local_ms(now_ms));
                }
            }
        }
        let local_ms = self.clocks[self.leader].local_ms(now_ms);
        controllers.step(server, network, || HeartbeatAges {
            outage: self.contacts[self.leader].outage(epoch, local_ms),
            ..self.heartbeats.ages(now_ms)
        });
    }
}
