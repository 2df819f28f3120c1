//! `MemoryReconcilers`: a leader's start and its reconcilers on a [`MemoryApiServer`], in virtual time.
//!
//! The cluster has one API endpoint, and no extension server responds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::ready;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use stoa_manifests::accept::LaunchVerdict;

use futures::FutureExt;
use futures::executor::block_on;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use stoa_objects::derived::Derived;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_objects::{body, keys};
use stoa_registry::rbac::RbacIndex;
use stoa_registry::service_ranges::ServiceRangeFlags;
use stoa_registry::vault::Vault;
use stoa_registry::verbs::transaction;
use stoa_store::{KeyChange, StoreView};

use super::{ObservedChange, StoreReconciler, all_reconcilers};
use crate::authn::issuer::Issuer;
use crate::authn::jws::Signer;
use crate::bootstrap::ensure_system_objects;
use crate::call::TransactionCall;
use crate::engine::quota_locks::QuotaLockGuard;
use crate::engine::results::CommittedResults;
use crate::engine::write::{WritePlanner, WriteRequest};
use crate::leader_api::{ApiFuture, LeaderApi};
use crate::memory_server::{MemoryApiServer, MemoryWriteResult};
use crate::pki::{CaSet, ClusterCa};

const API_ENDPOINT: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(192, 0, 2, 100), 7443);

/// The CA's key is random, but no decision depends on it.
static CREDENTIALS: LazyLock<(CaSet, Arc<Issuer>)> = LazyLock::new(|| {
    let ca = ClusterCa::create(1_800_000_000).expect("a key can be generated");
    let issuer = Issuer::new(format!("https://{API_ENDPOINT}"), Signer::from_pkcs8(b""));
    (ca.into(), Arc::new(issuer))
});

/// The reconcilers of one leader, each with the keys that it has queued.
pub struct MemoryReconcilers(Vec<(Box<dyn StoreReconciler>, BTreeSet<String>)>);

impl fmt::Debug for MemoryReconcilers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queues = self.0.iter().map(|(one, queue)| (one.name(), queue));
        f.debug_map().entries(queues).finish()
    }
}

impl MemoryReconcilers {
    /// Restores the system objects, as a new leader does first. Returns what has changed.
    ///
    /// # Errors
    /// The leader cannot start.
    pub fn ensure_system_objects(
        server: &mut MemoryApiServer,
        now: Timestamp,
    ) -> Result<Vec<KeyChange>, StatusError> {
        let api = MemoryLeaderApi::new(server, now);
        block_on(ensure_system_objects(&api, now, api.seed()))?;
        Ok(api.take_changes())
    }

    /// Queues all keys.
    #[must_use]
    pub fn new(server: &MemoryApiServer) -> Self {
        let (cas, issuer) = CREDENTIALS.clone();
        let queued = all_reconcilers(cas, issuer).into_iter().map(|one| {
            let queue = BTreeSet::from_iter(one.all_keys(server.view()));
            (one, queue)
        });
        Self(queued.collect())
    }

    /// Queues the keys that a change affects. The reconcilers' own changes must be passed too.
    pub fn observe(&mut self, change: &KeyChange) {
        let Some(parts) = keys::parse(&change.key) else {
            return;
        };
        let [before, after] =
            [&change.old, &change.new].map(|item| item.as_ref().map_or(0, |item| item.value.len()));
        let observed = ObservedChange {
            parts,
            is_new: change.old.is_none(),
            is_removed: change.new.is_none(),
            resized_bytes: before.abs_diff(after),
        };
        for (one, queue) in &mut self.0 {
            queue.extend(one.key_for(&observed).map(String::from));
        }
    }

