//! Tests of the Ingress's decisions.

use http::{Request, StatusCode};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;
use stoa_client::ListWatchUpdate::{Deleted, Item};

use super::hosts::IngressTable;
use super::path::normalize;
use super::request::{ClientOrigin, rewrite};
use super::rules::IngressTarget;
use super::warnings::warnings;
use crate::fixtures::{backend, ingress, list, service, table, waiting};

fn ingresses(all: impl IntoIterator<Item = Ingress>) -> IngressTable {
    let mut table = IngressTable::default();
    list(all).for_each(|update| drop(table.apply(&update)));
    table
}

fn served_by(table: &IngressTable, url: &str) -> String {
    let (host, path) = url.split_at(url.find('/').unwrap());
    match table
        .rule(host, path)
        .map(|rule| (&rule.origin.namespace, &rule.backend))
    {
        Some((ns, IngressTarget::NumberedPort { service, .. })) => format!("{ns}/{service}"),
        Some(other) => panic!("{other:?}"),
        None => String::new(),
    }
}

#[test]
fn the_most_specific_rule_wins() {
    let rules = [
        "a.test/ root:1",
        "a.test/api/ api:1",
        "a.test/api/v2 v2:1",
        "=a.test/api exact:1",
        "*.test/w wild:1",
        "/any any:1",
    ];
    let table = ingresses([
        ingress("main", 1, &rules, json!({"ingressClassName": "stoa"})),
        ingress(
            "default",
            2,
            &[],
            json!({"defaultBackend": backend("default:1")}),
        ),
        ingress(
            "foreign",
            0,
            &["b.test/ x:1"],
            json!({"ingressClassName": "nginx"}),
        ),
    ]);
    for (url, expected) in [
        ("a.test/apix", "root"),
        ("a.test/api", "exact"),
        ("a.test/api/", "api"),
        ("a.test//api//v2/x", "v2"),
        ("a.test/API", "root"),
        ("b.test/w/x", "wild"),
        ("c.b.test/w", "default"),
        ("test/w", "default"),
        ("b.test/any", "any"),
        ("b.test/", "default"),
    ] {
        assert_eq!(served_by(&table, url), format!("ns/{expected}"), "{url}");
    }
}

#[test]
fn an_ingress_is_not_used_for_a_host_that_it_waits_for() {
    let tls = |name: &str| json!({"tls": [{"secretName": name}]});
    let older = ingress("b/old", 1, &["a.test/ web:1", "b.test/ web:1"], tls("b"));
    let owner = ingress("z/new", 2, &["a.test/ web:1"], tls("z"));
    let marked = waiting(older.clone(), &json!({"host": "a.test"}));
    let mut table = ingresses([marked, owner.clone()]);
    assert_eq!(served_by(&table, "a.test/"), "z/web");
    assert_eq!(served_by(&table, "b.test/"), "b/web");
    let secrets = Vec::from_iter(table.secrets_of("a.test"));
    assert_eq!(secrets, [("z".into(), "z".into())]);
    table.apply(&Deleted(owner));
    assert_eq!(served_by(&table, "a.test/"), "");
    table.apply(&Item(older));
    assert_eq!(served_by(&table, "a.test/"), "b/web");
}

#[test]
fn one_namespace_has_a_host_even_if_the_servers_mark_nothing() {
    let tls = |name: &str| json!({"tls": [{"secretName": name}]});
    let oldest = ingress("z/old", 1, &["a.test/x web:1"], tls("own"));
    let late = ingress("b/late", 2, &["a.test/x/y web:1", "/ all:1"], tls("late"));
    let mut table = ingresses([late, oldest.clone()]);
    assert_eq!(served_by(&table, "a.test/x/y"), "z/web");
    assert_eq!(served_by(&table, "a.test/other"), "");
    assert_eq!(served_by(&table, "b.test/other"), "b/all");
    let secrets = Vec::from_iter(table.secrets_of("a.test"));
    assert_eq!(secrets, [("z".into(), "own".into())]);

    table.apply(&Item(ingress(
        "z/new",
        3,
        &["a.test/other more:1"],
        json!({}),
    )));
    assert_eq!(served_by(&table, "a.test/other"), "z/more");
    assert_eq!(Vec::from_iter(table.apply(&Deleted(oldest))), ["b", "z"]);
    assert_eq!(served_by(&table, "a.test/x/y"), "b/web");
    assert_eq!(table.secrets().len(), 1);
}

