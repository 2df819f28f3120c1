//! Batch work on a group's hosts: the status command, daemons and PodGroups.

use super::*;

const POOL: &str = "{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: default},
    spec: {ignoreDisruptions: true, preemption: LowerPriority}}";

fn pod_spec(cpu: &str, more: &str) -> String {
    format!(
        "{{runtimeClassName: process, terminationGracePeriodSeconds: 1,
          containers: [{{name: c, command: [sleep, '600'], resources: {{requests: {{cpu: {cpu}}}}}}}], {more}}}"
    )
}

async fn start(spec: &str) -> TestResult<(TestCluster, TestProcess)> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
    apply(&cluster, POOL).await?;
    apply(&cluster, &group("g", spec)).await?;
    let [start, stop, status] = ["start", "stop", "status"].map(|verb| local_host(&cluster, verb));
    let status = format!(
        "if [ -e '{}/down' ]; then echo gone; echo throttled >&2; exit 1; fi; {}",
        cluster.root().display(),
        status?
    );
    let flags = [
        "--start",
        &start?,
        "--stop",
        &stop?,
        "--status",
        &status,
        "--status-interval=1s",
    ];
    let provisioner = provision(&cluster, "g", &flags)?;
    Ok((cluster, provisioner))
}

async fn finish(cluster: TestCluster) -> TestResult<()> {
    stoa(&cluster, "delete jobs,daemonsets --all").await?;
    stoa(
        &cluster,
        "delete pods --all --ignore-not-found --wait=false",
    )
    .await?;
    stoa(&cluster, "delete agentgroup/g").await?;
    cluster.finish();
    Ok(())
}

/// Waits until one Pod runs, on an agent other than `old`, and returns its agent.
async fn runs_elsewhere(cluster: &TestCluster, old: &str) -> TestResult<String> {
    let line =
        "get pods --field-selector=status.phase=Running -o jsonpath={.items[*].spec.nodeName}";
    wait::until("a Pod on a new agent", TIMEOUT, async || {
        let agent = stoa(cluster, line).await?.trim().to_owned();
        error::ensure(!agent.is_empty() && !agent.contains(old), || agent.clone()).map(|()| agent)
    })
    .await
}

#[test]
fn a_job_outlasts_a_notice_and_a_vanished_host_and_an_error_ends_none() {
    host::run_test(async || {
        let (cluster, _provisioner) = start("max: 2").await?;
        let spec = pod_spec("1", "restartPolicy: Never");
        let job = format!(
            "{{apiVersion: batch/v1, kind: Job, metadata: {{name: j}}, spec: {{backoffLimit: 0, template: {{spec: {spec}}}}}}}"
        );
        apply(&cluster, &job).await?;
        let first = runs_elsewhere(&cluster, " ").await?;
        std::fs::write(cluster.root().join("down"), "")?;
        prints(&cluster, "why agentgroup/g", "code 1: throttled").await?;
        std::fs::remove_file(cluster.root().join("down"))?;

        let hosts = cluster.root().join("hosts");
        let notice = hosts.join(&first).join("notice");
        std::fs::write(&notice, "2999-01-01T00:00:00Z")?;
        prints(&cluster, &format!("why agent/{first}"), "ends at 2999").await?;
        prints(
            &cluster,
            "get agentgroup/g -o jsonpath=<{.status.agents}>",
            "<2>",
        )
        .await?;
        assert_eq!(runs_elsewhere(&cluster, " ").await?, first);
        std::fs::write(&notice, "2000-01-01T00:00:00Z")?;
        let second = runs_elsewhere(&cluster, &first).await?;

        let kill = format!(
            "kill -9 {}",
            wait_for_file(&hosts.join(&second).join("pid")).await?
        );
        cluster
            .run_tool(Path::new("sh"), &["-c", &kill], "")
            .await?
            .ok()?;
        runs_elsewhere(&cluster, &second).await?;
        finish(cluster).await
    });
}

#[test]
fn a_pod_group_starts_together_beside_a_daemon_and_loses_its_surplus_first() {
    host::run_test(async || {
        let (cluster, _provisioner) = start("max: 1").await?;
        apply(
            &cluster,
            &std::fs::read_to_string(example("pod-group.yaml"))?,
        )
        .await?;
        let template = format!(
            "{{metadata: {{labels: {{a: b}}}}, spec: {}}}",
            pod_spec("250m", "")
        );
        let daemons = format!(
            "{{apiVersion: apps/v1, kind: DaemonSet, metadata: {{name: d}}, spec: {{selector: {{matchLabels: {{a: b}}}}, template: {template}}}}}"
        );
        apply(&cluster, &daemons).await?;
        let create = async |name: &str, labels: &str, more: &str| {
            let spec = pod_spec("250m", more);
            let pod = format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, labels: {{{labels}}}}}, spec: {spec}}}"
            );
            apply(&cluster, &pod).await
        };
        let require = async |count: u32| {
            let group = format!(
                "{{apiVersion: scheduling.x-k8s.io/v1alpha1, kind: PodGroup, metadata: {{name: mpi}}, spec: {{minMember: {count}}}}}"
            );
            apply(&cluster, &group).await
        };
        let label = "scheduling.x-k8s.io/pod-group: mpi";
        for name in ["w1", "w2", "w3"] {
            create(name, label, "").await?;
        }
        create(
            "x",
            &format!("{label}, training.kubeflow.org/job-role: launcher"),
            "",
        )
        .await?;
        prints(&cluster, "why pod/w1", "its PodGroup mpi does not exist").await?;
        require(5).await?;
        prints(&cluster, "why pod/w1", "has 4 of the 5 Pods").await?;
        require(2).await?;
        let running = "get pods -l !a --field-selector=status.phase=Running -o jsonpath=<{.items[*].metadata.name}>";
        prints(&cluster, running, "<w1 w2 x>").await?;
        prints(&cluster, "get pods -l a", "Running").await?;

        let class = "{apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: high}, value: 9}";
        apply(&cluster, class).await?;
        create("urgent", "", "priorityClassName: high").await?;
        prints(&cluster, running, "<urgent w1 x>").await?;
        finish(cluster).await
    });
}
