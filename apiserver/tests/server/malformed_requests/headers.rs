//! Headers that claim an identity, and oversized headers.

use stoa_apiserver::pki::CertSubject;

use super::{PROXY, TENANT, admins, anonymous, assert_unharmed, get, populated_server};
use crate::raw_client::{RawDialer, RawResponses};
use crate::rig::raw;

const WHOAMI: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// Returns the status code and the user that the server sees.
async fn whoami(dialer: &RawDialer, headers: &str) -> (u16, String) {
    let request = format!(
        "POST {WHOAMI} HTTP/1.1\r\nHost: x\r\n{headers}Content-Type: application/json\r\n\
         Content-Length: 2\r\nConnection: close\r\n\r\n{{}}"
    );
    let responses = dialer.send_request(request.as_bytes()).await;
    let text = responses.text();
    let after = text.split_once("\"username\":\"");
    let name = after.and_then(|(_, rest)| rest.split('"').next());
    (responses.codes()[0], name.unwrap_or_default().to_owned())
}

const AS_TENANT: &str = "Impersonate-User: tenant\r\n";
const AS_ADMIN: &str = "Impersonate-User: admin\r\n";
const UNKNOWN: &str = "Authorization: Bearer no-token\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_given_once() {
    let (server, _admin) = populated_server(|_| {}).await;
    let nobody = anonymous(&server);
    for (headers, code, name) in [
        (&[TENANT][..], 201, "tenant"),
        (&[TENANT, UNKNOWN], 401, ""),
        (&[UNKNOWN, TENANT], 401, ""),
        (&[TENANT, TENANT], 401, ""),
        (&["Authorization : Bearer tenant-token\r\n"], 400, ""),
        (&["Proxy-Authorization: Bearer tenant-token\r\n"], 401, ""),
        (&["Cookie: token=tenant-token\r\n"], 401, ""),
    ] {
        let found = whoami(&nobody, &headers.concat()).await;
        assert_eq!(found, (code, name.to_owned()), "{headers:?}");
    }
    // A token takes precedence over the certificate, and an invalid token does not fall back to it.
    let admin = admins(&server);
    for (headers, code, name) in [
        (&[][..], 201, "admin"),
        (&[TENANT], 201, "tenant"),
        (&[TENANT, PROXY], 401, ""),
        (&[UNKNOWN], 401, ""),
        (&["Authorization:\r\n"], 401, ""),
        (&["Authorization: Basic YWRtaW46\r\n"], 401, ""),
    ] {
        let found = whoami(&admin, &headers.concat()).await;
        assert_eq!(found, (code, name.to_owned()), "{headers:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn impersonation_needs_permission_for_every_attribute() {
    let (server, _admin) = populated_server(|_| {}).await;
    let nobody = anonymous(&server);
    assert_eq!(whoami(&admins(&server), AS_TENANT).await.1, "tenant");
    let group = "Impersonate-Group: system:masters\r\n";
    for (headers, code, name) in [
        (&[PROXY, AS_TENANT][..], 201, "tenant"),
        (&[PROXY, AS_ADMIN], 403, ""),
        (&[PROXY, AS_TENANT, AS_ADMIN], 403, ""),
        (&[PROXY, AS_ADMIN, AS_TENANT], 403, ""),
        (&[PROXY, AS_TENANT, group], 403, ""),
        (&[PROXY, AS_TENANT, "Impersonate-Uid: 0\r\n"], 403, ""),
        (&[PROXY, AS_TENANT, "Impersonate-Roles: x\r\n"], 403, ""),
        (&[TENANT, AS_ADMIN], 403, ""),
        (&[TENANT, "IMPERSONATE-USER: admin\r\n"], 403, ""),
        (&[TENANT, "Impersonate_User: admin\r\n"], 201, "tenant"),
        (&[TENANT, "X-Impersonate-User: admin\r\n"], 201, "tenant"),
        (&[AS_ADMIN], 401, ""),
    ] {
        let found = whoami(&nobody, &headers.concat()).await;
        assert_eq!(found, (code, name.to_owned()), "{headers:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_identity_headers_are_ignored() {
    let (server, _admin) = populated_server(|_| {}).await;
    let nobody = anonymous(&server);
    for claim in [
        "X-Remote-User: admin\r\nX-Remote-Group: system:masters\r\n",
        "X_Remote_User: admin\r\n",
        "X-Forwarded-User: admin\r\nX-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Proto: https\r\n",
        "X-Forwarded-Client-Cert: Subject=\"CN=admin,O=system:masters\"\r\n",
        "X-SSL-Client-S-DN: CN=admin,O=system:masters\r\nX-Client-Verify: SUCCESS\r\n",
        "Forwarded: for=127.0.0.1;by=admin\r\nX-Real-IP: 127.0.0.1\r\nVia: 1.1 admin\r\n",
        "X-Original-URL: /version\r\nX-Rewrite-URL: /version\r\n",
        "Connection: Authorization\r\n",
    ] {
        let found = whoami(&nobody, &format!("{TENANT}{claim}")).await;
        assert_eq!(found, (201, "tenant".to_owned()), "{claim}");
        assert_eq!(whoami(&nobody, claim).await.0, 401, "{claim}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_override_headers_are_ignored() {
    let (server, admin) = populated_server(|_| {}).await;
    let dialer = anonymous(&server);
    let own = "/api/v1/namespaces/a/configmaps/own";
    for header in [
        "X-HTTP-Method-Override: DELETE\r\n",
        "X-HTTP-Method: DELETE\r\nX-Method-Override: DELETE\r\n",
        "X-Original-URL: /api/v1/namespaces/b/secrets\r\n",
        "X-Rewrite-URL: /api/v1/namespaces/b/secrets\r\n",
        "X-Forwarded-Host: b\r\nX-Forwarded-Prefix: /api/v1/namespaces/b\r\n",
        "Upgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n",
    ] {
        let responses = get(&dialer, own, &format!("{TENANT}{header}")).await;
        assert_eq!(responses.codes(), [200], "{header}");
        assert!(responses.text().contains("\"name\":\"own\""), "{header}");
    }
    assert_eq!(raw(&admin, "GET", own, &[], "").await.0, 200);
    for (hosts, code) in [
        ("Host: x\r\n", 200),
        ("Host: b.example:1\r\n", 200),
        ("Host:\r\n", 200),
        ("", 400),
        ("Host: x\r\nHost: x\r\n", 400),
        ("Host: x\r\nHost: y\r\n", 400),
    ] {
        let request = format!("GET {own} HTTP/1.1\r\n{hosts}{TENANT}Connection: close\r\n\r\n");
        assert_eq!(
            dialer.send_request(request.as_bytes()).await.codes(),
            [code],
            "{hosts}"
        );
    }
    server.stop().await;
}

/// Returns true if the request was rejected, or the connection closed before the rejection could be
/// read.
fn refused(responses: &RawResponses) -> bool {
    let codes = responses.codes();
    codes.iter().all(|code| matches!(code, 400 | 414 | 431)) && codes.len() < 2
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_have_a_size_limit() {
    let (server, admin) = populated_server(|_| {}).await;
    let (dialer, witness) = (
        anonymous(&server),
        RawDialer::for_subject(&server, &CertSubject::Admin),
    );
    // A single read may exceed the limit, but not by this much.
    let long = "x".repeat(256 << 10);
    let many: String = (0..5_000).map(|n| format!("X-{n}: y\r\n")).collect();
    let huge = "x".repeat(8 << 20);
    for (what, target, headers) in [
        ("a long value", "/version", format!("X: {long}\r\n")),
        ("a long name", "/version", format!("{long}: x\r\n")),
        ("many headers", "/version", many),
        (
            "a long token",
            "/version",
            format!("Authorization: Bearer {long}\r\n"),
        ),
        ("a long path", &*format!("/version/{long}"), String::new()),
        ("a long query", &*format!("/version?{long}"), String::new()),
        ("eight megabytes", "/version", format!("X: {huge}\r\n")),
    ] {
        let responses = get(&dialer, target, &headers).await;
        assert!(refused(&responses), "{what}: {}", responses.text());
        assert_eq!(
            get(&witness, "/apis", "").await.codes(),
            [200],
            "after {what}"
        );
    }
    let method = format!("{long} / HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(refused(&dialer.send_request(method.as_bytes()).await));
    assert_unharmed(&admin, "long heads").await;
    server.stop().await;
}
