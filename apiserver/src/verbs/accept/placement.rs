//! `TaskPlacement`: the agent that a task is bound to, and the pool that it is charged to.

use jiff::Timestamp;
use manifests::kinds::{TaskSpec, TaskStatus};
use manifests::lifecycle;
use manifests::ports::TaskAllocation;
use objects::metadata;
use serde_json::{Value, json};

use crate::special::task::progress;

/// Finalizer that keeps a bound task until its agent has stopped it.
pub(crate) const AGENT_FINALIZER: &str = "stoa.dev/agent";

/// Where a task is bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskPlacement<'a> {
    /// The agent's name.
    pub agent: &'a Value,
    /// The reservation whose resources it uses, if any.
    pub reservation: Option<&'a Value>,
    /// The pool that is charged. The task names it, so that the charge outlasts its framework.
    pub pool: Option<&'a Value>,
    /// The reason for the `Scheduled` condition.
    pub reason: &'static str,
    /// The resources that it takes from the agent, with concrete port numbers.
    pub allocation: &'a TaskAllocation,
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
        task["spec"]["agent"] = self.agent.clone();
        for (field, value) in [("reservation", self.reservation), ("pool", self.pool)] {
            match value {
                Some(value) => task["spec"][field] = value.clone(),
                None => {
                    _ = task["spec"]
                        .as_object_mut()
                        .and_then(|spec| spec.remove(field));
                }
            }
        }
        let condition = json!({
            "type": "Scheduled", "status": "True", "reason": self.reason,
            "lastTransitionTime": metadata::format_time(now),
        });
        let mut process = lifecycle::process_at_bind(spec, before);
        self.allocation.record_ports(&mut process);
        let queued_at = task["status"].get_mut("queuedAt").map(Value::take);
        task["status"] = json!({
            "state": "Staging", "source": "Scheduler", "agent": self.agent, "attempt": before.attempt,
            "boundAt": format!("{now:.6}"),
            "process": process,
        });
        task["status"]["conditions"] = vec![condition].into();
        progress::on_state_change(&mut task, &Value::Null);
        if let Some(queued_at) = queued_at {
            task["status"]["queuedAt"] = queued_at;
        }
        if !self.allocation.ports.is_empty() {
            task["status"]["ports"] = json!(self.allocation.ports);
        }
        let mut finalizers = metadata::finalizers(&task);
        if !finalizers.iter().any(|own| own == AGENT_FINALIZER) {
            finalizers.push(AGENT_FINALIZER.to_owned());
        }
        metadata::set_finalizers(&mut task, &finalizers);
        metadata::increment_generation(&mut task);
        task
    }
}
