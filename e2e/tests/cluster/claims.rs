//! A claim of the default class, from its first task to the deletion of its data.

mod lost_host;

use std::path::Path;
use std::time::Duration;

use kube::Client;
use rustix::mount::{MountFlags, mount_remount};
use serde_json::{Value, json};
use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::command::CommandOutput;
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{TestResult, connect, error, host, objects, problems, wait};
use stoa_manifests::lifecycle::TaskState::Finished;

const TIMEOUT: Duration = Duration::from_secs(60);
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/default/pods";
const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";

#[test]
fn a_task_follows_the_volume_of_its_claim() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 2).resources("cpus=4;mem=4Gi;disk=1Gi");
        let mut cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "db", 1.0).await?;

        let script = "test -z \"$(ls -A data)\" && echo 1 > data/rows";
        launch(&client, "writer", script, "0.1").await?;
        wait_for_reason(&client, "writer", "its claim rows does not exist").await?;
        create_claim(&client).await?;
        let writer = objects::wait_for_state(&client, "writer", Finished, TIMEOUT).await?;
        let agent = writer.spec.agent.unwrap_or_default();
        if !rustix::process::geteuid().is_root() {
            let claim = format!("{CLAIMS}/rows");
            wait_for(&client, &claim, |it| has_condition(it, "SpaceNotReserved")).await?;
        }

        set_cordon(&client, &agent, true).await?;
        let reason = format!("claim rows is on agent {agent}, which is cordoned");
        // The first task fits nowhere, so it waits even if the scheduler sees it before the cordon.
        for (name, cpus) in [("large", "100"), ("reader", "0.1")] {
            launch(&client, name, "test -s data/rows", cpus).await?;
            wait_for_reason(&client, name, &reason).await?;
        }
        set_cordon(&client, &agent, false).await?;
        objects::wait_for_state(&client, "reader", Finished, TIMEOUT).await?;

        expand(&client).await?;
        only_the_server_names_volumes(&client, &agent).await?;
        Box::pin(move_claim(&cluster, &client, &agent)).await?;
        a_pod_of_any_user_can_write(&client).await?;
        Box::pin(lost_host::check(&mut cluster, &client)).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
#[ignore = "system tier: needs root"]
fn a_pod_restarts_on_the_repaired_file_system_of_its_claim() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi;disk=1Gi");
        let cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        create_claim(&client).await?;
        let script = "echo started >>data/rows && sync data/rows data && exec sleep 600";
        let pod = json!({"metadata": {"name": "db"}, "spec": {
            "runtimeClassName": "process",
            "containers": [{
                "name": "db", "command": ["sh", "-c", script],
                "volumeMounts": [{"name": "v", "mountPath": "data"}],
            }],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "rows"}}],
        }});
        connect::write_json(&client, "POST", PODS, &pod).await?;
        let (pod, claim) = (format!("{PODS}/db"), format!("{CLAIMS}/rows"));
        wait_for(&client, &pod, |pod| has_condition(pod, "Ready")).await?;
        let mut volumes = std::fs::read_dir(cluster.data_dir("a1").join("persistent"))?;
        let dir = volumes.next().unwrap()?.path();
        let rows = dir.join("root/data/rows");
        wait_for_lines(&rows, 1).await?;

        let archive = stoa(&cluster, "claim export rows").await?.ok()?;
        assert!(archive.contains("started\n"));
        let refused = cluster
            .stoa_with_stdin(&["claim", "import", "rows", "--overwrite"], &archive)
            .await?;
        assert!(refused.expect_failure()?.contains("uses it"));

        // The open file delays the repair until the test has seen the reports.
        let open = std::fs::File::open(&rows)?;
        open.sync_all()?;
        mount_remount(dir.join("root"), MountFlags::empty(), "abort")
            .map_err(std::io::Error::from)?;
        wait_for(&client, &claim, |it| has_condition(it, "FileSystemFailed")).await?;
        wait_for(&client, &pod, |pod| !has_condition(pod, "Ready")).await?;
        let names_cause = |events: &Value| events.to_string().contains("which has failed");
        wait_for(&client, "/api/v1/namespaces/default/events", names_cause).await?;
        problems::expect(&client, "FileSystemFailed: pvc/rows", Listed).await?;
        drop(open);

        wait_for(&client, &pod, |pod| has_condition(pod, "Ready")).await?;
        wait_for_lines(&rows, 2).await?;
        wait_for(&client, &claim, |it| !has_condition(it, "FileSystemFailed")).await?;
        problems::expect(&client, "FileSystemFailed", Gone).await?;
        std::fs::write(rows.with_file_name("filler"), vec![1; 64 << 20]).expect_err("it is full");
        wait_for(&client, &claim, |it| has_condition(it, "FillingUp")).await?;
        let scrape = http::Request::get("/api/v1/nodes/a1/proxy/metrics").body(Vec::new())?;
        let metrics = client.request_text(scrape).await?;
        let series = r#"stats_used_bytes{namespace="default",persistentvolumeclaim="rows"}"#;
        assert!(metrics.contains(series), "{metrics}");
        cluster.stoa(&["delete", "pod/db"]).await?.ok()?;
        wait_for(&client, &claim, |it| !has_condition(it, "FillingUp")).await?;
        stoa(&cluster, "claim export rows full.tar").await?.ok()?;
        stoa(&cluster, "claim import rows full.tar --overwrite")
            .await?
            .ok()?;
        delete_claim(&cluster, &client, "a1").await?;
        cluster.finish();
        Ok(())
    });
}

