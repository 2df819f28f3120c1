//! Persistent volumes keep their data while tasks and agents come and go, and only the deletion of
//! the Volume removes it.

use std::collections::BTreeSet;
use std::time::Duration;

use kube::api::{DeleteParams, ListParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::{TestResult, error, host, objects, wait};
use stoa_manifests::kinds::{VolumeObject, VolumePhase, VolumeStatus};
use stoa_manifests::lifecycle::TaskState::{Finished, Running, Starting};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn volumes_outlive_tasks_and_agents() {
    host::run_test(async || {
        let (mut cluster, client) = start_with_volume().await?;
        one_run_at_a_time(&mut cluster, &client).await?;
        agents_only_report(&client).await?;
        deletion_waits_for_the_run(&client).await?;
        kills_neither_lose_nor_leak(&mut cluster, &client).await?;
        cluster.finish();
        Ok(())
    });
}

async fn start_with_volume() -> TestResult<(TestCluster, Client)> {
    let plan = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi;disk=1Gi");
    let cluster = TestCluster::start(plan).await?;
    let client = cluster.client("s1").await?;
    objects::create_tenant(&client, "db", 1.0).await?;
    create_volume(&client, "rows").await?;
    Ok((cluster, client))
}

fn volumes(client: &Client) -> Api<VolumeObject> {
    Api::namespaced(client.clone(), objects::NAMESPACE)
}

async fn create_volume(client: &Client, name: &str) -> TestResult<()> {
    let volume: VolumeObject = serde_json::from_value(json!({
        "metadata": {"name": name},
        "spec": {"agent": "a1", "pool": "db", "size": "8Mi"},
    }))?;
    objects::create(client, &volume).await.map(drop)
}

async fn wait_for_volume(
    client: &Client,
    name: &str,
    is_done: impl Fn(&VolumeStatus) -> bool,
) -> TestResult<()> {
    wait::until(&format!("the volume {name}"), TIMEOUT, async || {
        let status = volumes(client).get(name).await?.status.unwrap_or_default();
        error::ensure(is_done(&status), || format!("{status:?}"))
    })
    .await
}

/// Starts a task that has the volume `rows` at `data`.
async fn launch(client: &Client, name: &str, script: &str, more: &Value) -> TestResult<()> {
    let mut task = objects::task(name, "db", script, "0.1");
    let source = json!({"name": "rows", "readOnly": more["readOnly"] == true});
    task.spec.volumes = serde_json::from_value(json!([{"name": "v", "persistent": source}]))?;
    task.spec.volume_mounts = serde_json::from_value(json!([{"name": "v", "mountPath": "data"}]))?;
    task.spec.user = more["user"].as_str().map(str::to_owned);
    objects::create(client, &task).await.map(drop)
}

async fn run(client: &Client, name: &str, script: &str, more: &Value) -> TestResult<()> {
    launch(client, name, script, more).await?;
    let finished = objects::wait_for_state(client, name, Finished, TIMEOUT);
    finished.await.map(drop)
}

async fn delete_task(client: &Client, name: &str) -> TestResult<()> {
    let tasks = objects::tasks(client);
    tasks.delete(name, &DeleteParams::default()).await?;
    Ok(())
}

async fn one_run_at_a_time(cluster: &mut TestCluster, client: &Client) -> TestResult<()> {
    // The writer handles SIGTERM before it says that it has written.
    let script = "trap 'echo 2 >> data/rows; exit' TERM; echo 1 > data/rows; echo written; \
                  while :; do sleep 0.1; done";
    launch(client, "writer", script, &json!({})).await?;
    wait::until("the writer to write", TIMEOUT, async || {
        let log = format!("{:?}", cluster.stoa(&["logs", "writer"]).await?);
        error::ensure(log.contains("written"), || log.clone())
    })
    .await?;
    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    let script = "test \"$(cat data/rows)\" = \"$(printf '1\\n2')\"";
    launch(client, "reader", script, &json!({})).await?;
    wait::until("the reader to wait", TIMEOUT, async || {
        let task = objects::tasks(client).get("reader").await?;
        let status = task.status.unwrap_or_default();
        let message = status.message.clone().unwrap_or_default();
        let is_waiting = status.state == Starting && message.contains("\"writer\" uses it");
        error::ensure(is_waiting, || format!("{status:?}"))
    })
    .await?;
    delete_task(client, "writer").await?;
    let finished = objects::wait_for_state(client, "reader", Finished, TIMEOUT);
    finished.await.map(drop)
}

#[test]
#[ignore = "system tier: needs root"]
fn any_user_writes_to_a_volume_unless_it_is_read_only() {
    host::run_test(async || {
        let (cluster, client) = start_with_volume().await?;
        run(&client, "root", "echo 1 > data/rows", &json!({})).await?;
        let all = cluster.data_dir("a1").join("persistent");
        let script = format!("echo 3 > data/more && ! ls {}", all.display());
        run(&client, "nobody", &script, &json!({"user": "nobody"})).await?;
        let script = "test -s data/more && ! touch data/new";
        run(&client, "viewer", script, &json!({"readOnly": true})).await?;
        cluster.finish();
        Ok(())
    });
}

async fn agents_only_report(client: &Client) -> TestResult<()> {
    let message = json!({"status": {"message": "m"}});
    for (agent, subresource, patch, expected) in [
        ("a1", "/status", &message, 200),
        ("a2", "/status", &message, 403),
        (
            "a1",
            "/status",
            &json!({"status": {"allocated": "1Mi"}}),
            403,
        ),
        ("a1", "", &json!({"spec": {"size": "1Mi"}}), 403),
        ("a1", "", &json!({"metadata": {"finalizers": []}}), 403),
    ] {
        let path = "/apis/stoa.dev/v1/namespaces/default/volumes/rows";
        let request = http::Request::patch(format!("{path}{subresource}?dryRun=All"))
            .header("content-type", "application/merge-patch+json")
            .header("impersonate-user", format!("stoa:agent:{agent}"))
            .header("impersonate-group", "stoa:agents")
            .body(patch.to_string().into_bytes().into())?;
        let code = client.send(request).await?.status().as_u16();
        assert_eq!(code, expected, "{agent} {patch}");
    }
    Ok(())
}

async fn deletion_waits_for_the_run(client: &Client) -> TestResult<()> {
    launch(client, "holder", "exec sleep 600", &json!({})).await?;
    objects::wait_for_state(client, "holder", Running, TIMEOUT).await?;
    volumes(client)
        .delete("rows", &DeleteParams::default())
        .await?;
    wait_for_volume(client, "rows", |status| {
        let message = status.message.as_deref().unwrap_or_default();
        message.contains("\"holder\" has ended")
    })
    .await?;
    delete_task(client, "holder").await?;
    wait_for_no_volumes(client).await
}

async fn wait_for_no_volumes(client: &Client) -> TestResult<()> {
    wait::until("the volumes to be deleted", TIMEOUT, async || {
        let left = volumes(client).list(&ListParams::default()).await?.items;
        error::ensure(left.is_empty(), || format!("{left:?}"))
    })
    .await
}

/// Kills the agent while it works through a batch. The agent's own tests stop at every step.
async fn kills_neither_lose_nor_leak(cluster: &mut TestCluster, client: &Client) -> TestResult<()> {
    let names = ["v1", "v2", "v3", "v4"];
    let root = cluster.data_dir("a1").join("persistent");
    let directories = || -> TestResult<BTreeSet<String>> {
        let entries = std::fs::read_dir(&root)?;
        entries
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    };
    for name in names {
        create_volume(client, name).await?;
    }
    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    for name in names {
        wait_for_volume(client, name, |status| status.phase == VolumePhase::Ready).await?;
    }
    let all = volumes(client).list(&ListParams::default()).await?;
    assert_eq!(
        directories()?,
        all.iter().filter_map(ResourceExt::uid).collect()
    );
    for name in names {
        volumes(client)
            .delete(name, &DeleteParams::default())
            .await?;
    }
    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    wait_for_no_volumes(client).await?;
    assert_eq!(directories()?, BTreeSet::new());
    Ok(())
}