#[test]
fn every_part_that_is_not_served_has_a_warning() {
    let ports = json!([{"name": "http", "port": 80}, {"port": 53, "protocol": "UDP"}]);
    let web = service("web", json!({"clusterIP": "10.96.0.5", "ports": ports}));
    let alias = service(
        "alias",
        json!({"type": "ExternalName", "externalName": "x"}),
    );
    let rules = [
        "a/ web:http",
        "b/ web:80",
        "b/ web:53",
        "c/ alias:http",
        "e/ alias:80",
        "d/ gone:80",
    ];
    let tls = json!({"tls": [{"hosts": ["b", "c"], "secretName": "cert"}]});
    let all = ingresses([
        ingress("other/first", 1, &["a/ web:80"], json!({})),
        waiting(ingress("mine", 2, &rules, tls), &json!({"host": "a"})),
    ]);
    let found = warnings(&all, &table([web, alias], []), "ns");
    let expected = [
        "BackendUnavailable backend alias:http: an ExternalName needs a port of that name",
        "BackendUnavailable backend gone:80: the Service does not exist",
        "BackendUnavailable backend web:53: the Service has no such TCP port",
        "HostConflict another namespace claimed the host a first,",
        "PathConflict an earlier rule already serves b/;",
    ];
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (warning, expected) in found.iter().zip(expected) {
        let text = format!("{} {}", warning.reason, warning.message);
        assert!(text.starts_with(expected), "{text}");
    }
}

#[test]
fn a_secrets_warning_is_delayed_repeated_and_ended() {
    let tls = json!({"tls": [{"hosts": ["b", "c"], "secretName": "cert"}]});
    let all = ingresses([ingress("mine", 1, &["b/ web:80", "c/ web:80"], tls)]);
    let mut reports = super::secret_reports::SecretReports::default();
    let start = crate::edge::ambient::now();
    for (second, problem, expected) in [
        (0, Some("missing"), ""),
        (2, None, ""),
        (4, Some("expired"), ""),
        (6, Some("expired"), "CertificateUnavailable"),
        (8, Some("expired"), ""),
        (66, Some("expired"), "CertificateUnavailable"),
        (68, Some("missing"), ""),
        (70, None, "SecretResolved"),
        (72, None, ""),
    ] {
        let now = start + std::time::Duration::from_secs(second);
        let due = reports.update(&all, |_, _| problem.map(str::to_owned), now);
        assert!(due.iter().all(|it| it.about.field_path.is_some()));
        let reasons = String::from_iter(due.iter().map(|it| it.reason));
        assert_eq!(reasons, expected, "{second}");
    }
}

#[test]
fn paths_have_one_normal_form() {
    for (path, expected) in [
        ("/", Some("/")),
        ("/a//b/", Some("/a//b/")),
        ("/a/./b/../c", Some("/a/c")),
        ("/a/b/..", Some("/a/")),
        ("/../../a", Some("/a")),
        ("/public/%2e%2E/%61dmin", Some("/admin")),
        ("/a%2Fb%20..c", Some("/a%2Fb%20..c")),
        ("/%%32e%+1%é", Some("/%252e%25+1%25é")),
        ("/public/..%2Fadmin", None),
        ("/public/%2e%2e%5cadmin", None),
        ("/public/..;/admin", None),
        ("*", None),
    ] {
        assert_eq!(normalize(path).as_deref(), expected, "{path}");
    }
}

