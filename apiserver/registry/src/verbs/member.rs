//! Writes a Task from its entry in a TaskGroup. Only the controllers do this, in a transaction.

use serde_json::Value;
use stoa_manifests::kinds::group;
use stoa_objects::body::ParsedBody;
use stoa_objects::status::StatusError;

use super::{PlannedResult, update, validation, versions};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Replaces the task's spec. The body has the entry as `spec`, and preconditions as `metadata`.
///
/// # Errors
/// As for an update.
pub(super) fn rewrite(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let old = versions::existing(staged, write, context)?;
    let mut new = Value::clone(&old);
    group::clear_member_spec(&mut new);
    json_patch::merge(&mut new, &write.input.value);
    let (new, warnings) = validation::decode(
        &write.resource,
        ParsedBody::from_value(new),
        write.validation,
    )?;
    update::replace(staged, write, &old, new, warnings, context)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_objects::user::User;

    use crate::verbs::admit::fixture::{AdmissionFixture, object};
    use stoa_manifests::kinds::GROUP;
    use stoa_objects::keys;

    #[test]
    fn the_member_of_a_stored_group_may_have_the_errors_of_its_entry() {
        let spec = |effect: &str| json!({"command": ["id"], "tolerations": [{"effect": effect}]});
        let member = |effect: &str| {
            let mut task = object("Task", spec(effect));
            task["metadata"]["name"] = json!("x-a");
            task["spec"]["framework"] = json!("f");
            task["spec"]["group"] = json!("x");
            task
        };
        let entries = json!([{"name": "a", "spec": {"command": ["id"]}}]);
        let valid = object("TaskGroup", json!({"framework": "f", "tasks": entries}));
        let mut fixture = AdmissionFixture::new();
        fixture.create(&valid).unwrap();
        let mut stored = fixture.list("TaskGroup").remove(0);
        stored["spec"]["tasks"][0]["spec"] = spec("NoSchedule");
        let planted = fixture.plan(|staged, _| {
            staged.put(&keys::object(GROUP, "taskgroups", Some("n"), "x"), stored);
            Ok(Vec::new())
        });
        planted.unwrap();

        assert!(fixture.create(&member("NoSchedule")).is_err());
        fixture.user = User::controllers();
        let refusal = fixture.create(&member("Never")).unwrap_err();
        assert!(refusal.contains("Unsupported value"), "{refusal}");
        fixture.create(&member("NoSchedule")).unwrap();
    }
}
