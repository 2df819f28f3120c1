//! Releases up to 0.2.0 stored no RecoveryState. Only their Agents have the id of their cluster, by
//! which a leader can tell that it has started from a snapshot.

use bytes::Bytes;
use serde_json::json;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::recovery::{
    RECOVERY_STATE_NAME, RecoveryState, RecoveryStateSpec, RecoveryStatus,
};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};

use super::Step;
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::new_metadata;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "the cluster's id",
    runs_on_copies: false,
    keys: |_| {
        vec![keys::object(
            GROUP,
            "recoverystates",
            None,
            RECOVERY_STATE_NAME,
        )]
    },
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    if staged.read(key).is_some() {
        return Ok(());
    }

    // After an earlier restore, a host that never came back still names the cluster before it.
    let prefix = keys::resource_prefix(GROUP, "agents");
    let ids = staged.view().prefix(&prefix).filter_map(|item| {
        let id = object::decode(&item)["status"]["cluster"]
            .as_str()?
            .to_owned();
        Some((item.mod_revision, id))
    });
    let Some((_, cluster)) = ids.max() else {
        return Ok(());
    };

    let state = RecoveryState {
        metadata: new_metadata(context, None, RECOVERY_STATE_NAME),
        spec: RecoveryStateSpec::default(),
        status: Some(RecoveryStatus {
            cluster: Some(cluster),
            ..RecoveryStatus::default()
        }),
    };
    staged.put(key, json!(state));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrations::testing::TestStore;
    use crate::verbs::inventory::restore::ensure_recorded;

    #[test]
    fn a_snapshot_is_recognised_by_its_agents() {
        let agent = |name: &str, cluster: &str| {
            json!({
                "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": name, "uid": name},
                "spec": {}, "status": {"cluster": cluster},
            })
        };
        for (own, is_restored) in [("2", false), ("3", true)] {
            let mut store = TestStore::with(&[agent("lost", "1"), agent("alive", "2")]);
            store.migrate(&STEP);
            store.commit(|staged, context| {
                let status = ensure_recorded(staged, context, own);
                assert_eq!(status.restore.is_some(), is_restored);
            });
        }
    }
}
