//! Sends a request to an `auth-url`. The Ingress connects from the host, where no NetworkPolicy applies,
//! so it goes only where the Pods of the Ingress's namespace certainly could.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use client::edge::dialler::DialledStream;
use client::edge::outgoing::ServerTrust;
use client::reflector::{Reflector, WatchedKey};
use http::request::Parts;
use http::{Request, response};
use http_body_util::{BodyExt, Either, Full, Limited};
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{NetworkPolicy, ServiceCIDR};
use manifests::ingress::{AuthHost, AuthUrl, BackendProtocol};
use manifests::kinds::pod_network::PodNetwork;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::backend::{BackendConnection, ResponseBody};
use super::send::{BackendTarget, OVER_SHARE, send};
use super::{BACKEND_IDLE_TIMEOUT, IngressContext, forward};
use crate::edge::ambient::lock;
use crate::edge::idle_stream::{IdleLimitedStream, PeerWatch};
use crate::edge::net;
use crate::edge::watch::follow;
use crate::ingress::client_certificates::HEADER_PREFIX;
use crate::ingress::headers::remove_if;
use crate::ingress::policy::{SourceVerdict, check_source, rewrite_for_backend};
use crate::ingress::request::{ClientRequest, normal_target};
use crate::ingress::rules::{IngressPathRule, IngressTarget};

/// How much of a response is read, so that its connection can be used again.
const BODY_BYTES_MAX: usize = 64 << 10;

/// How long that may take.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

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
        let records = |one: &Reflector<Vec<String>>| one.records().clone().into_iter().collect();
        (state.is_usable()).then(|| SavedRestrictions(state.all().map(records)))
    }

    /// Also starts the watches, which replace this content.
    pub(super) fn restore(&self, saved: SavedRestrictions) {
        let [policies, pod_ranges, service_ranges] = saved.0.map(FromIterator::from_iter);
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
                .range((namespace.to_owned(), String::new())..);
            !own.take_while(|(key, _)| key.0 == namespace)
                .any(|(_, types)| types.iter().any(|it| it == direction))
        };
        self.ensure(has_none, otherwise).await
    }
}

/// Returns the head of the response, or why there is none.
pub(super) async fn send_request(
    context: &IngressContext,
    rule: &IngressPathRule,
    (url, request): (&AuthUrl, &ClientRequest),
    mut head: Parts,
) -> Result<response::Parts, &'static str> {
    let own = &rule.origin.namespace;
    let restrictions = &context.restrictions;
    let host = match &url.host {
        AuthHost::Requested => &request.host,
        AuthHost::Named(host) => host,
    };
    let served;
    let target = match (&url.host, &Vec::from_iter(host.split('.'))[..]) {
        (
            AuthHost::Named(_),
            [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"],
        ) => {
            if namespace != own {
                restrictions
                    .ensure_no_policy(namespace, "Ingress", INGRESS_POLICY)
                    .await?;
            }
            let port = IngressTarget::NumberedPort {
                service: (*name).to_owned(),
                number: url.port.into(),
            };
            let (route, _) = port
                .resolve(namespace, &context.handle.table())
                .map_err(|problem| problem.text())?;
            let protocol = BackendProtocol {
                is_tls: url.is_tls,
                is_http2: false,
            };
            BackendTarget {
                route,
                protocol,
                settings: &rule.origin.settings,
                pinned: None,
                takes_trailers: false,
                interim: None,
            }
        }
        (AuthHost::Named(_), _)
            if ![80, 443].contains(&url.port) || !lock(&context.table).names(host) =>
        {
            restrictions
                .ensure_no_policy(own, "Egress", EGRESS_POLICY)
                .await?;
            return Box::pin(send_outside(context, rule, (host, url), head)).await;
        }
        _ => {
            served = served_rule(context, host, request, &mut head)?;
            // Another namespace would take these for the verdict of its own CA.
            if served.origin.namespace != *own {
                remove_if(&mut head.headers, |name| name.starts_with(HEADER_PREFIX));
            }
            forward::target(context, &served, None).map_err(|refusal| refusal.1)?
        }
    };
    if target.route.id.service.namespace != *own {
        restrictions
            .ensure_no_policy(own, "Egress", EGRESS_POLICY)
            .await?;
    }
    let sent = Box::pin(send(context, target, head, Either::Right(Full::default()))).await;
    let (response, exchange) = sent.map_err(|refusal| refusal.1)?;
    let (head, body) = response.into_parts();
    let body = Limited::new(ResponseBody::of_backend(body, exchange), BODY_BYTES_MAX);
    let _closed_otherwise = tokio::time::timeout(BODY_TIMEOUT, body.collect()).await;
    Ok(head)
}

/// Returns the rule for a host of the Ingress itself, and rewrites the request as that rule says.
fn served_rule(
    context: &IngressContext,
    host: &str,
    request: &ClientRequest,
    head: &mut Parts,
) -> Result<Arc<IngressPathRule>, &'static str> {
    head.uri = normal_target(&head.uri).ok_or("its path is not valid")?;
    let (served, settings) =
        forward::find_rule(context, host, &head.uri, &head.uri).map_err(|refusal| refusal.1)?;
    // The client's certificate has been verified only for the host that it has requested.
    let is_other_host = host != request.host;
    if served.origin.is_closed()
        || served.origin.settings.is_passthrough
        || is_other_host && !settings.client_certificates.is_empty()
        || check_source(&served.origin.settings.access, request.client) != SourceVerdict::Allowed
    {
        return Err("its own path has access rules; give that path an Ingress without them");
    }
    let inner = ClientRequest {
        host: host.to_owned(),
        target: head.uri.clone(),
        ..request.clone()
    };
    rewrite_for_backend(head, &served, &inner).map_err(|refusal| refusal.1)?;
    Ok(served)
}

async fn send_outside(
    context: &IngressContext,
    rule: &IngressPathRule,
    (host, url): (&str, &AuthUrl),
    head: Parts,
) -> Result<response::Parts, &'static str> {
    let permit = context
        .permit(&context.backend_connections, rule)
        .ok_or(OVER_SHARE.1)?;
    let addresses: Vec<SocketAddr> = lookup_host((host, url.port))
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
    let stream: Box<dyn DialledStream> = match ServerName::try_from(host.to_owned()) {
        _ if !url.is_tls => Box::new(stream),
        name => {
            let handshake = TlsConnector::from(Arc::clone(&VERIFYING_TLS))
                .connect(name.ok().ok_or("its host is not valid")?, stream);
            Box::new(
                Box::pin(handshake)
                    .await
                    .ok()
                    .ok_or("TLS fails, or the agent's host does not trust its certificate")?,
            )
        }
    };
    let broken = "it closed the connection or sent an invalid response";
    let mut connection = BackendConnection::handshake(stream, false, watch, &context.scope)
        .await
        .ok()
        .ok_or(broken)?;
    let response = connection
        .send(Request::from_parts(head, Either::Right(Full::default())))
        .await;
    Ok(response.ok().ok_or(broken)?.into_parts().0)
}

/// Whether the address leads to the agent's host or its link, where a cloud has its metadata service.
fn is_of_host(ip: IpAddr) -> bool {
    let is_on_link = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.octets()[0] == 0,
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_unique_local(),
    };
    is_on_link || ip.is_loopback() || UdpSocket::bind((ip, 0)).is_ok()
}

static VERIFYING_TLS: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    Arc::new(
        ServerTrust::host_and(Vec::new())
            .into_builder()
            .with_no_client_auth(),
    )
});
