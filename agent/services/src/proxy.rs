//! Which addresses the proxy listens on for a Service, and what it reports if it cannot.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use stoa_client::recorder::{EventReport, object_reference};

use crate::outage::about_part;
use crate::route::{EndpointScope, ServiceId, ServicePortId, ServicePortRoute, ServiceProtocol};
use crate::table::JoinedService;

/// Which of a Service's addresses a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FrontendKind {
    ClusterIp,
    NodePort,
    LoadBalancerIp,
    ExternalIp,
    HealthCheck,
}

/// One socket that the proxy listens on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProxyFrontend {
    pub(crate) address: SocketAddr,
    pub(crate) kind: FrontendKind,
    pub(crate) port: ServicePortId,
    pub(crate) service_uid: String,
}

/// Returns the listeners of a Service, on an agent that itself listens on `node_ip`.
pub(crate) fn frontends(service: &JoinedService, node_ip: IpAddr) -> BTreeSet<ProxyFrontend> {
    let mut all = BTreeSet::new();
    for (index, route) in service.routes.iter().enumerate() {
        let Some(cluster_ip) = route.frontend.cluster_ip else {
            continue;
        };
        // The agent's DNS server listens on that address.
        if route.id.service == ServiceId::new("kube-system", "kube-dns") {
            continue;
        }
        let on_port = |ip: &Ipv4Addr| SocketAddr::from((*ip, route.id.port));
        let on_node = |port: u16| SocketAddr::new(node_ip, port);
        let is_own = |ip: &&Ipv4Addr| node_ip.is_unspecified() || node_ip == **ip;
        let balanced = &route.frontend.load_balancer_ips;
        let external = route.frontend.external_ips.iter();
        let external = external.filter(|ip| !balanced.contains(ip));
        let health = if index == 0 {
            route.frontend.health_check_node_port
        } else {
            None
        };
        let mut add = |kind, addresses: &mut dyn Iterator<Item = SocketAddr>| {
            all.extend(addresses.map(|address| ProxyFrontend {
                address,
                kind,
                port: route.id.clone(),
                service_uid: service.record.uid.clone(),
            }));
        };
        add(
            FrontendKind::ClusterIp,
            &mut [cluster_ip].iter().map(on_port),
        );
        add(
            FrontendKind::NodePort,
            &mut route.node_port.into_iter().map(on_node),
        );
        add(
            FrontendKind::LoadBalancerIp,
            &mut balanced.iter().filter(is_own).map(on_port),
        );
        add(
            FrontendKind::ExternalIp,
            &mut external.filter(is_own).map(on_port),
        );
        add(
            FrontendKind::HealthCheck,
            &mut health.into_iter().map(on_node),
        );
    }
    all
}

impl ProxyFrontend {
    pub(crate) fn protocol(&self) -> ServiceProtocol {
        if self.kind == FrontendKind::HealthCheck {
            return ServiceProtocol::Tcp;
        }
        self.port.protocol
    }

    /// Returns which endpoints may serve this client, or `None` if it may not use the listener.
    pub(crate) fn scope(&self, route: &ServicePortRoute, client: IpAddr) -> Option<EndpointScope> {
        let frontend = &route.frontend;
        let is_allowed = match (&frontend.source_ranges, client) {
            (None, _) => true,
            (Some(ranges), IpAddr::V4(ip)) => ranges.iter().any(|range| range.contains(ip)),
            (Some(_), IpAddr::V6(_)) => false,
        };
        match self.kind {
            FrontendKind::ClusterIp => Some(frontend.internal_policy),
            FrontendKind::LoadBalancerIp => is_allowed.then_some(frontend.external_policy),
            FrontendKind::NodePort | FrontendKind::ExternalIp | FrontendKind::HealthCheck => {
                Some(frontend.external_policy)
            }
        }
    }

    /// Returns the event for a failure to listen, unless the failure is expected.
    pub(crate) fn warning(&self, error: ErrorKind) -> Option<EventReport> {
        let service = &self.port.service;
        // Its port is 443, which no user can change.
        if *service == ServiceId::new("default", "kubernetes") {
            return None;
        }
        let advice = if error == ErrorKind::PermissionDenied {
            "without root, it cannot use a port below 1024, so processes of the host cannot reach \
             this address. Use a node port, an Ingress or `stoa port-forward`, or a higher port"
        } else if error == ErrorKind::AddrInUse {
            "another process on the host uses this port. Stop that process, or give the Service \
             another port"
        } else if error == ErrorKind::AddrNotAvailable {
            // The other addresses of a Service are usually those of other hosts.
            if self.kind != FrontendKind::ClusterIp {
                return None;
            }
            "without nftables, it can only serve cluster IPs in 127.0.0.0/8. Reach the Service \
             through a node port or an Ingress, or run the agent as root"
        } else if error == ErrorKind::Unsupported {
            "it forwards only TCP and UDP. Run the agent as root"
        } else {
            &error.to_string()
        };
        let message = format!(
            "the agent's proxy cannot listen on {}: {advice}",
            self.label()
        );
        let warning = self.event("ProxyListenFailed", message);
        // Pods reach a cluster IP without the proxy, and most Services have a port below 1024.
        let is_outage = self.kind != FrontendKind::ClusterIp || error == ErrorKind::AddrInUse;
        Some(if is_outage {
            about_part(warning, self.field_path())
        } else {
            warning
        })
    }

