//! Tests of the choice of frontends and of the size of transactions. `e2e/clients/services.py`
//! sends packets through the rules.

use std::net::Ipv4Addr;

use stoa_services::{
    EndpointHost, EndpointProximity, EndpointScope, RouteEndpoint, ServiceFrontend, ServiceId,
};

use super::*;

const LOCAL: &str = "10.192.0.2:8080";
const REMOTE: &str = "10.192.8.2:8080";
const NODE_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// Returns port 80 of a Service with the cluster IP number `number`. Endpoints in 10.192.0.0/24 are
/// local, and the uid of each is its address.
pub(crate) fn route(name: &str, number: u32, endpoints: &[&str]) -> ServicePortRoute {
    let endpoint = |text: &&str| {
        let address: SocketAddrV4 = text.parse().unwrap();
        let host = EndpointHost {
            ip: *address.ip(),
            node: Some("node".to_owned()),
            zone: None,
            is_ready: true,
            is_serving: true,
            is_terminating: false,
            hostname: None,
            target_uid: Some((*text).to_owned()),
        };
        RouteEndpoint {
            address,
            proximity: if text.starts_with("10.192.0.") {
                EndpointProximity::Node
            } else {
                EndpointProximity::Cluster
            },
            host: Arc::new(host),
        }
    };
    ServicePortRoute {
        id: ServicePortId {
            service: ServiceId::new("default", name),
            port: 80,
            protocol: ServiceProtocol::Tcp,
        },
        name: String::new(),
        node_port: None,
        frontend: Arc::new(ServiceFrontend {
            cluster_ip: Some(host().range.address_at(number)),
            ..ServiceFrontend::default()
        }),
        is_manual: false,
        endpoints: endpoints.iter().map(endpoint).collect(),
    }
}

fn host() -> ServiceHost {
    ServiceHost {
        range: "10.96.0.0/16".parse().unwrap(),
        node_ip: NODE_IP,
        addresses: [NODE_IP].into(),
        dns_port: 5_353,
    }
}

fn rules() -> ServiceRules {
    ServiceRules::new("t".to_owned(), host())
}

fn set(rules: &mut ServiceRules, route: ServicePortRoute) {
    rules.set_route(&route.id.clone(), Some(Arc::new(route)));
}

fn load_balancer(name: &str, number: u32, port: u16, endpoints: &[&str]) -> ServicePortRoute {
    let mut route = route(name, number, endpoints);
    route.id.port = port;
    Arc::make_mut(&mut route.frontend).load_balancer_ips = vec![NODE_IP, [192, 0, 2, 2].into()];
    route
}

/// Returns one line for each installed frontend.
fn installed(rules: &ServiceRules) -> Vec<String> {
    let all = &rules.installed.as_ref().unwrap().frontends;
    let line = |(key, to): (&FrontendKey, &Frontend)| {
        format!("{:?} {} {:?}", key.origin, key.at, to.endpoints)
    };
    all.iter().map(line).collect()
}

#[test]
fn each_kind_of_client_gets_the_endpoints_that_it_can_use() {
    let mut web = load_balancer("web", 7, 80, &[LOCAL, REMOTE, "127.0.0.1:31000"]);
    web.node_port = Some(30_000);
    let frontend = Arc::make_mut(&mut web.frontend);
    frontend.external_policy = EndpointScope::Local;
    frontend.external_ips = vec![[10, 96, 0, 1].into()];
    let mut rules = rules();
    set(&mut rules, web);
    rules.commit(|_| false);
    let expected = [
        format!("Internal 0.0.0.0:30000/TCP [{LOCAL}, {REMOTE}]"),
        format!("Internal 10.96.0.7:80/TCP [{LOCAL}, {REMOTE}]"),
        format!("Internal 127.0.0.1:30000/TCP [{LOCAL}]"),
        format!("Internal 192.0.2.1:80/TCP [{LOCAL}, {REMOTE}]"),
        format!("External 0.0.0.0:30000/TCP [{LOCAL}]"),
        format!("External 192.0.2.1:80/TCP [{LOCAL}]"),
    ];
    assert_eq!(installed(&rules), expected);
}