    /// Reconciles each queued key once. Returns what has changed.
    ///
    /// # Errors
    /// The first failure of a reconciler.
    pub fn run_round(
        &mut self,
        server: &mut MemoryApiServer,
        now: Timestamp,
    ) -> Result<Vec<KeyChange>, StatusError> {
        let api = MemoryLeaderApi::new(server, now);
        for (one, queue) in &mut self.0 {
            while let Some(item) = queue.pop_first() {
                block_on(one.reconcile(&api, &item))?;
            }
        }
        Ok(api.take_changes())
    }
}

/// The server at one instant.
struct MemoryLeaderApi<'s> {
    now: Timestamp,
    /// Plans read it while the state is locked.
    rbac: Arc<Derived<RbacIndex>>,
    vault: Vault,
    state: Mutex<MemoryLeaderState<'s>>,
}

struct MemoryLeaderState<'s> {
    server: &'s mut MemoryApiServer,
    changes: Vec<KeyChange>,
    last_seed: u128,
}

impl<'s> MemoryLeaderApi<'s> {
    fn new(server: &'s mut MemoryApiServer, now: Timestamp) -> Self {
        Self {
            now,
            rbac: Arc::clone(&server.rbac),
            vault: Vault::default(),
            state: Mutex::new(MemoryLeaderState {
                // Far from the small seeds of clients' transactions.
                last_seed: u128::from(server.revision() + 1) << 32,
                server,
                changes: Vec::new(),
            }),
        }
    }

    fn state(&self) -> MutexGuard<'_, MemoryLeaderState<'s>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_changes(&self) -> Vec<KeyChange> {
        std::mem::take(&mut self.state().changes)
    }

    fn commit(
        &self,
        write: impl FnOnce(&mut MemoryApiServer) -> MemoryWriteResult,
    ) -> Result<CommittedResults, StatusError> {
        let mut state = self.state();
        let (committed, changes) = write(state.server)?;
        state.changes.extend(changes);
        Ok(committed)
    }
}

impl LeaderApi for MemoryLeaderApi<'_> {
    fn now(&self) -> Timestamp {
        self.now
    }

    fn seed(&self) -> u128 {
        let mut state = self.state();
        state.last_seed += 1;
        state.last_seed
    }

    fn local_view(&self) -> StoreView {
        self.state().server.view().clone()
    }

    fn latest_view(&self) -> ApiFuture<'_, StoreView> {
        ready(Ok(self.local_view())).boxed()
    }

    fn registry(&self) -> Arc<ResourceRegistry> {
        self.state().server.registry()
    }

    fn rules(&self, view: &StoreView) -> Arc<RbacIndex> {
        self.rbac.at(view)
    }

    fn vault(&self) -> &Vault {
        &self.vault
    }

    fn service_flags(&self) -> ServiceRangeFlags {
        ServiceRangeFlags::default()
    }

    fn write<'a>(
        &'a self,
        request: &'a WriteRequest<'a>,
        plan: &'a WritePlanner<'a>,
    ) -> ApiFuture<'a, CommittedResults> {
        ready(self.commit(|server| server.write(request, plan))).boxed()
    }

    fn transaction(&self, call: TransactionCall) -> ApiFuture<'_, ()> {
        let committed = self.commit(|server| {
            let bundle = transaction::decode(body::parse(&call.body)?.value)?;
            let request = WriteRequest::from_transaction(&call);
            server.transact(&request, bundle, &mut |_| LaunchVerdict::Unavailable)
        });
        ready(committed.map(drop)).boxed()
    }

    fn lock_quotas_in<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Option<QuotaLockGuard>> {
        ready(None).boxed()
    }

    fn api_endpoints(&self) -> ApiFuture<'_, BTreeMap<SocketAddrV4, bool>> {
        ready(Ok([(API_ENDPOINT, true)].into())).boxed()
    }

    fn probe_extension<'a>(
        &'a self,
        service: &'a APIService,
        _: &'a CaSet,
    ) -> BoxFuture<'a, Option<Result<(), String>>> {
        let target = service.spec.as_ref().and_then(|spec| spec.service.as_ref());
        ready(target.map(|_| Err("connection refused".to_owned()))).boxed()
    }
}
