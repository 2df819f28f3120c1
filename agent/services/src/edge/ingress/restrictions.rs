//! Where the Ingress connects for a name that a tenant has chosen: an `auth-url` or an ExternalName. It
//! connects from the host, so it goes only where the Pods of the Ingress's namespace certainly could.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};
use serde::{Deserialize, Serialize};
use stoa_client::edge::dialler::DialledStream;
use stoa_client::reflector::{Reflector, WatchedKey};
use stoa_manifests::ingress::BackendProtocol;
use stoa_manifests::kinds::pod_network::PodNetwork;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::send::OVER_SHARE;
use super::{BACKEND_IDLE_TIMEOUT, IngressContext};
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::net;
use crate::edge::watch::follow;
use crate::ingress::rules::{IngressPathRule, IngressTarget};
use crate::route::{ServiceId, ServicePortRoute};

const EGRESS_POLICY: &str = "a NetworkPolicy restricts the namespace's egress, so it must name a Service or a host of the namespace";

const INGRESS_POLICY: &str = "a NetworkPolicy protects the Service's namespace; name a host of an Ingress for that Service instead";

const INTERNAL_ADDRESS: &str = "it has an address of the agent's host, of a Pod or a Service, or a link-local one; name a Service as SERVICE.NAMESPACE.svc.cluster.local";

/// What restricts the traffic of Pods. It is watched only once a request needs it.
#[derive(Debug, Default)]
pub(super) struct NetworkRestrictions {
    is_needed: CancellationToken,
    state: watch::Sender<WatchedRestrictions>,
}

#[derive(Debug, Default)]
struct WatchedRestrictions {
    /// The `policyTypes` of each policy.
    policies: Reflector<Vec<String>>,
    pod_ranges: Reflector<Vec<String>>,
    service_ranges: Reflector<Vec<String>>,
    is_restored: bool,
}

/// The records of policies, Pod ranges and Service ranges, for the agent's next start.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedRestrictions([Vec<(WatchedKey, Vec<String>)>; 3]);

impl WatchedRestrictions {
    const fn all(&self) -> [&Reflector<Vec<String>>; 3] {
        [&self.policies, &self.pod_ranges, &self.service_ranges]
    }

    fn is_usable(&self) -> bool {
        self.is_restored || self.all().iter().all(|one| one.is_synced())
    }
}

pub(super) async fn follow_restrictions(context: Arc<IngressContext>, client: kube::Client) {
    let NetworkRestrictions { is_needed, state } = &context.restrictions;
    is_needed.cancelled().await;
    let types = |policy: &NetworkPolicy| policy.spec.as_ref()?.policy_types.clone();
    let of_pods = |own: &PodNetwork| Some(vec![own.spec.cidr.clone()]);
    let of_services = |own: &ServiceCIDR| own.spec.as_ref()?.cidrs.clone();
    let change = |apply: &dyn Fn(&mut WatchedRestrictions)| {
        state.send_modify(apply);
        context.unsaved.send_replace(());
    };
    tokio::join!(
        Box::pin(follow(&client, |update| {
            change(&|all| drop(all.policies.apply(update, types)));
        })),
        Box::pin(follow(&client, |update| {
            change(&|all| drop(all.pod_ranges.apply(update, of_pods)));
        })),
        Box::pin(follow(&client, |update| {
            change(&|all| drop(all.service_ranges.apply(update, of_services)));
        })),
    );
}

impl NetworkRestrictions {
    /// Returns `None` if they are unknown.
    pub(super) fn snapshot(&self) -> Option<SavedRestrictions> {
        let state = self.state.borrow();
        let records = |one: &Reflector<Vec<String>>| one.records().to_vec();
        (state.is_usable()).then(|| SavedRestrictions(state.all().map(records)))
    }

    /// Also starts the watches, which replace this content.
    pub(super) fn restore(&self, saved: SavedRestrictions) {
        let [policies, pod_ranges, service_ranges] = saved.0;
        self.state.send_modify(|all| {
            all.policies.replace(policies);
            all.pod_ranges.replace(pod_ranges);
            all.service_ranges.replace(service_ranges);
            all.is_restored = true;
        });
        self.is_needed.cancel();
    }

