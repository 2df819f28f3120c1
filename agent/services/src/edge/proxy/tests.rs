//! Tests of the proxy over sockets. Each reserves its ports on 127.0.0.1, and gives the proxy the
//! same ports on other loopback addresses.

use std::net::SocketAddrV4;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use serde_json::json;
use stoa_client::ListWatchUpdate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use super::*;
use crate::edge::net::{connect, connect_udp};
use crate::edge::test_support::{
    MockCluster, eventually, handle, listener, reserved_port, set_slice, soon,
};
use crate::fixtures::{service, slice, table};

const CLUSTER_IP: &str = "127.77.0.1";
const NODE_IP: &str = "127.77.0.2";
const LOCAL: &[&str] = &["127.0.0.1"];

fn start(handle: &ServicesHandle, client: &kube::Client) -> JoinHandle<()> {
    let node_port_ip = NODE_IP.parse().unwrap();
    let options = ServiceProxyOptions { node_port_ip };
    tokio::spawn(run_proxy(handle.clone(), client.clone(), options))
}

/// Starts a server that reads a request to its end, and then responds with its name.
async fn backend(name: &'static str) -> u16 {
    let (listener, port) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _reset = stream.read_to_end(&mut Vec::new()).await;
            let _reset = stream.write_all(name.as_bytes()).await;
        }
    });
    port
}

async fn request(ip: &str, port: u16) -> io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect((ip, port)).await?, String::new());
    stream.shutdown().await?;
    soon(stream.read_to_string(&mut response)).await?;
    Ok(response)
}

async fn four_requests(ip: &str, port: u16) -> String {
    eventually(async || request(ip, port).await.is_ok()).await;
    let mut responses = Vec::new();
    for _ in 0..4 {
        responses.push(request(ip, port).await.unwrap());
    }
    responses.sort();
    responses.concat()
}

#[tokio::test]
async fn tcp_is_balanced_over_the_endpoints_that_accept() {
    let (_cluster, client) = MockCluster::start().await;
    let ((_held, port), (_dead, dead)) = (reserved_port(), reserved_port());
    let mut spec = json!({"clusterIP": CLUSTER_IP, "ports": [{"port": port, "nodePort": port}]});
    let ports = [
        ("web-a", backend("a").await),
        ("web-b", backend("b").await),
        ("web-c", dead),
    ];
    let slices = ports.map(|(name, port)| slice(name, port, LOCAL));
    let handle = handle(table([service("web", spec.clone())], slices));
    start(&handle, &client);
    assert_eq!(four_requests(CLUSTER_IP, port).await, "aabb");
    assert_eq!(four_requests(NODE_IP, port).await, "aabb");

    spec["sessionAffinity"] = "ClientIP".into();
    let web = service("web", spec);
    handle.update(|table| table.apply_service(&ListWatchUpdate::Item(web.clone())));
    let sticky = four_requests(CLUSTER_IP, port).await;
    assert!(sticky == "aaaa" || sticky == "bbbb", "{sticky}");

    for (name, port) in ports {
        set_slice(&handle, slice(name, port, &["127.0.0.1 unready"]));
    }
    assert!(request(CLUSTER_IP, port).await.is_err());
    handle.update(|table| table.apply_service(&ListWatchUpdate::Deleted(web)));
    eventually(async || TcpListener::bind((CLUSTER_IP, port)).await.is_ok()).await;
}

#[tokio::test]
async fn a_taken_port_is_reported_and_a_second_agent_takes_over() {
    let (cluster, client) = MockCluster::start().await;
    let (_held, port) = reserved_port();
    let foreign = TcpListener::bind((CLUSTER_IP, port)).await.unwrap();
    let agent = async |name| {
        let web = service(
            "web",
            json!({"clusterIP": CLUSTER_IP, "ports": [{"port": port}]}),
        );
        let slices = [slice("web-1", backend(name).await, LOCAL)];
        start(&handle(table([web], slices)), &client).abort_handle()
    };
    let first = agent("a").await;
    let taken = format!("{CLUSTER_IP}:{port}/TCP: another process");
    cluster.has_event(&taken).await;
    drop(foreign);
    assert_eq!(four_requests(CLUSTER_IP, port).await, "aaaa");
    // An agent that stops drops the Events that it has not sent yet.
    cluster.has_event("ProxyListenResolved").await;
    agent("b").await;
    assert_eq!(four_requests(CLUSTER_IP, port).await, "aaaa");
    first.abort();
    eventually(async || {
        request(CLUSTER_IP, port)
            .await
            .is_ok_and(|name| name == "b")
    })
    .await;
    assert_eq!(BTreeSet::from_iter(cluster.events()).len(), 2);
}

