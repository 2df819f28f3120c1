//! Decides whether a task or group has reached a final state, and with which result. Shared by
//! `wait`, `apply --wait`, `up` and `why`.
//!
//! | final state | result | exit code of `apply --wait` |
//! |---|---|---|
//! | `Finished` | succeeded | 0 |
//! | any other terminal state with no retry | failed | 1 |
//! | a group whose tasks all finished | succeeded | 0 |
//! | a group with a task that failed or cannot be created | failed | 1 |
//! | a dependency can no longer be met | blocked | 1, or 0 if the dependant is not needed |
//!
//! A task that will be retried is not final. `lifecycle::should_retry` decides that.

use stoa_manifests::codec;
use stoa_why::workload::{PodOwnerKind, WorkloadPhase, WorkloadView};
use stoa_why::{UnmetDependency, explain};

use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::{RestartPolicy, Task, TaskGroup, TaskGroupStatus, TaskStatus};
use stoa_manifests::lifecycle::{
    TaskState, is_outdated, is_success, should_retry, terminal_conditions,
};

/// The time passed to `should_retry` affects only when a retry happens, not whether it does.
const ANY_TIME: u64 = 0;

/// The final result of a task or group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FinalResult {
    /// The work completed.
    Succeeded,
    /// The work failed. Holds the state, reason, message and exit code, where known.
    Failed(String),
    /// The work cannot start, because this dependency can no longer be met.
    Blocked(UnmetDependency),
}

fn blocked(unmet: Vec<UnmetDependency>) -> Option<FinalResult> {
    let first = unmet.into_iter().next();
    first
        .filter(UnmetDependency::is_final)
        .map(FinalResult::Blocked)
}

/// Returns the task's final result, or `None` if it is active or will be retried.
pub(crate) fn task_result(task: &Task) -> Option<FinalResult> {
    let status = task.status.as_ref()?;
    if !status.state.is_terminal() || should_retry(&task.spec, status, ANY_TIME).is_some() {
        return blocked(UnmetDependency::of_task(task));
    }
    Some(if is_success(status.state) {
        FinalResult::Succeeded
    } else {
        FinalResult::Failed(format!(
            "{}{}",
            status.state,
            explain::reason_suffix(status)
        ))
    })
}

/// A Pod that always restarts never ends, so it has succeeded once it is ready.
pub(crate) fn ready_pod(task: &Task) -> Option<FinalResult> {
    let pod = task.spec.pod.as_ref()?;
    let status = task.status.as_ref()?;
    let is_ready = status.state == TaskState::Running && status.ready != Some(false);
    (is_ready && pod.restart_policy == RestartPolicy::Always).then_some(FinalResult::Succeeded)
}

/// Returns the group's final result according to its own status.
pub(crate) fn group_result(group: &TaskGroup) -> Option<FinalResult> {
    let status = current_status(group)?;
    if let Some(end) = blocked(UnmetDependency::of_group(group)) {
        return Some(end);
    }
    let holds = |kind: &str| condition(status, kind).filter(|c| c.status == "True");
    if holds("Complete").is_some() || status.phase.as_deref() == Some("Finished") {
        return Some(FinalResult::Succeeded);
    }
    let failed = holds("Failed");
    let has_failed = failed.is_some() || status.phase.as_deref() == Some("Failed");
    has_failed.then(|| {
        FinalResult::Failed(format!(
            "Failed{}",
            failed.map(reason_suffix).unwrap_or_default()
        ))
    })
}

/// Returns why the group's tasks cannot be created, if they cannot.
pub(crate) fn creation_error(group: &TaskGroup) -> Option<String> {
    let created = condition(current_status(group)?, "Created")?;
    let is_blocked = created.status == "False"
        && created.reason.is_some()
        && UnmetDependency::of_group(group).is_empty();
    is_blocked.then(|| format!("its tasks cannot be created{}", reason_suffix(created)))
}

/// Returns the group's status, or `None` if it is for an older generation.
fn current_status(group: &TaskGroup) -> Option<&TaskGroupStatus> {
    let status = group.status.as_ref()?;
    let seen = status.observed_generation;
    let is_earlier = seen.is_some() && seen < group.metadata.generation;
    (!is_earlier).then_some(status)
}

fn condition<'a>(status: &'a TaskGroupStatus, kind: &str) -> Option<&'a Condition> {
    status.conditions.iter().find(|c| c.kind == kind)
}

/// Formats a condition as `: Reason, message`.
fn reason_suffix(condition: &Condition) -> String {
    let parts = [&condition.reason, &condition.message];
    let parts = parts.into_iter().flatten().map(String::as_str);
    let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
    match parts.as_slice() {
        [] => String::new(),
        parts => format!(": {}", parts.join(", ")),
    }
}

