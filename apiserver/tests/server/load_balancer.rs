//! `--load-balancer`: the cluster keeps the address, and its servers hand it out.

use kube::config::Kubeconfig;
use serde_json::{Value, json};
use stoa_apiserver::ServerBootstrap;
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::rig::{TIMEOUT, TestApiServer, raw, wait_until};

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";

async fn start(dir: TempDir, flag: Option<&str>) -> TestApiServer {
    TestApiServer::with_options(dir, |options| {
        options.load_balancer = flag.map(str::to_owned);
    })
    .await
}

fn kubeconfig(server: &TestApiServer) -> Kubeconfig {
    Kubeconfig::read_from(server.handle.kubeconfig_path()).unwrap()
}

fn kubeconfig_url(server: &TestApiServer) -> String {
    let cluster = kubeconfig(server).clusters.remove(0).cluster;
    cluster.unwrap().server.unwrap()
}

async fn wait_for_endpoint(server: &TestApiServer, ip: &str) -> Value {
    wait_until(&server.handle.client(), ENDPOINTS, |found| {
        found["subsets"][0]["addresses"] == json!([{"ip": ip}])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_address_outlives_its_flag_until_it_is_removed() {
    const URL: &str = "https://192.0.2.1:443";
    let server = start(tempfile::tempdir().unwrap(), Some("192.0.2.1:443")).await;
    let endpoints = wait_for_endpoint(&server, "192.0.2.1").await;
    let own = &endpoints["subsets"][1]["notReadyAddresses"];
    assert_eq!(*own, json!([{"ip": "127.0.0.1"}]), "{endpoints}");

    let server = start(server.stop().await, None).await;
    assert_eq!(kubeconfig_url(&server), URL);
    let mut config = TestApiServer::client_config(kubeconfig(&server)).await;
    config.cluster_url = server.handle.url().parse().unwrap();
    config.tls_server_name = Some("192.0.2.1".to_owned());
    let (code, versions) = raw(&config.try_into().unwrap(), "GET", "/api", &[], "").await;
    assert_eq!(code, 200);
    let advertised = &versions["serverAddressByClientCIDRs"][0]["serverAddress"];
    assert_eq!(advertised, "192.0.2.1:443");

    // A damaged file only delays it.
    let dir = server.stop().await;
    std::fs::write(dir.path().join("data/load-balancer.json"), "{").unwrap();
    let server = start(dir, None).await;
    let corrected = async {
        while kubeconfig_url(&server) != URL {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, corrected).await.unwrap();

    let server = start(server.stop().await, Some("none")).await;
    wait_for_endpoint(&server, "127.0.0.1").await;
    assert_eq!(kubeconfig_url(&server), server.handle.url());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_joins_although_the_first_backend_is_dead() {
    let first = TestApiServer::start().await;
    let backend = first.handle.address();
    let balancer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let bootstrap = ServerBootstrap::Join {
        url: format!("https://{}", balancer.local_addr().unwrap()),
        token: first.handle.server_token(),
    };
    tokio::spawn(async move {
        drop(balancer.accept().await);
        let (mut client, _) = balancer.accept().await?;
        copy_bidirectional(&mut client, &mut TcpStream::connect(backend).await?).await
    });
    let second = TestApiServer::with_options(tempfile::tempdir().unwrap(), |options| {
        options.name = "s2".to_owned();
        options.bootstrap = bootstrap;
    })
    .await;
    let leader = second.handle.leadership().borrow().leader.clone();
    assert_eq!(leader.as_deref(), Some("s1"));
    second.stop().await;
    first.stop().await;
}
