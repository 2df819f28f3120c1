//! A tenant backs up its namespace, and gets its replicas back with their data: after the namespace
//! was deleted, and after a host was lost.

use std::fs;
use std::time::Duration;

use harness::command::CommandOutput;
use harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(90);
const DATABASE: &str = include_str!("namespace_backup.yaml");
const CREATE_TENANT: &str = "create tenant shop --user ann --security-level privileged";

/// An agent without root takes no snapshots. The replicas write only when they start.
const CREATE: &str = "backup create --key-file key --allow-inconsistent";
const RESTORE: &str = "backup restore --key-file key";

#[test]
fn a_tenant_gets_its_replicas_back_with_their_data() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 3).resources("cpus=4;mem=4Gi;disk=16Gi");
        let mut cluster = TestCluster::start(config).await?;
        Box::pin(install(&cluster)).await?;
        Box::pin(back_up(&cluster)).await?;
        Box::pin(restore_deleted_namespace(&cluster)).await?;
        Box::pin(restore_idle_replicas(&cluster)).await?;

        let agent = tenant(&cluster, "get pod db-0 -o jsonpath={.spec.nodeName}").await?;
        cluster.kill(&agent).await?;
        run(&cluster, &format!("delete agent {agent}"))
            .await?
            .ok()?;
        tenant(&cluster, &format!("{RESTORE} first --data-only")).await?;
        wait_for_starts(&cluster, ["xx", "xxx"]).await?;
        Box::pin(report_wrong_data(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

async fn install(cluster: &TestCluster) -> TestResult<()> {
    run(cluster, CREATE_TENANT).await?.ok()?;
    apply(cluster, DATABASE).await?;
    let uid = tenant(cluster, "get sts db -o jsonpath={.metadata.uid}").await?;
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": uid, "controller": true});
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "data": {"password": "b25seS1jb3B5"},
        "metadata": {"name": "generated", "ownerReferences": [owner]},
    });
    apply(cluster, &secret.to_string()).await?;
    tenant(cluster, "label serviceaccount default team=shop").await?;
    wait_for_starts(cluster, ["x", "x"]).await
}

async fn back_up(cluster: &TestCluster) -> TestResult<()> {
    fs::write(cluster.root().join("key"), "0123456789abcdef".repeat(2))?;
    tenant(cluster, &format!("{CREATE} first")).await?;
    let index = fs::read(cluster.root().join("first/index"))?;
    assert!(!String::from_utf8_lossy(&index).contains("b25seS1jb3B5"));
    fails(
        cluster,
        &format!("{CREATE} first -n shop"),
        "already has a complete backup",
    )
    .await?;
    fails(
        cluster,
        &format!("{CREATE} other -n shop --as bob"),
        "Forbidden",
    )
    .await?;
    fails(cluster, &format!("{RESTORE} first --as bob"), "Forbidden").await?;
    fails(
        cluster,
        &format!("{RESTORE} first -n default"),
        "backup of namespace shop",
    )
    .await
}

async fn restore_deleted_namespace(cluster: &TestCluster) -> TestResult<()> {
    for line in [
        "delete namespace shop",
        "delete resourcepool shop",
        CREATE_TENANT,
        "cordon a2 a3",
    ] {
        run(cluster, line).await?.ok()?;
    }
    // The second replica has no host, so this stops half-way.
    fails(
        cluster,
        &format!("{RESTORE} first --as ann --timeout 1s"),
        "claim data-db-1: no Pod",
    )
    .await?;
    fails(
        cluster,
        &format!("{CREATE} second -n shop"),
        "awaits an import",
    )
    .await?;
    fails(cluster, &format!("{RESTORE} second"), "is incomplete").await?;
    run(cluster, "uncordon a2 a3").await?.ok()?;
    tenant(cluster, &format!("{RESTORE} first")).await?;
    wait_for_starts(cluster, ["xx", "xx"]).await?;
    tenant(cluster, &format!("{CREATE} second")).await?;

    let uid = tenant(cluster, "get sts db -o jsonpath={.metadata.uid}").await?;
    let secret =
        "get secret generated -o jsonpath={.data.password},{.metadata.ownerReferences[0].uid}";
    assert_eq!(
        tenant(cluster, secret).await?,
        format!("b25seS1jb3B5,{uid}")
    );
    assert_eq!(
        tenant(
            cluster,
            "get serviceaccount default -o jsonpath={.metadata.labels.team}"
        )
        .await?,
        "shop"
    );
    let again = tenant(cluster, &format!("{RESTORE} first")).await?;
    assert!(again.ends_with("unchanged"), "{again}");
    Ok(())
}

/// No Pod of the StatefulSet places these claims, but its rules still do.
async fn restore_idle_replicas(cluster: &TestCluster) -> TestResult<()> {
    // This conflicts unless the field manager is the one from before the backup.
    apply(cluster, &DATABASE.replace("replicas: 2", "replicas: 0")).await?;
    tenant(cluster, &format!("{CREATE} third")).await?;
    tenant(cluster, "delete pvc --all").await?;
    tenant(cluster, &format!("{RESTORE} third")).await?;
    apply(cluster, DATABASE).await?;
    wait_for_starts(cluster, ["xxx", "xxx"]).await
}

async fn report_wrong_data(cluster: &TestCluster) -> TestResult<()> {
    tenant(cluster, "delete pvc/data-db-1 pod/db-1 --wait=false").await?;
    wait_for_starts(cluster, ["xx", "x"]).await?;
    fails(
        cluster,
        &format!("{RESTORE} first"),
        "data-db-1 was created after the backup",
    )
    .await?;
    tenant(cluster, &format!("{RESTORE} first --exclude pvc/data-db-1")).await?;

    let archive = |backup| cluster.root().join(backup).join("claims/data-db-0.tar");
    fs::copy(archive("second"), archive("first"))?;
    fails(
        cluster,
        &format!("{RESTORE} first --dry-run"),
        "is from another backup",
    )
    .await
}

async fn wait_for_starts(cluster: &TestCluster, expected: [&str; 2]) -> TestResult<()> {
    for (ordinal, starts) in expected.into_iter().enumerate() {
        let what = format!("db-{ordinal} logs {starts}");
        wait::until(&what, TIMEOUT, async || {
            let log = tenant(cluster, &format!("logs db-{ordinal}")).await?;
            error::ensure(log == format!("starts: {starts}."), || log.clone())
        })
        .await?;
    }
    Ok(())
}

async fn run(cluster: &TestCluster, line: &str) -> TestResult<CommandOutput> {
    Box::pin(cluster.stoa(&Vec::from_iter(line.split(' ')))).await
}

async fn tenant(cluster: &TestCluster, line: &str) -> TestResult<String> {
    let output = run(cluster, &format!("{line} -n shop --as ann")).await?;
    Ok(output.ok()?.trim().to_owned())
}

async fn fails(cluster: &TestCluster, line: &str, cause: &str) -> TestResult<()> {
    let output = run(cluster, line).await?;
    error::ensure(
        output.code != Some(0) && output.stderr.contains(cause),
        || format!("{line}: {output:?}"),
    )
}

async fn apply(cluster: &TestCluster, manifest: &str) -> TestResult<()> {
    fs::write(cluster.root().join("manifest.yaml"), manifest)?;
    tenant(cluster, "apply -f manifest.yaml --server-side")
        .await
        .map(drop)
}