fn rewritten(request: http::request::Builder, trusted: &[&str]) -> Result<String, StatusCode> {
    let (mut head, ()) = request.body(()).unwrap().into_parts();
    let origin = ClientOrigin::new([192, 0, 2, 1].into(), 443, true);
    let config = super::IngressConfig {
        trusted_proxies: trusted.iter().map(|text| text.parse().unwrap()).collect(),
        ..Default::default()
    };
    let host = rewrite(&mut head, &origin, &config, true)
        .map_err(|refusal| refusal.0)?
        .host;
    let mut lines: Vec<String> = (head.headers.iter())
        .map(|(name, value)| format!("{name}={}", value.to_str().unwrap()))
        .collect();
    lines.sort();
    Ok(format!("{host} {} {}", head.uri, lines.join(" ")))
}

#[test]
fn a_client_cannot_set_or_remove_the_forwarding_headers() {
    let request = Request::get("https://A.test.:8443/x/../y?z=/../")
        .header("connection", "upgrade, X-Forwarded-For, private")
        .header("upgrade", "h2c")
        .header("private", "1")
        .header("cookie", "a=1")
        .header("cookie", "b=2")
        .header("forwarded", "for=10.0.0.1")
        .header("x-forwarded-for", "10.0.0.1")
        .header("x_forwarded_host", "other");
    let expected = "a.test /y?z=/../ cookie=a=1; b=2 host=A.test.:8443 x-forwarded-for=192.0.2.1 \
        x-forwarded-host=A.test.:8443 x-forwarded-port=443 x-forwarded-proto=https \
        x-real-ip=192.0.2.1";
    assert_eq!(rewritten(request, &[]).unwrap(), expected);
    for (request, status) in [
        (Request::get("/"), 400),
        (
            Request::get("/").header("host", "a").header("host", "b"),
            400,
        ),
        (Request::get("/").header("host", "user@a"), 400),
        (Request::connect("a.test:22"), 405),
    ] {
        assert_eq!(rewritten(request, &[]).unwrap_err(), status);
    }
}

#[test]
fn only_a_trusted_proxy_can_report_a_client_certificate() {
    for (trusted, is_passed) in [("192.0.2.0/24", true), ("10.0.0.0/8", false)] {
        let request = Request::get("http://a.test/").header("ssl-client-verify", "SUCCESS");
        assert_eq!(
            rewritten(request, &[trusted]).unwrap().contains("SUCCESS"),
            is_passed
        );
    }
}

#[test]
fn only_the_addresses_that_trusted_proxies_report_count() {
    let request = Request::get("http://a.test/")
        .header("x-forwarded-for", "10.9.9.9, 198.51.100.7, 192.0.2.2")
        .header("x-forwarded-proto", "http");
    let expected = "a.test / host=a.test x-forwarded-for=198.51.100.7, 192.0.2.2, 192.0.2.1 x-forwarded-host=a.test \
        x-forwarded-port=80 x-forwarded-proto=http x-real-ip=198.51.100.7";
    assert_eq!(rewritten(request, &["192.0.2.0/24"]).unwrap(), expected);
}

#[test]
fn an_external_name_is_reached_on_its_target_port() {
    let ports = json!([{"name": "http", "port": 80, "targetPort": 8080}, {"name": "b", "port": 81, "targetPort": "b"}]);
    let spec = json!({"type": "ExternalName", "externalName": "x.test.", "ports": ports});
    let services = table([service("alias", spec)], []);
    for (listed, reached) in [(80, 8080), (81, 81), (82, 82)] {
        let target = super::rules::IngressTarget::NumberedPort {
            service: "alias".to_owned(),
            number: listed,
        };
        let found = target.external("ns", &services).unwrap();
        assert_eq!((&*found.host, found.port), ("x.test", reached));
    }
}
