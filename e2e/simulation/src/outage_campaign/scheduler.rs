//! A Mesos scheduler with the writes that a server makes for it. Like Marathon, it replaces a task
//! that is reported as unreachable, and kills the old one.
//!
//! It backs off as real schedulers do.

use serde_json::{Value, json};
use stoa_controllers::txn::format_micro_time;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};

use super::cluster::{POOL, create};
use super::safety::SafetyChecker;
use crate::server::{lease, operation, status_patch};
use crate::transport::{ApiClient, SimulatedNetwork};
use crate::world::SimulatedWorld;

pub(super) const FRAMEWORK: &str = "mesos";

/// The number of tasks that the scheduler keeps running.
pub(super) const MESOS_TASKS: usize = 2;

const TARGET: (&str, &str, &str) = ("stoa.dev/v1", "frameworks", FRAMEWORK);

/// Less often than a real server, which saves writes, but within the Lease's 10 s.
const RENEWAL_MS: u64 = 7_000;

const FIRST_BACKOFF_MS: u64 = 2_000;

type OutageWorld = SimulatedWorld<SafetyChecker>;

#[derive(Debug)]
pub(super) struct SimulatedScheduler {
    pub is_cut_off: bool,
    /// While it is disconnected: the time of its next attempt, and its last backoff.
    retry: Option<(u64, u64)>,
    backoff_max_ms: u64,
    /// When the server notices that the stream has ended.
    closes_ms: Option<u64>,
    /// `None` unless a server holds the stream.
    renewal_ms: Option<u64>,
    launched: u64,
}

impl SimulatedScheduler {
    pub(super) fn subscribe(world: &mut OutageWorld) -> Result<Self, String> {
        let spec = json!({
            "pool": POOL, "scheduler": "External", "mesos": { "id": { "value": FRAMEWORK } },
            "failoverTimeout": world.network.one_of(&["30s", "60s"]),
        });
        world.write(ApiClient::MesosMaster, create(TARGET, &spec))?;
        Ok(Self {
            is_cut_off: false,
            retry: Some((world.network.now_ms, FIRST_BACKOFF_MS / 2)),
            // The limits of Mesos's driver and of pymesos.
            backoff_max_ms: world.network.one_of(&[60_000, 60_000, 300_000]),
            closes_ms: None,
            renewal_ms: None,
            launched: 0,
        })
    }

    /// The server of the stream fails, so nothing records the disconnect.
    pub(super) fn lose_server(&mut self, now_ms: u64) {
        self.renewal_ms = None;
        self.closes_ms = None;
        self.retry
            .get_or_insert((now_ms + FIRST_BACKOFF_MS, FIRST_BACKOFF_MS));
    }

    pub(super) fn cut_off(&mut self, network: &mut SimulatedNetwork) {
        self.is_cut_off = true;
        if self.retry.is_none() {
            self.retry = Some((network.now_ms + FIRST_BACKOFF_MS, FIRST_BACKOFF_MS));
            self.closes_ms = Some(network.now_ms + network.draw(0..15_000));
        }
    }

