//! The records of `cluster.local` and of the reverse zone, by version 1.1.0 of Kubernetes' DNS
//! specification. As in CoreDNS, a Service's own name also has SRV records, and the endpoints of
//! every Service have names. Each namespace also has the names of Mesos-DNS.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use stoa_manifests::mesos_dns;

use super::DnsConfig;
use crate::record::ServiceTarget;
use crate::route::{EndpointHost, ServiceId, ServicePortRoute};
use crate::table::{JoinedService, RoutingTable};

/// The cluster's zone.
pub(crate) const ZONE: &str = "cluster.local";

/// The name of its server.
pub(crate) const NAME_SERVER: &str = "kube-dns.kube-system.svc.cluster.local";

/// The data of one record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ZoneRecord {
    A(Ipv4Addr),
    /// Only an extra host has one.
    Aaaa(Ipv6Addr),
    Srv {
        port: u16,
        target: String,
    },
    Ptr(String),
    Cname(String),
    Txt(&'static str),
    Soa,
    Ns,
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ZoneLookup {
    /// The name is not the cluster's.
    Outside,
    /// The name is in the zone, but the agent does not know the Services yet.
    Unavailable,
    /// The name does not exist.
    Missing,
    /// The name exists, with these records of all types. It has none if it only has names below it.
    Found(BTreeSet<ZoneRecord>),
}

/// The names that one client sees.
pub(crate) struct ZoneView<'a> {
    pub(crate) table: &'a RoutingTable,
    pub(crate) config: &'a DnsConfig,
    /// Returns the namespace of the client, if it is a Pod or a Task.
    pub(crate) namespace: &'a dyn Fn() -> Option<String>,
    /// Returns the address at which the client reaches the agent's host.
    pub(crate) host: &'a dyn Fn() -> Option<Ipv4Addr>,
}

impl ZoneView<'_> {
    /// Looks up a name, given as its labels in lower case.
    pub(crate) fn lookup(&self, labels: &[&str]) -> ZoneLookup {
        let table = self.table;
        let found = match labels {
            [.., "cluster", "local"] if !table.is_usable() => return ZoneLookup::Unavailable,
            [below @ .., "cluster", "local"] => {
                return in_zone(table, below).map_or(ZoneLookup::Missing, ZoneLookup::Found);
            }
            [d, c, b, a, "in-addr", "arpa"] => format!("{a}.{b}.{c}.{d}")
                .parse()
                .ok()
                .and_then(|ip| reverse(table, ip)),
            // Other such names may be those of a Mesos cluster from which the apps are moving.
            [below @ .., mesos_dns::DOMAIN] => {
                (self.namespace)().and_then(|namespace| in_mesos(table, &namespace, below))
            }
            ["host", "stoa", "internal"] => {
                let own = || Some([ZoneRecord::A((self.host)()?)].into());
                let found = self.extra_host(labels).or_else(own);
                return found.map_or(ZoneLookup::Missing, ZoneLookup::Found);
            }
            _ => None,
        };
        found
            .or_else(|| self.extra_host(labels))
            .map_or(ZoneLookup::Outside, ZoneLookup::Found)
    }

    fn extra_host(&self, labels: &[&str]) -> Option<BTreeSet<ZoneRecord>> {
        let own = self
            .config
            .hosts
            .iter()
            .filter(|(name, _)| name.split('.').eq(labels.iter().copied()));
        let records = own.map(|(_, ip)| match ip {
            IpAddr::V4(ip) => ZoneRecord::A(*ip),
            IpAddr::V6(ip) => ZoneRecord::Aaaa(*ip),
        });
        Some(records.collect::<BTreeSet<_>>()).filter(|records| !records.is_empty())
    }
}

/// Looks up `TASK.FRAMEWORK`, or `[_PORT.]_TASK._PROTOCOL.FRAMEWORK`.
fn in_mesos(
    table: &RoutingTable,
    namespace: &str,
    labels: &[&str],
) -> Option<BTreeSet<ZoneRecord>> {
    let (port, task, framework) = match labels {
        [task, "_tcp" | "_udp", framework @ ..] => (Some(None), task.strip_prefix('_')?, framework),
        [port, task, "_tcp" | "_udp", framework @ ..] => (
            Some(Some(port.strip_prefix('_')?)),
            task.strip_prefix('_')?,
            framework,
        ),
        [task, framework @ ..] => (None, *task, framework),
        [] => return None,
    };
    let name = format!("{task}.{}.{}", framework.join("."), mesos_dns::DOMAIN);
    let mut records = BTreeSet::new();
    for slice in table.slices_of(&ServiceId::new(namespace, &name)) {
        for host in slice.hosts.iter().filter(|host| host.is_ready) {
            let Some(wanted) = port else {
                records.insert(ZoneRecord::A(host.ip));
                continue;
            };
            let ports = slice
                .ports
                .iter()
                .filter(|own| wanted.is_none_or(|name| name == own.name));
            let target = format!("{}.{namespace}.pod.{ZONE}", dashed(host));
            records.extend(ports.map(|own| ZoneRecord::Srv {
                port: own.port,
                target: target.clone(),
            }));
        }
    }
    (!records.is_empty()).then_some(records)
}

