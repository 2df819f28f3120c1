//! Agent tunnels: who may open one, which requests it carries, and how it ends.

use serde_json::json;
use stoa_apiserver::pki::CertSubject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::logs::{HELLO, LOG, bind_task, create_task};
use crate::raw_client::RawDialer;
use crate::revocations::revoke;
use crate::rig::{TIMEOUT, TestApiServer, raw};

/// An address on which nothing listens.
pub(crate) const NOWHERE: &str = "127.0.0.1:1";

const TUNNEL: &str = "/apis/stoa.dev/v1/agents/a1/line";
const RELAY: &str = "/apis/stoa.dev/v1/agents/a1/relay";

/// A connection, and the last HTTP head received on it.
pub(crate) struct TestTunnel {
    pub(crate) stream: TlsStream<TcpStream>,
    pub(crate) head: String,
}

impl TestTunnel {
    /// Requests a tunnel for the agent `a1` and reads the server's response.
    async fn send_request(server: &TestApiServer, subject: CertSubject, headers: &str) -> Self {
        Self::get(server, subject, (TUNNEL, headers)).await
    }

    async fn get(
        server: &TestApiServer,
        subject: CertSubject,
        (path, headers): (&str, &str),
    ) -> Self {
        let mut stream = RawDialer::for_subject(server, &subject)
            .dial()
            .await
            .unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        let head = String::new();
        let mut tunnel = Self { stream, head };
        tunnel.read_head().await;
        tunnel
    }

    pub(crate) async fn open(server: &TestApiServer) -> Self {
        let tunnel = Self::send_request(server, CertSubject::Agent("a1".into()), UPGRADE).await;
        assert_eq!(tunnel.code(), "101", "{}", tunnel.head);
        tunnel
    }

    pub(crate) async fn read_head(&mut self) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let byte = tokio::time::timeout(TIMEOUT, self.stream.read_u8()).await;
            head.push(byte.expect("a head in time").unwrap());
        }
        self.head = String::from_utf8(head).unwrap();
    }

    fn code(&self) -> &str {
        self.head.split(' ').nth(1).unwrap()
    }

    /// Waits for a log request and responds to it.
    async fn respond(self) {
        self.respond_to("/log?follow=true&tailLines=3 HTTP/1.1")
            .await;
    }

    /// Waits for a request whose head contains this text, and responds to it.
    async fn respond_to(mut self, what: &str) {
        self.read_head().await;
        assert!(self.head.contains(what), "{}", self.head);
        self.stream.write_all(HELLO.as_bytes()).await.unwrap();
        self.stream.flush().await.unwrap();
        self.ended().await;
    }

    pub(crate) async fn ended(mut self) {
        let rest = self.stream.read_u8();
        let rest = tokio::time::timeout(TIMEOUT, rest).await;
        rest.expect("the server ends it").unwrap_err();
    }
}

const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: stoa-line\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn only_an_agent_opens_its_tunnels() {
    let server = TestApiServer::start().await;
    let acting =
        format!("{UPGRADE}Impersonate-User: stoa:agent:a1\r\nImpersonate-Group: stoa:agents\r\n");
    for (subject, headers, code) in [
        (CertSubject::Agent("a1".into()), UPGRADE, "101"),
        (CertSubject::Agent("a1".into()), "", "400"),
        (CertSubject::Agent("a2".into()), UPGRADE, "403"),
        (CertSubject::Admin, UPGRADE, "403"),
        (CertSubject::Admin, acting.as_str(), "403"),
    ] {
        let name = format!("{subject:?} {headers}");
        let tunnel = TestTunnel::send_request(&server, subject, headers).await;
        assert_eq!(tunnel.code(), code, "{name}: {}", tunnel.head);
    }
    server.stop().await;
}

