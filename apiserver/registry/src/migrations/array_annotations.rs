//! Annotates the arrays of release 0.4.0, which may have days of work ahead.
//!
//! That release wrote no annotation, but gave the same spec to the Pods of all arrays. The annotation of a
//! Job is in its template, because new Pods must get it too.

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::metadata;
use stoa_objects::status::StatusError;

use super::{Step, edit, keys_of};
use crate::kinds::pod::pair::task_key;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// What marks the Pods of an array for release 0.5.0, whose servers may still run beside this one.
pub(super) const ARRAY_ANNOTATION: &str = "stoa.dev/array";

pub(super) const STEP: Step = Step {
    name: "the annotations of arrays",
    runs_on_copies: true,
    keys: |view| [keys_of(view, "batch", "jobs"), keys_of(view, "", "pods")].concat(),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, |staged, object| {
        if let Some(template) = object.pointer_mut("/spec/template") {
            return annotate(template);
        }
        annotate(object)?;
        let namespace = metadata::text(object, "namespace");
        let key = task_key(namespace, metadata::text(object, "name"));
        edit(staged, &key, |_, task| record_time_limit(task));
        Some(())
    });
    Ok(())
}

/// Annotates a Pod or a template. Returns `None` if it needs no annotation.
fn annotate(pod: &mut Value) -> Option<()> {
    let spec = &pod["spec"];
    let [container] = &spec["containers"].as_array()?[..] else {
        return None;
    };
    let is_index = |variable: &Value| {
        variable["name"] == "SLURM_ARRAY_TASK_ID" && variable["valueFrom"].is_object()
    };
    let is_array = container["name"] == "main"
        && spec["automountServiceAccountToken"] == false
        && container["env"].as_array()?.iter().any(is_index);
    if !is_array || !pod["metadata"]["annotations"][ARRAY_ANNOTATION].is_null() {
        return None;
    }
    pod["metadata"]["annotations"][ARRAY_ANNOTATION] = "true".into();
    Some(())
}

/// The deadline of an index can be raised. The controllers check that against the limit of its run.
fn record_time_limit(task: &mut Value) -> Option<()> {
    let deadline = task.pointer("/spec/pod/activeDeadline")?.clone();
    let process = task.pointer_mut("/status/process")?.as_object_mut()?;
    process.entry("maxRunTime").or_insert(deadline);
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    fn pod_spec(container: &str) -> Value {
        let field = json!({"fieldRef": {"fieldPath": "metadata.name"}});
        let env = json!([{"name": "SLURM_ARRAY_TASK_ID", "valueFrom": field}]);
        json!({
            "automountServiceAccountToken": false, "restartPolicy": "Never", "activeDeadlineSeconds": 60,
            "containers": [{"name": container, "command": ["true"], "env": env}],
        })
    }

    #[test]
    fn only_a_job_with_the_spec_of_an_array_becomes_one() {
        for (container, annotations, expected) in [
            ("main", json!({}), true),
            ("main", json!({ARRAY_ANNOTATION: "false"}), false),
            ("other", json!({}), false),
        ] {
            let template =
                json!({"metadata": {"annotations": annotations}, "spec": pod_spec(container)});
            let mut store = TestStore::with(&[json!({
                "apiVersion": "batch/v1", "kind": "Job", "metadata": {"namespace": "n", "name": "j"},
                "spec": {"backoffLimitPerIndex": 0, "template": template},
            })]);
            store.migrate(&STEP);
            let job = store.get("Job", "n", "j");
            let found = &job["spec"]["template"]["metadata"]["annotations"][ARRAY_ANNOTATION];
            assert_eq!(found == "true", expected, "{container} {annotations}");
        }
    }

    #[test]
    fn a_running_index_gets_the_time_limit_of_its_run() {
        let mut store = TestStore::with(&[]);
        store.commit(|staged, _| {
            let task = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Task",
                "metadata": {"namespace": "n", "name": "p", "uid": "t"},
                "spec": {
                    "framework": "f", "agent": "a",
                    "pod": {"uid": "u", "restartPolicy": "Never", "activeDeadline": "1m"},
                },
                "status": {"state": "Running", "process": {"digest": "u"}},
            });
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"namespace": "n", "name": "p", "uid": "u"}, "spec": pod_spec("main"),
            });
            staged.put(&task_key("n", "p"), task);
            staged.put(&stoa_objects::keys::object("", "pods", Some("n"), "p"), pod);
        });
        store.migrate(&STEP);

        let task = store.get("Task", "n", "p");
        let process = &task["status"]["process"];
        assert_eq!(process["maxRunTime"], task["spec"]["pod"]["activeDeadline"]);
        assert_eq!(process["digest"], "u");
    }
}
