//! `TaskPlacement`: the agent that a task is bound to, and the pool that it is charged to.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::{Process, RunSummary, RunTerms, Task, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::ports::TaskAllocation;
use stoa_manifests::resources::ResourceList;
use stoa_objects::metadata;

use crate::field::field;
use crate::kinds::task::progress;
pub(crate) use crate::task_fields::AGENT_FINALIZER;

/// Where a task is bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskPlacement<'a> {
    /// The agent's name.
    pub agent: &'a str,
    /// The reservation whose resources it uses, if any.
    pub reservation: Option<&'a str>,
    /// The part of its resources that each reservation provides, if it uses several sources.
    pub reserved: &'a BTreeMap<String, ResourceList>,
    /// The pool that is charged. The task names it, so that the charge outlasts its framework.
    pub pool: Option<&'a str>,
    /// Whether its CPUs are revocable ones.
    pub is_revocable: bool,
    /// Its time limit, and what else the scheduler has decided about the run.
    pub terms: &'a RunTerms,
    /// The reason for the `Scheduled` condition.
    pub reason: &'static str,
    /// The resources that it takes from the agent, with concrete port numbers.
    pub allocation: &'a TaskAllocation,
}

/// Decodes the fields of a task's status that a binding reads. The others, such as the explanation
/// of its wait, are large and are replaced.
pub(crate) fn status_before(task: &Value, spec: &TaskSpec) -> serde_json::Result<TaskStatus> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "camelCase")]
    struct StatusBefore {
        state: TaskState,
        attempt: u32,
        queued_at: Option<MicroTime>,
        created_by: Option<String>,
        not_before: Option<Time>,
        process: Option<Process>,
        earlier_runs: Vec<RunSummary>,
    }
    let status: Option<StatusBefore> =
        stoa_manifests::codec::from_value(field!(Task, status).json(task))?;
    let status = status.unwrap_or_default();
    let conditions: Option<Vec<Condition>> = match spec.after {
        Some(_) => stoa_manifests::codec::from_value(field!(Task, status?.conditions).json(task))?,
        None => None,
    };
    Ok(TaskStatus {
        conditions: conditions.unwrap_or_default(),
        state: status.state,
        attempt: status.attempt,
        queued_at: status.queued_at,
        created_by: status.created_by,
        not_before: status.not_before,
        process: status.process,
        earlier_runs: status.earlier_runs,
        ..TaskStatus::default()
    })
}

impl TaskPlacement<'_> {
    /// Binds the task and sets it to Staging. `before` is the status left by earlier runs; the new
    /// run uses its attempt number.
    #[must_use]
    pub(crate) fn bind(
        &self,
        mut task: Value,
        spec: &TaskSpec,
        before: &TaskStatus,
        now: Timestamp,
    ) -> Value {
        field!(Task, spec.agent?).set(&mut task, self.agent);
        field!(Task, spec.reservation?).set_or_remove(&mut task, self.reservation);
        field!(Task, spec.pool?).set_or_remove(&mut task, self.pool);
        let mut process = lifecycle::process_at_bind(spec, before);
        self.allocation.record_ports(&mut process);
        process.reserved.clone_from(self.reserved);
        process.revocable = self.is_revocable;
        self.terms.record(spec, &mut process);
        let scheduled = Condition {
            kind: "Scheduled".to_owned(),
            status: "True".to_owned(),
            reason: Some(self.reason.to_owned()),
            message: None,
            last_transition_time: Some(Time(now)),
        };
        let status = TaskStatus {
            state: TaskState::Staging,
            source: Some("Scheduler".to_owned()),
            agent: Some(self.agent.to_owned()),
            attempt: before.attempt,
            queued_at: before.queued_at.clone(),
            created_by: before.created_by.clone(),
            bound_at: Some(MicroTime(now)),
            earlier_runs: before.earlier_runs.clone(),
            ports: self.allocation.ports.clone(),
            process: Some(process),
            conditions: vec![scheduled],
            ..TaskStatus::default()
        };
        field!(Task, status?).set(&mut task, status);
        progress::on_state_change(&mut task, &Value::Null);
        let mut finalizers = metadata::finalizers(&task);
        if !finalizers
            .iter()
            .any(|finalizer| finalizer == AGENT_FINALIZER)
        {
            finalizers.push(AGENT_FINALIZER.to_owned());
        }
        metadata::set_finalizers(&mut task, &finalizers);
        metadata::increment_generation(&mut task);
        task
    }
}
