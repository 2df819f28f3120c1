//! Agents of which only the reports exist: they are registered, heard from, and acknowledge the tasks bound to them.
//!
//! All of them share a few connections and one watch over all tasks. Real agents have a connection and a watch each, but
//! what they do with them happens on other machines; here it would take the processors from the servers that are measured.
//! What ten thousand watches cost the servers is measured by `bench-api --parts agents`. Heartbeats are rarer than those of
//! real agents for the same reason.

mod board;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{AsyncBufReadExt, StreamExt, TryStreamExt};
use http::Request;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ListParams;
use kube::{Api, Client};
use manifests::bundle::{Operation, Verb};
use manifests::kinds::{Agent, AgentPhase};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::mesos::load::{commit, operation};
use crate::{Fault, Outcome, connect, fault, wait};

use board::{Board, Line};

/// Agents written by one transaction, and transactions under way at once.
const BATCH: usize = 500;
const WRITES: usize = 4;

/// Heartbeats under way at once.
const BEATS: usize = 32;

/// Each agent is heard from this often. The servers miss one after 75 seconds.
const BEAT_EVERY_S: usize = 30;

/// Tasks acknowledged by one transaction, and those that wait for it.
const REPORTS: usize = 500;
const REPORTS_WAITING: usize = 10_000;

/// Longest until all agents are Ready.
const READY_MAX: Duration = Duration::from_secs(300);

/// The agents. Dropped, nobody reports any more.
#[derive(Debug)]
pub(super) struct Machines {
    count: usize,
    board: Arc<Mutex<Board>>,
    work: JoinSet<Outcome<()>>,
}

impl Machines {
    /// Registers so many agents that take no tasks yet, each with this many cpus, and reports for them.
    pub(super) async fn start(client: &Client, count: usize, cpus: usize) -> Outcome<Self> {
        register(client, count, cpus).await?;
        let board = Arc::<Mutex<Board>>::default();
        let (send, bound) = mpsc::channel(REPORTS_WAITING);
        let mut work = JoinSet::new();
        work.spawn(beat_on(client.clone(), count));
        work.spawn(watch(client.clone(), Arc::clone(&board), send));
        work.spawn(report(client.clone(), bound));
        Ok(Self { count, board, work })
    }

    /// Opens all agents for tasks.
    pub(super) async fn open(&self, client: &Client) -> Outcome<()> {
        let open = |name: &String| Operation {
            verb: Verb::Patch,
            ..operation(
                "agents",
                name,
                None,
                json!({"spec": {"unschedulable": false}}),
            )
        };
        let names = names(self.count);
        let batches = names.chunks(BATCH);
        let batches: Vec<Vec<_>> = batches
            .map(|batch| batch.iter().map(open).collect())
            .collect();
        write_all(client, batches).await
    }

    /// What was seen of tasks so far.
    pub(super) fn board(&self) -> MutexGuard<'_, Board> {
        look(&self.board)
    }

    /// Waits until so many tasks were seen bound.
    pub(super) async fn all_bound(&mut self, count: usize, limit: Duration) -> Outcome<()> {
        wait::until("the tasks to be bound", limit, async || {
            // Agents that have failed are not waited for.
            if let Err(fault) = self.ensure_working() {
                return Ok(Err(fault));
            }
            let bound = self.board().bound.len();
            fault::ensure(bound >= count, || format!("{bound} of {count} are")).map(Ok)
        })
        .await?
    }

    fn ensure_working(&mut self) -> Outcome<()> {
        match self.work.try_join_next() {
            Some(ended) => ended?,
            None => Ok(()),
        }
    }
}

fn look(board: &Mutex<Board>) -> MutexGuard<'_, Board> {
    board.lock().unwrap_or_else(PoisonError::into_inner)
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("m{number:05}")).collect()
}

/// Sends transactions, several at once.
pub(super) async fn write_all(client: &Client, batches: Vec<Vec<Operation>>) -> Outcome<()> {
    let writes = futures::stream::iter(batches).map(|batch| commit(client, batch));
    writes.buffer_unordered(WRITES).try_collect().await
}

