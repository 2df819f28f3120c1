//! Per-namespace locks that serialize writes to the same quota on this replica. Without them, all
//! but one of the writes would conflict and be planned again. The guards alone keep quotas correct,
//! even across replicas; the locks only save work. All writes of Ingresses take one more lock, because
//! any of them may claim the same host.

use std::collections::BTreeSet;

use k8s_openapi::api::networking::v1::Ingress;
use stoa_registry::admission::quota;
use stoa_registry::write::{ObjectWrite, WriteAction};
use stoa_store::StoreView;
use tokio::sync::OwnedMutexGuard;

use super::ApiEngine;
use super::keyed_locks::KeyedLocks;

/// The name of the lock of Ingresses. No namespace has it.
const INGRESS_LOCK: &str = "";

/// One lock for each namespace in which a write holds or waits for it.
#[derive(Debug, Default)]
pub(crate) struct QuotaLocks(KeyedLocks<String>);

/// Releases the locks when dropped.
#[derive(Debug)]
pub(crate) struct QuotaLockGuard {
    _held: Vec<OwnedMutexGuard<()>>,
}

impl ApiEngine {
    /// Locks each namespace whose quotas these writes may change. Most namespaces have no quotas,
    /// and then nothing is locked.
    pub(super) async fn lock_quotas(&self, writes: &[ObjectWrite]) -> Option<QuotaLockGuard> {
        let growing = writes.iter().filter(|write| may_grow(write));
        let namespaces: BTreeSet<&String> = growing
            .filter_map(|write| write.namespace.as_ref())
            .collect();
        let mut limited = BTreeSet::new();
        if (writes.iter()).any(|it| it.resource.is::<Ingress>() && it.subresource.is_empty()) {
            limited.insert(INGRESS_LOCK.to_owned());
        }
        if !namespaces.is_empty() {
            limited.extend(namespaces_with_quota(&self.store.view(), &namespaces));
        }
        if limited.is_empty() {
            return None;
        }
        Some(self.quota_locks.lock_all(&limited).await)
    }

    /// Locks the quotas of one namespace.
    pub(crate) async fn lock_quotas_in(&self, namespace: &str) -> QuotaLockGuard {
        self.quota_locks
            .lock_all(&BTreeSet::from([namespace.to_owned()]))
            .await
    }
}

fn namespaces_with_quota(view: &StoreView, namespaces: &BTreeSet<&String>) -> BTreeSet<String> {
    let found = namespaces
        .iter()
        .filter(|name| quota::has_quota(view, name));
    found.map(|name| (*name).clone()).collect()
}

/// False if the write cannot add anything that a quota counts.
fn may_grow(write: &ObjectWrite) -> bool {
    // An array writes its rows and its pilots' ranges several times a second, and must not queue for that.
    let is_patch = matches!(write.action, WriteAction::Patch(_));
    if write.resource.plural == "runhistories"
        || is_patch && write.is_task() && write.input.value["spec"]["pilot"].is_object()
    {
        return false;
    }

    match write.action {
        WriteAction::Delete(_) => false,
        WriteAction::Create | WriteAction::Apply => true,
        WriteAction::Update | WriteAction::RewriteMember | WriteAction::Patch(_) => {
            write.subresource == "resize"
                || write.subresource.is_empty()
                    && (write.resource.create_on_update
                        || matches!(
                            &*write.resource.plural,
                            "tasks" | "reservations" | quota::CLAIMS | quota::VOLUMES
                        ))
        }
    }
}

impl QuotaLocks {
    /// Locks all of these namespaces. Every write locks them in the same order, so there is no
    /// deadlock.
    pub(crate) async fn lock_all(&self, namespaces: &BTreeSet<String>) -> QuotaLockGuard {
        let mut held = Vec::with_capacity(namespaces.len());
        for namespace in namespaces {
            held.push(self.0.get(namespace.clone()).lock_owned().await);
        }
        QuotaLockGuard { _held: held }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn locks_are_exclusive() {
        let locks = QuotaLocks::default();
        let both: BTreeSet<String> = ["a", "b"].map(String::from).into();
        let first = locks.lock_all(&both).await;
        let one: BTreeSet<String> = ["b".to_owned()].into();
        let mut second = std::pin::pin!(locks.lock_all(&one));
        assert!(futures::poll!(second.as_mut()).is_pending());
        let other: BTreeSet<String> = ["c".to_owned()].into();
        drop(locks.lock_all(&other).await);
        drop(first);
        drop(second.await);
    }
}