fn in_zone(table: &RoutingTable, labels: &[&str]) -> Option<BTreeSet<ZoneRecord>> {
    match labels {
        [] => Some([ZoneRecord::Soa, ZoneRecord::Ns].into()),
        ["dns-version"] => Some([ZoneRecord::Txt("1.1.0")].into()),
        ["svc" | "pod"] | [_, "pod"] => Some(BTreeSet::new()),
        [address, _, "pod"] => {
            let ip = address.replace('-', ".").parse().ok()?;
            Some([ZoneRecord::A(ip)].into())
        }
        [namespace, "svc"] => {
            let has_services = table.in_namespace(namespace).next().is_some();
            has_services.then(BTreeSet::new)
        }
        [below @ .., name, namespace, "svc"] => {
            let of_service = table
                .service(&ServiceId::new(namespace, name))
                .and_then(|service| in_service(service, below));
            // A Pod's search path leads here from `TASK.FRAMEWORK.mesos`.
            of_service.or_else(|| {
                (*name == mesos_dns::DOMAIN).then(|| in_mesos(table, namespace, below))?
            })
        }
        _ => None,
    }
}

fn in_service(service: &JoinedService, labels: &[&str]) -> Option<BTreeSet<ZoneRecord>> {
    let srv = |is_wanted: &dyn Fn(&ServicePortRoute) -> bool| -> BTreeSet<ZoneRecord> {
        let routes = service.routes.iter().filter(|route| is_wanted(route));
        routes.flat_map(|one| srv_records(service, one)).collect()
    };
    let is_named_port = |route: &ServicePortRoute, protocol: &str| {
        let own = route.id.protocol.as_str();
        let protocol = protocol.strip_prefix('_');
        !route.name.is_empty() && protocol.is_some_and(|text| text.eq_ignore_ascii_case(own))
    };
    let records = match labels {
        [] => own_records(service).chain(srv(&|_| true)).collect(),
        [protocol] if protocol.starts_with('_') => {
            let below = srv(&|route| is_named_port(route, protocol));
            return (!below.is_empty()).then(BTreeSet::new);
        }
        [label] => (service.ready_hosts())
            .filter(|host| host.hostname.as_deref() == Some(label) || dashed(host) == *label)
            .map(|host| ZoneRecord::A(host.ip))
            .collect(),
        [port, protocol] => srv(&|route| {
            is_named_port(route, protocol) && port.strip_prefix('_') == Some(&route.name)
        }),
        _ => return None,
    };
    (!records.is_empty()).then_some(records)
}

fn own_records(service: &JoinedService) -> impl Iterator<Item = ZoneRecord> {
    let records = match &service.record.target {
        ServiceTarget::ClusterIp(ip) => vec![ZoneRecord::A(*ip)],
        ServiceTarget::Headless => (service.ready_hosts())
            .map(|host| ZoneRecord::A(host.ip))
            .collect(),
        ServiceTarget::ExternalName(name) => vec![ZoneRecord::Cname(name.clone())],
        ServiceTarget::Unallocated => Vec::new(),
    };
    records.into_iter()
}

fn srv_records(service: &JoinedService, route: &ServicePortRoute) -> Vec<ZoneRecord> {
    let id = &route.id.service;
    if service.record.target != ServiceTarget::Headless {
        let port = route.id.port;
        let target = service_name(id);
        return vec![ZoneRecord::Srv { port, target }];
    }
    (route.endpoints.iter())
        .filter(|endpoint| endpoint.host.is_ready)
        .map(|endpoint| ZoneRecord::Srv {
            port: endpoint.address.port(),
            target: host_name(id, &endpoint.host),
        })
        .collect()
}

fn reverse(table: &RoutingTable, ip: Ipv4Addr) -> Option<BTreeSet<ZoneRecord>> {
    let mut chosen = BTreeSet::new();
    let mut generated = BTreeSet::new();
    for (id, service) in table.naming(ip) {
        // A cluster IP has one name, even if another Service lists it as an endpoint.
        if service.record.cluster_ip() == Some(ip) {
            return Some([ZoneRecord::Ptr(service_name(id))].into());
        }
        for host in service.named_hosts().filter(|host| host.ip == ip) {
            let names = match host.hostname {
                Some(_) => &mut chosen,
                None => &mut generated,
            };
            names.insert(ZoneRecord::Ptr(host_name(id, host)));
        }
    }
    [chosen, generated].into_iter().find(|all| !all.is_empty())
}

fn service_name(id: &ServiceId) -> String {
    format!("{}.{}.svc.{ZONE}", id.name, id.namespace)
}

fn host_name(id: &ServiceId, host: &EndpointHost) -> String {
    let label = host.hostname.clone().unwrap_or_else(|| dashed(host));
    format!("{label}.{}", service_name(id))
}

fn dashed(host: &EndpointHost) -> String {
    host.ip.to_string().replace('.', "-")
}
