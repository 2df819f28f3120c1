//! Tests of how annotations are classified. The agent's tests show what the honoured ones do.

use serde_json::{Value, json};

use super::*;

fn settings(annotations: &str, path: &str) -> IngressSettings {
    let annotations = annotations.split_whitespace().map(|pair| {
        let (key, value) = pair.split_once('=').unwrap();
        (key.replace("~", "nginx.ingress.kubernetes.io/"), value)
    });
    let paths = json!([{"path": path, "pathType": "Prefix", "backend": {}}]);
    let metadata = json!({"namespace": "ns", "annotations": Value::from_iter(annotations)});
    let ingress =
        json!({"metadata": metadata, "spec": {"rules": [{"host": "a", "http": {"paths": paths}}]}});
    IngressSettings::new(&serde_json::from_value(ingress).unwrap())
}

/// The gravest effect, and the annotations that have it. `~` is the prefix of ingress-nginx.
const EFFECTS: &str = "
None cert-manager.io/cluster-issuer=a kubernetes.io/tls-acme=true
None ~auth-type=basic ~auth-secret=ns/users ~auth-realm=Hi
None ~auth-url=https://$host/oauth2/auth ~auth-signin=https://$host/start?rd=$escaped_request_uri
None ~whitelist-source-range=10.0.0.0/8,::1 ~proxy-buffering=off ~configuration-snippet=
Ignored traefik.ingress.kubernetes.io/router.tls=true
Ignored ~limit-connections=5
Ignored ~cors-allow-methods=GET ~limit-rps=5
None traefik.ingress.kubernetes.io/router.entrypoints=web,websecure
PathsClosed traefik.ingress.kubernetes.io/router.entrypoints=internal
PathsClosed haproxy.router.openshift.io/ip_whitelist=10.0.0.1
PathsClosed alb.ingress.kubernetes.io/scheme=internal
Ignored appgw.ingress.kubernetes.io/use-private-ip=false
None ~ssl-passthrough=true ~force-ssl-redirect=true ~backend-protocol=HTTPS ~whitelist-source-range=::1
Ignored ~ssl-passthrough=true ~rewrite-target=/x
PathsClosed ~ssl-passthrough=yes
PathsClosed ~ssl-passthrough=true ~auth-type=basic ~auth-secret=users
PathsClosed ~ssl-passthrough=true ~auth-url=http://a
HostsClosed ~ssl-passthrough=true ~auth-tls-secret=ca
Ignored ~proxy-body-size=8mb
Ignored ~auth-url=http://a ~auth-cache-key=x
Ignored traefik.ingress.kubernetes.io/router.priority=1
PathsClosed ~auth-type=basic
PathsClosed ~auth-type=digest ~auth-secret=users
PathsClosed ~auth-type=basic ~auth-secret=other/users
PathsClosed ~auth-url=http://$uri.example.com/
PathsClosed ~auth-url=http://a@b/
PathsClosed ~whitelist-source-range=10.0.0.0/33
PathsClosed ~white-list-source-range=10.0.0.0/8
PathsClosed ~configuration-snippet=deny
PathsClosed ~proxy-ssl-verify=on
PathsClosed ingress.kubernetes.io/auth-type=basic
PathsClosed traefik.ingress.kubernetes.io/router.middlewares=a
PathsClosed traefik.ingress.kubernetes.io/router.tls.options=a
PathsClosed traefik.frontend.auth.basic=a
PathsClosed haproxy.org/allow-list=10.0.0.1
PathsClosed haproxy-ingress.github.io/oauth=oauth2_proxy
PathsClosed alb.ingress.kubernetes.io/inbound-cidrs=10.0.0.0/8
None ~auth-tls-secret=ns/ca ~auth-tls-verify-client=on ~auth-tls-verify-depth=2 ~auth-tls-match-cn=CN=a
HostsClosed ~auth-tls-secret=other/ca
HostsClosed ~auth-tls-verify-client=on
HostsClosed ~auth-tls-secret=ca ~auth-tls-verify-client=optional_no_ca
HostsClosed ~auth-tls-secret=ca ~auth-tls-verify-client=off ~auth-tls-match-cn=CN=a
HostsClosed ~auth-tls-secret=ca ~auth-tls-match-cn=CN=(
HostsClosed ~server-snippet=deny
";

#[test]
fn an_access_rule_is_enforced_or_closes_the_ingress() {
    for line in EFFECTS.trim().lines() {
        let (wanted, annotations) = line.split_once(' ').unwrap();
        let found = settings(annotations, "/");
        let effect = found
            .effect()
            .map_or("None".to_owned(), |it| format!("{it:?}"));
        assert_eq!(effect, wanted, "{annotations}: {:?}", found.problems);
    }
}

#[test]
fn a_restricted_path_that_cannot_match_closes_its_host() {
    let effect = |annotations| settings(annotations, "/admin(?!/x)").effect();
    assert_eq!(effect("~use-regex=true"), Some(ProblemEffect::Ignored));
    assert_eq!(
        effect("~use-regex=true ~whitelist-source-range=::1"),
        Some(ProblemEffect::HostsClosed)
    );
}

#[test]
fn entry_points_choose_the_listeners() {
    for (annotations, wanted) in [
        (
            "traefik.ingress.kubernetes.io/router.entrypoints=web",
            Some(false),
        ),
        (
            "traefik.ingress.kubernetes.io/router.entrypoints=websecure",
            Some(true),
        ),
        (
            "traefik.ingress.kubernetes.io/router.entrypoints=web,websecure",
            None,
        ),
        ("traefik.ingress.kubernetes.io/router.tls=true", Some(true)),
        ("kubernetes.io/ingress.allow-http=false", Some(true)),
    ] {
        assert_eq!(
            settings(annotations, "/").only_https,
            wanted,
            "{annotations}"
        );
    }
}

#[test]
fn a_wildcard_origin_stands_for_one_label() {
    let cors = settings(
        "~enable-cors=true ~cors-allow-origin=https://*.a.test,http://b.test",
        "/",
    )
    .cors
    .unwrap();
    for (origin, is_allowed) in [
        ("https://x.a.test", true),
        ("http://B.test", true),
        ("https://x.y.a.test", false),
        ("https://evil.test/.a.test", false),
        ("http://b.test.evil.test", false),
    ] {
        assert_eq!(
            cors.allowed_origin(Some(origin)).is_some(),
            is_allowed,
            "{origin}"
        );
    }
}

#[test]
fn an_auth_snippet_may_only_set_headers() {
    for (snippet, is_served) in [
        ("proxy_set_header X-Forwarded-Host $http_host;\n", true),
        (
            "# Authelia\nproxy_set_header X-Forwarded-Method \"$request_method\";",
            true,
        ),
        ("proxy_set_header Host other;", false),
        ("proxy_set_header X-A b; deny all;", false),
    ] {
        let ingress = json!({"metadata": {"annotations": {
            "nginx.ingress.kubernetes.io/auth-url": "http://a",
            "nginx.ingress.kubernetes.io/auth-snippet": snippet,
        }}});
        let settings = IngressSettings::new(&serde_json::from_value(ingress).unwrap());
        assert_eq!(
            settings.effect(),
            (!is_served).then_some(ProblemEffect::PathsClosed)
        );
        assert_eq!(
            settings.access.external.unwrap().request_headers.len(),
            usize::from(is_served)
        );
    }
}

#[test]
fn passthrough_needs_the_whole_host() {
    let effect = settings("~ssl-passthrough=true", "/public").effect();
    assert_eq!(effect, Some(ProblemEffect::PathsClosed));
}

#[test]
fn a_snippet_that_does_more_than_change_headers_is_invalid() {
    let text = "# it's; fine\nmore_set_headers \"A: b 'c';\n#d \\\"e\\\"\";proxy_set_header Upgrade $http_upgrade;";
    let edits = snippet::for_paths(text).unwrap();
    assert_eq!(edits.len(), 1);
    assert!(edits[0].value.is_text("b 'c'; #d \"e\""), "{edits:?}");
    for text in [
        "add_header A b; deny all;",
        "add_header A b#c; deny all;",
        "add_header A b\ndeny all;",
        "add_header A 'b; deny all;",
        "add_header A 'b\rc';",
        "add_header A $unknown;",
        "if ($host) { add_header A b; }",
        "more_clear_headers -s 404 A;",
        "more_clear_input_headers X-*;",
        "proxy_set_header Content-Length 0;",
    ] {
        assert!(snippet::for_paths(text).is_err(), "{text}");
    }
    assert!(snippet::for_hosts("proxy_set_header A b;").is_err());
}