fn has_condition(object: &Value, kind: &str) -> bool {
    let mut all = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    all.any(|one| one["type"] == kind && one["status"] == "True")
}

async fn wait_for_lines(file: &Path, count: usize) -> TestResult<()> {
    wait::until("the Pod's records", TIMEOUT, async || {
        let text = std::fs::read_to_string(file)?;
        error::ensure(text.lines().count() == count, || text.clone())
    })
    .await
}

async fn create_claim(client: &Client) -> TestResult<()> {
    wait_for(
        client,
        "/apis/storage.k8s.io/v1/storageclasses/local",
        |_| true,
    )
    .await?;
    let resources = json!({"requests": {"storage": "8Mi"}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": resources});
    let claim = json!({"metadata": {"name": "rows"}, "spec": spec});
    let created = connect::write_json(client, "POST", CLAIMS, &claim);
    created.await.map(drop)
}

/// Starts a task that has the claim `rows` at `data`.
async fn launch(client: &Client, name: &str, script: &str, cpus: &str) -> TestResult<()> {
    let mut task = objects::task(name, "db", script, cpus);
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "rows"}});
    task.spec.volumes = serde_json::from_value(json!([volume]))?;
    task.spec.volume_mounts = serde_json::from_value(json!([{"name": "v", "mountPath": "data"}]))?;
    objects::create(client, &task).await.map(drop)
}

async fn wait_for(client: &Client, path: &str, is_done: impl Fn(&Value) -> bool) -> TestResult<()> {
    wait::until(path, TIMEOUT, async || {
        let object = connect::get_json(client, path).await?;
        error::ensure(is_done(&object), || object.to_string())
    })
    .await
}

async fn wait_for_reason(client: &Client, task: &str, reason: &str) -> TestResult<()> {
    let has_reason = |task: &Value| {
        let summary = task["status"]["waiting"]["summary"].as_str();
        summary.is_some_and(|summary| summary.contains(reason))
    };
    wait_for(client, &format!("{TASKS}/{task}"), has_reason).await
}

async fn set_cordon(client: &Client, agent: &str, is_cordoned: bool) -> TestResult<()> {
    let path = format!("/apis/stoa.dev/v1/agents/{agent}");
    let patch = json!({"spec": {"unschedulable": is_cordoned}});
    connect::write_json(client, "PATCH", &path, &patch).await?;
    Ok(())
}

async fn expand(client: &Client) -> TestResult<()> {
    let path = format!("{CLAIMS}/rows");
    let request = |size| json!({"spec": {"resources": {"requests": {"storage": size}}}});
    connect::write_json(client, "PATCH", &path, &request("2Gi")).await?;
    let lacks_space = |claim: &Value| claim["status"].to_string().contains("of free disk");
    wait_for(client, &path, lacks_space).await?;
    connect::write_json(client, "PATCH", &path, &request("16Mi")).await?;
    let has_grown = |claim: &Value| {
        let status = &claim["status"];
        status["capacity"]["storage"] == "16Mi"
            && !status["conditions"].to_string().contains("Resizing")
    };
    wait_for(client, &path, has_grown).await?;
    let script = "test -s data/rows && head -c 12000000 /dev/zero > data/more";
    launch(client, "larger", script, "0.1").await?;
    let finished = objects::wait_for_state(client, "larger", Finished, TIMEOUT);
    finished.await.map(drop)
}

async fn only_the_server_names_volumes(client: &Client, agent: &str) -> TestResult<()> {
    let patch = json!({"status": {"process": {"claims": {"rows": {"hostPath": "/"}}}}});
    let request = http::Request::patch(format!("{TASKS}/reader/status"))
        .header("content-type", "application/merge-patch+json")
        .header("impersonate-user", format!("stoa:agent:{agent}"))
        .header("impersonate-group", "stoa:agents")
        .body(patch.to_string().into_bytes())?;
    let response = connect::send(client, request).await?.text();
    assert!(
        response.contains("status.process.claims: Forbidden"),
        "{response}"
    );
    Ok(())
}