    pub(super) fn step(&mut self, world: &mut OutageWorld) -> Result<(), String> {
        let now_ms = world.network.now_ms;
        let framework = world.server.get("frameworks", FRAMEWORK);
        if world.replicas.is_down(now_ms)
            || framework.is_none_or(|it| it["status"]["endedAt"].is_string())
        {
            return Ok(());
        }
        // The leader has missed a renewal, and the server ends the stream.
        if framework.is_some_and(|it| it["status"]["connection"]["connected"] == false) {
            self.lose_server(now_ms);
        }
        if self.closes_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            self.renewal_ms = None;
            record_connection(world, false)?;
        }
        while let Some((at_ms, backoff_ms)) = self.retry.take_if(|(at_ms, _)| *at_ms <= now_ms) {
            if self.is_cut_off || at_ms < world.replicas.down_until_ms {
                let backoff_ms = (2 * backoff_ms).min(self.backoff_max_ms);
                self.retry = Some((at_ms + backoff_ms, backoff_ms));
            } else {
                self.closes_ms = None;
                self.renewal_ms = Some(now_ms);
                record_connection(world, true)?;
            }
        }
        if self.renewal_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.renewal_ms = Some(now_ms + RENEWAL_MS);
            let spec = json!({ "renewTime": format_micro_time(now_ms) });
            world.write(ApiClient::MesosMaster, lease("stoa-mesos-s", &spec))?;
        }
        match self.retry {
            Some(_) => Ok(()),
            None => self.keep_tasks(world),
        }
    }

    /// Kills the tasks that are reported as unreachable, launches those that it lacks, and wants
    /// offers only while it lacks any.
    fn keep_tasks(&mut self, world: &mut OutageWorld) -> Result<(), String> {
        let tasks = world
            .server
            .all("tasks")
            .filter(|it| it.name.starts_with(FRAMEWORK));
        let tasks = tasks.filter(|task| task.value()["spec"]["killed"] != true);
        let (lost, kept): (Vec<_>, Vec<_>) = tasks.partition(|task| is_reported_lost(task.value()));
        let kills = lost.iter().map(|task| {
            let patch = json!({ "spec": { "killed": true } });
            operation(
                TransactionVerb::Patch,
                ("stoa.dev/v1", "tasks", &task.name),
                patch,
            )
        });
        let mut writes: Vec<_> = kills.collect();
        let is_complete = kept.len() >= MESOS_TASKS;
        let is_open = |offer: &Value| {
            offer["status"]["phase"]
                .as_str()
                .is_none_or(|it| it == "Open")
        };
        let offer = world.server.all("offers").find(|it| is_open(it.value()));
        // Every amount in this cluster is a multiple of what a task needs.
        let is_wanted = !is_complete
            && offer.is_some_and(|offer| {
                let resources = &offer.value()["spec"]["resources"];
                resources["cpus"].is_string() && resources["mem"].is_string()
            });
        if is_wanted && let Some(offer) = offer {
            writes.push(self.acceptance(&offer.name));
        }
        let framework = world.server.get("frameworks", FRAMEWORK);
        if framework.is_some_and(|it| (it["spec"]["demand"]["suppressed"] == true) != is_complete) {
            let patch = json!({ "spec": { "demand": { "suppressed": is_complete } } });
            writes.push(operation(TransactionVerb::Patch, TARGET, patch));
        }
        if !is_wanted && let Some(offer) = offer {
            writes.push(reply(&offer.name, "decline", json!({ "refuseSeconds": 1 })));
        }
        writes
            .into_iter()
            .try_for_each(|write| world.write(ApiClient::MesosMaster, write))
    }

    fn acceptance(&mut self, offer: &str) -> TransactionOperation {
        self.launched += 1;
        let name = format!("{FRAMEWORK}-{}", self.launched);
        let spec = json!({
            "command": ["run"], "resources": { "cpus": "0.1", "mem": "16Mi" },
            "mesos": { "task": { "task_id": { "value": name } } },
        });
        let tasks = json!([{ "metadata": { "name": name }, "spec": spec }]);
        reply(
            offer,
            "accept",
            json!({ "tasks": tasks, "refuseSeconds": 1 }),
        )
    }
}

fn reply(offer: &str, verb: &str, body: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some(verb.to_owned()),
        ..operation(
            TransactionVerb::Create,
            ("stoa.dev/v1", "offers", offer),
            body,
        )
    }
}

/// Whether any status update says that the task does not run.
fn is_reported_lost(task: &Value) -> bool {
    let mut updates = task["status"]["updates"].as_array().into_iter().flatten();
    updates.any(|update| {
        !matches!(
            update["state"].as_str(),
            Some("TASK_STARTING" | "TASK_RUNNING")
        )
    })
}

fn record_connection(world: &mut OutageWorld, is_connected: bool) -> Result<(), String> {
    let now_ms = world.network.now_ms;
    let clock = world
        .replicas
        .clock_for(ApiClient::MesosMaster, &mut world.network);
    let connection = json!({
        "stream": now_ms.to_string(), "server": "s", "connected": is_connected,
        "since": is_connected.then(|| format_micro_time(clock.local_ms(now_ms))),
    });
    let patch = status_patch(TARGET, json!({ "status": { "connection": connection } }));
    world.write(ApiClient::MesosMaster, patch)
}
