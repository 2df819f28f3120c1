//! Records on each run what a binding records today.
//!
//! Commits before e71228b recorded no digest and no charged resources. Releases up to 0.2.0 recorded no
//! time limit, and those up to 0.3.0 no grace period. Such a run has followed its spec, so the values
//! come from there, and it is not outdated afterwards.

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::kinds::{GROUP, TaskStatus};
use stoa_manifests::lifecycle;
use stoa_objects::status::StatusError;

use super::{Step, edit, keys_of};
use crate::staged_txn::StagedTxn;
use crate::task_fields::{decode_spec, decode_status};
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the digests, resources and time limits of runs",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "tasks"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, |_, task| record_terms(task));
    Ok(())
}

fn record_terms(task: &mut Value) -> Option<()> {
    let spec = decode_spec(task)?;
    let status = decode_status(task)?;
    if spec.agent.is_none() || !task["status"].is_object() {
        return None;
    }

    let process = &mut task["status"]["process"];
    if process.is_null() {
        *process = json!(lifecycle::process_at_bind(&spec, &TaskStatus::default()));
    }
    // A run that has its grace period was bound with its time limit. It may have been given one since,
    // which applies from the next run.
    if !status.state.is_active() || !process["maxGracePeriod"].is_null() {
        return Some(());
    }
    process["maxGracePeriod"] = json!(spec.grace_period());
    if process["maxRunTime"].is_null()
        && let Some(limit) = spec.max_run_time
    {
        process["maxRunTime"] = json!(limit);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use stoa_manifests::duration::Span;
    use stoa_manifests::kinds::Task;

    use super::*;
    use crate::migrations::testing::TestStore;

    fn migrated(agent: Option<&str>, status: &Value) -> Task {
        let mut store = TestStore::with(&[json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"namespace": "n", "name": "t"},
            "spec": {
                "framework": "f", "command": ["true"], "agent": agent, "resources": {"cpus": "2"},
                "maxRunTime": "1h", "killPolicy": {"gracePeriod": "9s"},
            },
            "status": status,
        })]);
        store.migrate(&STEP);
        serde_json::from_value(store.get("Task", "n", "t")).unwrap()
    }

    #[test]
    fn a_run_gets_the_terms_of_its_spec_and_goes_on() {
        let task = migrated(Some("a"), &json!({"state": "Running"}));
        assert_eq!(task.run_time_limit(), Some(Span::from_mins(60)));
        assert_eq!(task.max_grace_period(), Some(Span::from_secs(9)));
        let status = task.status.unwrap();
        assert!(!lifecycle::is_outdated(&task.spec, &status));
        assert_eq!(status.process.unwrap().resources, task.spec.resources);
    }

    #[test]
    fn an_ended_task_does_not_run_again() {
        let task = migrated(Some("a"), &json!({"state": "Failed"}));
        let status = task.status.unwrap();
        assert!(status.process.is_some());
        assert_eq!(lifecycle::should_retry(&task.spec, &status, 0), None);
    }

    #[test]
    fn a_recorded_run_and_a_waiting_task_stay_as_they_are() {
        let process = json!({"digest": "d", "maxGracePeriod": "3s"});
        let task = migrated(Some("a"), &json!({"state": "Running", "process": process}));
        assert_eq!(task.run_time_limit(), None);
        assert_eq!(task.max_grace_period(), Some(Span::from_secs(3)));

        let task = migrated(None, &json!({"state": "Pending"}));
        assert_eq!(task.status.unwrap().process, None);
    }
}