/// Sequential and concurrent requests each take their own tunnel.
#[tokio::test(flavor = "multi_thread")]
async fn requests_go_over_tunnels() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    bind_task(&server, NOWHERE).await;
    let admin = server.admin().await;
    let (code, refusal) = raw(&admin, "GET", LOG, &[], "").await;
    assert_eq!(code, 503, "{refusal}");
    let send_request = async || {
        assert_eq!(
            raw(&admin, "GET", LOG, &[], "").await,
            (200, json!("hello\n"))
        )
    };
    for _ in 0..2 {
        let tunnel = TestTunnel::open(&server).await;
        tokio::join!(tunnel.respond(), send_request());
    }
    let (one, other) = tokio::join!(TestTunnel::open(&server), TestTunnel::open(&server));
    tokio::join!(
        one.respond(),
        other.respond(),
        send_request(),
        send_request()
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_server_gets_a_relay_and_an_unused_one_leaves_the_tunnel_idle() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    bind_task(&server, NOWHERE).await;
    let peer = || CertSubject::Server("s2".into());
    let absent = TestTunnel::get(&server, peer(), (RELAY, UPGRADE)).await;
    assert_eq!(absent.code(), "404", "{}", absent.head);
    let tunnel = TestTunnel::open(&server).await;
    let acting =
        format!("{UPGRADE}Impersonate-User: stoa:server:s2\r\nImpersonate-Group: stoa:servers\r\n");
    for (subject, headers, code) in [
        (CertSubject::Agent("a1".into()), UPGRADE, "403"),
        (CertSubject::Admin, UPGRADE, "403"),
        (CertSubject::Admin, acting.as_str(), "403"),
        (peer(), "", "204"),
        (peer(), UPGRADE, "101"),
    ] {
        let name = format!("{subject:?} {headers}");
        let relay = TestTunnel::get(&server, subject, (RELAY, headers)).await;
        assert_eq!(relay.code(), code, "{name}: {}", relay.head);
    }
    let admin = server.admin().await;
    let (response, ()) = tokio::join!(raw(&admin, "GET", LOG, &[], ""), tunnel.respond());
    assert_eq!(response, (200, json!("hello\n")));
    server.stop().await;
}

/// As behind a load balancer, the agent has one tunnel at a time, and each ends at another server.
#[tokio::test(flavor = "multi_thread")]
async fn requests_at_all_servers_follow_the_agents_tunnel() {
    let first = TestApiServer::start().await;
    let servers = [first.joined_by("s2").await, first];
    create_task(&servers[1]).await;
    bind_task(&servers[1], NOWHERE).await;
    let admins = [servers[0].admin().await, servers[1].admin().await];
    let mut tunnel = TestTunnel::open(&servers[0]).await;
    for holders in [[0, 0, 0, 0], [0, 1, 0, 1], [1, 1, 1, 0]] {
        let requests = [0, 1, 0, 1].map(|at| raw(&admins[at], "GET", LOG, &[], ""));
        let agent = async {
            for holder in holders {
                tunnel.respond().await;
                tunnel = TestTunnel::open(&servers[holder]).await;
            }
            tunnel
        };
        let responses;
        (responses, tunnel) = tokio::join!(futures::future::join_all(requests), agent);
        assert_eq!(responses, vec![(200, json!("hello\n")); 4]);
    }
    for server in servers {
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_outlives_its_tunnel() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    bind_task(&server, NOWHERE).await;
    let admin = server.admin().await;
    let mut broken = TestTunnel::open(&server).await;
    let agent = async {
        broken.read_head().await;
        let next = TestTunnel::open(&server).await;
        drop(broken);
        next.respond().await;
    };
    let (responded, ()) = tokio::join!(raw(&admin, "GET", LOG, &[], ""), agent);
    assert_eq!(responded, (200, json!("hello\n")));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_ends_with_the_agents_permission_or_the_server() {
    let server = TestApiServer::start().await;
    let tunnel = TestTunnel::open(&server).await;
    let spec = json!({"user": "stoa:agent:a1"});
    revoke(&server.admin().await, "a1", spec).await;
    tunnel.ended().await;
    server.stop().await;

    let server = TestApiServer::start().await;
    let tunnel = TestTunnel::open(&server).await;
    tokio::join!(tunnel.ended(), server.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agents_metrics_go_over_its_tunnels() {
    let server = TestApiServer::start().await;
    create_task(&server).await;
    bind_task(&server, NOWHERE).await;
    let admin = server.admin().await;
    let metrics = "/apis/stoa.dev/v1/agents/a1/metrics";
    let (code, refusal) = raw(&admin, "GET", metrics, &[], "").await;
    assert_eq!(code, 503, "{refusal}");
    let tunnel = TestTunnel::open(&server).await;
    let (response, ()) = tokio::join!(
        raw(&admin, "GET", metrics, &[], ""),
        tunnel.respond_to("GET /metrics HTTP/1.1")
    );
    assert_eq!(response, (200, json!("hello\n")));
    let other = server.as_subject(&CertSubject::Agent("a2".into())).await;
    assert_eq!(raw(&other, "GET", metrics, &[], "").await.0, 403);
    server.stop().await;
}
