//! Histories of AgentGroups: the controllers and real provisioners, against a site whose hosts,
//! commands and requests fail at random (`site.rs`). Hosts vanish, get notices and fail their tasks, groups
//! have no stock, and the servers have outages.
//!
//! A history has three phases: random work with faults, steady demand, and no demand. It checks that
//!
//! 1. no group ever has more Agents or hosts than its maximum, and no host is started twice;
//! 2. no agent is deleted or stopped while it has work, unless its host has ended or is long silent;
//! 3. under steady demand the groups come to rest, and no task waits that a group could serve;
//! 4. every task that could run finishes;
//! 5. each group then returns to its minimum, whatever still waits, and each host has an Agent.
//!
//! Provisioners are also killed and frozen, the leader changes, and some gangs need one zone.
//! `stoa-e2e allocation --agent-groups` runs these histories. `stoa-e2e machines borrowing` runs
//! two real clusters instead.

mod progress;
mod site;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stoa_controllers::event::Event;
use stoa_manifests::lifecycle::TaskState;

pub use self::site::SiteCounts;
use self::site::{SimulatedGroup, SimulatedSite};

use super::random::run_line;
use super::rng::ScenarioRng;
use super::server::{key_of, state};
use super::{ControllerSimulation, ScenarioBackend};

const TICK_MS: u64 = 1_000;

/// The duration of the first phase.
const FAULTS_MS: u64 = 70_000;

/// The groups are at rest when no host has been started or stopped for this long. It is more than
/// the longest idle time and the time for a framework's response.
const REST_MS: u64 = 45_000;

/// A phase fails if it has not come to rest within this time, which covers the longest backoff.
const PHASE_MS_MAX: u64 = 900_000;

/// How long tasks wait for an unreachable agent.
const REPLACE_MS: u64 = 40_000;

type HistoryResult<T = ()> = Result<T, String>;

struct ElasticHistory {
    simulation: ControllerSimulation,
    site: SimulatedSite,
    rng: ScenarioRng,
    /// The number of actions so far, which makes names unique.
    actions: u64,
    /// The CPUs to which the pool `limited` is limited.
    limit: u64,
    /// The agents that Reservations had after the last tick.
    reserved: BTreeSet<String>,
    log: Vec<String>,
}

/// Runs the history of a seed. Every 50th runs on the API server's own verbs, and every fifth with
/// the audit of the allocator's accounting.
///
/// # Errors
/// The violation, and the steps that led to it.
pub fn run_history(seed: u64) -> HistoryResult<SiteCounts> {
    let backend = if seed.is_multiple_of(50) {
        ScenarioBackend::Verbs
    } else {
        ScenarioBackend::Model
    };
    let mut history = ElasticHistory {
        simulation: ControllerSimulation::new(backend),
        site: SimulatedSite::new(!seed),
        rng: ScenarioRng(seed),
        actions: 0,
        limit: 0,
        reserved: BTreeSet::new(),
        log: Vec::new(),
    };
    history.simulation.is_audited = seed.is_multiple_of(5);
    let outcome = history.run();
    let at_ms = history.simulation.now_ms();
    outcome.map(|()| history.site.counts).map_err(|violation| {
        history.log.append(&mut history.site.log);
        history
            .log
            .sort_by_key(|line| line.split(' ').next().map(str::to_owned));
        format!("{violation} at {at_ms}\n{}", history.log.join("\n"))
    })
}

impl ElasticHistory {
    fn run(&mut self) -> HistoryResult {
        self.set_up()?;
        self.site.has_faults = true;
        for _ in 0..FAULTS_MS / TICK_MS {
            if self.rng.one_in(4) {
                self.act()?;
            }
            let lags = self.rng.one_in(3);
            self.tick(15, lags)?;
        }
        self.site.has_faults = false;
        self.come_to_rest(u64::MAX, "steady demand")?;
        self.check_served()?;
        for resource in ["reservations", "volumes"] {
            let all: Vec<_> = self.simulation.server.all(resource).map(key_of).collect();
            for key in all {
                self.simulation
                    .server
                    .patch(resource, &key, &json!({"metadata": {"finalizers": []}}))
                    .ok();
                self.line(&format!("delete {} kind={resource}", key.name))?;
            }
        }
        self.reserved.clear();
        self.come_to_rest(1, "no demand")?;
        self.check_finished()?;
        self.site.check_minimum(&self.simulation.server)
    }

