//! Deactivating, reactivating and draining agents, and marking them gone.

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Agent, Task};
use stoa_manifests::lifecycle::TaskState;

use super::operation;
use crate::operator::error::OperatorError;
use crate::operator::message::DRAIN_ANNOTATION;
use crate::operator::snapshot::OperatorSnapshot;
use crate::operator::totals::SnapshotTotals;

/// Default grace period of a task without a `killPolicy`.
const DEFAULT_GRACE_PERIOD: Span = Span::from_secs(3);

/// `DEACTIVATE_AGENT`: stops new tasks from being placed on the agent.
pub(crate) fn deactivate(
    snapshot: &OperatorSnapshot,
    name: &str,
) -> Result<TransactionOperation, OperatorError> {
    require_agent(snapshot, name)?;
    Ok(patch(name, json!({"spec": {"unschedulable": true}})))
}

/// `REACTIVATE_AGENT`.
pub(crate) fn reactivate(
    snapshot: &OperatorSnapshot,
    name: &str,
) -> Result<TransactionOperation, OperatorError> {
    let agent = require_agent(snapshot, name)?;
    if !agent.spec.unschedulable {
        return Err(OperatorError::bad_request("Agent is not deactivated"));
    }
    let drains = agent
        .metadata
        .annotations
        .iter()
        .flatten()
        .any(|(key, _)| key == DRAIN_ANNOTATION);
    let totals = SnapshotTotals::from_snapshot(snapshot);
    let busy = totals.agents.get(name).is_some_and(|sum| sum.is_busy());
    if drains && busy {
        return Err(OperatorError::bad_request(
            "Agent is still in the DRAINING state",
        ));
    }
    let annotations = json!({DRAIN_ANNOTATION: null});
    let body = json!({"metadata": {"annotations": annotations}, "spec": {"unschedulable": false, "drain": null}});
    Ok(patch(name, body))
}

/// The parameters of `DRAIN_AGENT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DrainAgentCall {
    /// Upper bound on the tasks' grace period.
    pub(crate) grace: Option<Span>,
}

impl DrainAgentCall {
    /// Parses the call.
    pub(crate) fn parse(body: &Value) -> Result<Self, OperatorError> {
        if body["mark_gone"] == true {
            return Err(OperatorError::bad_request(
                "'mark_gone' is not supported: call MARK_AGENT_GONE once the agent is drained",
            ));
        }
        let grace = &body["max_grace_period"];
        let part = |field: &str, per_ms: f64| grace[field].as_f64().map(|n| n * per_ms);
        let parts = [
            part("seconds", 1_000.0),
            part("nanos", 1.0e-6),
            part("nanoseconds", 1.0e-6),
        ];
        if parts.iter().all(Option::is_none) {
            return Ok(Self { grace: None });
        }
        let ms: f64 = parts.into_iter().flatten().sum();
        if !(0.0..=1.0e15).contains(&ms) {
            return Err(OperatorError::bad_request(
                "'max_grace_period' must not be negative",
            ));
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "not negative, and below 1e15"
        )]
        let ms = ms.round() as u64;
        Ok(Self {
            grace: Some(Span::from_ms(ms)),
        })
    }

    /// Returns the first write of a drain. It cordons the agent and records the reason for the
    /// drain.
    pub(crate) fn cordon(
        self,
        snapshot: &OperatorSnapshot,
        name: &str,
    ) -> Result<TransactionOperation, OperatorError> {
        require_agent(snapshot, name)?;
        let mut config = json!({"mark_gone": false});
        if let Some(grace) = self.grace {
            let nanoseconds = grace.ms().saturating_mul(1_000_000);
            config["max_grace_period"] = json!({"nanoseconds": nanoseconds});
        }
        let annotations = json!({DRAIN_ANNOTATION: config.to_string()});
        // The controllers move the tasks that do not belong to a Mesos framework.
        let drain =
            json!({"since": null, "deadline": null, "afterwards": null, "reason": "DRAIN_AGENT"});
        let spec = json!({"unschedulable": true, "drain": drain});
        let body = json!({"metadata": {"annotations": annotations}, "spec": spec});
        Ok(patch(name, body))
    }

    /// Returns the write that kills a task. Returns `None` if the task is already stopping. Also
    /// returns `None` if the task does not belong to a Mesos framework, because nothing would
    /// restart such a task on another agent.
    pub(crate) fn kill_task(self, task: &Task) -> Option<TransactionOperation> {
        let state = task
            .status
            .as_ref()
            .map(|status| status.state)
            .unwrap_or_default();
        let is_task = task
            .spec
            .mesos
            .as_ref()
            .is_some_and(|mesos| mesos.task.is_some());
        let runs = state.is_active() && state != TaskState::Killing;
        if !is_task || !runs || task.spec.killed {
            return None;
        }
        let mut spec = json!({"killed": true});
        let own = task
            .spec
            .kill_policy
            .as_ref()
            .and_then(|policy| policy.grace_period);
        if let Some(max) = self
            .grace
            .filter(|max| *max < own.unwrap_or(DEFAULT_GRACE_PERIOD))
        {
            spec["killPolicy"] = json!({"gracePeriod": max});
        }
        let namespace = task.metadata.namespace.as_deref()?;
        let name = task.metadata.name.as_deref()?;
        Some(operation(
            TransactionVerb::Patch,
            "tasks",
            (namespace, name),
            json!({"spec": spec}),
        ))
    }
}

/// The effect of `MARK_AGENT_GONE`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum MarkGonePlan {
    /// The agent was already removed.
    AlreadyGone,
    /// Deletes the agent. Its tasks become `GoneByOperator`.
    Remove(TransactionOperation),
}

/// `MARK_AGENT_GONE`.
pub(crate) fn mark_gone(
    snapshot: &OperatorSnapshot,
    name: &str,
) -> Result<MarkGonePlan, OperatorError> {
    if snapshot.agent(name).is_some() {
        let remove = operation(TransactionVerb::Delete, "agents", ("", name), Value::Null);
        return Ok(MarkGonePlan::Remove(remove));
    }
    let mut tasks = snapshot.tasks.values();
    if tasks.any(|summary| summary.agent == name && summary.state == TaskState::GoneByOperator) {
        return Ok(MarkGonePlan::AlreadyGone);
    }
    let message = format!("Agent '{name}' not found");
    Err(OperatorError::new(http::StatusCode::NOT_FOUND, message))
}

fn require_agent<'a>(
    snapshot: &'a OperatorSnapshot,
    name: &str,
) -> Result<&'a Agent, OperatorError> {
    snapshot
        .agent(name)
        .ok_or_else(|| OperatorError::bad_request("Unknown agent"))
}

fn patch(name: &str, body: Value) -> TransactionOperation {
    operation(TransactionVerb::Patch, "agents", ("", name), body)
}
