//! A gang is one unit for a Job's failure count and for a ResourceQuota.

use std::time::Duration;

use stoa_harness::{ClusterConfig, TestCluster, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

/// The quota has capacity for one gang and a half.
const SETUP: &str = "
{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {requests.cpu: 6}}}
---
{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 1000}
---
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: groups}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: groups}, spec: {pool: groups}}
";

const GROUP: &str = "
{apiVersion: stoa.dev/v1, kind: TaskGroup, metadata: {name: group}, spec: {framework: groups, tasks: [
  {name: a, spec: {command: ['true'], resources: {cpus: '2'}}},
  {name: b, spec: {command: ['true'], resources: {cpus: '2'}}}]}}
";

fn pod_spec(script: &str, more: &str) -> String {
    let container =
        format!("{{name: c, command: [sh, -c, '{script}'], resources: {{requests: {{cpu: 1}}}}}}");
    format!(
        "{{runtimeClassName: process, restartPolicy: Never, containers: [{container}], {more}}}"
    )
}

/// Four Pods of one CPU, which may fail once.
fn gang(name: &str) -> String {
    let pod = pod_spec("exec sleep 600", "");
    format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: {name}, annotations: {{stoa.dev/gang: 'true'}}}},
          spec: {{completionMode: Indexed, completions: 4, parallelism: 4, backoffLimit: 1, template: {{spec: {pod}}}}}}}"
    )
}

#[test]
fn a_gang_is_preempted_and_admitted_as_a_whole() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(config).await?;
        let apply = async |text: &str| {
            let output = cluster.stoa_with_stdin(&["apply", "-f", "-"], text).await?;
            output.ok()
        };
        let prints = async |line: &str, wanted: &str| {
            let args: Vec<_> = line.split(' ').collect();
            wait::until(wanted, TIMEOUT, async || {
                let text = cluster.stoa(&args).await?.ok()?;
                error::ensure(text.contains(wanted), || text.clone())
            })
            .await
        };
        let counts =
            |job| format!("get job/{job} -o jsonpath=<{{.status.ready}},{{.status.failed}}>");
        apply(SETUP).await?;
        apply(&gang("first")).await?;
        prints(&counts("first"), "<4,>").await?;

        let pod = pod_spec("true", "priorityClassName: high");
        apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: urgent}}, spec: {pod}}}"
        ))
        .await?;
        prints("get pod/urgent", "Completed").await?;
        prints(&counts("first"), "<4,1>").await?;

        apply(&gang("second")).await?;
        apply(GROUP).await?;
        let cause = "the gang's 4 Pods are created together or not at all: exceeded quota: q";
        prints(
            "why job/second",
            &format!("ReplicaFailure=True: FailedCreate, {cause}"),
        )
        .await?;
        prints("get events", &format!("Error creating: {cause}")).await?;
        prints("why taskgroup/group", "exceeded quota: q").await?;
        prints("get events", "the server rejected the group's tasks").await?;
        let tasks = cluster.stoa(&["get", "tasks", "-o", "name"]).await?.ok()?;
        assert!(
            !tasks.contains("second") && !tasks.contains("group"),
            "{tasks}"
        );

        let delete = ["delete", "taskgroup/group", "job/first"];
        cluster.stoa(&delete).await?.ok()?;
        prints(&counts("second"), "<4,>").await?;
        let why = cluster.stoa(&["why", "job/second"]).await?.ok()?;
        assert!(!why.contains("ReplicaFailure"), "{why}");
        cluster.finish();
        Ok(())
    });
}
