//! Pods on a real cluster: their defaults and validation beside kube-apiserver's, and their pairing
//! with Tasks while leaders are killed. `compat/kubectl/pods.session` has the everyday commands.

use std::collections::BTreeSet;
use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, compare, connect, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

const PODS: &str = "/api/v1/namespaces/default/pods";

const TASKS: &str = "/apis/stoa.dev/v1/namespaces/default/tasks";

/// The Pods that each round creates.
const BATCH: usize = 8;

#[test]
fn pods_are_defaulted_and_validated_as_by_kube_apiserver() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let responses = compare::create_all(&cluster.client("s1").await?).await?;
        let differences = compare::differences(&responses, &compare::recorded()?);
        error::ensure(differences.is_empty(), || differences.join("\n"))?;
        cluster.finish();
        Ok(())
    });
}

/// Each round creates Pods and deletes those of the round before. The leader dies in the middle.
#[test]
fn pods_and_tasks_stay_paired_while_leaders_are_killed() {
    host::run_test(async || {
        let mut cluster =
            TestCluster::start(ClusterConfig::new(3, 1).resources("cpus=4;mem=4Gi")).await?;
        let starts = cluster.root().join("starts");
        let script = format!("echo $NAME $$$$ >> {}; exec sleep 600", starts.display());
        for round in 0..3 {
            let leader = cluster.leader().await?;
            let follower = cluster
                .server_names()
                .into_iter()
                .find(|name| *name != leader)
                .unwrap();
            let client = cluster.client(&follower).await?;
            let writes = |range: std::ops::Range<usize>| {
                futures::future::try_join_all(
                    range.map(|n| replace_pod(&client, round * BATCH + n, &script)),
                )
            };
            writes(0..BATCH / 2).await?;
            futures::future::try_join(writes(BATCH / 2..BATCH), cluster.kill(&leader)).await?;
            wait_for_running_pods(&client, BATCH).await?;
            cluster.restart(&leader)?;
            cluster.wait_servers_ready().await?;
        }
        let client = cluster.client("s1").await?;
        request(&client, "DELETE", PODS, &Value::Null).await?;
        wait_for_running_pods(&client, 0).await?;
        let (starts, mut names) = (std::fs::read_to_string(starts)?, BTreeSet::new());
        for (name, pid) in starts.lines().filter_map(|line| line.split_once(' ')) {
            assert!(names.insert(name), "{name} ran twice");
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            assert_ne!(command, b"sleep\x00600\x00", "{name} is still running");
        }
        assert_eq!(names.len(), 3 * BATCH);
        cluster.finish();
        Ok(())
    });
}

async fn replace_pod(client: &Client, n: usize, script: &str) -> TestResult<()> {
    let name = format!("p{n}");
    let probe = json!({"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 30});
    let container = json!({"name": "c", "command": ["sh", "-c", script], "env": [{"name": "NAME", "value": name}], "readinessProbe": probe});
    let pod = json!({"metadata": {"name": name}, "spec": {"runtimeClassName": "process", "containers": [container]}});
    request(client, "POST", PODS, &pod).await?;
    match n.checked_sub(BATCH) {
        Some(old) => request(client, "DELETE", &format!("{PODS}/p{old}"), &Value::Null).await,
        None => Ok(()),
    }
}

/// Repeats a write until it has taken effect. 404 and 409 mean that an earlier try did.
async fn request(client: &Client, method: &str, path: &str, body: &Value) -> TestResult<()> {
    let body = if body.is_null() {
        String::new()
    } else {
        body.to_string()
    };
    wait::until(path, TIMEOUT, async || {
        let response =
            connect::send_body(client, method, path, "application/json", body.clone()).await?;
        error::ensure(
            matches!(response.status.as_u16(), 200 | 201 | 404 | 409),
            || response.text(),
        )
    })
    .await
}

/// Waits until there are exactly this many Pods, all ready. Panics if at any revision that it reads
/// the Pods and the Tasks differ.
async fn wait_for_running_pods(client: &Client, count: usize) -> TestResult<()> {
    let column = |list: &Value, pointer: &str| -> Vec<Value> {
        let items = list["items"].as_array().into_iter().flatten();
        items
            .map(|item| item.pointer(pointer).cloned().unwrap_or_default())
            .collect()
    };
    wait::until("the Pods to settle", TIMEOUT, async || {
        let pods = connect::get_json(client, PODS).await?;
        let revision = pods["metadata"]["resourceVersion"].as_str().unwrap();
        let exact = format!("{TASKS}?resourceVersion={revision}&resourceVersionMatch=Exact");
        let tasks = connect::get_json(client, &exact).await?;
        assert_eq!(
            column(&pods, "/metadata/uid"),
            column(&tasks, "/spec/pod/uid")
        );
        assert_eq!(
            column(&pods, "/spec/nodeName"),
            column(&tasks, "/spec/agent")
        );
        let ready = column(&pods, "/status/containerStatuses/0/ready");
        error::ensure(ready == vec![json!(true); count], || pods.to_string())
    })
    .await
}