/// Whether an object's status can still change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StatusFinality {
    /// The status may change.
    Open,
    /// The status is for an earlier spec, and one for the changed spec will follow.
    Stale,
    /// The status is final. Holds the conditions that the result implies, whether or not they are
    /// stored.
    Final(FinalResult, Vec<Condition>),
}

/// Returns whether the object's status is final. Only tasks, groups, Pods and Jobs have a final state.
pub(crate) fn finality(kind: &str, object: &Value) -> StatusFinality {
    match kind {
        "Task" => read::<Task>(object).map_or(StatusFinality::Open, |task| task_finality(&task)),
        "TaskGroup" => {
            let end = read(object).and_then(|group| group_result(&group));
            end.map_or(StatusFinality::Open, |end| {
                let state = match end {
                    FinalResult::Succeeded => TaskState::Finished,
                    FinalResult::Failed(_) => TaskState::Failed,
                    FinalResult::Blocked(_) => return StatusFinality::Final(end, Vec::new()),
                };
                StatusFinality::Final(end, terminal_conditions(state, None, None, None))
            })
        }
        "Pod" => read(object).map_or(StatusFinality::Open, |pod| pod_finality(&pod)),
        _ => WorkloadView::read(object).map_or(StatusFinality::Open, |one| workload_finality(&one)),
    }
}

fn workload_finality(workload: &WorkloadView) -> StatusFinality {
    if !workload.is_observed() {
        return StatusFinality::Stale;
    }
    let end = match workload.failure() {
        _ if workload.kind != PodOwnerKind::Job => return StatusFinality::Open,
        Some(failure) => FinalResult::Failed(format!("Failed{}", reason_suffix(failure))),
        None if workload.phase() == WorkloadPhase::Done => FinalResult::Succeeded,
        None => match workload.blocking_dependency() {
            Some(unmet) => FinalResult::Blocked(unmet),
            None => return StatusFinality::Open,
        },
    };
    StatusFinality::Final(end, Vec::new())
}

fn pod_finality(pod: &Pod) -> StatusFinality {
    let status = pod.status.clone().unwrap_or_default();
    match status.phase.as_deref() {
        Some("Succeeded") => StatusFinality::Final(FinalResult::Succeeded, Vec::new()),
        Some("Failed") => {
            let reason = status.reason.map(|reason| format!(": {reason}"));
            let text = format!("Failed{}", reason.unwrap_or_default());
            StatusFinality::Final(FinalResult::Failed(text), Vec::new())
        }
        _ => StatusFinality::Open,
    }
}

fn read<K: serde::de::DeserializeOwned>(object: &Value) -> Option<K> {
    codec::from_value(object).ok()
}

