//! One seed of the campaign of restores: a user changes a few workloads, and the cluster then returns to a
//! snapshot from any instant in between.
//!
//! `user.rs` makes the changes. `safety.rs`, `data.rs` and `convergence.rs` are the promises. They judge by
//! the modelled disks and processes, and read neither the RecoveryState nor the holds.
//!
//! The agents have disks, and upload inventories (`docs/operate/restores.md`). The user creates,
//! scales, rolls, grows and deletes one or two of: `StatefulSet`s with claims, a Volume, a
//! Deployment, Jobs, a `CronJob` and retried Tasks, some on an `AgentGroup`. After the restore,
//! agents return within 50 s, and the servers wait 20 s for them. In some seeds the leader changes,
//! the snapshot is restored twice, or the user applies the newer manifests again. The command
//! prints how many seeds had each situation.
//!
//! | promise | holds |
//! |---|---|
//! | no data that the user kept is deleted or mounted by another claim, and no volume shrinks | always |
//! | no host with a process or a volume is stopped | always |
//! | a claim runs only on its latest data | unless it got another volume while that agent was late |
//! | no run, index of a Job or time of a `CronJob` starts again | while an agent that was not late remembers it |
//! | a Deployment keeps its `maxSurge` and `maxUnavailable`, and no Pod runs twice | if no agent is late |
//! | all work runs or finishes, and every process and volume has its object | within 400 s, except for a Pod whose data the user had deleted |
//!
//! Clocks agree in this campaign, and no volume is a CSI driver's. `cargo test` runs 4 seeds, and
//! shows that the checks fail if inventories lack their volumes and Pods.
//!
//! One rare failure is known. A Job of the snapshot, which its `CronJob` has since replaced,
//! retries the Pod that was stopped for the replacement. The cluster cannot distinguish this from
//! an eviction.

mod convergence;
mod data;
mod safety;
#[cfg(test)]
mod tests;
mod user;

use serde_json::json;

use self::safety::RestoreChecker;
use self::user::SimulatedUser;
use crate::replicas::{ServerFault, SimulatedReplicas};
use crate::server::SimulatedServer;
use crate::transport::SimulatedNetwork;
use crate::world::{SeedSummary, SimulatedWorld};

const AGENT_TIMEOUT_MS: u64 = 20_000;

/// How long a cluster may take to converge.
const CONVERGENCE_MS: u64 = 400_000;

/// The interval between two checks of convergence.
const CHECK_INTERVAL_MS: u64 = 3_000;

type RestoredWorld = SimulatedWorld<RestoreChecker>;

/// Runs one seed of the campaign of restores.
///
/// # Errors
/// The promise that was broken, after the trace if `is_traced` is set.
pub fn run_restore_seed(seed: u64, is_traced: bool) -> Result<SeedSummary, String> {
    RestoreRun::new(seed, is_traced).finish()
}

#[derive(Debug)]
struct RestoreRun {
    world: RestoredWorld,
    user: SimulatedUser,
}

impl RestoreRun {
    fn new(seed: u64, is_traced: bool) -> Self {
        let mut network = SimulatedNetwork::new(seed);
        let replicas = SimulatedReplicas::new(AGENT_TIMEOUT_MS, Default::default());
        let mut server = SimulatedServer::new(false);
        server.cluster = Some(1);
        Self {
            user: SimulatedUser::draw(seed, &mut network),
            world: SimulatedWorld::new(
                network,
                server,
                replicas,
                RestoreChecker::default(),
                is_traced,
            ),
        }
    }

    fn finish(mut self) -> Result<SeedSummary, String> {
        let violation = self
            .run()
            .err()
            .map(|text| format!("at {}: {text}", self.world.time()));
        let situations = std::mem::take(&mut self.world.checker.situations);
        Ok(SeedSummary {
            situations,
            ..self.world.finish(violation)?
        })
    }

