//! The list of problems is empty while a cluster works, and follows conditions and backups.

use std::time::Duration;

use kube::Client;
use serde_json::json;
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, connect, error, host, problems, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

const WORKLOAD: &str = "
{apiVersion: apps/v1, kind: KIND, metadata: {name: w}, spec: {selector: {matchLabels: {app: KIND}},
 template: {metadata: {labels: {app: KIND}}, spec: {runtimeClassName: process,
  containers: [{name: c, image: none, command: [sleep, '60VERSION']}]}}}}
---";

const STEP: &str = "
{apiVersion: batch/v1, kind: Job, metadata: {name: NAME, annotations: {AFTER}}, spec: {template: {spec: {
 runtimeClassName: process, restartPolicy: Never, containers: [{name: c, image: none, command: ['true']}]}}}}
---";

/// It keeps no Jobs, so only its own status shows a failure.
const BACKUP: &str = "
{apiVersion: batch/v1, kind: CronJob, metadata: {name: backup}, spec: {schedule: '@every 2s',
 concurrencyPolicy: Forbid, failedJobsHistoryLimit: 0, successfulJobsHistoryLimit: 0,
 jobTemplate: {spec: {backoffLimit: 0, template: {spec: {runtimeClassName: process, restartPolicy: Never,
  containers: [{name: c, image: none, command: ['PROGRAM']}]}}}}}}";

/// Its burst is less than half of the reads of a tenant's list.
const THROTTLE: &str = "
{apiVersion: stoa.dev/v1, kind: Throttle, metadata: {name: ann}, spec: {user: ann, requestsPerSecond: 10}}";

/// Nobody renews the Lease.
const DEAD_SCHEDULER: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: own}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: own}, spec: {pool: own, scheduler: External}}
---
{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: scheduler-own},
 spec: {holderIdentity: dead, leaseDurationSeconds: 1}}";

const DEFAULT_CERTIFICATE: &str = "
{apiVersion: stoa.dev/v1, kind: IngressParameters, metadata: {name: site},
 spec: {defaultCertificate: {namespace: kube-system, name: wildcard}}}";

#[test]
fn only_faults_are_listed() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let client = cluster.client("s1").await?;
        tokio::select! {
            done = Box::pin(roll_out_and_run_pipeline(&cluster)) => done?,
            found = Box::pin(first_problems(&client)) => panic!("a healthy cluster lists {found:?}"),
        }
        for (program, state) in [("false", Listed), ("true", Gone)] {
            apply(&cluster, &BACKUP.replace("PROGRAM", program)).await?;
            problems::expect(&client, "cronjob/backup", state).await?;
        }
        check_agent_conditions(&client).await?;
        Box::pin(check_dead_scheduler(&cluster, &client)).await?;
        Box::pin(check_default_certificate(&cluster, &client)).await?;
        Box::pin(check_throttled_tenant(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

#[test]
fn a_failing_copy_of_another_servers_snapshots_is_listed() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        let client = cluster.client("s1").await?;
        let target = cluster.root().join("copies");
        let copy = format!("--snapshot-copy-command=cp \"$1\" {}/", target.display());
        let url = format!("https://{}", cluster.api_address("s1"));
        cluster
            .add_server("s2", &url, &["--snapshot-interval=2s", &copy])
            .await?;
        problems::expect(&client, "SnapshotNotCopied: server s2", Listed).await?;
        std::fs::create_dir(target)?;
        problems::expect(&client, "Snapshot", Gone).await?;
        cluster.finish();
        Ok(())
    });
}

async fn first_problems(client: &Client) -> TestResult<Vec<String>> {
    wait::until("the end of the rollouts", TIMEOUT, async || {
        let mut all = problems::summaries(client).await?;
        // These depend on the host that runs the tests.
        all.retain(|it| !it.starts_with("DiskLow") && !it.starts_with("ClientOverload"));
        error::ensure(!all.is_empty(), || "nothing is listed".to_owned())?;
        Ok(all)
    })
    .await
}