fn task_finality(task: &Task) -> StatusFinality {
    let none = TaskStatus::default();
    let status = task.status.as_ref().unwrap_or(&none);
    match task_result(task) {
        Some(end @ FinalResult::Blocked(_)) => StatusFinality::Final(end, Vec::new()),
        Some(end) => {
            let reason = status.reason.as_deref();
            let message = status.message.as_deref();
            StatusFinality::Final(
                end,
                terminal_conditions(status.state, reason, message, None),
            )
        }
        None if status.state.is_terminal() && is_outdated(&task.spec, status) => {
            StatusFinality::Stale
        }
        None => StatusFinality::Open,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(state: &str, reason: &str, policy: &str, more: &Value) -> Task {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
            "spec": {"framework": "f", "command": ["true"], "restartPolicy": policy},
            "status": {"state": state, "reason": reason},
        });
        for field in ["spec", "status"] {
            let more = more[field].as_object().cloned().unwrap_or_default();
            object[field].as_object_mut().unwrap().extend(more);
        }
        serde_json::from_value(object).unwrap()
    }

    /// Each line has a state, reason, restart policy, extra status and the expected result. `open`
    /// and `stale` mean that the task is active or will run again.
    const FINAL_STATE_CASES: &str = "
        Finished       -                 Never     -      well
        Finished       -                 OnFailure -      well
        Failed         CommandFailed     Never     exit   Failed: CommandFailed, exit code 3
        Failed         CommandFailed     OnFailure last   Failed: CommandFailed
        Failed         -                 Always    killed Failed
        Killed         KilledBeforeStart Always    killed Killed: KilledBeforeStart
        Killed         KillRequested     Always    killed Killed: KillRequested
        Killed         AgentStopped      Never     -      Killed: AgentStopped
        Killed         AgentRebooted     Never     -      Killed: AgentRebooted
        Error          BadSpec           Always    -      Error: BadSpec
        Lost           -                 Never     -      Lost
        Gone           AgentGone         Never     -      Gone: AgentGone
        GoneByOperator -                 Never     -      GoneByOperator

        Failed         CommandFailed     OnFailure exit   open
        Finished       -                 Always    -      open
        Killed         AgentStopped      OnFailure -      open
        Killed         AgentRebooted     Always    -      open
        Gone           AgentGone         OnFailure -      open
        Dropped        -                 Never     -      open
        Finished       -                 Never     mended stale
        Failed         -                 Never     mended stale

        Pending        -                 Never     -      open
        Running        -                 Never     mended open
        Killing        -                 Never     killed open
        Unreachable    -                 Never     -      open
    ";

    #[test]
    fn each_final_state_maps_to_a_result() {
        for line in FINAL_STATE_CASES
            .lines()
            .filter(|line| !line.trim().is_empty())
        {
            let words: Vec<_> = line.split_whitespace().collect();
            let [state, reason, policy, known, expected @ ..] = words.as_slice() else {
                panic!("{line}");
            };
            let more = match *known {
                "exit" => json!({"status": {"exitCode": 3}}),
                "last" => json!({"spec": {"retry": {"maxAttempts": 2}}, "status": {"attempt": 1}}),
                "killed" => json!({"spec": {"killed": true}}),
                "mended" => json!({"status": {"process": {"digest": "another"}}}),
                _ => json!({}),
            };
            let task = task(state, reason.trim_matches('-'), policy, &more);
            let (reported, ended) = match finality("Task", &serde_json::to_value(&task).unwrap()) {
                StatusFinality::Final(FinalResult::Succeeded, _) => ("well".to_owned(), true),
                StatusFinality::Final(FinalResult::Failed(why), _) => (why, true),
                StatusFinality::Final(FinalResult::Blocked(it), _) => (it.to_string(), true),
                StatusFinality::Open => ("open".to_owned(), false),
                StatusFinality::Stale => ("stale".to_owned(), false),
            };
            assert_eq!(reported, expected.join(" "), "{line}");
            assert_eq!(task_result(&task).is_some(), ended, "{line}");
        }
    }

    #[test]
    fn final_state_implies_conditions_before_they_are_stored() {
        let failed = task("Failed", "CommandFailed", "Never", &json!({}));
        let StatusFinality::Final(_, conditions) = task_finality(&failed) else {
            panic!("it has ended");
        };
        let reported: Vec<_> = conditions.iter().map(|c| (&*c.kind, &*c.status)).collect();
        assert_eq!(reported, [("Complete", "False"), ("Failed", "True")]);
    }

    #[test]
    fn group_finished_by_an_older_release_has_implied_conditions() {
        for (phase, complete) in [("Finished", "True"), ("Failed", "False")] {
            let object = json!({
                "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                "spec": {"framework": "f", "tasks": []}, "status": {"phase": phase},
            });
            let StatusFinality::Final(_, conditions) = finality("TaskGroup", &object) else {
                panic!("it has ended");
            };
            let reported = conditions.iter().find(|c| c.kind == "Complete");
            assert_eq!(reported.unwrap().status, complete, "{phase}");
        }
    }

    #[test]
    fn group_result_follows_its_status() {
        let condition = |kind: &str, status: &str, reason: &str, message: &str| json!({"type": kind, "status": status, "reason": reason, "message": message});
        let complete = json!([{"type": "Complete", "status": "True"}]);
        let failed = json!([
            {"type": "Complete", "status": "False"},
            condition("Failed", "True", "MemberFailed", "a failed"),
        ]);
        let taken = json!([condition("Created", "False", "NameTaken", "b is there")]);
        let made = json!([condition("Created", "True", "Created", "")]);
        let obstacle_reported = "its tasks cannot be created: NameTaken, b is there";
        let table = [
            (json!({"phase": "Pending"}), None, None),
            (json!({"phase": "Running", "conditions": made}), None, None),
            (json!({"phase": "Finished"}), Some("well"), None),
            (json!({"conditions": complete}), Some("well"), None),
            (json!({"phase": "Failed"}), Some("Failed"), None),
            (
                json!({"phase": "Failed", "conditions": failed}),
                Some("Failed: MemberFailed, a failed"),
                None,
            ),
            (
                json!({"phase": "Pending", "conditions": taken}),
                None,
                Some(obstacle_reported),
            ),
        ];
        for (status, end, why) in table {
            let object = json!({
                "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                "spec": {"framework": "f", "tasks": []}, "status": status,
            });
            let group: TaskGroup = read(&object).unwrap();
            let mut changed = group.clone();
            changed.metadata.generation = Some(2);
            changed.status.as_mut().unwrap().observed_generation = Some(1);
            assert_eq!(
                group_result(&changed),
                None,
                "{status} is of an earlier spec"
            );
            assert_eq!(
                creation_error(&changed),
                None,
                "{status} is of an earlier spec"
            );
            let reported = group_result(&group).map(|end| match end {
                FinalResult::Succeeded => "well".to_owned(),
                FinalResult::Failed(why) => why,
                FinalResult::Blocked(unmet) => unmet.to_string(),
            });
            assert_eq!(reported.as_deref(), end, "{status}");
            assert_eq!(creation_error(&group).as_deref(), why, "{status}");
        }
    }
}
