//! Watches the tasks bound to this agent.

use std::sync::Arc;

use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, error_chain};
use stoa_manifests::kinds::Task;
use stoa_network::edge::NetworkManager;
use tokio::sync::mpsc;
use tracing::{debug, info, warn};

use super::instance::{AgentInstance, InstanceRole};
use super::inventory::InventoryUploader;
use crate::executor::{self, MesosTaskVersion};
use crate::task::{Event, ObservedTask};

/// Maximum backoff between attempts to list or watch tasks. A new leader is elected within two
/// seconds.
const BACKOFF_MAX_MS: u64 = 2_000;

/// The receivers of task events. Events for tasks that run in their own process go to the task
/// manager. Events for tasks of Mesos frameworks also go to the executor API.
#[derive(Debug)]
pub(crate) struct TaskSubscribers {
    pub(crate) runs: mpsc::Sender<Event>,
    pub(crate) executors: mpsc::Sender<executor::Event>,
    /// NetworkPolicies select tasks by their labels.
    pub(crate) networks: NetworkManager,
}

/// One version of a Task object, converted to the form that each interested subscriber needs.
struct MeasuredTask {
    run: Option<ObservedTask>,
    object: Option<MesosTaskVersion>,
}

impl MeasuredTask {
    fn from_task(task: Task) -> Self {
        if !MesosTaskVersion::is_relevant(&task) {
            return Self {
                run: ObservedTask::new(task),
                object: None,
            };
        }
        let run =
            (!MesosTaskVersion::runs_in_executor(&task)).then(|| ObservedTask::new(task.clone()));
        Self {
            run: run.flatten(),
            object: MesosTaskVersion::from_watch(task),
        }
    }
}

impl TaskSubscribers {
    /// Sends the events. Returns false if a receiver has closed.
    async fn notify(&self, run: Option<Event>, object: Option<executor::Event>) -> bool {
        if let Some(event) = run
            && self.runs.send(event).await.is_err()
        {
            return false;
        }
        match object {
            Some(event) => self.executors.send(event).await.is_ok(),
            None => true,
        }
    }

    async fn notify_seen(&self, task: MeasuredTask) -> bool {
        let run = task.run.map(|seen| Event::Observed(Box::new(seen)));
        self.notify(run, task.object.map(executor::Event::Observed))
            .await
    }

    async fn notify_gone(&self, task: Task) -> bool {
        let run = task.metadata.uid.clone().map(Event::Deleted);
        let object =
            MesosTaskVersion::is_relevant(&task).then(|| MesosTaskVersion::from_watch(task));
        let object = object.flatten().map(executor::Event::Deleted);
        self.notify(run, object).await
    }

    async fn notify_synced(&self, all: Vec<MeasuredTask>) -> bool {
        let mut runs = Vec::new();
        let mut objects = Vec::new();
        for task in all {
            runs.extend(task.run);
            objects.extend(task.object);
        }
        let runs = Some(Event::Synced(runs));
        let objects = Some(executor::Event::Synced(objects));
        self.notify(runs, objects).await
    }
}

/// Delivers the agent's tasks to the subscribers while this process is the holder of its identity. A
/// duplicate has no tasks.
pub(crate) async fn run(
    client: kube::Client,
    (agent, instance): (String, Arc<AgentInstance>),
    subscribers: TaskSubscribers,
    inventory: Arc<InventoryUploader>,
) {
    let client = &client;
    let agent = &agent;
    let subscribers = &subscribers;
    let inventory = &inventory;
    let work = |role| async move {
        match role {
            InstanceRole::Holder => follow(client, agent, subscribers, inventory).await,
            InstanceRole::Duplicate { owns_runs: true } => {
                subscribers.notify_synced(Vec::new()).await;
            }
            InstanceRole::Candidate | InstanceRole::Duplicate { owns_runs: false } => {}
        }
    };
    instance.run_by_role(work).await;
}

/// Delivers every version of every task of this agent to the subscribers, forever.
///
/// A full task list is only delivered once the cluster that sent it has the agent's run inventory.
/// Before that, a cluster restored from a backup may not list all of the agent's runs.
async fn follow(
    client: &kube::Client,
    agent: &str,
    subscribers: &TaskSubscribers,
    inventory: &InventoryUploader,
) {
    let own = format!("spec.agent={agent}");
    let backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
    let mut synced_cluster = inventory.subscribe_synced();
    let mut watcher = ObjectWatcher::<Task>::selected(client, None, &own, backoff);
    // The tasks received so far while a list request is in progress. `None` once the list is
    // complete.
    let mut listed = Some(Vec::new());
    loop {
        let next = tokio::select! {
            biased;
            _another = synced_cluster.changed() => None,
            next = watcher.next() => Some(next),
        };
        let Some(next) = next else {
            watcher.relist();
            listed = Some(Vec::new());
            continue;
        };
        if let Ok(update) = &next {
            subscribers.networks.observe(update);
        }
        let is_delivered = match next {
            Ok(ListWatchUpdate::Reset) => {
                listed = Some(Vec::new());
                true
            }
            Ok(ListWatchUpdate::Item(task)) => match &mut listed {
                Some(listed) => {
                    listed.push(MeasuredTask::from_task(task));
                    true
                }
                None => subscribers.notify_seen(MeasuredTask::from_task(task)).await,
            },
            Ok(ListWatchUpdate::Deleted(task)) => subscribers.notify_gone(task).await,
            Ok(ListWatchUpdate::Synced(version)) => {
                inventory.ensure_uploaded(client).await;
                if synced_cluster.has_changed().unwrap_or(false) {
                    continue;
                }
                let all = listed.take().unwrap_or_default();
                info!(tasks = all.len(), version, "synchronised");
                subscribers.notify_synced(all).await
            }
            // Warn only about permanent list errors. The heartbeat loop already logs unreachable
            // servers.
            Err(error) if listed.is_some() && !error.is_transient() => {
                warn!(error = %error_chain(&error), "cannot list tasks; retrying");
                true
            }
            Err(error) => {
                debug!(error = %error_chain(&error), "the task watch failed; retrying");
                true
            }
        };
        if !is_delivered {
            return;
        }
    }
}
