//! One seed of the campaign of workloads: a phase with changes and faults, then a phase without,
//! which must converge.
//!
//! A seed creates a Deployment, `StatefulSet`, `DaemonSet`, Job or `CronJob` on three agents. It
//! then scales, updates, pauses or deletes it, ends Pods, cuts agents off and changes the leader.
//! Meanwhile up to a quarter of the messages are lost, as many are repeated, and as many take up to
//! 4 seconds.
//!
//! | check | when |
//! |---|---|
//! | a rollout keeps its `maxSurge` and `maxUnavailable`, apart from Pods that a fault took, replicas that the user removed, and a `DaemonSet`'s unreachable nodes | after every transaction |
//! | no two processes have the same Pod name | after every step |
//! | a Job counts no Pod twice, a gang starts as a whole, and a `CronJob` creates no Job twice | after every transaction |
//! | a claim gets an owner only if the retention policy says so, and is deleted only after that owner; its Volume only after the claim | after every transaction |
//! | no write of a controller or an agent is invalid | after every request |
//! | the workload reaches its final state and keeps it, and the processes are those of its Pods | once the faults have stopped |
//!
//! A failure prints the command that repeats it with a trace of every request. `cargo test` runs 8
//! seeds.
//!
//! The modelled transport includes watches and the recognition of a repeated request id. Raft and
//! restarts of agents are not simulated.

use serde_json::json;

use crate::checks::InvariantChecker;
use crate::replicas::{ServerFault, SimulatedReplicas};
use crate::scenario::{AGENT_NAMES, ScenarioKind};
use crate::server::SimulatedServer;
use crate::transport::{ApiClient, ProcessEvent, SimulatedMessage, SimulatedNetwork};
use crate::world::{SeedSummary, SimulatedWorld};

/// Short, so that a partition of half a minute makes an agent unreachable.
const AGENT_TIMEOUT_MS: u64 = 10_000;

/// The number of changes and faults in a seed.
const ACTIONS: usize = 10;

/// How long a seed may take to converge. The backoffs of a Job add up to several minutes.
const CONVERGENCE_MS: u64 = 1_800_000;

/// How long the final state must last.
const STABLE_MS: u64 = 20_000;

/// Runs one seed.
///
/// # Errors
/// The check that failed, after the trace if `is_traced` is set.
pub fn run_seed(seed: u64, is_traced: bool) -> Result<SeedSummary, String> {
    let mut world = SimulatedWorld::for_workload(seed, is_traced)?;
    let kind = world.checker.kind;
    let outcome = world.run(seed);
    let violation = outcome.map_err(|text| format!("{kind:?} at {}: {text}", world.time()));
    world.finish(violation.err())
}

impl SimulatedWorld<InvariantChecker> {
    pub(crate) fn for_workload(seed: u64, is_traced: bool) -> Result<Self, String> {
        let mut world = Self::new(
            SimulatedNetwork::new(seed),
            SimulatedServer::new(false),
            SimulatedReplicas::new(AGENT_TIMEOUT_MS, Default::default()),
            InvariantChecker::new(ScenarioKind::of(seed)),
            is_traced,
        );
        for name in AGENT_NAMES {
            world.add_agent(name, &json!({}))?;
        }
        Ok(world)
    }

    fn run(&mut self, seed: u64) -> Result<(), String> {
        self.create_workload(seed)?;
        self.network.fault_rate = self.network.choose(&[0.02, 0.1, 0.25]).unwrap_or(0.0);
        for _ in 0..ACTIONS {
            let longest_ms = self.network.choose(&[100, 3_000, 15_000]).unwrap_or(1);
            let delay_ms = self.network.draw(0..longest_ms);
            self.advance(delay_ms)?;
            self.act()?;
        }
        self.network.fault_rate = 0.0;
        if let Some(repair) = self.checker.kind.repair(&self.server) {
            self.write(ApiClient::User, repair)?;
        }
        self.converge()
    }

    pub(crate) fn create_workload(&mut self, seed: u64) -> Result<(), String> {
        let creation = self.checker.kind.create(seed, &mut self.network);
        self.write(ApiClient::User, creation)?;
        // A service is running by then, and a Job has hardly begun.
        self.advance(if self.checker.kind.is_batch() {
            10
        } else {
            15_000
        })
    }

    /// Changes the workload, or injects a fault.
    fn act(&mut self) -> Result<(), String> {
        if self.network.are_workloads_idle() {
            self.checker.on_idle(&self.server);
        }
        let index = self.network.draw(0..self.hosts.len() as u64) as usize;
        match self.network.draw(0..10) {
            0 | 1 => self.stop_servers(0, ServerFault::NewEpoch),
            2 => {
                let length_ms = self.network.draw(1_000..40_000);
                self.cut_off(index, self.network.now_ms + length_ms);
            }
            3 => self.disturb_process(index),
            _ => {
                if let Some(change) = self.checker.kind.change(&self.server, &mut self.network) {
                    self.write(ApiClient::User, change)?;
                }
            }
        }
        Ok(())
    }

    /// Ends a process, or makes it unready for a while.
    fn disturb_process(&mut self, index: usize) {
        let runs: Vec<_> = self.hosts[index]
            .running()
            .map(|(id, _)| id.clone())
            .collect();
        let Some(id) = self.network.choose(&runs) else {
            return;
        };
        let events = match self.network.draw(0..10_000) {
            0..5_000 => vec![(0, ProcessEvent::Exit(id, 137))],
            length_ms => vec![
                (0, ProcessEvent::Ready(id.clone(), false)),
                (length_ms, ProcessEvent::Ready(id, true)),
            ],
        };
        for (after_ms, event) in events {
            let message = SimulatedMessage::Process(index, event);
            self.network.schedule(after_ms, message);
        }
    }

    fn converge(&mut self) -> Result<(), String> {
        let deadline_ms = self.network.now_ms + CONVERGENCE_MS;
        let mut stable_ms = 0;
        while stable_ms < STABLE_MS {
            self.advance(STABLE_MS / 4)?;
            stable_ms = match self.checker.check_converged(&self.server, &self.hosts) {
                Ok(()) => stable_ms + STABLE_MS / 4,
                Err(_) if self.network.now_ms < deadline_ms => 0,
                Err(reason) => return Err(format!("it does not converge: {reason}")),
            };
        }
        Ok(())
    }
}
