//! Keeps a task's `Reconciling` and `Stalled` conditions in step with its state. The server sets
//! them as part of each write, because agents, executors and several controllers change the state.

use serde_json::{Value, json};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::{
    self, RECONCILING, RESTARTING, STALLED, TaskState, progress_condition,
};

use crate::field::field;
use crate::task_fields::{TaskFields, decode_spec, decode_status, is_pod_task};

/// Marks a new TaskGroup as `Reconciling`. Helm would otherwise take it for ready until the
/// controllers write its first status.
pub(super) fn start_group(object: &mut Value) {
    replace(object, Some(progress_condition(RECONCILING, "Pending")));
}

/// Updates the conditions after a write that left the spec as it was. `old` is null for a new task.
pub(crate) fn on_state_change(object: &mut Value, old: &Value) {
    let TaskFields { spec, status } = TaskFields::of(object);
    // A Pod has its own conditions, and nothing waits for its Task.
    if spec.pod.is_some() {
        return;
    }
    let state = status.state;
    let was_restarting = || {
        let conditions = TaskFields::of(old).status.conditions;
        conditions.iter().any(|one| one.reason == RESTARTING)
    };
    let never_restarts = spec.restart_policy.is_none_or(|it| it == "Never");
    // The usual states need no decoding and hashing of the spec.
    if lifecycle::is_waiting(state) {
        replace(
            object,
            Some(progress_condition(RECONCILING, state.as_str())),
        );
    } else if !was_restarting()
        && (state == TaskState::Running || (state == TaskState::Finished && never_restarts))
        && status.eviction.is_none()
    {
        replace(object, None);
    } else {
        on_spec_change(object);
    }
}

/// Updates the conditions from the task's spec and status.
pub(crate) fn on_spec_change(object: &mut Value) {
    if !is_pod_task(object)
        && let Some((spec, status)) = decode_spec(object).zip(decode_status(object))
    {
        replace(object, lifecycle::task_progress(&spec, &status));
    }
}

/// A TaskGroup has its conditions in the same place.
fn replace(object: &mut Value, wanted: Option<Condition>) {
    let conditions = field!(Task, status?.conditions);
    if let Some(Value::Array(all)) = conditions.json_mut(object) {
        all.retain(|condition| !matches!(condition["type"].as_str(), Some(RECONCILING | STALLED)));
        all.extend(wanted.map(|wanted| json!(wanted)));
    } else if let Some(wanted) = wanted
        && !conditions.is_set(object)
    {
        conditions.set(object, [wanted]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_manifests::kinds::TaskStatus;

    fn task(policy: &str, state: &str) -> Value {
        let stale =
            json!([{"type": "Scheduled", "status": "True"}, {"type": STALLED, "status": "True"}]);
        json!({
            "spec": {"framework": "f", "command": ["a"], "restartPolicy": policy},
            "status": {"state": state, "conditions": stale},
        })
    }

    /// Returns the conditions after the first, as `Type:Reason`.
    fn summary(task: &Value) -> String {
        let status = decode_status(task).unwrap();
        let added = status.conditions.into_iter().skip(1);
        let added = added.map(|one| format!("{}:{}", one.kind, one.reason.unwrap_or_default()));
        added.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_task_is_reconciling_until_it_runs_and_stalled_if_it_fails_permanently() {
        for (policy, state, expected) in [
            ("Never", "Pending", "Reconciling:Pending"),
            ("Never", "Starting", "Reconciling:Starting"),
            ("Never", "Running", ""),
            ("Never", "Finished", ""),
            ("Never", "Killed", ""),
            ("Never", "Failed", "Stalled:Failed"),
            ("Never", "Dropped", "Reconciling:Restarting"),
            ("OnFailure", "Failed", "Reconciling:Restarting"),
            ("OnFailure", "Finished", ""),
            ("Always", "Finished", "Reconciling:Restarting"),
        ] {
            let mut task = task(policy, state);
            on_state_change(&mut task, &Value::Null);
            assert_eq!(summary(&task), expected, "{policy} {state}");
        }
    }

    #[test]
    fn a_changed_task_is_reconciling_while_its_old_run_reports() {
        let mut task = task("Never", "Running");
        let spec = decode_spec(&task).unwrap();
        task["status"]["process"] =
            json!(lifecycle::process_at_bind(&spec, &TaskStatus::default()));
        task["spec"]["command"] = json!(["b"]);
        on_spec_change(&mut task);
        let mut reported = task.clone();
        reported["status"]["conditions"]
            .as_array_mut()
            .unwrap()
            .pop();
        on_state_change(&mut reported, &task);
        assert_eq!(summary(&reported), "Reconciling:Restarting");
    }
}
