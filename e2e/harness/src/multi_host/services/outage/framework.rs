//! A Mesos framework with one task. Its scheduler subscribes again whenever it loses its connection,
//! and never launches another task.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_mesos_types::wire::MesosWireFormat;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{load_balancer, poll};
use crate::mesos::scheduler::{TestScheduler, command_task, framework_info};
use crate::multi_host::cluster::MultiHostCluster;
use crate::multi_host::services::STEP_TIMEOUT;
use crate::{TestResult, error, wait};

const TASK: &str = "keeper";

/// The zone of the task, which is never lost.
const ZONE: &str = "a";

/// The time between two reconciliations, and between two attempts to subscribe.
const INTERVAL: Duration = Duration::from_secs(2);

/// After this long without a response, the scheduler gives its connections up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// What the scheduler has seen.
#[derive(Debug, Default)]
struct SchedulerObservations {
    reconciliations: u64,
    /// The updates with a state other than `TASK_RUNNING`.
    changes: Vec<String>,
    last_error: String,
}

#[derive(Debug)]
pub(super) struct ReconnectingFramework {
    seen: watch::Sender<SchedulerObservations>,
    _scheduler: JoinSet<()>,
}

impl ReconnectingFramework {
    /// Subscribes, and waits until the task runs. The task has a journal like the Pods'.
    pub(super) async fn start(cluster: &MultiHostCluster, failover: Duration) -> TestResult<Self> {
        let info = framework_info(TASK, failover.as_secs_f64());
        let mut scheduler = poll("a subscription", STEP_TIMEOUT, async || {
            TestScheduler::start(&address(), MesosWireFormat::Json, info.clone()).await
        })
        .await?;
        let offer = scheduler.offer_where(is_in_zone).await?;
        let journal = cluster.runs_dir().join(TASK);
        let command = format!("echo start >> {}; exec sleep 86400", journal.display());
        let task = command_task(TASK, &offer, &command);
        scheduler.launch(&offer, &[task]).await?;
        scheduler.wait_for_state(TASK, "TASK_RUNNING").await?;

        let seen = watch::Sender::default();
        let mut background = JoinSet::new();
        background.spawn(stay_subscribed(scheduler.info().clone(), seen.clone()));
        let framework = Self {
            seen,
            _scheduler: background,
        };
        framework.wait_for_reconciliation().await?;
        Ok(framework)
    }

    /// Waits until a server has reported the task's state again. None does after a teardown.
    pub(super) async fn wait_for_reconciliation(&self) -> TestResult<()> {
        let before = self.seen.borrow().reconciliations;
        wait::until("the framework", STEP_TIMEOUT, async || {
            let seen = self.seen.borrow();
            error::ensure(seen.reconciliations > before, || seen.last_error.clone())
        })
        .await
    }

    /// Returns the updates other than `TASK_RUNNING` since the previous call.
    pub(super) fn take_changes(&self) -> Vec<String> {
        let mut changes = Vec::new();
        self.seen
            .send_modify(|seen| changes = std::mem::take(&mut seen.changes));
        changes
    }
}

/// `workloads.yaml` has the login.
fn address() -> String {
    format!("keeper:keeper@{}", load_balancer::mesos_address())
}

fn is_in_zone(offer: &Value) -> bool {
    let mut attributes = offer["attributes"].as_array().into_iter().flatten();
    attributes.any(|it| it["name"] == "zone" && it["text"]["value"] == ZONE)
}

async fn stay_subscribed(info: Value, seen: watch::Sender<SchedulerObservations>) {
    loop {
        if let Err(error) = subscribe_and_reconcile(&info, &seen).await {
            seen.send_modify(|seen| seen.last_error = error.to_string());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Runs until the connection fails.
async fn subscribe_and_reconcile(
    info: &Value,
    seen: &watch::Sender<SchedulerObservations>,
) -> TestResult<()> {
    let address = address();
    let message = json!({"framework_info": info, "suppressed_roles": ["*"]});
    let subscription = TestScheduler::subscribe(&address, MesosWireFormat::Json, message);
    let mut scheduler = wait::timeout("SUBSCRIBE", RESPONSE_TIMEOUT, subscription).await??;
    loop {
        let reconciliation = reconcile(&mut scheduler, seen);
        wait::timeout("RECONCILE", RESPONSE_TIMEOUT, reconciliation).await??;
        seen.send_modify(|seen| seen.reconciliations += 1);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn reconcile(
    scheduler: &mut TestScheduler,
    seen: &watch::Sender<SchedulerObservations>,
) -> TestResult<()> {
    let tasks = json!({"tasks": [{"task_id": {"value": TASK}}]});
    scheduler.call("RECONCILE", tasks).await?;
    loop {
        let status = scheduler.next_update(TASK).await?;
        if status["state"] != "TASK_RUNNING" {
            seen.send_modify(|seen| seen.changes.push(status.to_string()));
        }
        scheduler.acknowledge(&status).await?;
        if status["reason"] == "REASON_RECONCILIATION" {
            return Ok(());
        }
    }
}
