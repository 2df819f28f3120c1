//! The two claims of a StatefulSet's Pod lose their host, and are imported on the other one.

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::cluster::TestCluster;
use stoa_harness::{TestResult, connect, error, wait};

use super::{CLAIMS, PODS, TIMEOUT, has_condition, stoa, wait_for};

const VOLUMES: &str = "/apis/stoa.dev/v1/namespaces/kube-system/volumes";

/// Needs `cut.tar` and `none.tar`, and `rows.tar` with the file `rows`.
pub(super) async fn check(cluster: &mut TestCluster, client: &Client) -> TestResult<()> {
    let sets = "/apis/apps/v1/namespaces/default/statefulsets";
    connect::write_json(client, "POST", sets, &stateful_set()).await?;
    wait_for_output(cluster, "logs db-0", "found 0").await?;
    let claim = connect::get_json(client, &format!("{CLAIMS}/data-db-0")).await?;
    let name = claim["spec"]["volumeName"].as_str().unwrap();
    let old = connect::get_json(client, &format!("{VOLUMES}/{name}")).await?;
    let agent = old["spec"]["agent"].as_str().unwrap();

    cluster.kill(agent).await?;
    let deletion = format!("delete agent {agent}");
    let refused = stoa(cluster, "claim import data-db-0 rows.tar").await?;
    assert!(refused.expect_failure()?.contains(&deletion));
    stoa(cluster, &deletion).await?.ok()?;
    wait_for_output(cluster, "why pod/db-0", "pvc/data-db-0 is Lost").await?;

    stoa(cluster, "claim import data-db-0 rows.tar")
        .await?
        .ok()?;
    for (line, expected) in [
        ("claim import log-db-0 cut.tar", "truncated"),
        ("claim import log-db-0 none.tar", "has no entries"),
        ("claim export log-db-0 empty.tar", "awaits an import"),
    ] {
        let output = stoa(cluster, line).await?.expect_failure()?;
        assert!(output.contains(expected), "{line}: {output}");
    }
    let advice = "awaits an import: run `stoa claim import log-db-0";
    wait_for_output(cluster, "why pod/db-0", advice).await?;
    stoa(cluster, "claim import log-db-0 rows.tar")
        .await?
        .ok()?;
    wait_for_output(cluster, "logs db-0", "found 2").await?;
    let problems = stoa(cluster, "why -A").await?.stdout;
    assert!(!problems.contains("superseded"), "{problems}");

    cluster.restart(agent)?;
    let copy = format!("superseded-{}", old["metadata"]["uid"].as_str().unwrap());
    wait_for(client, &format!("{VOLUMES}/{copy}"), |it| {
        has_condition(it, "Ready")
    })
    .await?;
    wait_for_output(
        cluster,
        &format!("why pv/{copy}"),
        "Released: it is the old copy",
    )
    .await?;
    let pod = connect::get_json(client, &format!("{PODS}/db-0")).await?;
    assert_ne!(pod["spec"]["nodeName"], agent);
    stoa(cluster, "delete statefulset/db --cascade foreground")
        .await?
        .ok()
        .map(drop)
}

/// Its Pod prints how many of its volumes had their file when it started.
fn stateful_set() -> Value {
    let names = ["data", "log"];
    let labels = json!({"app": "db"});
    let container = json!({
        "name": "c", "command": ["sh", "-c", "echo found $(cat data/rows log/rows | wc -l); exec sleep 600"],
        "volumeMounts": names.map(|name| json!({"name": name, "mountPath": name})),
    });
    let pod = json!({"runtimeClassName": "process", "terminationGracePeriodSeconds": 1, "containers": [container]});
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}});
    json!({"metadata": {"name": "db"}, "spec": {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": names.map(|name| json!({"metadata": {"name": name}, "spec": claim})),
    }})
}

async fn wait_for_output(cluster: &TestCluster, line: &str, text: &str) -> TestResult<()> {
    wait::until(&format!("`{line}` to print {text}"), TIMEOUT, async || {
        let output = stoa(cluster, line).await?.ok()?;
        error::ensure(output.contains(text), || output.clone())
    })
    .await
}
