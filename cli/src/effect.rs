//! Describes how a write affects running tasks. Printed by `apply`, `edit`, `patch` and `replace`,
//! and in the conditional by `diff` and dry runs.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, TaskGroup, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{TaskState, is_outdated, process_at_bind, should_retry};

/// Whether a write was real or a dry run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteMode {
    /// The write was persisted.
    Persisted,
    /// The write was a dry run.
    DryRun,
}

impl WriteMode {
    /// Returns `real` for a real write and `dry` for a dry run.
    const fn pick<'a>(self, real: &'a str, dry: &'a str) -> &'a str {
        match self {
            Self::Persisted => real,
            Self::DryRun => dry,
        }
    }
}

/// Describes the effect of changing `before` to `after`. Returns `None` if no running task is
/// affected.
pub(crate) fn describe(
    kind: &str,
    before: &Value,
    after: &Value,
    mode: WriteMode,
) -> Option<String> {
    match kind {
        "Task" => task_effect(&read(before)?, &read(after)?, mode).map(str::to_owned),
        "TaskGroup" => group_effect(&read(before)?, &read(after)?, mode),
        _ => None,
    }
}

/// Returns the effect as a suffix for a result line, such as `; its process is replaced`.
pub(crate) fn suffix(kind: &str, before: &Value, after: &Value, mode: WriteMode) -> String {
    let effect = describe(kind, before, after, mode);
    effect.map_or_else(String::new, |effect| format!("; {effect}"))
}

fn read<K: DeserializeOwned>(object: &Value) -> Option<K> {
    codec::from_value(object).ok()
}

fn task_effect(before: &Task, after: &Task, mode: WriteMode) -> Option<&'static str> {
    let status = after.status.as_ref()?;
    let is_active = status.state.is_active();
    // Report an effect that was already pending only if this write changes the process again.
    let is_caused = |predicate: fn(&Task) -> bool| {
        predicate(after) && (!predicate(before) || process_differs(&before.spec, &after.spec))
    };
    if is_active && after.spec.killed {
        let stops = !before.spec.killed && status.state != TaskState::Killing;
        stops.then(|| mode.pick("it is stopped", "it would be stopped"))
    } else if is_active {
        is_caused(is_replaced)
            .then(|| mode.pick("its process is replaced", "its process would be replaced"))
    } else {
        is_caused(runs_again).then(|| mode.pick("it runs again", "it would run again"))
    }
}

fn is_replaced(task: &Task) -> bool {
    let status = task.status.as_ref();
    status.is_some_and(|status| is_outdated(&task.spec, status))
}

/// The current time affects only when a retry happens, not whether it does.
fn runs_again(task: &Task) -> bool {
    let status = task.status.as_ref();
    status.is_some_and(|status| should_retry(&task.spec, status, 0).is_some())
}

/// Returns true if the two specs describe different processes.
fn process_differs(before: &TaskSpec, after: &TaskSpec) -> bool {
    let shape = |spec| process_at_bind(spec, &TaskStatus::default()).digest;
    shape(before) != shape(after)
}

