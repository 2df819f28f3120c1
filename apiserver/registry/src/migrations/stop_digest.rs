//! Gives runs that release 0.5.0 has evicted their own digest back, unless their agent still needs the other.

use stoa_manifests::kinds::GROUP;

use super::{Step, edit, keys_of};
use crate::eviction_migration::update;
use crate::task_fields::decode_spec;

pub(super) const STEP: Step = Step {
    name: "the digests of evicted runs",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "tasks"),
    migrate: |staged, _, key| {
        edit(staged, key, |staged, task| {
            update(staged, task, decode_spec);
            Some(())
        });
        Ok(())
    },
};

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_manifests::data_version::DataVersion;
    use stoa_manifests::kinds::TaskStatus;
    use stoa_manifests::lifecycle::{self, migrations::STOP_DIGEST};
    use stoa_objects::keys;

    use super::*;
    use crate::data_version::VersionRecord;
    use crate::migrations::testing::TestStore;
    use crate::task_fields::decode_status;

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