    /// Returns the event that ends an outage: the proxy listens, or no longer has to.
    pub(crate) fn resolution(&self) -> EventReport {
        let message = format!("the failure to listen on {} is over", self.label());
        let event = EventReport {
            is_warning: false,
            ..self.event("ProxyListenResolved", message)
        };
        about_part(event, self.field_path())
    }

    fn label(&self) -> String {
        format!("{}/{}", self.address, self.protocol().as_str())
    }

    fn field_path(&self) -> String {
        format!("spec.ports{{{}}}", self.label())
    }

    fn event(&self, reason: &'static str, message: String) -> EventReport {
        let service = &self.port.service;
        EventReport {
            about: object_reference(
                ("v1", "Service"),
                (&service.namespace, &service.name),
                &self.service_uid,
            ),
            is_warning: true,
            reason,
            message,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::fixtures::{service, table, waiting};

    #[test]
    fn a_service_does_not_listen_on_an_address_that_it_waits_for() {
        let spec = json!({
            "clusterIP": "127.9.0.5", "externalIPs": ["192.0.2.1", "192.0.2.2"], "ports": [{"port": 80}],
        });
        let port = json!({"externalIP": {"address": "192.0.2.1", "protocol": "TCP", "port": 80}});
        let table = table([waiting(service("web", spec), &port)], []);
        let web = table.service(&ServiceId::new("ns", "web")).unwrap();
        let all = frontends(web, Ipv4Addr::UNSPECIFIED.into());
        let addresses = Vec::from_iter(all.iter().map(|one| one.address.to_string()));
        assert_eq!(addresses, ["127.9.0.5:80", "192.0.2.2:80"]);
    }

    #[test]
    fn an_agent_listens_only_on_its_own_address_and_the_cluster_ip() {
        let spec = json!({
            "clusterIP": "127.9.0.5", "externalIPs": ["192.0.2.1"], "healthCheckNodePort": 31000,
            "ports": [{"port": 80, "nodePort": 30080}], "externalTrafficPolicy": "Local",
            "loadBalancerSourceRanges": ["198.51.100.0/24"],
        });
        let mut web = service("web", spec);
        web.status = from_value(json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.2"}]}})).ok();
        let table = table([web], []);
        let web = table.service(&ServiceId::new("ns", "web")).unwrap();
        let on = |ip: &str| Vec::from_iter(frontends(web, ip.parse().unwrap()));
        let addresses = |ip| Vec::from_iter(on(ip).iter().map(|one| one.address.to_string()));
        let loopback = ["127.0.0.1:30080", "127.0.0.1:31000", "127.9.0.5:80"];
        assert_eq!(addresses("127.0.0.1"), loopback);
        assert_eq!(addresses("0.0.0.0")[3..], ["192.0.2.1:80", "192.0.2.2:80"]);

        let [_, _, internal, external, balanced] = &on("0.0.0.0")[..] else {
            panic!("five listeners");
        };
        let scope = |one: &ProxyFrontend, ip: &str| one.scope(&web.routes[0], ip.parse().unwrap());
        assert_eq!(scope(internal, "10.0.0.1"), Some(EndpointScope::Cluster));
        assert_eq!(scope(external, "10.0.0.1"), Some(EndpointScope::Local));
        assert_eq!(scope(balanced, "198.51.100.7"), Some(EndpointScope::Local));
        assert_eq!(scope(balanced, "10.0.0.1"), None);

        let denied = internal.warning(ErrorKind::PermissionDenied).unwrap();
        assert!(denied.message.contains("127.9.0.5:80/TCP: without root"));
        assert_eq!(external.warning(ErrorKind::AddrNotAvailable), None);

        let part = |one: &ProxyFrontend, error| one.warning(error).unwrap().about.field_path;
        assert_eq!(part(internal, ErrorKind::PermissionDenied), None);
        assert!(part(internal, ErrorKind::AddrInUse).is_some());
        let ended = balanced.resolution().about.field_path;
        assert_eq!(part(balanced, ErrorKind::PermissionDenied), ended);
    }
}
