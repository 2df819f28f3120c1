//! Keeps evictions working while servers or agents of release 0.5.0 take part, and then removes their form.
//!
//! Up to 0.5.0, an eviction also replaced the run's digest by [`STOP_DIGEST`], and those programs act
//! only on that. Without it, such an agent would let the run go on, and such a leader would take the
//! stop for a spec change and run the task again. An eviction cannot wait for the upgrade, because hosts
//! are drained for it. So every write of a Task passes through [`update`].

use bytes::Bytes;
use manifests::data_version::DataVersion;
use manifests::kinds::{Ability, GROUP, TaskSpec};
use manifests::lifecycle::migrations::{STOP_DIGEST, has_stop_digest};
use manifests::lifecycle::{self, TaskState};
use objects::keys;
use objects::status::StatusError;
use serde_json::Value;

use super::{Step, edit, keys_of, stored_version};
use crate::staged_txn::StagedTxn;
use crate::task_fields::{decode_spec, decode_status};
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the digests of evicted runs",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "tasks"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, |staged, task| {
        update(staged, task, decode_spec);
        Some(())
    });
    Ok(())
}

/// Gives an evicted run the stop digest if a server or its agent needs that, and its own digest back once
/// none does. `spec` decodes the task's spec, which few writes need.
pub(crate) fn update(
    staged: &StagedTxn,
    task: &mut Value,
    spec: impl FnOnce(&Value) -> Option<TaskSpec>,
) {
    let status = &task["status"];
    if status["eviction"].is_null() && status["process"]["digest"] != STOP_DIGEST {
        return;
    }
    if let Some(digest) = spec(task).and_then(|spec| new_digest(staged, task, &spec)) {
        task["status"]["process"]["digest"] = digest.into();
    }
}

fn new_digest(staged: &StagedTxn, task: &Value, spec: &TaskSpec) -> Option<String> {
    let status = decode_status(task)?;
    let is_active = status.state.is_active();
    let is_needed = stored_version(staged.view()) <= DataVersion::BASELINE
        || (is_active && !agent_reads_evictions(staged, spec));
    let own = lifecycle::process_at_bind(spec, &status).digest;

    if has_stop_digest(&status) {
        // The retry has cleared `status.eviction` of a pending task.
        let is_redundant = lifecycle::is_evicted(&status) || status.state == TaskState::Pending;
        return (is_redundant && !is_needed).then_some(own);
    }
    // Every agent stops a run that is killed or changed, and the change must not be forgotten.
    if spec.killed || status.process.as_ref()?.digest != own {
        return None;
    }
    (is_needed && is_active && lifecycle::is_evicted(&status)).then(|| STOP_DIGEST.to_owned())
}

fn agent_reads_evictions(staged: &StagedTxn, spec: &TaskSpec) -> bool {
    let name = spec.agent.as_deref().unwrap_or_default();
    let agent = staged.peek::<Value>(&keys::object(GROUP, "agents", None, name));
    let agent = agent.unwrap_or_default();
    let abilities = agent["status"]["abilities"].as_array();
    abilities.is_some_and(|all| all.iter().any(|name| name == Ability::Evictions.name()))
}

#[cfg(test)]
mod tests {
    use manifests::kinds::TaskStatus;
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;
    use crate::migrations::version::VersionRecord;

    fn evicted_task(state: &str, digest: Option<&str>) -> Value {
        let mut task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"namespace": "n", "name": "t"},
            "spec": {"framework": "f", "command": ["true"], "agent": "a"},
            "status": {"state": state, "eviction": {"reason": "Drained", "attempt": 0}},
        });
        let own = lifecycle::process_at_bind(&decode_spec(&task).unwrap(), &TaskStatus::default());
        task["status"]["process"] = json!({"digest": digest.unwrap_or(&own.digest)});
        if state == "Pending" {
            task["status"]["eviction"].take();
        }
        task
    }

    fn cluster(version: DataVersion, abilities: &[&str], task: Value) -> TestStore {
        let agent = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "a", "uid": "a"},
            "spec": {}, "status": {"abilities": abilities},
        });
        let mut store = TestStore::with(&[agent, task]);
        let record = VersionRecord {
            version,
            ..VersionRecord::default()
        };
        store.put(&keys::data_version(), json!(record));
        store
    }

    #[test]
    fn a_run_has_the_stop_digest_while_a_server_or_its_agent_needs_it() {
        let [mixed, upgraded] = [DataVersion::BASELINE, DataVersion::CURRENT];
        let stop = Some(STOP_DIGEST);
        for (version, ability, state, before, after) in [
            (mixed, "Evictions", "Running", None, stop),
            (mixed, "Evictions", "Killed", stop, stop),
            (upgraded, "Images", "Running", None, stop),
            (upgraded, "Images", "Running", stop, stop),
            (upgraded, "Images", "Running", Some("other"), Some("other")),
            (upgraded, "Images", "Killed", stop, None),
            (upgraded, "Images", "Pending", stop, None),
            (upgraded, "Evictions", "Running", None, None),
            (upgraded, "Evictions", "Running", stop, None),
        ] {
            let mut store = cluster(version, &[ability], evicted_task(state, before));
            store.migrate(&STEP);
            assert_eq!(
                store.get("Task", "n", "t")["status"]["process"],
                evicted_task(state, after)["status"]["process"],
                "{version} {ability} {state} {before:?}"
            );
        }
    }

    #[test]
    fn both_forms_mean_the_same() {
        for state in ["Running", "Killed", "Pending"] {
            let [own, stop] = [None, Some(STOP_DIGEST)].map(|digest| {
                let mut task = evicted_task(state, digest);
                task["status"]["attempt"] = u32::from(state == "Pending").into();
                task["status"]["reason"] = lifecycle::SPEC_CHANGED.into();
                task["status"]["startedAt"] = "2026-01-01T00:00:00.000000Z".into();
                let spec = decode_spec(&task).unwrap();
                let status = decode_status(&task).unwrap();
                (
                    lifecycle::is_outdated(&spec, &status),
                    lifecycle::should_retry(&spec, &status, 0),
                    lifecycle::process_at_bind(&spec, &status),
                )
            });
            assert_eq!(own, stop, "{state}");
        }
    }
}
