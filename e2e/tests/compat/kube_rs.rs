//! Tests a kube-rs controller, written like the kube-rs examples, on a custom resource.

mod controller;
mod lease;
mod owners;

use std::path::Path;
use std::time::Duration;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::discovery::{Discovery, Scope, verbs};
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Client, CustomResource, CustomResourceExt, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, host, wait};

/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(40);

#[derive(CustomResource, Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "kuberust.example.com",
    version = "v1",
    kind = "Ship",
    namespaced,
    status = "ShipStatus",
    shortname = "shp"
)]
pub(crate) struct ShipSpec {
    size: i64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
pub(crate) struct ShipStatus {
    aboard: i64,
}

pub(crate) fn a_controller_works_unmodified(_: &Path) {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(3, 0).with_stable_leader()).await?;
        let client = cluster.client("s1").await?;
        install(&client).await?;
        check_discovery(&client).await?;
        check_verbs(&client).await?;
        owners::check_field_managers(&client, &cluster.client("s3").await?).await?;
        controller::lifecycle(&client, &cluster.client("s2").await?).await?;
        lease::check_single_holder(&cluster.clients().await?).await?;
        cluster.finish();
        Ok(())
    });
}

/// Checks that the derived CRD is accepted unchanged and becomes established.
async fn install(client: &Client) -> TestResult<()> {
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let made = definitions
        .create(&PostParams::default(), &Ship::crd())
        .await?;
    let name = made.name_any();
    let established = await_condition(definitions, &name, conditions::is_crd_established());
    wait::timeout("the definition", TIMEOUT, established).await??;
    Ok(())
}

/// Checks that both forms of discovery list the resource.
async fn check_discovery(client: &Client) -> TestResult<()> {
    let legacy = Discovery::new(client.clone()).run().await?;
    let aggregated = Discovery::new(client.clone()).run_aggregated().await?;
    for discovery in [legacy, aggregated] {
        let group = discovery.get("kuberust.example.com").unwrap();
        let (resource, capabilities) = group.recommended_kind("Ship").unwrap();
        assert_eq!(resource.plural, "ships");
        assert_eq!(capabilities.scope, Scope::Namespaced);
        assert!(capabilities.supports_operation(verbs::WATCH));
        assert!(discovery.has_group("stoa.dev") && discovery.has_group(""));
    }
    Ok(())
}

/// Checks the verbs of `Api` and the types of their responses.
async fn check_verbs(client: &Client) -> TestResult<()> {
    let ships: Api<Ship> = Api::default_namespaced(client.clone());
    let params = PostParams::default();
    let made = ships
        .create(&params, &Ship::new("argo", ShipSpec { size: 1 }))
        .await?;
    assert_eq!(made.metadata.generation, Some(1));
    let conflict = ships.create(&params, &new_ship()).await.unwrap_err();
    assert!(
        matches!(&conflict, kube::Error::Api(status) if status.is_already_exists()),
        "{conflict}"
    );
    let merge = Patch::Merge(json!({"spec": {"size": 2}}));
    let patched = ships.patch("argo", &PatchParams::default(), &merge).await?;
    assert_eq!(
        (patched.spec.size, patched.metadata.generation),
        (2, Some(2))
    );
    let mut stale = made;
    stale.spec.size = 9;
    let conflict = ships.replace("argo", &params, &stale).await.unwrap_err();
    assert!(
        matches!(&conflict, kube::Error::Api(status) if status.is_conflict()),
        "{conflict}"
    );
    let status = Patch::Merge(json!({"status": {"aboard": 2}, "spec": {"size": 7}}));
    ships
        .patch_status("argo", &PatchParams::default(), &status)
        .await?;
    let seen = ships.get_status("argo").await?;
    assert_eq!((seen.status.unwrap().aboard, seen.spec.size), (2, 2));
    assert_eq!(ships.get_metadata("argo").await?.name_any(), "argo");
    assert!(ships.get_opt("nobody").await?.is_none());

    // Deleting an object without finalizers returns a Status. Deleting a collection returns a list.
    let gone = ships.delete("argo", &DeleteParams::default()).await?;
    assert!(gone.is_right(), "{gone:?}");
    for name in ["one", "two"] {
        ships
            .create(&params, &Ship::new(name, ShipSpec { size: 1 }))
            .await?;
    }
    let all = ListParams::default();
    let gone = ships
        .delete_collection(&DeleteParams::default(), &all)
        .await?;
    assert_eq!(gone.left().map(|list| list.items.len()), Some(2));
    assert!(ships.list(&all).await?.items.is_empty());
    Ok(())
}

fn new_ship() -> Ship {
    Ship::new("argo", ShipSpec { size: 1 })
}