    async fn ensure(
        &self,
        holds: impl FnOnce(&WatchedRestrictions) -> bool,
        otherwise: &'static str,
    ) -> Result<(), &'static str> {
        self.is_needed.cancel();
        let holds = self
            .state
            .subscribe()
            .wait_for(WatchedRestrictions::is_usable)
            .await
            .is_ok_and(|all| holds(&all));
        holds.then_some(()).ok_or(otherwise)
    }

    /// Fails if the Pods of the namespace may be unable to connect outside it.
    pub(super) async fn ensure_free_egress(&self, namespace: &str) -> Result<(), &'static str> {
        self.ensure_no_policy(namespace, "Egress", EGRESS_POLICY)
            .await
    }

    async fn ensure_no_policy(
        &self,
        namespace: &str,
        direction: &str,
        otherwise: &'static str,
    ) -> Result<(), &'static str> {
        let has_none = |all: &WatchedRestrictions| {
            let own = all
                .policies
                .records()
                .iter_from((namespace.to_owned(), String::new()));
            !own.take_while(|(key, _)| key.0 == namespace)
                .any(|(_, types)| types.iter().any(|it| it == direction))
        };
        self.ensure(has_none, otherwise).await
    }
}

/// Returns the Service that a host name stands for, if it has that form.
pub(super) fn service_of(host: &str) -> Option<ServiceId> {
    match Vec::from_iter(host.split('.'))[..] {
        [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"] => {
            Some(ServiceId::new(namespace, name))
        }
        _ => None,
    }
}

/// Returns a port of a Service, if the namespace `own` may reach that.
pub(super) async fn service_port(
    context: &IngressContext,
    own: &str,
    service: ServiceId,
    port: u16,
) -> Result<(Arc<ServicePortRoute>, BackendProtocol), &'static str> {
    let restrictions = &context.restrictions;
    if service.namespace != own {
        restrictions
            .ensure_no_policy(&service.namespace, "Ingress", INGRESS_POLICY)
            .await?;
        restrictions.ensure_free_egress(own).await?;
    }
    let target = IngressTarget::NumberedPort {
        service: service.name,
        number: port.into(),
    };
    let resolved = target.resolve(&service.namespace, &context.handle.table());
    resolved.map_err(|problem| problem.text())
}

/// Connects to a host outside the cluster, if the rule's namespace may reach that.
pub(super) async fn connect_outside(
    context: &IngressContext,
    rule: &IngressPathRule,
    (host, port): (&str, u16),
) -> Result<(Box<dyn DialledStream>, Arc<PeerWatch>), &'static str> {
    context
        .restrictions
        .ensure_free_egress(&rule.origin.namespace)
        .await?;
    let permit = context
        .permit(&context.backend_connections, rule)
        .ok_or(OVER_SHARE.1)?;
    let addresses: Vec<SocketAddr> = lookup_host((host, port))
        .await
        .ok()
        .ok_or("the agent cannot resolve its host")?
        .collect();
    let is_outside = |all: &WatchedRestrictions| {
        let ranges = || {
            all.pod_ranges
                .records()
                .values()
                .chain(all.service_ranges.records().values())
                .flatten()
                .flat_map(|text| text.parse::<IpNet>())
        };
        let mut ips = addresses.iter().map(|address| address.ip().to_canonical());
        !ips.any(|ip| is_of_host(ip) || ranges().any(|range| range.contains(&ip)))
    };
    context
        .restrictions
        .ensure(is_outside, INTERNAL_ADDRESS)
        .await?;
    let mut connected = None;
    for address in &addresses {
        connected = net::connect(*address, net::CONNECT_TIMEOUT).await.ok();
        if connected.is_some() {
            break;
        }
    }
    let watch = PeerWatch::new(BACKEND_IDLE_TIMEOUT, None);
    let stream = IdleLimitedStream::new(
        connected.ok_or("the agent cannot connect to it")?,
        Arc::clone(&watch),
        permit,
    );
    Ok((Box::new(stream), watch))
}

/// Whether the address leads to the agent's host or its link, where a cloud has its metadata service.
fn is_of_host(ip: IpAddr) -> bool {
    let is_on_link = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_unique_local(),
    };
    is_on_link || ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}