#[test]
fn a_change_has_the_same_size_whatever_the_number_of_services() {
    let size_among = |count: u32| {
        let mut rules = rules();
        for number in 0..count {
            set(
                &mut rules,
                route(&format!("s{number}"), 20 + number, &[LOCAL]),
            );
        }
        rules.commit(|_| false);
        assert!(rules.commit(|_| false).batch.is_none());
        set(&mut rules, route("s0", 20, &[LOCAL, REMOTE]));
        rules.commit(|_| false).batch.unwrap().len()
    };
    assert_eq!(size_among(2), size_among(5_000));
}

#[test]
fn the_ports_of_the_host_are_never_redirected() {
    let mut api = route("kubernetes", 1, &["192.0.2.1:7443"]);
    api.id.port = 443;
    let mut rules = rules();
    set(&mut rules, api);
    assert!(!rules.has_user_services());
    for (number, port) in [(7, 22), (8, 7_443), (9, 80)] {
        set(
            &mut rules,
            load_balancer(&format!("s{port}"), number, port, &[LOCAL]),
        );
    }
    let on_host = |rules: &ServiceRules| {
        let all = installed(rules);
        all.iter().filter(|one| one.contains(" 192.0.2.1:")).count()
    };
    assert_eq!(rules.commit(|at| at.port == 80).blocked.len(), 3);
    assert_eq!((on_host(&rules), rules.blocked_count()), (0, 3));
    rules.recheck_host_ports();
    assert!(rules.commit(|_| false).blocked.is_empty());
    assert_eq!((on_host(&rules), rules.blocked_count()), (2, 2));
    rules.recheck_host_ports();
    assert_eq!(rules.commit(|_| true).blocked.len(), 1);
    assert_eq!(on_host(&rules), 0);
}

#[test]
fn a_port_stays_in_use_while_the_load_balancer_omits_the_host() {
    let mut rules = rules();
    let mut route = load_balancer("web", 7, 80, &[LOCAL]);
    set(&mut rules, route.clone());
    rules.commit(|_| true);
    Arc::make_mut(&mut route.frontend).load_balancer_ips.clear();
    set(&mut rules, route.clone());
    rules.commit(|_| true);
    assert_eq!(rules.ports_in_use(), [route.id]);
    rules.commit(|_| false);
    assert!(rules.ports_in_use().is_empty());
}

#[test]
fn a_shared_address_stays_with_the_first_service_until_it_leaves() {
    let (first, mut rules) = (load_balancer("z", 7, 80, &[LOCAL]), rules());
    set(&mut rules, first.clone());
    set(&mut rules, load_balancer("a", 8, 80, &[REMOTE]));
    set(&mut rules, first.clone());
    let leads_to = |rules: &mut ServiceRules, endpoint| {
        rules.commit(|_| false);
        installed(rules).contains(&format!("External 192.0.2.1:80/TCP [{endpoint}]"))
    };
    assert!(leads_to(&mut rules, LOCAL));
    rules.set_route(&first.id, None);
    assert!(leads_to(&mut rules, REMOTE));
}

#[test]
fn only_changed_udp_frontends_have_stale_flows() {
    let udp = |endpoints: &[&str]| {
        let mut route = route("log", 7, endpoints);
        route.id.protocol = ServiceProtocol::Udp;
        route
    };
    let mut rules = rules();
    set(&mut rules, udp(&[LOCAL, REMOTE]));
    rules.commit(|_| false);
    set(&mut rules, route("web", 8, &[LOCAL]));
    assert!(rules.commit(|_| false).udp.is_empty());
    set(&mut rules, udp(&[REMOTE]));
    let changed = rules.commit(|_| false).udp;
    assert_eq!(
        Vec::from_iter(changed.into_values().flatten()),
        [REMOTE.parse().unwrap()]
    );
}
