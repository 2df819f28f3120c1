//! The order of the layers and the router, and the span of a request.

use std::fs::{self, File};

use tracing_subscriber::fmt::format::FmtSpan;

use crate::rig::{TestApiServer, raw};

const STOA: &str = "/apis/stoa.dev/v1";

#[tokio::test(flavor = "multi_thread")]
async fn only_an_authorised_user_learns_that_a_route_or_a_method_is_missing() {
    let server = TestApiServer::start().await;
    let anonymous = server.anonymous().await;
    let stranger = server.handle.client_as("stranger", &[]);
    let admin = server.admin().await;
    for (method, path, code) in [
        ("POST", "/metrics".to_owned(), 405),
        ("GET", "/nothing".to_owned(), 404),
        ("PUT", format!("{STOA}/members"), 405),
        ("GET", format!("{STOA}/members?watch=true"), 405),
        ("GET", format!("{STOA}/watch/members"), 405),
        ("GET", format!("{STOA}/heartbeats/x"), 405),
        ("GET", format!("{STOA}/namespaces/default/members"), 404),
        ("GET", format!("{STOA}/namespaces/default/why"), 404),
        ("GET", format!("{STOA}//%6dembers/"), 200),
    ] {
        for (client, code) in [(&anonymous, 401), (&stranger, 403), (&admin, code)] {
            let (found, body) = raw(client, method, &path, &[], "").await;
            assert_eq!(found, code, "{method} {path}: {body}");
        }
    }

    // An escaped slash names no resource, and every user may ask for the other paths below `/apis`.
    let path = format!("{STOA}/agents/a%2Fb/metrics");
    for (client, code) in [(&anonymous, 401), (&stranger, 404), (&admin, 404)] {
        assert_eq!(raw(client, "GET", &path, &[], "").await.0, code);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_has_a_span() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    tracing_subscriber::fmt()
        .with_env_filter("stoa_apiserver::edge::pipeline=debug")
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(File::create(&log).unwrap())
        .init();
    let server = TestApiServer::start().await;
    let client = server.handle.client_as("ann", &[]);

    raw(&client, "GET", "/api/v1/secrets", &[("audit-id", "r1")], "").await;

    let span = r#"request{id="r1" verb="list" resource="secrets" user="ann"}"#;
    assert!(fs::read_to_string(&log).unwrap().contains(span));
    server.stop().await;
}