async fn roll_out_and_run_pipeline(cluster: &TestCluster) -> TestResult<()> {
    let steps = [
        ("extract", ""),
        ("load", "stoa.dev/after-success: extract"),
        ("alarm", "stoa.dev/after-failure: load"),
    ];
    let steps = steps.map(|(name, after)| STEP.replace("NAME", name).replace("AFTER", after));
    apply(cluster, &steps.concat()).await?;
    let kinds = ["Deployment", "StatefulSet", "DaemonSet"];
    for version in ["0", "1"] {
        let all = kinds.map(|kind| WORKLOAD.replace("KIND", kind).replace("VERSION", version));
        apply(cluster, &all.concat()).await?;
        for kind in kinds {
            let name = format!("{}/w", kind.to_lowercase());
            cluster.stoa(&["rollout", "status", &name]).await?.ok()?;
        }
    }
    let wait = ["wait", "job/load", "--for=condition=Complete"];
    cluster.stoa(&wait).await?.ok().map(drop)
}

/// The agent's own tests cause these faults, but have no real server.
async fn check_agent_conditions(client: &Client) -> TestResult<()> {
    const AGENTS: &str = "/apis/stoa.dev/v1/agents";
    let agent = json!({"apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "x"}, "spec": {}});
    let created = connect::send_body(
        client,
        "POST",
        AGENTS,
        "application/json",
        agent.to_string(),
    )
    .await?;
    assert_eq!(created.status, 201, "{}", created.text());
    let types = [
        "AddressUnavailable",
        "DiskPressure",
        "MemoryPressure",
        "PIDPressure",
    ];
    for (status, state) in [("True", Listed), ("False", Gone)] {
        let conditions = types.map(|name| json!({"type": name, "status": status}));
        let body = json!({"status": {"conditions": conditions}}).to_string();
        let path = format!("{AGENTS}/x/status");
        connect::send_body(client, "PATCH", &path, "application/merge-patch+json", body).await?;
        for name in types {
            problems::expect(client, &format!("{name}: agent/x"), state).await?;
        }
    }
    Ok(())
}

async fn check_dead_scheduler(cluster: &TestCluster, client: &Client) -> TestResult<()> {
    apply(cluster, DEAD_SCHEDULER).await?;
    problems::expect(client, "SchedulerLost: framework/own", Listed).await?;
    let deletion = ["delete", "lease", "scheduler-own"];
    cluster.stoa(&deletion).await?.ok()?;
    problems::expect(client, "SchedulerLost", Gone).await
}

async fn check_default_certificate(cluster: &TestCluster, client: &Client) -> TestResult<()> {
    let summary = "CertificateUnavailable: ingressparameter/site";
    apply(cluster, DEFAULT_CERTIFICATE).await?;
    problems::expect(client, summary, Listed).await?;
    wait::until("the Secret's name", TIMEOUT, async || {
        let list = cluster.stoa(&["why", "-A"]).await?.stdout;
        error::ensure(list.contains("kube-system/wildcard"), || list.clone())
    })
    .await?;
    let deletion = ["delete", "ingressparameters", "site"];
    cluster.stoa(&deletion).await?.ok()?;
    problems::expect(client, summary, Gone).await
}

async fn check_throttled_tenant(cluster: &TestCluster) -> TestResult<()> {
    let tenant = ["create", "tenant", "shop", "--user", "ann"];
    cluster.stoa(&tenant).await?.ok()?;
    let why = ["why", "--namespace", "shop", "--as", "ann"];
    wait::until("the tenant's permissions", TIMEOUT, async || {
        cluster.stoa(&why).await?.ok().map(drop)
    })
    .await?;
    apply(cluster, THROTTLE).await?;
    let list = cluster.stoa(&why).await?.ok()?;
    error::ensure(!list.contains("rate limit"), || list.clone())
}

async fn apply(cluster: &TestCluster, manifests: &str) -> TestResult<()> {
    let output = cluster.stoa_with_stdin(&["apply", "-f", "-"], manifests);
    output.await?.ok().map(drop)
}
