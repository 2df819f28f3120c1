//! Tests of the DNS server over sockets.

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder};
use domain::rdata::A;
use serde_json::json;
use stoa_client::recorder::object_reference;
use tokio::net::UdpSocket;

use super::upstream::exchange;
use super::*;
use crate::dns::tests::{cluster, query, summary};
use crate::edge::test_support::{MockCluster, handle, reserved_port, soon};
use crate::fixtures::{service, table};

/// Binds both protocols on one port.
async fn sockets() -> (UdpSocket, TcpListener, SocketAddr) {
    loop {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        if let Ok(udp) = UdpSocket::bind(address).await {
            return (udp, tcp, address);
        }
    }
}

/// Starts a resolver that responds to every query with this code and one address. A name that starts
/// with `many` has 100, which it sends only over TCP.
async fn resolver(code: Rcode) -> SocketAddr {
    let (udp, tcp, address) = sockets().await;
    let respond = move |query: &[u8], is_tcp: bool| {
        let query = Message::from_octets(query).unwrap();
        let name = query.sole_question().unwrap().into_qname();
        let mut writer = MessageBuilder::new_vec().start_error(&query, code);
        let has_many = name.to_string().starts_with("many");
        writer.header_mut().set_tc(has_many && !is_tcp);
        for last in 1..=if has_many && is_tcp { 100 } else { 1 } {
            writer
                .push((&name, 60, A::from_octets(192, 0, 2, last)))
                .unwrap();
        }
        writer.finish()
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
            let response = respond(&buffer[..length], false);
            let mut stray = response.clone();
            stray[0] ^= 1;
            *stray.last_mut().unwrap() = 66;
            for datagram in [stray, response] {
                udp.send_to(&datagram, client).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let query = read_framed(&mut stream).await.unwrap();
            write_framed(&mut stream, &respond(&query, true))
                .await
                .unwrap();
        }
    });
    address
}

/// The clients in 127.0.1.0/24 are Pods of the namespace `busy`.
async fn options(upstreams: ResolverSource) -> (DnsOptions, Arc<MockCluster>) {
    let ((udp, tcp, _), (servers, client)) = (sockets().await, MockCluster::start().await);
    let pod = object_reference(("v1", "Pod"), ("busy", "flood"), "uid");
    let options = DnsOptions {
        udp: udp.into_std().unwrap(),
        tcp,
        upstreams,
        config: DnsConfig::default(),
        clients: Vec::new(),
        task_at: Box::new(move |ip| ip.to_string().starts_with("127.0.1.").then(|| pod.clone())),
        events: ServiceEventRecorder::spawn(handle(cluster()), client),
    };
    (options, servers)
}

async fn start(mut upstreams: Vec<SocketAddr>) -> SocketAddr {
    let (mut options, _) = options(Box::new(Vec::new)).await;
    let address = options.udp.local_addr().unwrap();
    upstreams.insert(0, address);
    options.upstreams = Box::new(move || upstreams.clone());
    tokio::spawn(serve_dns(handle(cluster()), options));
    address
}

#[tokio::test]
async fn names_resolve_over_both_transports() {
    let failing = resolver(Rcode::SERVFAIL).await;
    let connected = start(vec![failing, resolver(Rcode::NOERROR).await]).await;
    let isolated = start(vec![failing]).await;
    let alias = "outside.ns.svc.cluster.local A";
    for (server, question, expected) in [
        (
            connected,
            "web.ns.svc.cluster.local A",
            "NOERROR, 10.96.0.5",
        ),
        (connected, "example.com A", "NOERROR, 192.0.2.1"),
        (connected, alias, "NOERROR, db.example.com., 192.0.2.1"),
        (isolated, "example.com A", "SERVFAIL, 192.0.2.1"),
        (isolated, alias, "SERVFAIL, db.example.com., 192.0.2.1"),
        (start(Vec::new()).await, alias, "SERVFAIL"),
    ] {
        for transport in [DnsTransport::Udp, DnsTransport::Tcp] {
            let response = soon(exchange(server, &query(question, None), transport)).await;
            assert_eq!(
                summary(&response.unwrap()),
                expected,
                "{question} {transport:?}"
            );
        }
    }
}

#[tokio::test]
async fn only_the_host_and_its_pods_may_query() {
    let (mut options, _) = options(Box::new(Vec::new)).await;
    options.clients = Vec::from_iter(SourceRange::parse("10.192.0.0/12"));
    let (mut server, _) = DnsServer::new(handle(cluster()), options);
    Arc::get_mut(&mut server).unwrap().own_ip = "10.96.0.10".parse().ok();
    let query = DnsQuery::parse(&query("example.com A", None), DnsTransport::Udp).unwrap();
    for (client, expected) in [
        ("10.96.0.10", "SERVFAIL"),
        ("10.207.255.1", "SERVFAIL"),
        ("10.208.0.1", "REFUSED"),
        ("2001:db8::1", "REFUSED"),
    ] {
        let (plan, _permit) = server.plan(&query, client.parse().unwrap());
        assert_eq!(summary(&server.complete(&query, plan).await), expected);
    }
}

