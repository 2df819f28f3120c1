//! A server that founded a cluster, and is then started with the `--join` of another.

use apiserver::ServerBootstrap;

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
