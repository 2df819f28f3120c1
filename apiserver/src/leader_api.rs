//! `LeaderApi`: what a leader's start and its reconcilers need of a server. The engine provides it, and
//! so does the server in memory, so that simulations run the same code.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_registry::rbac::RbacIndex;
use stoa_registry::service_ranges::ServiceRangeFlags;
use stoa_registry::vault::Vault;
use stoa_store::StoreView;

use crate::call::TransactionCall;
use crate::engine::quota_locks::QuotaLockGuard;
use crate::engine::results::CommittedResults;
use crate::engine::write::{WritePlanner, WriteRequest};
use crate::pki::CaSet;

pub(crate) type ApiFuture<'a, T> = BoxFuture<'a, Result<T, StatusError>>;

/// The store, the clock and the network of a leader.
pub(crate) trait LeaderApi: Sync {
    fn now(&self) -> Timestamp;

    /// Returns a new source of uids and request ids.
    fn seed(&self) -> u128;

    fn local_view(&self) -> StoreView;

    /// Returns a view with every acknowledged write.
    fn latest_view(&self) -> ApiFuture<'_, StoreView>;

    fn registry(&self) -> Arc<ResourceRegistry>;

    fn rules(&self, view: &StoreView) -> Arc<RbacIndex>;

    fn vault(&self) -> &Vault;

    fn service_flags(&self) -> ServiceRangeFlags;

    fn write<'a>(
        &'a self,
        request: &'a WriteRequest<'a>,
        plan: &'a WritePlanner<'a>,
    ) -> ApiFuture<'a, CommittedResults>;

    fn transaction(&self, call: TransactionCall) -> ApiFuture<'_, ()>;

    /// Returns `None` if no other write can run meanwhile anyway.
    fn lock_quotas_in<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Option<QuotaLockGuard>>;

    /// Returns the endpoints of the Service `kubernetes`, each with whether it is ready.
    fn api_endpoints(&self) -> ApiFuture<'_, BTreeMap<SocketAddrV4, bool>>;

    /// Requests the discovery document of the APIService's extension server, if it has one.
    fn probe_extension<'a>(
        &'a self,
        service: &'a APIService,
        cas: &'a CaSet,
    ) -> BoxFuture<'a, Option<Result<(), String>>>;
}
