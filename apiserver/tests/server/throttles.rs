//! An operator finds and throttles a user through another server than the one that it uses.

use serde_json::json;
use stoa_manifests::client_load::ServerLoadList;
use stoa_manifests::codec;

use crate::revocations::certificate;
use crate::rig::{TIMEOUT, TestApiServer, raw};

const PATH: &str = "/apis/stoa.dev/v1/throttles";

async fn throttle(admin: &kube::Client, name: &str, user: &str, rate: u32) -> u16 {
    let body =
        json!({"metadata": {"name": name}, "spec": {"user": user, "requestsPerSecond": rate}});
    raw(admin, "POST", PATH, &[], body.to_string()).await.0
}

async fn is_throttled(client: &kube::Client) -> bool {
    for _ in 0..30 {
        if raw(client, "GET", "/api/v1/namespaces/default", &[], "")
            .await
            .0
            == 429
        {
            return true;
        }
    }
    false
}

async fn loads(admin: &kube::Client) -> ServerLoadList {
    let (code, list) = raw(admin, "GET", ServerLoadList::PATH, &[], "").await;
    assert_eq!(code, 200, "{list}");
    codec::from_value(&list).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_of_another_server_is_listed_throttled_and_released() {
    let first = TestApiServer::start().await;
    let second = first.joined_by("s2").await;
    let admin = first.admin().await;
    let ann = second
        .with_pair(&certificate(&first.ca(), "ann", 0, 3_600))
        .await;
    let wait_for = async |expected| {
        let changed = async { while is_throttled(&ann).await != expected {} };
        tokio::time::timeout(TIMEOUT, changed).await.unwrap();
    };
    assert!(!is_throttled(&ann).await);
    assert_eq!(throttle(&admin, "a", "ann", 1).await, 201);
    assert_eq!(throttle(&admin, "b", "ann", 100_000).await, 201);
    wait_for(true).await;

    let list = loads(&admin).await;
    let other = &list.items[1];
    assert_eq!((&*other.name, other.throttles["ann"]), ("s2", 1));
    let own = other.clients.iter().find(|one| one.user == "ann").unwrap();
    assert!(own.requests >= 30 && own.rejected > 0, "{own:?}");

    raw(&admin, "DELETE", &format!("{PATH}/a"), &[], "").await;
    wait_for(false).await;
    second.stop().await;
    assert_eq!(loads(&admin).await.missing, ["s2"]);
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_throttle_locks_out_an_administrator_or_an_agent() {
    let server = TestApiServer::start().await;
    let admin = server.admin().await;
    assert_eq!(throttle(&admin, "a", "ann", 0).await, 422);
    assert_eq!(throttle(&admin, "a", "stoa:agent:a1", 1).await, 422);
    let review = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let (_, own) = raw(&admin, "POST", review, &[], "{}").await;
    let name = own["status"]["userInfo"]["username"].as_str().unwrap();
    assert_eq!(throttle(&admin, "a", name, 1).await, 201);
    assert!(!is_throttled(&admin).await);
    server.stop().await;
}
