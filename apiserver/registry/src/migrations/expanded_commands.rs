//! Keeps `$$` and `$(NAME)` expanded in the commands and variables in which release 0.5.0 expanded them.
//!
//! Up to 0.5.0, a time limit, a device or a network turned the expansion on, and `stoa run` escaped the
//! text for it. Rewriting the text would restart the task, and an agent of 0.5.0 would expand the result
//! again. So the task gets an empty `lifecycle` instead. That turns the expansion on under every agent,
//! does nothing else, and is not part of the digest.
//!
//! The step for Tasks is in both lists. The first pass comes before anything is placed. The second one
//! covers what was submitted while the servers were being upgraded. Groups wait for the second, because a
//! leader of 0.5.0 would take the change of an entry for an edit, and run ended members again.

use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, GroupMember, TaskSpec, escape_references};

use super::{Step, edit, keys_of};
use crate::task_fields::decode_spec;

pub(super) const TASKS: Step = Step {
    name: "the commands that rely on expansion",
    runs_on_copies: true,
    keys: |view| keys_of(view, GROUP, "tasks"),
    migrate: |staged, _, key| {
        edit(staged, key, |_, task| migrate_task(task));
        Ok(())
    },
};

pub(super) const GROUPS: Step = Step {
    name: "the commands of groups that rely on expansion",
    runs_on_copies: true,
    keys: |view| keys_of(view, GROUP, "taskgroups"),
    migrate: |staged, _, key| {
        edit(staged, key, |_, group| migrate_group(group));
        Ok(())
    },
};

fn migrate_task(task: &mut Value) -> Option<()> {
    let had_time_limit = !task["status"]["process"]["maxRunTime"].is_null();
    if loses_expansion(&decode_spec(task)?, had_time_limit) {
        task["spec"]["lifecycle"] = json!({});
    }
    Some(())
}

/// Changes the entries, from which members are created and updated.
fn migrate_group(group: &mut Value) -> Option<()> {
    for entry in group["spec"]["tasks"].as_array_mut()? {
        let member: GroupMember = codec::from_value(entry).ok()?;
        if loses_expansion(&member.spec, false) {
            entry["spec"]["lifecycle"] = json!({});
        }
    }
    Some(())
}

/// `had_time_limit` is true if the last run had one, which may have been its pool's.
fn loses_expansion(spec: &TaskSpec, had_time_limit: bool) -> bool {
    // Only a later client writes a submission, and it means the text as it is. The agent escapes the text of
    // a Mesos task, and a task in an executor has no command.
    if spec.submission.is_some() || spec.mesos.is_some() || spec.command.is_empty() {
        return false;
    }
    let was_expanded = had_time_limit
        || spec.max_run_time.is_some()
        || spec.network.is_some()
        || !spec.extended_resources().is_empty();
    let mut texts = spec.command.iter().chain(spec.env.values());
    was_expanded && !spec.expands_references() && texts.any(|text| escape_references(text) != *text)
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::TaskStatus;
    use stoa_manifests::lifecycle::process_at_bind;

    use super::*;
    use crate::migrations::testing::TestStore;

    fn object(kind: &str, spec: &Value, status: &Value) -> Value {
        json!({
            "apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"namespace": "n", "name": "x"},
            "spec": spec, "status": status,
        })
    }

    #[test]
    fn a_task_keeps_its_meaning_and_its_digest() {
        for (more, is_expanded) in [
            (json!({}), false),
            (json!({"maxRunTime": "1h"}), true),
            (json!({"resources": {"gpus": "1"}}), true),
            (json!({"network": {"mode": "Bridge"}}), true),
            (json!({"maxRunTime": "1h", "command": ["$A"]}), false),
            (
                json!({"maxRunTime": "1h", "command": ["a"], "env": {"B": "$(A)"}}),
                true,
            ),
            (
                json!({"maxRunTime": "1h", "submission": {"umask": 0}}),
                false,
            ),
        ] {
            let mut spec = json!({"framework": "f", "command": ["sh", "-c", "echo $$$$"]});
            json_patch::merge(&mut spec, &more);
            let task = object("Task", &spec, &json!({"state": "Pending"}));
            let before = decode_spec(&task).unwrap();
            let mut store = TestStore::with(&[task]);
            store.migrate(&TASKS);

            let after = decode_spec(&store.get("Task", "n", "x")).unwrap();
            assert_eq!(after.expands_references(), is_expanded, "{more}");
            let [before, after] =
                [before, after].map(|spec| process_at_bind(&spec, &TaskStatus::default()));
            assert_eq!(before, after, "{more}");
        }
    }

    #[test]
    fn an_entry_keeps_its_meaning_and_its_digest() {
        let digest = |entry: &Value| codec::from_value::<GroupMember>(entry).unwrap().digest();
        let entry = json!({"name": "a", "spec": {"command": ["echo", "$$$$"], "maxRunTime": "1h"}});
        let status = json!({"members": [{"name": "a", "digest": digest(&entry)}]});
        let spec = json!({"framework": "f", "tasks": [entry]});
        let mut store = TestStore::with(&[object("TaskGroup", &spec, &status)]);
        store.migrate(&GROUPS);

        let group = store.get("TaskGroup", "n", "x");
        let entry = &group["spec"]["tasks"][0];
        assert!(decode_spec(entry).unwrap().expands_references());
        assert_eq!(group["status"]["members"][0]["digest"], digest(entry));
    }
}
