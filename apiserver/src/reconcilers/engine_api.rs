//! The [`LeaderApi`] of a real server.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use stoa_objects::registry::ResourceRegistry;
use stoa_registry::rbac::RbacIndex;
use stoa_registry::read::ReadRevision;
use stoa_registry::service_ranges::ServiceRangeFlags;
use stoa_registry::vault::Vault;
use stoa_store::StoreView;

use crate::ambient;
use crate::call::TransactionCall;
use crate::engine::ApiEngine;
use crate::engine::quota_locks::QuotaLockGuard;
use crate::engine::results::CommittedResults;
use crate::engine::write::{WritePlanner, WriteRequest};
use crate::leader_api::{ApiFuture, LeaderApi};
use crate::pki::CaSet;

impl LeaderApi for ApiEngine {
    fn now(&self) -> Timestamp {
        ambient::now()
    }

    fn seed(&self) -> u128 {
        ambient::seed()
    }

    fn local_view(&self) -> StoreView {
        self.store().view()
    }

    fn latest_view(&self) -> ApiFuture<'_, StoreView> {
        self.view(ReadRevision::Latest).boxed()
    }

    fn registry(&self) -> Arc<ResourceRegistry> {
        Self::registry(self)
    }

    fn rules(&self, view: &StoreView) -> Arc<RbacIndex> {
        Self::rules(self, view)
    }

    fn vault(&self) -> &Vault {
        Self::vault(self)
    }

    fn service_flags(&self) -> ServiceRangeFlags {
        self.service_flags
    }

    fn write<'a>(
        &'a self,
        request: &'a WriteRequest<'a>,
        plan: &'a WritePlanner<'a>,
    ) -> ApiFuture<'a, CommittedResults> {
        Self::write(self, request, plan).boxed()
    }

    fn transaction(&self, call: TransactionCall) -> ApiFuture<'_, ()> {
        Self::transaction(self, call).map_ok(drop).boxed()
    }

    fn lock_quotas_in<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Option<QuotaLockGuard>> {
        Self::lock_quotas_in(self, namespace).map(Some).boxed()
    }

    fn api_endpoints(&self) -> ApiFuture<'_, BTreeMap<SocketAddrV4, bool>> {
        super::network::api_endpoints(self).boxed()
    }

    fn probe_extension<'a>(
        &'a self,
        service: &'a APIService,
        cas: &'a CaSet,
    ) -> BoxFuture<'a, Option<Result<(), String>>> {
        Box::pin(async move {
            let server = self.extension_server_of(service)?;
            Some(self.discover_extension(&server, cas).await.map(drop))
        })
    }
}
