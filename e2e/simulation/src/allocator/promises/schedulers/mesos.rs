//! `MesosScheduler`: a well-behaved Mesos framework, and the writes that its server makes for it.
//!
//! It keeps a number of equal tasks alive, and declines what it cannot use with the default filter.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::codec;
use stoa_mesos_master::{AcceptFailure, AcceptSubmission};
use stoa_simulator::scheduler::SchedulerServer;

use super::world::TaskBacklog;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::server::{key_of, parse_resources};

/// What a framework is told of a launch that never runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaunchLoss {
    /// `TASK_ERROR`, on which frameworks give up.
    Error,
    /// `TASK_DROPPED`, or the end of a task that was stored.
    Dropped,
    /// `TASK_DROPPED`, because the offer was rescinded while the accept was on its way.
    Rescinded,
    /// Likewise, because a change of leader has ended all offers.
    LeaderChanged,
}

#[derive(Debug)]
pub(super) struct MesosScheduler {
    pub(super) backlog: TaskBacklog,
    /// Each with its message.
    pub(super) losses: Vec<(LaunchLoss, String)>,
    framework: String,
    /// The time from an offer until the reply reaches the server.
    delay_ms: u64,
    seen_offers: BTreeSet<ObjectKey>,
    replies: VecDeque<PlannedReply>,
}

#[derive(Debug)]
struct PlannedReply {
    at_ms: u64,
    offer: ObjectKey,
    /// None for a decline.
    tasks: Vec<String>,
    /// What happens to the tasks if the offer has ended.
    late_loss: LaunchLoss,
}

impl MesosScheduler {
    pub(super) fn new(framework: &str, delay_ms: u64) -> Self {
        Self {
            backlog: TaskBacklog::default(),
            losses: Vec::new(),
            framework: framework.to_owned(),
            delay_ms,
            seen_offers: BTreeSet::new(),
            replies: VecDeque::new(),
        }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        self.replies.front().map(|reply| reply.at_ms)
    }

    pub(super) fn on_offer(&mut self, offer: &Value, now_ms: u64) {
        let key = key_of(offer);
        if !self.seen_offers.insert(key.clone()) {
            return;
        }

        let size = parse_resources(&self.backlog.spec["resources"]).unwrap_or_default();
        let mut free = parse_resources(&offer["spec"]["resources"]).unwrap_or_default();
        let mut tasks = Vec::new();
        while free.contains(&size)
            && let Some(name) = self.backlog.next_task(&self.framework)
        {
            free = free.saturating_sub(&size);
            tasks.push(name);
        }
        self.replies.push_back(PlannedReply {
            at_ms: now_ms + self.delay_ms,
            offer: key,
            tasks,
            late_loss: LaunchLoss::Rescinded,
        });
    }

    pub(super) fn on_leader_change(&mut self) {
        for reply in &mut self.replies {
            reply.late_loss = LaunchLoss::LeaderChanged;
        }
    }

    pub(super) fn on_end(&mut self, name: &str, task: &Value, has_run: bool) {
        if self.backlog.alive.remove(name) && !has_run {
            let message = format!("it ended before its start: {}", task["status"]["message"]);
            self.losses.push((LaunchLoss::Dropped, message));
        }
    }

    /// Sends the next reply. As a server does, it repeats an accept without the tasks that were refused.
    pub(super) fn reply(&mut self, cluster: &mut PromiseCluster) {
        let Some(mut reply) = self.replies.pop_front() else {
            return;
        };
        while !reply.tasks.is_empty() {
            let Err(lost) = self.accept(cluster, &reply) else {
                cluster.log(&format!("{} launches {:?}", self.framework, reply.tasks));
                return;
            };
            for (name, loss, message) in lost {
                cluster.log(&format!("{name} is lost, {loss:?}: {message}"));
                reply.tasks.retain(|task| *task != name);
                self.backlog.alive.remove(&name);
                self.losses.push((loss, message));
            }
        }
        let _has_ended = cluster.sim.reply(&reply.offer, "decline", json!({}));
    }

    fn accept(
        &self,
        cluster: &mut PromiseCluster,
        reply: &PlannedReply,
    ) -> Result<(), Vec<(String, LaunchLoss, String)>> {
        let PlannedReply { offer, tasks, .. } = reply;
        let lose_all = |loss, message: &str| {
            let lost = tasks.iter();
            Vec::from_iter(lost.map(|name| (name.clone(), loss, message.to_owned())))
        };
        if cluster.sim.server.get("offers", offer).is_none() {
            return Err(lose_all(reply.late_loss, "the offer has ended"));
        }

        let mut submission = self.submission(tasks);
        let transaction = submission.transaction(&offer.namespace, &offer.name);
        let Err(failure) = cluster.sim.submit(transaction.operations) else {
            return Ok(());
        };
        let (loss, messages) = match submission.classify(&failure) {
            AcceptFailure::Dropped(messages) => (LaunchLoss::Dropped, messages),
            AcceptFailure::Refused(messages) => (LaunchLoss::Error, messages),
            AcceptFailure::NameTaken(_) => {
                return Err(lose_all(LaunchLoss::Error, &failure.message));
            }
            AcceptFailure::InvalidOffers | AcceptFailure::Outdated => {
                return Err(lose_all(LaunchLoss::Dropped, &failure.message));
            }
        };
        let lost = messages.into_iter();
        Err(lost.map(|(name, message)| (name, loss, message)).collect())
    }

    fn submission(&self, names: &[String]) -> AcceptSubmission {
        let tasks = names.iter().map(|name| {
            let mut spec = self.backlog.spec.clone();
            spec["mesos"] = json!({ "task": { "task_id": { "value": name } } });
            json!({ "metadata": { "name": name }, "spec": spec })
        });
        let body = json!({ "tasks": Value::from_iter(tasks) });
        AcceptSubmission {
            writes: Vec::new(),
            acceptance: codec::from_value(&body).expect("the tasks are valid"),
        }
    }
}

/// Creates a Framework with this spec as a Mesos framework that is connected.
pub(super) fn subscribe(
    cluster: &mut PromiseCluster,
    name: &str,
    mut spec: Value,
) -> PromiseResult {
    let now = txn::format_micro_time(cluster.sim.now_ms());
    // The server's Lease outlasts the scenario.
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "namespace": "kube-system", "name": "stoa-mesos-s1" },
        "spec": { "leaseDurationSeconds": 86_400, "renewTime": now },
    });
    let written = cluster.sim.server.put("leases", lease);
    written.map_err(|rejection| rejection.message)?;

    spec["scheduler"] = "External".into();
    spec["mesos"] = json!({ "id": { "value": name } });
    let connection = json!({ "stream": name, "server": "s1", "connected": true, "since": now });
    let status = json!({ "connection": connection });
    cluster.put(
        "Framework",
        json!({ "metadata": { "name": name }, "spec": spec, "status": status }),
    )
}
