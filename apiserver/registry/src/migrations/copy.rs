//! Runs the steps on objects outside a cluster: those of a snapshot or a backup, before they are exported.

use jiff::Timestamp;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::served;
use stoa_objects::user::User;
use stoa_store::{KvItem, MemoryStore, Txn, TxnOp};

use super::steps_up_to;
use crate::authorize::Authorizer;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Runs the steps after `finished_step` on these stored objects.
pub fn migrate_copies(items: &mut [KvItem], finished_step: usize, now: Timestamp) {
    let missing = steps_up_to(DataVersion::CURRENT).skip(finished_step);
    let steps = Vec::from_iter(missing.filter(|(_, step)| step.runs_on_copies));
    if steps.is_empty() {
        return;
    }

    let mut store = MemoryStore::default();
    for item in &*items {
        let put = TxnOp::Put {
            key: item.key.clone(),
            value: item.value.clone(),
        };
        let txn = Txn {
            request_id: 0,
            stamp_ms: 0,
            guards: Vec::new(),
            ops: vec![put],
        };
        let _outcome = store.apply(0, &txn);
    }

    let user = User::controllers();
    let registry = served::initial();
    let mut context = WriteContext::new(&user, Authorizer::open(), &registry, now, 0);
    for (_, step) in steps {
        for key in (step.keys)(store.view()) {
            let mut staged = StagedTxn::new(store.view().clone());
            let planned = (step.migrate)(&mut staged, &mut context, &key);
            // As in a cluster, an object that a step refuses stays as it is.
            let Ok(prepared) = planned.and_then(|()| staged.commit(0, 0)) else {
                continue;
            };
            let _outcome = store.apply(0, &prepared.txn);
        }
    }

    for item in items {
        if let Some(migrated) = store.view().get(&item.key) {
            item.value = migrated.value;
        }
    }
}