async fn register(client: &Client, count: usize, cpus: usize) -> Outcome<()> {
    let room = json!({"cpus": cpus.to_string(), "mem": "1000Gi", "disk": "1000Gi"});
    let status = json!({"status": {
        "capacity": room, "allocatable": room, "address": "127.0.0.1:1", "bootId": "b",
    }});
    let names = names(count);
    let both = |name: &String| {
        let agent = json!({"metadata": {"name": name}, "spec": {"unschedulable": true}});
        [
            operation("agents", name, None, agent),
            operation("agents", name, Some("status"), status.clone()),
        ]
    };
    let batches = names.chunks(BATCH);
    let batches: Vec<Vec<_>> = batches
        .map(|batch| batch.iter().flat_map(both).collect())
        .collect();
    write_all(client, batches).await?;
    beat_all(client, names).await?;
    let agents: Api<Agent> = Api::all(client.clone());
    wait::until("all agents to be Ready", READY_MAX, async || {
        let all = agents.list(&ListParams::default()).await?;
        let phases = all.iter().filter_map(|agent| agent.status.as_ref());
        let ready = phases.filter(|status| status.phase == AgentPhase::Ready);
        let ready = ready.count();
        fault::ensure(ready == count, || format!("{ready} of {count} are"))
    })
    .await
}

async fn beat_all(client: &Client, names: Vec<String>) -> Outcome<()> {
    let beats = futures::stream::iter(names).map(|name| beat(client.clone(), name));
    beats.buffer_unordered(BEATS).try_collect().await
}

async fn beat(client: Client, name: String) -> Outcome<()> {
    let path = format!("/apis/stoa.dev/v1/agents/{name}/heartbeat");
    let body = br#"{"bootId":"b"}"#.to_vec();
    let answer = connect::write(&client, "POST", &path, "application/json", body).await?;
    fault::ensure(answer.status.is_success(), || {
        format!("{path}: {} {}", answer.status, answer.text())
    })
}

/// Every second some agents are heard from, in turn.
async fn beat_on(client: Client, count: usize) -> Outcome<()> {
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let names = names(count);
    loop {
        for part in names.chunks(count.div_ceil(BEAT_EVERY_S).max(1)) {
            ticks.tick().await;
            beat_all(&client, part.to_vec()).await?;
        }
    }
}

/// Follows all tasks, notes those that are bound, and has them acknowledged.
async fn watch(
    client: Client,
    board: Arc<Mutex<Board>>,
    send: mpsc::Sender<String>,
) -> Outcome<()> {
    let mut version = "0".to_owned();
    let mut text = Vec::new();
    loop {
        let path = format!("/apis/stoa.dev/v1/tasks?watch=1&resourceVersion={version}");
        let request = Request::get(path).body(Vec::new())?;
        let mut lines = Box::pin(client.request_stream(request).await?);
        while lines.read_until(b'\n', &mut text).await? > 0 {
            if text.starts_with(br#"{"type":"ERROR""#) {
                eprintln!("  the watch of the agents fell out of the history, and begins anew");
                version = "0".to_owned();
                text.clear();
                break;
            }
            let line: Line = serde_json::from_slice(&text)?;
            text.clear();
            let task = line.task()?;
            version.clone_from(&task.metadata.resource_version);
            let bound = look(&board).note(task);
            if let Some(name) = bound
                && send.send(name).await.is_err()
            {
                return Ok(());
            }
        }
    }
}

/// Says that tasks run which were bound.
async fn report(client: Client, mut bound: mpsc::Receiver<String>) -> Outcome<()> {
    let mut names = Vec::with_capacity(REPORTS);
    while bound.recv_many(&mut names, REPORTS).await > 0 {
        let now = MicroTime(Timestamp::now());
        let status = json!({"status": {"state": "Running", "source": "Agent", "startedAt": now}});
        let one = |name: String| operation("tasks", &name, Some("status"), status.clone());
        commit(&client, names.drain(..).map(one).collect()).await?;
    }
    Err(Fault::new("nobody watches the tasks any more"))
}