#[tokio::test]
async fn a_udp_flow_leaves_a_removed_endpoint() {
    let (_cluster, client) = MockCluster::start().await;
    let bind = async || {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        (socket, port)
    };
    let ((_held, port), (old, old_port), (new, new_port)) =
        (bind().await, bind().await, bind().await);
    let ports = json!([{"name": "dns", "port": port, "protocol": "UDP"}]);
    let web = service("web", json!({"clusterIP": CLUSTER_IP, "ports": ports}));
    let handle = handle(table([web], [slice("web-1", old_port, LOCAL)]));
    start(&handle, &client);
    let address = (CLUSTER_IP.parse::<IpAddr>().unwrap(), port).into();
    eventually(async || std::net::UdpSocket::bind(address).is_err()).await;

    let sender = connect_udp(address).await.unwrap();
    let round_trip = async |endpoint: &UdpSocket| {
        let mut buffer = [0; 8];
        sender.send(b"ping").await.unwrap();
        let (_, flow) = soon(endpoint.recv_from(&mut buffer)).await.unwrap();
        endpoint.send_to(&buffer[1..4], flow).await.unwrap();
        let length = soon(sender.recv(&mut buffer)).await.unwrap();
        assert_eq!(&buffer[..length], b"ing");
        flow
    };
    let flow = round_trip(&old).await;
    set_slice(&handle, slice("web-2", new_port, LOCAL));
    assert_eq!(round_trip(&old).await, flow);
    set_slice(
        &handle,
        slice("web-1", old_port, &["127.0.0.1 terminating"]),
    );
    round_trip(&new).await;
}

#[tokio::test]
async fn the_health_check_counts_local_endpoints() {
    let (_cluster, client) = MockCluster::start().await;
    let (_held, port) = reserved_port();
    let ports = json!([{"port": port}]);
    let spec = json!({"clusterIP": CLUSTER_IP, "ports": ports, "healthCheckNodePort": port});
    let handle = handle(table([service("web", spec)], [slice("web-1", 8, LOCAL)]));
    let node_port_ip = NODE_IP.parse().unwrap();
    let options = ServiceProxyOptions { node_port_ip };
    tokio::spawn(run_health_checks(handle.clone(), client, options));
    eventually(async || TcpStream::connect((NODE_IP, port)).await.is_ok()).await;
    assert!(TcpStream::connect((CLUSTER_IP, port)).await.is_err());
    for (host, status, count) in [("127.0.0.1", "200", 1), ("127.0.0.1 remote", "503", 0)] {
        set_slice(&handle, slice("web-1", 8, &[host]));
        let mut stream = TcpStream::connect((NODE_IP, port)).await.unwrap();
        let mut text = String::new();
        stream
            .write_all(b"GET /healthz HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        soon(stream.read_to_string(&mut text)).await.unwrap();
        assert!(text.starts_with(&format!("HTTP/1.1 {status}")), "{text}");
        assert!(
            text.contains(&format!("\"localEndpoints\":{count}")),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_connection_to_an_endpoint_is_marked_as_a_tasks() {
    let (_listener, port) = listener().await;
    let address = SocketAddrV4::new([127, 0, 0, 1].into(), port);
    let stream = connect(address.into(), crate::edge::net::CONNECT_TIMEOUT)
        .await
        .unwrap();
    let file = std::fs::File::from(stream.as_fd().try_clone_to_owned().unwrap());
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0);
}
