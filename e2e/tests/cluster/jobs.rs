//! Jobs, CronJobs and autoscalers with real processes, on one cluster.

use std::time::Duration;

use kube::Client;
use serde_json::{Value, json};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, connect, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

const PODS: &str = "/api/v1/namespaces/default/pods";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";

#[test]
fn gangs_schedules_and_autoscalers_run_real_processes() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(config).await?;
        let client = cluster.client("s1").await?;
        futures::try_join!(gang(&client), schedule(&client), autoscale(&client))?;
        cluster.finish();
        Ok(())
    });
}

/// Three Pods do not fit, so none starts. Two do.
async fn gang(client: &Client) -> TestResult<()> {
    let script = r#"test "$JOB_COMPLETION_INDEX" -lt 2"#;
    let spec = json!({
        "completionMode": "Indexed", "completions": 3, "parallelism": 3, "backoffLimit": 0,
        "template": template("gang", script, "1500m", "Never"),
    });
    let metadata = json!({"name": "gang", "annotations": {"stoa.dev/gang": "true"}});
    send(
        client,
        "POST",
        JOBS,
        json!({"metadata": metadata, "spec": spec}),
    )
    .await?;
    let pods = format!("{PODS}?labelSelector=app%3Dgang");
    for index in 0..3 {
        let reason = format!("/items/{index}/status/conditions/0/reason");
        wait_for(client, &pods, &reason, json!("Unschedulable")).await?;
    }
    let (job, smaller) = (
        format!("{JOBS}/gang"),
        json!({"completions": 2, "parallelism": 2}),
    );
    send(client, "PATCH", &job, json!({"spec": smaller})).await?;
    wait_for(client, &job, "/status/conditions/1/type", json!("Complete")).await?;
    wait_for(client, &job, "/status/completedIndexes", json!("0,1")).await?;
    send(
        client,
        "PATCH",
        &job,
        json!({"spec": {"ttlSecondsAfterFinished": 0}}),
    )
    .await?;
    wait_for(client, &pods, "/items", json!([])).await
}

async fn schedule(client: &Client) -> TestResult<()> {
    let job = json!({"spec": {"template": template("once", "true", "10m", "Never")}});
    let metadata = json!({"name": "once", "annotations": {"stoa.dev/schedule-runs": "1"}});
    let spec = json!({"schedule": "@every 1s", "jobTemplate": job});
    send(
        client,
        "POST",
        CRON_JOBS,
        json!({"metadata": metadata, "spec": spec}),
    )
    .await?;
    let jobs = format!("{JOBS}?labelSelector=app%3Donce");
    wait_for(client, &jobs, "/items/0/status/succeeded", json!(1)).await?;
    wait_for(client, &jobs, "/items/1", Value::Null).await
}

/// Any process uses more memory than the target.
async fn autoscale(client: &Client) -> TestResult<()> {
    let spec = json!({
        "selector": {"matchLabels": {"app": "web"}},
        "template": template("web", "exec sleep 600", "10m", "Always"),
    });
    let metadata = json!({"name": "web"});
    send(
        client,
        "POST",
        DEPLOYMENTS,
        json!({"metadata": metadata, "spec": spec}),
    )
    .await?;
    let deployment = format!("{DEPLOYMENTS}/web");
    wait_for(client, &deployment, "/status/readyReplicas", json!(1)).await?;
    let memory = json!({"name": "memory", "target": {"type": "AverageValue", "averageValue": "1"}});
    let spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "maxReplicas": 2, "metrics": [{"type": "Resource", "resource": memory}],
    });
    send(
        client,
        "POST",
        AUTOSCALERS,
        json!({"metadata": metadata, "spec": spec}),
    )
    .await?;
    wait_for(client, &deployment, "/status/readyReplicas", json!(2)).await?;
    let autoscaler = format!("{AUTOSCALERS}/web");
    wait_for(client, &autoscaler, "/status/desiredReplicas", json!(2)).await
}

fn template(app: &str, script: &str, cpu: &str, restart_policy: &str) -> Value {
    let container = json!({"name": "c", "command": ["sh", "-c", script], "resources": {"requests": {"cpu": cpu}}});
    json!({
        "metadata": {"labels": {"app": app}},
        "spec": {"runtimeClassName": "process", "restartPolicy": restart_policy, "containers": [container]},
    })
}

async fn send(client: &Client, method: &str, path: &str, body: Value) -> TestResult<()> {
    let media = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let response = connect::send_body(client, method, path, media, body.to_string()).await?;
    error::ensure(response.status.is_success(), || response.text())
}

/// Waits until a field has a value. A missing field counts as null.
async fn wait_for(client: &Client, path: &str, pointer: &str, wanted: Value) -> TestResult<()> {
    wait::until(pointer, TIMEOUT, async || {
        let response =
            connect::send_body(client, "GET", path, "application/json", String::new()).await?;
        let object: Value = serde_json::from_str(&response.text())?;
        let found = object.pointer(pointer).unwrap_or(&Value::Null);
        error::ensure(*found == wanted, || object.to_string())
    })
    .await
}
