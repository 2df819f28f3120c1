//! Restores the network objects of `bootstrap/network.rs` when they are changed or deleted, and keeps
//! the endpoints of the Service `kubernetes` in step with the members of the cluster, or their load
//! balancer.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use stoa_objects::status::StatusError;
use stoa_registry::service_ranges::{API_SERVICE, SYSTEM_SERVICES};
use stoa_registry::staged_txn::StagedTxn;
use stoa_store::StoreView;

use super::queue::ReconcilerQueue;
use super::{ObservedChange, ReconcileFuture, StoreReconciler};
use crate::bootstrap::network::{NetworkObjects, write_if_changed};
use crate::engine::ApiEngine;
use crate::leader_api::LeaderApi;
use crate::load_balancer::LoadBalancerAddress;

/// How often the host names of servers are resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);

/// How often the load balancer's address is read. It is not an object, so no change is reported.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct NetworkObjectsReconciler;

impl StoreReconciler for NetworkObjectsReconciler {
    fn name(&self) -> &'static str {
        "network objects"
    }

    fn key_for<'a>(&self, change: &ObservedChange<'a>) -> Option<Cow<'a, str>> {
        let namespace = change.parts.namespace.unwrap_or_default();
        let name = change.parts.name;
        let is_ours = match change.parts.plural {
            "services" => SYSTEM_SERVICES
                .iter()
                .any(|(own, _)| *own == (namespace, name)),
            "endpoints" | "endpointslices" => {
                namespace == API_SERVICE.0 && name.starts_with(API_SERVICE.1)
            }
            "ingressclasses" | "servicecidrs" => change.is_removed,
            _ => false,
        };
        is_ours.then_some(Cow::Borrowed(""))
    }

    fn all_keys(&self, _view: &StoreView) -> Vec<String> {
        vec![String::new()]
    }

    fn reconcile<'a>(&'a self, engine: &'a dyn LeaderApi, _all: &'a str) -> ReconcileFuture<'a> {
        async move {
            let servers = engine.api_endpoints().await?;
            let stamp = (engine.now(), engine.seed());
            let plan = |staged: &mut StagedTxn| {
                let mut objects = NetworkObjects::new(staged, stamp);
                // Without an address, the last known ones are better than none.
                if !servers.is_empty() {
                    objects.ensure_api_endpoints(&servers);
                }
                objects.ensure(engine.service_flags())
            };
            write_if_changed(engine, stamp, &plan).await
        }
        .boxed()
    }

    fn watch_other_inputs<'a>(
        &self,
        engine: &'a ApiEngine,
        queue: &'a ReconcilerQueue,
    ) -> BoxFuture<'a, ()> {
        let mut members = engine.store().servers();
        let mut reach = engine.store().reachability();
        async move {
            loop {
                let balancer = LoadBalancerAddress::stored(engine.store());
                queue.add("");
                let new_balancer = async {
                    while LoadBalancerAddress::stored(engine.store()) == balancer {
                        tokio::time::sleep(POLL_INTERVAL).await;
                    }
                };
                tokio::select! {
                    () = new_balancer => {}
                    Ok(()) = members.changed() => {}
                    Ok(()) = reach.changed() => {}
                    () = tokio::time::sleep(RESOLVE_INTERVAL) => {}
                }
            }
        }
        .boxed()
    }
}

/// Returns the endpoints, each with whether it is ready. If there is a load balancer, only that is
/// ready, because Pods may reach nothing else. The servers stay listed, because agents keep Services
/// off their ports.
pub(super) async fn api_endpoints(
    engine: &ApiEngine,
) -> Result<BTreeMap<SocketAddrV4, bool>, StatusError> {
    let servers = reachable_servers(engine).await?;
    let balancer = match LoadBalancerAddress::stored(engine.store()) {
        Some(balancer) => resolve(&balancer.address).await,
        None => None,
    };
    let is_one_host = servers.iter().all(|server| server.ip().is_loopback());
    let balancer = balancer.filter(|address| is_one_host || !address.ip().is_loopback());
    let servers = servers.into_iter().map(|one| (one, balancer.is_none()));
    Ok(servers.chain(balancer.map(|one| (one, true))).collect())
}

/// Returns the IPv4 addresses of the servers that this one can reach.
async fn reachable_servers(engine: &ApiEngine) -> Result<BTreeSet<SocketAddrV4>, StatusError> {
    let mut members = engine.store().members().await?;
    let unreachable = engine.store().reachability().borrow().unreachable.clone();
    members.retain(|member| !unreachable.contains(&member.name));
    let resolved = join_all(members.iter().map(|member| resolve(&member.api_addr))).await;
    let mut servers: BTreeSet<SocketAddrV4> = resolved.into_iter().flatten().collect();
    // Many hosts resolve their own name to a loopback address, which is of no use to the others.
    if servers.iter().any(|server| !server.ip().is_loopback()) {
        servers.retain(|server| !server.ip().is_loopback());
    }
    Ok(servers)
}

async fn resolve(address: &str) -> Option<SocketAddrV4> {
    let found = tokio::net::lookup_host(address).await.ok()?;
    let found = found.filter_map(|address| match address {
        SocketAddr::V4(address) => Some(address),
        SocketAddr::V6(_) => None,
    });
    found.min_by_key(|address| (address.ip().is_loopback(), *address))
}
