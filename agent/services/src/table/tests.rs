//! Tests of the routing table.

use serde_json::json;
use stoa_client::ListWatchUpdate::{Deleted, Item, Reset, Synced};

use super::*;
use crate::fixtures::{service, slice, table};
use crate::route::EndpointScope::{self, Cluster, Local};

fn web(name: &str) -> Service {
    let ports = json!([{"name": "http", "port": 80}, {"name": "other", "port": 81}]);
    service(
        name,
        json!({"clusterIP": "10.96.0.5", "ports": ports, "selector": {"app": "web"}}),
    )
}

fn selected(table: &RoutingTable, scope: EndpointScope) -> String {
    let endpoints = table.routes().next().unwrap().selected(scope);
    Vec::from_iter(endpoints.iter().map(|one| one.address.to_string())).join(" ")
}

fn names(ports: &[ServicePortId]) -> Vec<String> {
    let name = |id: &ServicePortId| format!("{}:{}", id.service.name, id.port);
    ports.iter().map(name).collect()
}

#[test]
fn ready_endpoints_are_chosen_and_else_those_that_still_serve() {
    let (a, b) = ("10.0.0.1:8", "10.0.0.2:8");
    for (hosts, cluster, local) in [
        (["10.0.0.1", "10.0.0.2 terminating"], a, a),
        (["10.0.0.1 remote", "10.0.0.2 terminating"], a, b),
        (["10.0.0.1 unready", "10.0.0.2 terminating remote"], b, ""),
        (["10.0.0.1 unready", "10.0.0.2 unready terminating"], "", ""),
        (["10.0.0.1 terminating", "10.0.0.1"], a, a),
        (["not-an-address", "10.0.0.2"], b, b),
    ] {
        let table = table([web("web")], [slice("web-1", 8, &hosts)]);
        assert_eq!(selected(&table, Cluster), cluster, "{hosts:?}");
        assert_eq!(selected(&table, Local), local, "{hosts:?}");
    }
}

#[test]
fn a_traffic_distribution_prefers_close_endpoints_while_they_are_ready() {
    let (a, b, c) = ("10.0.0.1:8", "10.0.0.2:8", "10.0.0.3:8");
    for (distribution, local, zone, expected) in [
        ("PreferSameNode", "10.0.0.1", "x", vec![a]),
        ("PreferSameNode", "10.0.0.1 unready", "x", vec![b]),
        ("PreferClose", "10.0.0.1", "x", vec![a, b]),
        ("PreferSameZone", "10.0.0.1 unready", "y", vec![c]),
        ("PreferSameZone", "10.0.0.1 unready", "z", vec![b, c]),
    ] {
        let spec = json!({"clusterIP": "10.96.0.7", "ports": [{"port": 80}], "trafficDistribution": distribution});
        let hosts = [local, "10.0.0.2 remote @x", "10.0.0.3 remote @y"];
        let mut table = table([service("web", spec)], [slice("web-1", 8, &hosts)]);
        table.set_zone(Some(zone.to_owned()));
        assert_eq!(
            selected(&table, Cluster),
            expected.join(" "),
            "{distribution}"
        );
    }
}

#[test]
fn unapproved_external_ips_get_no_traffic() {
    let spec =
        json!({"clusterIP": "10.96.0.7", "ports": [{"port": 80}], "externalIPs": ["192.0.2.9"]});
    let mut web = service("web", spec);
    let count = |web| {
        table([web], [])
            .routes()
            .next()
            .unwrap()
            .frontend
            .external_ips
            .len()
    };
    assert_eq!(count(web.clone()), 1);
    let held = json!({"type": "ExternalIPsUnapproved", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    web.status = serde_json::from_value(json!({"conditions": [held]})).unwrap();
    assert_eq!(count(web), 0);
}

#[test]
fn routes_are_manual_while_their_service_has_no_selector() {
    let mut manual = web("web");
    manual.spec.as_mut().unwrap().selector = None;
    let mut table = table([manual], [slice("web-1", 8, &["10.0.0.1"])]);
    assert!(table.routes().all(|route| route.is_manual));
    let changed = table.apply_service(&Item(web("web")));
    assert_eq!(names(&changed), ["web:80", "web:81"]);
    assert!(!table.routes().any(|route| route.is_manual));
}

#[test]
fn an_update_reports_only_the_ports_that_it_changes() {
    let mut table = table([web("db")], [slice("web-1", 8, &["10.0.0.1"])]);
    let added = table.apply_service(&Item(web("web")));
    assert_eq!(names(&added), ["web:80", "web:81"]);
    assert_eq!(table.apply_service(&Item(web("web"))), []);

    let mut stopping = slice("web-1", 8, &["10.0.0.1 terminating"]);
    stopping.metadata.resource_version = Some("7".into());
    assert_eq!(names(&table.apply_slice(&Item(stopping))), ["web:80"]);
    assert_eq!(table.revision(), 7);

    let mut moved = slice("db-1", 8, &["10.0.0.1"]);
    moved.metadata.name = Some("web-1".into());
    let changed = table.apply_slice(&Item(moved.clone()));
    assert_eq!(names(&changed), ["db:80", "web:80"]);
    assert_eq!(names(&table.apply_slice(&Deleted(moved))), ["db:80"]);
    for name in ["db", "web"] {
        assert_eq!(table.apply_service(&Deleted(web(name))).len(), 2);
    }
    assert!(table.slice_names.is_empty() && table.joined.is_empty());
    assert!(table.named_addresses.is_empty());
}

#[test]
fn a_relist_changes_nothing_until_it_is_complete() {
    let (kept, gone) = (
        slice("web-1", 8, &["10.0.0.1"]),
        slice("web-2", 9, &["10.0.0.1"]),
    );
    let unchanged = slice("www-1", 8, &["10.0.0.3"]);
    let mut table = table(
        [web("web"), web("www")],
        [kept.clone(), gone.clone(), unchanged.clone()],
    );
    for update in [Reset, Item(gone), Reset, Item(kept), Item(unchanged)] {
        assert_eq!(table.apply_slice(&update), []);
    }
    assert_eq!(selected(&table, Cluster), "10.0.0.1:8 10.0.0.1:9");
    assert_eq!(table.revision(), 1);
    assert_eq!(names(&table.apply_slice(&Synced("9".into()))), ["web:80"]);
    assert_eq!(selected(&table, Cluster), "10.0.0.1:8");
    assert_eq!(table.revision(), 9);
}

#[test]
fn source_ranges_without_an_ipv4_range_allow_nobody() {
    for (ranges, expected) in [
        (json!([]), None),
        (json!(["fd00::/8", "10.0.0.0/33"]), Some(String::new())),
        (
            json!([" 10.1.2.3/8", "1.2.3.4/0"]),
            Some("10.0.0.0 0.0.0.0".into()),
        ),
    ] {
        let spec = json!({"clusterIP": "10.96.0.5", "loadBalancerSourceRanges": ranges});
        let parsed = ServiceRecord::new(&service("web", spec)).frontend;
        let networks = (parsed.source_ranges.as_ref())
            .map(|all| Vec::from_iter(all.iter().map(|one| one.network.to_string())).join(" "));
        assert_eq!(networks, expected);
    }
}
