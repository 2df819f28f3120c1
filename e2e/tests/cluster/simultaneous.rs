//! Clients that patch their own keys of one object through three servers all succeed, also while a
//! client of the leader writes it without a pause.

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, host};

const CLIENTS: usize = 100;

#[test]
fn patches_of_one_object_through_three_servers_all_apply() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(3, 0).with_stable_leader()).await?;
        let api = |client| Api::<ConfigMap>::namespaced(client, "default");
        let servers = Vec::from_iter(cluster.clients().await?.into_iter().map(api));
        let leader = api(cluster.client(&cluster.leader().await?).await?);
        let empty =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shared"}});
        leader
            .patch("shared", &PatchParams::apply("test"), &Patch::Apply(empty))
            .await?;

        let clients = servers.iter().cycle().zip(0..CLIENTS);
        tokio::select! {
            all = try_join_all(clients.map(|(api, n)| set(api, format!("key-{n}"), n))) => drop(all?),
            failed = write_continuously(&leader) => failed?,
        }

        let data = leader.get("shared").await?.data.unwrap();
        for n in 0..CLIENTS {
            assert_eq!(data[&format!("key-{n}")], n.to_string());
        }
        cluster.finish();
        Ok(())
    });
}

async fn set(api: &Api<ConfigMap>, key: String, value: usize) -> kube::Result<ConfigMap> {
    let patch = Patch::Merge(json!({"data": {key: value.to_string()}}));
    api.patch("shared", &PatchParams::default(), &patch).await
}

async fn write_continuously(api: &Api<ConfigMap>) -> kube::Result<()> {
    for n in 0..usize::MAX {
        set(api, "counter".to_owned(), n).await?;
    }
    Ok(())
}