    fn run(&mut self) -> Result<(), String> {
        let snapshot = self.make_history()?;
        self.restore(&snapshot)?;
        if self.happens(0.15, "the same snapshot is restored twice") {
            self.pass(&[100, 10_000, 30_000])?;
            self.restore(&snapshot)?;
        }
        self.converge()?;
        if self.happens(
            0.4,
            "the user applies the newer manifests after the recovery",
        ) {
            self.user.apply_all(&mut self.world)?;
            self.converge()?;
        }
        Ok(())
    }

    fn happens(&mut self, probability: f64, situation: &'static str) -> bool {
        let happens = self.world.network.chance(probability);
        self.world
            .checker
            .situations
            .extend(happens.then_some(situation));
        happens
    }

    /// Lets a random time pass, below one of these limits.
    fn pass(&mut self, limits_ms: &[u64]) -> Result<(), String> {
        let limit_ms = self.world.network.one_of(limits_ms);
        let length_ms = self.world.network.draw(0..limit_ms);
        self.world.advance(length_ms)
    }

    fn add_agent(&mut self) -> Result<(), String> {
        self.world
            .add_agent(&format!("a{}", self.world.hosts.len()), &json!({}))
    }

    /// Runs the cluster until its servers are lost. Returns the snapshot.
    fn make_history(&mut self) -> Result<SimulatedServer, String> {
        const STEP_LIMITS_MS: [u64; 4] = [100, 3_000, 8_000, 20_000];
        self.add_agent()?;
        self.add_agent()?;
        self.world.advance(1_500)?;
        if self.happens(0.3, "messages are lost and delayed") {
            self.world.network.fault_rate = self.world.network.one_of(&[0.02, 0.05]);
        }
        self.user.start(&mut self.world)?;
        for _ in 0..self.world.network.draw(0..3) {
            self.pass(&STEP_LIMITS_MS)?;
            self.user.act(&mut self.world)?;
        }
        self.pass(&STEP_LIMITS_MS)?;
        self.world.trace(|| "a snapshot is taken".to_owned());
        let snapshot = self.world.server.clone();
        if self.world.network.chance(0.15) {
            self.add_agent()?;
        }
        for _ in 0..self.world.network.draw(1..5) {
            self.user.act(&mut self.world)?;
            self.pass(&STEP_LIMITS_MS)?;
        }
        Ok(snapshot)
    }

    fn restore(&mut self, snapshot: &SimulatedServer) -> Result<(), String> {
        let world = &mut self.world;
        let down_ms = world.network.one_of(&[3_000, 3_000, 8_000, 600_000]);
        let up_ms = world.network.now_ms + down_ms;
        world
            .checker
            .on_servers_lost(&world.hosts, &world.server, snapshot);
        world.restore(snapshot, down_ms);
        let limit_ms = world.network.one_of(&[50, 4_000, 4_000, 18_000, 50_000]);
        for index in 0..world.hosts.len() {
            let limit_ms = world.network.one_of(&[50, limit_ms, limit_ms]);
            let until_ms = up_ms + world.network.draw(0..limit_ms);
            world.cut_off(index, until_ms);
        }
        world.advance(down_ms - 1)?;
        world
            .checker
            .on_servers_start(&world.hosts, snapshot, up_ms);
        world.advance(1)?;
        if self.happens(
            0.1,
            "the user applies the newer manifests during the recovery",
        ) {
            self.pass(&[100, 10_000])?;
            self.user.apply_all(&mut self.world)?;
        }
        if self.happens(0.2, "the leader changes during the recovery") {
            self.pass(&[100, 12_000])?;
            self.world.stop_servers(0, ServerFault::NewEpoch);
        }
        Ok(())
    }

    /// Waits until the cluster has its final state at two checks in a row.
    fn converge(&mut self) -> Result<(), String> {
        self.world.advance(9_000)?;
        let until_ms = self.world.network.now_ms + CONVERGENCE_MS;
        let mut was_converged = false;
        loop {
            self.world.advance(CHECK_INTERVAL_MS)?;
            match convergence::check(&self.world) {
                Ok(()) if was_converged => return Ok(()),
                Err(reason) if self.world.network.now_ms > until_ms => {
                    return Err(format!("no convergence: {reason}"));
                }
                outcome => was_converged = outcome.is_ok(),
            }
        }
    }
}