fn group_effect(before: &TaskGroup, after: &TaskGroup, mode: WriteMode) -> Option<String> {
    let phase = after.status.as_ref()?.phase.as_deref()?;
    if phase == "Pending" {
        return None;
    }
    let members = |group: &TaskGroup| -> BTreeMap<String, TaskSpec> {
        let members = group.spec.tasks.iter();
        members
            .map(|member| (member.name.clone(), member.spec.clone()))
            .collect()
    };
    let was = members(before);
    let is = members(after);
    let changed = is.iter().filter(|(name, spec)| {
        was.get(*name)
            .is_some_and(|before| process_differs(before, spec))
    });
    let added = is.keys().filter(|name| !was.contains_key(*name));
    let removed = was.keys().filter(|name| !is.contains_key(*name));
    let changes = [
        (
            changed.map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
            mode.pick("restarted tasks", "tasks that would be restarted"),
        ),
        (
            added.map(String::as_str).collect(),
            mode.pick("new tasks", "tasks that would be created"),
        ),
        (
            removed.map(String::as_str).collect(),
            mode.pick("deleted tasks", "tasks that would be deleted"),
        ),
    ];
    let changes = changes.into_iter().filter(|(names, _)| !names.is_empty());
    let changes: Vec<_> = changes
        .map(|(names, what)| format!("{what}: {}", names.join(", ")))
        .collect();
    (!changes.is_empty()).then(|| changes.join("; "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(state: &str, spec: &Value) -> Value {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"},
            "spec": {"framework": "f", "command": ["true"]},
            "status": {"state": state},
        });
        let before: TaskSpec = read(&object["spec"]).unwrap();
        let process = process_at_bind(&before, &TaskStatus::default());
        object["status"]["process"] = serde_json::to_value(process).unwrap();
        let fields = spec.as_object().cloned().unwrap();
        object["spec"].as_object_mut().unwrap().extend(fields);
        object
    }

    #[test]
    fn task_change_reports_its_effect_on_the_process() {
        let same = json!({});
        let mended = json!({"command": ["false"]});
        let kill = json!({"killed": true});
        let urgent = json!({"priority": 9});
        let retried = json!({"restartPolicy": "OnFailure"});
        let table = [
            ("Running", &same, &mended, "its process is replaced"),
            ("Staging", &same, &mended, "its process is replaced"),
            ("Finished", &same, &mended, "it runs again"),
            ("Failed", &same, &mended, "it runs again"),
            ("Running", &same, &kill, "it is stopped"),
            ("Running", &same, &urgent, ""),
            ("Finished", &same, &urgent, ""),
            ("Finished", &same, &kill, ""),
            ("Finished", &same, &retried, ""),
            ("Failed", &same, &retried, "it runs again"),
            ("Failed", &retried, &retried, ""),
            ("Pending", &same, &mended, ""),
            // The spec is reverted to the one that is still running.
            ("Running", &mended, &same, ""),
            // The process is already being replaced, and this write does not affect it.
            ("Running", &mended, &mended, ""),
        ];
        for (state, before, after, expected) in table {
            let before = task(state, before);
            let after = task(state, after);
            let reported = describe("Task", &before, &after, WriteMode::Persisted);
            assert_eq!(reported.unwrap_or_default(), expected, "{state}: {after}");
        }
        let before = task("Running", &same);
        let after = task("Running", &mended);
        let reported = suffix("Task", &before, &after, WriteMode::DryRun);
        assert_eq!(reported, "; its process would be replaced");
        assert_eq!(
            suffix("ConfigMap", &before, &after, WriteMode::Persisted),
            ""
        );
    }

    #[test]
    fn group_change_lists_the_affected_tasks() {
        let group = |phase: &str, members: &[(&str, &str)]| {
            let tasks = members
                .iter()
                .map(|(name, word)| json!({"name": name, "spec": {"command": [word]}}));
            json!({
                "apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "metadata": {"name": "g"},
                "spec": {"framework": "f", "tasks": tasks.collect::<Vec<_>>()},
                "status": {"phase": phase},
            })
        };
        let old = [("a", "1"), ("b", "1"), ("c", "1")];
        let new = [("a", "1"), ("b", "2"), ("d", "1")];
        let reported = |phase: &str, new: &[(&str, &str)]| {
            let before = group(phase, &old);
            let after = group(phase, new);
            describe("TaskGroup", &before, &after, WriteMode::Persisted)
        };
        let expected = "restarted tasks: b; new tasks: d; deleted tasks: c";
        assert_eq!(reported("Running", &new).as_deref(), Some(expected));
        assert_eq!(reported("Pending", &new), None);
        assert_eq!(reported("Running", &old), None);
    }
}