#[tokio::test]
async fn a_new_resolver_gets_the_next_query() {
    let (resolvers, current) = tokio::sync::watch::channel(Vec::<SocketAddr>::new());
    let (options, _) = options(Box::new(move || current.borrow().clone())).await;
    let (server, _) = DnsServer::new(handle(cluster()), options);
    assert_eq!(resolve(&server, "example.com A").await, "SERVFAIL");
    resolvers.send_replace(vec![resolver(Rcode::NOERROR).await]);
    assert_eq!(
        resolve(&server, "example.com A").await,
        "NOERROR, 192.0.2.1"
    );
    resolvers.send_replace(vec![resolver(Rcode::NXDOMAIN).await]);
    assert_eq!(
        resolve(&server, "example.com A").await,
        "NXDOMAIN, 192.0.2.1"
    );
}

#[tokio::test]
async fn resolvers_that_do_not_respond_are_reported() {
    // Nothing has bound the port for UDP, so each query fails at once.
    let (_reserved, port) = reserved_port();
    let (mut options, _) = options(Box::new(move || vec![([127, 0, 0, 1], port).into()])).await;
    let mut dns = service("kube-dns", json!({"clusterIP": "10.96.0.10"}));
    dns.metadata.namespace = Some("kube-system".to_owned());
    let (servers, client) = MockCluster::start().await;
    options.events = ServiceEventRecorder::spawn(handle(table([dns], [])), client);
    let (server, _) = DnsServer::new(handle(cluster()), options);
    for _ in 0..=FAILURES_QUIET {
        assert_eq!(resolve(&server, "example.com A").await, "SERVFAIL");
    }
    servers.has_event("kube-dns UpstreamDnsFailing").await;
}

async fn resolve(server: &DnsServer, question: &str) -> String {
    let query = DnsQuery::parse(&query(question, None), DnsTransport::Tcp).unwrap();
    let (plan, _permit) = server.plan(&query, [127, 0, 0, 1].into());
    summary(&soon(Box::pin(server.complete(&query, plan))).await)
}

#[tokio::test]
#[ignore = "system tier: real deadlines"]
async fn a_silent_resolver_is_tried_last_and_responses_are_cached() {
    let (_silent, _, silent) = sockets().await;
    let resolvers = vec![silent, resolver(Rcode::NOERROR).await];
    let (mut options, _) = options(Box::new(move || resolvers.clone())).await;
    options.config.stub_domains = vec![("consul".to_owned(), resolver(Rcode::NXDOMAIN).await)];
    let (server, _) = DnsServer::new(handle(cluster()), options);
    assert_eq!(resolve(&server, "first.test A").await, "NOERROR, 192.0.2.1");
    let began = crate::edge::ambient::now();
    for number in 0..20 {
        resolve(&server, &format!("n{number}.notconsul A")).await;
    }
    assert!(
        began.elapsed() < Duration::from_secs(20),
        "each waits for the silent resolver"
    );
    let again = DnsQuery::parse(&query("FIRST.test A", None), DnsTransport::Udp).unwrap();
    assert!(matches!(
        server.plan(&again, [127, 0, 0, 1].into()),
        (DnsPlan::Reply(_), None)
    ));
    assert_eq!(resolve(&server, "db.Consul A").await, "NXDOMAIN, 192.0.2.1");
    assert_eq!(
        resolve(&server, "many.test A").await.split(", ").count(),
        101
    );
}

#[tokio::test]
async fn the_pods_of_a_namespace_have_one_share_of_the_resolvers() {
    let (options, servers) = options(Box::new(Vec::new)).await;
    let (server, _) = DnsServer::new(handle(cluster()), options);
    let plan = |question: &str, client: [u8; 4]| {
        let query = DnsQuery::parse(&query(question, None), DnsTransport::Udp).unwrap();
        match server.plan(&query, client.into()) {
            (DnsPlan::Reply(reply), _) => Err(summary(&query.respond(&reply))),
            (_, permit) => Ok(permit.unwrap()),
        }
    };
    let (outside, inside) = ("example.com A", "web.ns.svc.cluster.local A");
    let pods = (1..=200).cycle().take(FORWARDS.get());
    let waiting: Vec<_> = pods.flat_map(|n| plan(outside, [127, 0, 1, n])).collect();
    assert_eq!(waiting.len(), FORWARDS.get().div_ceil(2));
    assert_eq!(plan(outside, [127, 0, 1, 201]).unwrap_err(), "SERVFAIL");
    assert_eq!(
        plan(inside, [127, 0, 1, 1]).unwrap_err(),
        "NOERROR, 10.96.0.5"
    );
    assert!(plan(outside, [127, 0, 2, 1]).is_ok());
    servers.has_event("flood FairShareExceeded").await;
    drop(waiting);
    assert!(plan(outside, [127, 0, 1, 1]).is_ok());
}
