//! Releases before 0.2.0 could store an Agent without its Node.

use bytes::Bytes;
use stoa_manifests::kinds::GROUP;
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use super::{Step, keys_of};
use crate::staged_txn::StagedTxn;
use crate::verbs::paired;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "Nodes of Agents",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "agents"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    let name = keys::parse(key).map_or("", |parts| parts.name);
    if staged.exists(&keys::object("", "nodes", None, name)) {
        return Ok(());
    }
    paired::node::sync(staged, context, name, &mut Default::default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::migrations::testing::TestStore;

    #[test]
    fn an_agent_gets_its_node() {
        let mut store = TestStore::with(&[json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent",
            "metadata": {"name": "a1", "uid": "u"}, "spec": {"unschedulable": true},
        })]);
        store.remove_alone(&keys::object("", "nodes", None, "a1"));
        assert!(store.get("Node", "", "a1").is_null());

        store.migrate(&STEP);
        assert_eq!(store.get("Node", "", "a1")["spec"]["unschedulable"], true);
    }
}