    fn line(&mut self, line: &str) -> HistoryResult {
        self.log
            .push(format!("{} {line}", self.simulation.now_ms()));
        run_line(&mut self.simulation, line).map_err(|problem| problem.to_string())
    }

    fn set_up(&mut self) -> HistoryResult {
        let (placement, limit) = (self.rng.pick("Pack|Spread"), self.rng.between(2, 6));
        self.line(&format!("pool open placement={placement} preempts"))?;
        self.line(&format!("pool limited limits=cpus:{limit}"))?;
        self.limit = limit;
        self.line("framework f pool=open")?;
        self.line("framework g pool=limited")?;
        if self.rng.one_in(2) {
            self.line("agent fixed cpus=2 mem=8Gi zone=a")?;
        }
        if self.rng.one_in(5) {
            let wants = self.rng.pick("|wants=cpus:2 count=2");
            self.line("pool external")?;
            self.line(&format!("framework e pool=external external {wants}"))?;
        }
        let count = self.rng.one_of(&[1, 1, 2, 2, 3]);
        ["x", "y", "z"]
            .into_iter()
            .take(count)
            .try_for_each(|name| self.add_group(name))
    }

    fn add_group(&mut self, name: &'static str) -> HistoryResult {
        let rng = &mut self.rng;
        let is_borrowed = rng.one_in(4);
        let group = SimulatedGroup {
            cpus: rng.between(2, 4),
            min: rng.one_of(&[0, 0, 0, 1]),
            max: rng.between(1, 5),
            zone: rng.one_of(&["a", "b"]),
            is_borrowed,
            has_status: !is_borrowed && rng.one_in(2),
            sold_out_until_ms: self.simulation.now_ms()
                + rng.one_of(&[0, 0, 0, 0, 40_000, 120_000]),
        };
        let SimulatedGroup {
            cpus,
            min,
            max,
            zone,
            ..
        } = group;
        let idle = rng.between(2, 12);
        let consolidates = rng.pick("|||consolidate=5s");
        let borrowed = if is_borrowed { "borrowed" } else { "" };
        self.site
            .add_group(name, group, 1 + usize::from(rng.one_in(4)));
        self.line(&format!("agentgroup {name} cpus={cpus} min={min} max={max} idle={idle}s timeout=20s zone={zone} {borrowed} {consolidates}"))
    }

    /// Adds work, changes the leader, or stops the servers for a while.
    fn act(&mut self) -> HistoryResult {
        self.actions += 1;
        if self.rng.one_in(25) {
            let ms = self.rng.one_of(&[6_000, 30_000, 400_000]);
            self.log.push(format!(
                "{} no servers for {ms} ms",
                self.simulation.now_ms()
            ));
            self.simulation.stop_servers(ms);
            self.site.counts.faults += 1;
            return self.line("beat fixed");
        }
        let (n, rng) = (self.actions, &mut self.rng);
        let common = format!(
            "cpus={} {} restart=OnFailure replace={REPLACE_MS}ms",
            rng.one_of(&[1, 1, 2, 3, 9]),
            rng.pick("|tolerates=stoa.dev/borrowed")
        );
        let line = match rng.below(12) {
            0..=4 => format!(
                "task t{n} count={} framework=f priority={} {common}",
                rng.between(1, 4),
                rng.below(2)
            ),
            5 | 6 => format!("task t{n} count={} framework=g {common}", rng.between(1, 4)),
            7 | 8 => format!(
                "group j{n} size={} framework=f cpus={} restart=OnFailure replace={REPLACE_MS}ms {}",
                rng.between(2, 4),
                rng.between(1, 2),
                rng.pick("|in=zone|in=zone|prefers=zone")
            ),
            9 => format!(
                "reservation r{n} pool=limited count={} cpus=1",
                rng.between(1, 2)
            ),
            10 => format!("leader {}", n + 1),
            _ => format!("relist {}", rng.pick("agents|agentgroups|tasks")),
        };
        self.line(&line)
    }