async fn stoa(cluster: &TestCluster, line: &str) -> TestResult<CommandOutput> {
    cluster.stoa(&Vec::from_iter(line.split(' '))).await
}

/// Moves the files to a new claim on the other agent, and deletes both claims.
async fn move_claim(cluster: &TestCluster, client: &Client, from: &str) -> TestResult<()> {
    stoa(cluster, "claim export rows large.tar").await?.ok()?;
    launch(client, "cleaner", "rm data/more", "0.1").await?;
    objects::wait_for_state(client, "cleaner", Finished, TIMEOUT).await?;
    stoa(cluster, "claim export rows rows.tar").await?.ok()?;
    let archive = std::fs::read(cluster.root().join("rows.tar"))?;
    std::fs::write(
        cluster.root().join("cut.tar"),
        &archive[..archive.len() - 1],
    )?;
    std::fs::write(cluster.root().join("none.tar"), [0; 10_240])?;
    delete_claim(cluster, client, from).await?;

    create_claim(client).await?;
    let to = if from == "a1" { "a2" } else { "a1" };
    let import =
        async |words: &str| stoa(cluster, &format!("claim import rows --agent {to} {words}")).await;
    for (words, expected) in [
        ("large.tar", "do not fit"),
        ("none.tar", "imported claim"),
        ("rows.tar", "imported claim"),
        ("rows.tar", "pass --overwrite"),
        ("rows.tar --overwrite", "imported claim"),
        ("cut.tar --overwrite", "truncated"),
        ("none.tar --overwrite", "has no entries"),
    ] {
        let output = import(words).await?;
        assert!(output.stderr.contains(expected), "{output:?}");
        assert_eq!(output.code == Some(0), expected == "imported claim");
    }
    assert_eq!(
        stoa(cluster, "claim export rows").await?.ok()?.as_bytes(),
        archive
    );

    // No container could have set this attribute.
    let mut special = tar::Builder::new(Vec::new());
    special.append_pax_extensions([("SCHILY.xattr.trusted.a", &b"1"[..])])?;
    special.append_path_with_name(cluster.root().join("none.tar"), "file")?;
    std::fs::write(cluster.root().join("special.tar"), special.into_inner()?)?;
    let refused = import("special.tar --overwrite").await?.expect_failure()?;
    assert!(refused.contains("pass --allow-incomplete"), "{refused}");
    let allowed = import("special.tar --overwrite --allow-incomplete");
    allowed.await?.ok()?;

    std::fs::remove_dir_all(cluster.data_dir(to).join("persistent"))?;
    import("rows.tar").await?.ok()?;
    launch(client, "moved", "test -s data/rows", "0.1").await?;
    objects::wait_for_state(client, "moved", Finished, TIMEOUT).await?;
    delete_claim(cluster, client, to).await
}

async fn delete_claim(cluster: &TestCluster, client: &Client, agent: &str) -> TestResult<()> {
    let data = cluster.data_dir(agent).join("persistent");
    assert_eq!(std::fs::read_dir(&data)?.count(), 1);
    cluster.stoa(&["delete", "pvc/rows"]).await?.ok()?;
    for path in ["/api/v1/persistentvolumes", "/apis/stoa.dev/v1/volumes"] {
        wait_for(client, path, |list| list["items"] == json!([])).await?;
    }
    assert_eq!(std::fs::read_dir(&data)?.count(), 0);
    Ok(())
}

async fn a_pod_of_any_user_can_write(client: &Client) -> TestResult<()> {
    create_claim(client).await?;
    let container = |name: &str, user: u32, sub_path: &str| {
        let mut container = json!({
            "name": name, "command": ["sh", "-c", "touch data/$0", name],
            "volumeMounts": [{"name": "v", "mountPath": "data"}],
        });
        if rustix::process::geteuid().is_root() {
            container["securityContext"] = json!({"runAsUser": user});
            container["volumeMounts"][0]["subPath"] = sub_path.into();
        }
        container
    };
    let pod = json!({"metadata": {"name": "users"}, "spec": {
        "runtimeClassName": "process", "restartPolicy": "Never",
        "initContainers": [container("first", 2000, "")],
        "containers": [container("second", 3000, "logs/second")],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "rows"}}],
    }});
    connect::write_json(client, "POST", PODS, &pod).await?;
    let finished = objects::wait_for_state(client, "users", Finished, TIMEOUT);
    finished.await.map(drop)
}
