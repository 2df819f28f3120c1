//! Builds before 0.2.0 kept no claims on Ingress hosts and ports, and gave a name to its oldest object.
//! In a cluster with later servers, they changed and deleted objects without their claims.

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_objects::{keys, metadata, object};
use stoa_store::StoreView;

use super::Step;
use crate::kinds::network::claims::queue::{NameClaim, NameClaimQueue};
use crate::kinds::network::claims::shared_names::{names_of, object_key, refresh, update_queues};
use crate::staged_txn::StagedTxn;

/// Releases from 0.2.0 wrote this key once they had recorded the claims of all stored objects.
const RECORDED: &[u8] = b"/shared-names-adopted";

pub(super) const DROP_STALE: Step = Step {
    name: "stale claims on hosts and ports",
    runs_on_copies: false,
    keys: |view| {
        let queues = view
            .keys(b"/shared-hosts/")
            .chain(view.keys(b"/shared-ports/"));
        queues.map(|(key, _)| key).collect()
    },
    migrate: |staged, _, key| {
        drop_stale(staged, key);
        Ok(())
    },
};

pub(super) const RECORD: Step = Step {
    name: "claims on hosts and ports",
    runs_on_copies: false,
    keys: claimants_oldest_first,
    migrate: |staged, _, key| {
        if let Some(stored) = staged.read(key) {
            update_queues(staged, key, &names_of(key, &stored));
            refresh(staged, key);
        }
        Ok(())
    },
};

fn drop_stale(staged: &mut StagedTxn, key: &Bytes) -> Option<()> {
    let mut queue: NameClaimQueue = codec::from_value(&*staged.read(key)?).ok()?;
    // A write since this server started must not get ahead of the owners that are still unrecorded.
    if !staged.exists(&Bytes::from_static(RECORDED)) {
        staged.remove(key);
        return Some(());
    }

    let count = queue.claims.len();
    queue.claims.retain(|claim| is_current(staged, claim));
    if queue.claims.is_empty() {
        staged.remove(key);
    } else if queue.claims.len() < count {
        staged.put(key, json!(queue));
    }
    Some(())
}

fn is_current(staged: &StagedTxn, claim: &NameClaim) -> bool {
    let key = object_key(claim);
    let object = staged.peek::<Value>(&key);
    object.is_some_and(|object| names_of(&key, &object).contains(&claim.name))
}

fn claimants_oldest_first(view: &StoreView) -> Vec<Bytes> {
    let mut claimants = Vec::new();
    for (group, plural) in [("", "services"), ("networking.k8s.io", "ingresses")] {
        for item in view.prefix(&keys::resource_prefix(group, plural)) {
            let object = object::decode(&item);
            let order = ["creationTimestamp", "namespace", "name"];
            let order = order.map(|field| metadata::text(&object, field).to_owned());
            claimants.push((order, item.key));
        }
    }
    claimants.sort();
    claimants.into_iter().map(|(_, key)| key).collect()
}
