//! Keeps a task's `Reconciling` and `Stalled` conditions in step with its state. The server sets
//! them as part of each write, because agents, executors and several controllers change the state.

use manifests::condition::Condition;
use manifests::kinds::{GROUP, TaskSpec, TaskStatus};
use manifests::lifecycle::{self, RECONCILING, RESTARTING, STALLED, TaskState, progress_condition};
use objects::registry::ResourceDescriptor;
use serde::Deserialize;
use serde_json::{Value, json};

use super::state;

/// Marks a new TaskGroup as `Reconciling`. Helm would otherwise take it for ready until the
/// controllers write its first status.
pub(crate) fn start_group(resource: &ResourceDescriptor, object: &mut Value) {
    if resource.group == GROUP && resource.kind == "TaskGroup" {
        replace(object, Some(progress_condition(RECONCILING, "Pending")));
    }
}

/// Updates the conditions after a write that left the spec as it was. `old` is null for a new task.
pub(crate) fn on_state_change(object: &mut Value, old: &Value) {
    if is_pod(object) {
        return;
    }
    let state = state(object);
    let mut conditions = old["status"]["conditions"].as_array().into_iter().flatten();
    let was_restarting = conditions.any(|one| one["reason"] == RESTARTING);
    let never_restarts = object["spec"]
        .get("restartPolicy")
        .is_none_or(|it| it == "Never");
    // The usual states need no decoding and hashing of the spec.
    if lifecycle::is_waiting(state) {
        replace(
            object,
            Some(progress_condition(RECONCILING, state.as_str())),
        );
    } else if !was_restarting
        && (state == TaskState::Running || (state == TaskState::Finished && never_restarts))
        && object["status"].get("eviction").is_none()
    {
        replace(object, None);
    } else {
        on_spec_change(object);
    }
}

/// Updates the conditions from the task's spec and status.
pub(crate) fn on_spec_change(object: &mut Value) {
    // A task that cannot be decoded is rejected by later validation.
    if !is_pod(object)
        && let Ok(spec) = TaskSpec::deserialize(&object["spec"])
        && let Ok(status) = TaskStatus::deserialize(&object["status"])
    {
        replace(object, lifecycle::task_progress(&spec, &status));
    }
}

/// A Pod has its own conditions, and nothing waits for its Task.
fn is_pod(task: &Value) -> bool {
    task["spec"].get("pod").is_some()
}

fn replace(object: &mut Value, wanted: Option<Condition>) {
    let present = object
        .get_mut("status")
        .and_then(|status| status.get_mut("conditions"));
    match present.and_then(Value::as_array_mut) {
        Some(conditions) => {
            conditions.retain(|one| one["type"] != RECONCILING && one["type"] != STALLED);
            conditions.extend(wanted.map(|wanted| json!(wanted)));
        }
        None => {
            let is_valid = object["status"].is_object() || object["status"].is_null();
            if let Some(wanted) =
                wanted.filter(|_| is_valid && object["status"]["conditions"].is_null())
            {
                object["status"]["conditions"] = json!([wanted]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let status = TaskStatus::deserialize(&task["status"]).unwrap();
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
        let spec = TaskSpec::deserialize(&task["spec"]).unwrap();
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