    /// Lets a second pass, in which one in `ends` of the running tasks finishes. If the controllers
    /// lag, they get only some of their events and responses.
    fn tick(&mut self, ends: u64, lags: bool) -> HistoryResult {
        let simulation = &mut self.simulation;
        let failed = |problem: super::problem::ScenarioProblem| problem.to_string();
        if lags {
            simulation.set_clock(simulation.now_ms() + TICK_MS);
            simulation.core.handle(Event::Tick, simulation.now_ms());
            for _ in 0..self.rng.below(12) {
                let resource = self
                    .rng
                    .pick("agents|agents|tasks|tasks|agentgroups|reservations|taskgroups|offers");
                match self.rng.below(6) {
                    0 => _ = simulation.serve(),
                    1 => _ = simulation.deliver_response(),
                    2 => _ = simulation.step().map_err(failed)?,
                    _ => _ = simulation.deliver(resource),
                }
            }
        } else {
            simulation.advance(TICK_MS).map_err(failed)?;
            for line in self.site.heartbeats(&self.simulation.server) {
                run_line(&mut self.simulation, &line).map_err(failed)?;
            }
        }
        self.check_deleted()?;
        self.site.tick(&mut self.simulation.server)?;
        self.run_agents(ends);
        Ok(())
    }

    /// Reports for the tasks of the hosts that work. The external framework declines every offer.
    fn run_agents(&mut self, ends: u64) {
        let server = &mut self.simulation.server;
        let mut reports = Vec::new();
        for task in server.all("tasks").filter(|task| state(task).is_active()) {
            let agent = task["spec"]["agent"].as_str().unwrap_or_default();
            if !self.site.is_working(agent) {
                continue;
            }
            let status = if task["spec"]["killed"] == true {
                json!({"state": "Killed", "reason": "KillRequested"})
            } else if task["status"]["eviction"].is_object() {
                json!({"state": "Killed", "reason": "SpecChanged"})
            } else if state(task) != TaskState::Running {
                json!({"state": "Running"})
            } else if self.site.is_broken(agent) {
                json!({"state": "Failed"})
            } else if self.rng.one_in(ends) {
                json!({"state": "Finished"})
            } else {
                continue;
            };
            reports.push((key_of(task), json!({ "status": status })));
        }
        for (task, report) in reports {
            server.patch("tasks", &task, &report).ok();
        }
        let open: Vec<_> = server
            .all("offers")
            .filter(|offer| {
                offer["status"]["phase"]
                    .as_str()
                    .is_none_or(|phase| phase == "Open")
            })
            .map(key_of)
            .collect();
        for offer in open {
            server.decline(&offer, json!({"refuseSeconds": 20})).ok();
        }
    }

    fn check_deleted(&mut self) -> HistoryResult {
        let server = &self.simulation.server;
        for agent in server
            .all("agents")
            .filter(|agent| !agent["metadata"]["deletionTimestamp"].is_null())
        {
            let name = key_of(agent).name;
            self.site.check_without_work(server, &name, "deleted")?;
            if self.reserved.contains(&*name) && !self.site.has_ended(&name) {
                return Err(format!(
                    "agent {name} is deleted while it has a reservation"
                ));
            }
        }
        let agents = server
            .all("reservations")
            .filter_map(|one| one["status"]["agents"].as_array());
        self.reserved = agents
            .flatten()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect();
        Ok(())
    }

    fn come_to_rest(&mut self, ends: u64, phase: &str) -> HistoryResult {
        let mut quiet_ms = 0;
        for _ in 0..PHASE_MS_MAX / TICK_MS {
            let before = (
                self.site.counts,
                self.simulation.server.all("agents").count(),
            );
            self.tick(ends, false)?;
            let server = &self.simulation.server;
            let is_changing = |group: &Value| {
                let status = &group["status"];
                let until = status["backoff"]["until"].as_str().map(str::to_owned);
                status["agents"] != status["ready"]
                    || until > Some(stoa_controllers::txn::format_time(server.now_ms))
                    || status["reason"] == "NoProvisioner"
            };
            let now = stoa_controllers::txn::format_time(server.now_ms);
            let is_backing_off = |task: &Value| task["status"]["notBefore"].as_str() > Some(&now);
            let is_busy = before != (self.site.counts, server.all("agents").count())
                || server.all("agentgroups").any(is_changing)
                || self.site.has_notice()
                || server.all("tasks").any(is_backing_off)
                || ends == 1 && server.all("tasks").any(|task| state(task).is_active());
            quiet_ms = if is_busy { 0 } else { quiet_ms + TICK_MS };
            if quiet_ms >= REST_MS {
                return Ok(());
            }
        }
        let groups: Vec<_> = self
            .simulation
            .server
            .all("agentgroups")
            .map(|group| group["status"].to_string())
            .collect();
        Err(format!(
            "the groups do not come to rest with {phase}: {}",
            groups.join(", ")
        ))
    }
}
