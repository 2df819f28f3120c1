//! Gives a started TaskGroup the records of its members, which commits before c43fded did not keep.
//!
//! Those created no member after the group had started. So a member without a task has ended and was
//! deleted, and must not be created again.

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, GroupMember, MemberStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use super::{Step, edit, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the member records of task groups",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "taskgroups"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    _: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    edit(staged, key, add_records);
    Ok(())
}

fn add_records(staged: &mut StagedTxn, group: &mut Value) -> Option<()> {
    if !group["status"]["members"][0].is_null() {
        return None;
    }
    let end = match group["status"]["phase"].as_str()? {
        "Pending" => return None,
        "Finished" => TaskState::Finished,
        _ => TaskState::Killed,
    };

    let entries: Vec<GroupMember> = codec::from_value(&group["spec"]["tasks"]).ok()?;
    let records = entries.iter().map(|entry| MemberStatus {
        name: entry.name.clone(),
        digest: entry.digest(),
        killed: entry.spec.killed,
        ended: (!has_task(staged, group, &entry.name)).then_some(end),
    });
    let records: Vec<_> = records.collect();
    group["status"]["members"] = json!(records);
    Some(())
}

fn has_task(staged: &mut StagedTxn, group: &Value, member: &str) -> bool {
    let name = format!("{}-{member}", metadata::text(group, "name"));
    let namespace = metadata::text(group, "namespace");
    let Some(task) = staged.read(&keys::object(GROUP, "tasks", Some(namespace), &name)) else {
        return false;
    };
    let owners = task["metadata"]["ownerReferences"].as_array();
    let is_group = |owner: &Value| owner["uid"] == group["metadata"]["uid"];
    owners.is_some_and(|owners| owners.iter().any(is_group))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn a_member_without_a_task_has_ended_if_its_group_has_started() {
        for (phase, ended) in [
            ("Pending", None),
            ("Running", Some("Killed")),
            ("Finished", Some("Finished")),
        ] {
            let entry = |name: &str| json!({"name": name, "spec": {"command": ["true"]}});
            let owner =
                json!({"apiVersion": "stoa.dev/v1", "kind": "TaskGroup", "name": "g", "uid": "u"});
            let mut store = TestStore::with(&[
                json!({
                    "kind": "TaskGroup", "metadata": {"namespace": "n", "name": "g", "uid": "u"},
                    "spec": {"framework": "f", "tasks": [entry("a"), entry("b")]},
                    "status": {"phase": phase},
                }),
                json!({
                    "kind": "Task", "spec": {"framework": "f", "command": ["true"]},
                    "metadata": {"namespace": "n", "name": "g-a", "ownerReferences": [owner]},
                }),
            ]);
            store.migrate(&STEP);

            let group = store.get("TaskGroup", "n", "g");
            let records = &group["status"]["members"];
            assert_eq!(records.is_array(), ended.is_some(), "{phase}");
            assert_eq!(records[0]["ended"], Value::Null, "{phase}");
            assert_eq!(records[1]["ended"].as_str(), ended, "{phase}");
        }
    }
}
