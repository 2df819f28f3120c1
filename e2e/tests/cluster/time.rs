//! Time limits, dependencies and reservations with a start, on real agents and across a change of leader.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use stoa_harness::problems::ProblemState::{Gone, Listed};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, problems, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

const SETUP: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: short}, spec: {runTime: {default: 1s, max: 1h}}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: short}, spec: {pool: short}}
";

fn task(name: &str, more: &str) -> String {
    format!(
        "{{apiVersion: stoa.dev/v1, kind: Task, metadata: {{name: {name}}},
          spec: {{framework: short, command: [sleep, '600'], {more}}}}}"
    )
}

fn job(name: &str, annotations: &str, command: &str) -> String {
    let pod = format!(
        "{{runtimeClassName: process, restartPolicy: Never, containers: [{{name: c, command: {command}}}]}}"
    );
    format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}, annotations: {{{annotations}}}}},
          spec: {{backoffLimit: 0, template: {{metadata: {{annotations: {{stoa.dev/pool: short}}}}, spec: {pod}}}}}}}"
    )
}

async fn apply(cluster: &TestCluster, text: &str) -> TestResult<String> {
    let output = cluster.stoa_with_stdin(&["apply", "-f", "-"], text);
    output.await?.ok()
}

async fn expect_rejected(cluster: &TestCluster, text: &str, reason: &str) {
    let error = apply(cluster, text).await.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

async fn expect_printed(cluster: &TestCluster, line: &str, wanted: &str) -> TestResult<()> {
    let args: Vec<_> = line.split(' ').collect();
    wait::until(wanted, TIMEOUT, async || {
        let text = cluster.stoa(&args).await?.ok()?;
        error::ensure(text.contains(wanted), || text.clone())
    })
    .await
}

/// Raises the limit of a running Task, and the deadline of a running Job beyond its pool's maximum.
async fn extend_limits(cluster: &TestCluster) -> TestResult<()> {
    let work = |task_limit: &str, job_seconds: u32| {
        let deadline = format!("activeDeadlineSeconds: {job_seconds}, backoffLimit");
        let job = job("own", "", "[sleep, '600']").replace("backoffLimit", &deadline);
        format!(
            "{}\n---\n{job}",
            task("a", &format!("maxRunTime: {task_limit}"))
        )
    };
    let limits = "get tasks -o jsonpath={.items[*].status.process.maxRunTime}";
    apply(cluster, &work("10m", 900)).await?;
    expect_printed(cluster, limits, "10m 15m").await?;
    let longer = work("20m", 7_200);
    let warnings = cluster
        .stoa_with_stdin(&["apply", "-f", "-"], &longer)
        .await?
        .stderr;
    for wanted in ["is extended beyond 10m", "stops each Pod after 1h"] {
        assert!(warnings.contains(wanted), "{warnings}");
    }
    expect_printed(cluster, limits, "20m 1h").await?;
    expect_printed(cluster, "get events", "its pool allows at most 1h").await
}

#[test]
fn dependants_follow_parents_that_a_pools_limit_has_ended() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(3, 1)).await?;
        apply(&cluster, SETUP).await?;
        let too_long = task("long", "maxRunTime: 2h");
        expect_rejected(&cluster, &too_long, "pool short allows at most 1h").await;
        let misspelt = job("early", "stoa.dev/after-sucess: slow", "['true']");
        let dry_run = ["apply", "--dry-run=server", "-f", "-"];
        let warning = cluster.stoa_with_stdin(&dry_run, &misspelt).await?.stderr;
        assert!(warning.contains("after-sucess has no effect"), "{warning}");
        extend_limits(&cluster).await?;
        let dependants = [
            job("cleanup", "stoa.dev/after-failure: slow", "['true']"),
            job("report", "stoa.dev/after-success: slow", "['true']"),
            task("last", "after: {end: [job/cleanup]}"),
        ];
        apply(&cluster, &dependants.join("\n---\n")).await?;
        let state = |name| format!("get {name} -o jsonpath={{.status.conditions[*].reason}}");
        expect_printed(&cluster, &state("task/last"), "ParentIncomplete").await?;
        let client = cluster.client("s1").await?;
        problems::expect(&client, "ParentMissing: job/cleanup", Listed).await?;
        let cycle = job("slow", "stoa.dev/after-end: task/last", "['true']");
        let path = "job/slow after task/last after job/cleanup after job/slow";
        expect_rejected(&cluster, &cycle, path).await;

        apply(&cluster, &job("slow", "", "[sleep, '600']")).await?;
        problems::expect(&client, "ParentMissing", Gone).await?;
        let leader = cluster.leader().await?;
        cluster.kill(&leader).await?;
        let reason = "get task/last -o jsonpath={.status.reason}";
        expect_printed(&cluster, reason, "DeadlineExceeded").await?;
        expect_printed(&cluster, &state("job/report"), "NeverMet").await?;
        expect_printed(&cluster, "get job/report", "Waiting").await?;
        let pods = cluster.stoa(&["get", "pods", "-o", "name"]).await?.ok()?;
        assert!(!pods.contains("report"), "{pods}");
        cluster.finish();
        Ok(())
    });
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the cluster follows the wall clock"
)]
fn a_reservation_takes_its_agent_from_a_service_at_its_start() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=2;mem=1Gi");
        let cluster = TestCluster::start(config).await?;
        apply(&cluster, SETUP).await?;
        let reservation = |start_s: i64| {
            let now = Timestamp::now().as_second();
            let start = Timestamp::from_second(now + start_s).unwrap();
            format!(
                "{{apiVersion: stoa.dev/v1, kind: Reservation, metadata: {{name: r}},
                  spec: {{pool: default, resources: {{cpus: '2'}}, startsAt: '{start}'}}}}"
            )
        };
        let dry_run = ["apply", "--dry-run=server", "-f", "-"];
        let yesterday = reservation(-86_400);
        let warnings = cluster.stoa_with_stdin(&dry_run, &yesterday).await?.stderr;
        assert!(warnings.contains("is in the past"), "{warnings}");
        apply(&cluster, &reservation(20)).await?;
        let confirmed = "--for=condition=Confirmed";
        let waited = cluster.stoa(&["wait", "reservation/r", confirmed]).await?;
        waited.ok()?;
        expect_rejected(&cluster, &reservation(30), "create another").await;
        let service = task("web", "restartPolicy: Always, resources: {cpus: '1'}");
        apply(&cluster, &service).await?;
        expect_printed(&cluster, "get reservation/r", "Bound").await?;
        expect_printed(&cluster, "get task/web", "Pending").await?;
        cluster.finish();
        Ok(())
    });
}
