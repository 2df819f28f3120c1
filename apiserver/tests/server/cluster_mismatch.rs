//! Servers that restart with another `--join` or `--initial-cluster` than at their first start.

use serde_json::{Value, json};
use stoa_apiserver::ServerBootstrap;
use tokio::net::TcpSocket;

use crate::rig::{TIMEOUT, TestApiServer, raw};

#[tokio::test(flavor = "multi_thread")]
async fn a_join_that_leads_to_another_cluster_is_a_problem() {
    let other = TestApiServer::start().await;
    for pki_dir in [None, Some(other.dir.path().join("data/pki"))] {
        let dir = tempfile::tempdir().unwrap();
        let alone = TestApiServer::with_options(dir, |it| it.pki_dir.clone_from(&pki_dir)).await;
        let server = TestApiServer::with_options(alone.stop().await, |options| {
            options.pki_dir = pki_dir;
            options.bootstrap = ServerBootstrap::Join {
                url: other.handle.url(),
                token: other.handle.server_token(),
            };
        })
        .await;
        let admin = server.admin().await;
        let list = async || {
            raw(&admin, "GET", "/apis/stoa.dev/v1/members", &[], "")
                .await
                .1
        };
        let reported =
            async { while list().await["items"][0]["problems"][0] != "ClusterMismatch" {} };
        tokio::time::timeout(TIMEOUT, reported).await.unwrap();
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_and_a_joined_server_move_with_an_initial_cluster() {
    let founder = TestApiServer::start().await;
    let joined = founder.joined_by("s2").await;
    wait_for_members(&joined, |members| members[1]["votes"] == true).await;
    let joined_dir = joined.stop().await;
    let founder_dir = founder.stop().await;

    let ports = [reserve_port(), reserve_port()];
    let addresses = ports.each_ref().map(|port| port.local_addr().unwrap());
    let listed = vec![
        ("s1".to_owned(), addresses[0].to_string()),
        ("s2".to_owned(), addresses[1].to_string()),
    ];
    let restart = async |dir: tempfile::TempDir, index: usize| {
        Box::pin(TestApiServer::with_options(dir, |options| {
            options.name.clone_from(&listed[index].0);
            options.peer_listen = addresses[index];
            options.bootstrap = ServerBootstrap::Initial(listed.clone());
            options.store_limits.election_ms = (1_000, 1_500);
        }))
        .await
    };
    let (founder, joined) = tokio::join!(restart(founder_dir, 0), restart(joined_dir, 1));
    wait_for_members(&joined, |members| {
        listed.iter().enumerate().all(|(index, (_, address))| {
            members[index]["peerAddress"] == address.as_str()
                && members[index]["problems"] == json!([])
        })
    })
    .await;
    joined.stop().await;
    founder.stop().await;
}

/// Keeps a port from other tests, while a server can still listen on it.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket
}

async fn wait_for_members(server: &TestApiServer, is_reached: impl Fn(&Value) -> bool) {
    let admin = server.admin().await;
    let list = async || {
        raw(&admin, "GET", "/apis/stoa.dev/v1/members", &[], "")
            .await
            .1
    };
    let reached = async { while !is_reached(&list().await["items"]) {} };
    tokio::time::timeout(TIMEOUT, reached).await.unwrap();
}
