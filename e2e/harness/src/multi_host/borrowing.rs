//! One cluster borrows agents from another, as an ordinary tenant, while both have faults.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::Options;
use super::cluster::{ClusterSettings, MultiHostCluster, TENANT};
use crate::fault_test::TestReport;
use crate::nemesis::TestNetwork;
use crate::problems::ProblemState::{Gone, Listed};
use crate::{TestResult, connect, error, wait};

const TASKS: usize = 200;
const CUT: Duration = Duration::from_secs(120);
const TIMEOUT: Duration = Duration::from_secs(600);

const HOME: ClusterSettings = ClusterSettings {
    agent_timeout: Some("15s"),
    resources: "cpus=1;mem=1Gi",
    ..ClusterSettings::DEFAULT
};
const LENDER: ClusterSettings = ClusterSettings {
    resources: "cpus=4;mem=4Gi",
    ..HOME
};

/// The lender's own pool lends half of the cluster.
const OWNER: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: owner}, spec: {quota: {guarantees: {cpus: 4}, lend: true}}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: owner}, spec: {pool: owner}}";

const GROUP: &str = "
{apiVersion: stoa.dev/v1, kind: AgentGroup, metadata: {name: far},
 spec: {borrowed: true, max: 4, idleAfter: 10s, template: {resources: {cpus: 2, mem: 512Mi}}}}";

pub(super) async fn run(options: &Options) -> TestResult<TestReport> {
    let [mut home, mut lender] =
        Box::pin(MultiHostCluster::start_two(options, [HOME, LENDER])).await?;
    let listener = TcpListener::bind((TestNetwork::BRIDGE_IP, 0)).await?;
    Box::pin(set_up(&mut home, &lender, listener.local_addr()?.port())).await?;
    let (sender, mut runs) = mpsc::unbounded_channel();
    let _recorder = AbortOnDropHandle::new(tokio::spawn(record_runs(listener, sender)));
    let (ready, reason) = (
        "get agentgroup/far -o jsonpath=<{.status.ready}>",
        "get agentgroup/far -o jsonpath={.status.reason}",
    );
    prints(&home, ready, "<4>").await?;
    wait_for_finished(&home, 20).await?;

    for name in ["own-1", "own-2"] {
        let spec = json!({"framework": "owner", "command": ["sleep", "3600"], "resources": {"cpus": 2, "mem": "32Mi"}});
        apply(&lender, &task(name, &spec).to_string()).await?;
        prints(&lender, &format!("get task/{name}"), "Running").await?;
    }
    prints(&home, reason, "LenderFull").await?;

    home.cut_off(&lender)?;
    let cut = Instant::now();
    prints(&home, reason, "LenderUnreachable").await?;
    let before = wait_for_finished(&home, 0).await?;
    tokio::time::sleep(CUT.saturating_sub(cut.elapsed())).await;
    let during = wait_for_finished(&home, 0).await? - before;
    error::ensure(during > 0, || {
        "no task has finished at home while the link was cut".to_owned()
    })?;
    home.expect_problem("LenderUnreachable: agentgroup/far", Listed)
        .await?;
    home.heal()?;
    prints(&home, ready, "<2>").await?;
    home.expect_problem("LenderUnreachable", Gone).await?;

    for cluster in [&mut home, &mut lender] {
        let leader = cluster.leader().await?;
        cluster.kill(&leader).await?;
    }
    let at_kill = wait_for_finished(&home, 0).await?;
    wait_for_finished(&home, TASKS).await?;
    prints(
        &home,
        "get agentgroup/far -o jsonpath=<{.status.agents}>",
        "<0>",
    )
    .await?;
    prints(
        &lender,
        "get pods,tasks -n partner -o jsonpath=<{.items}>",
        "<[]>",
    )
    .await?;
    let runs: Vec<_> = std::iter::from_fn(|| runs.try_recv().ok()).collect();
    check_runs(&runs)?;
    let (attempts, borrowed) = (
        runs.len(),
        runs.iter().filter(|run| run.contains(" far-")).count(),
    );
    home.finish();
    lender.finish();
    let summary = format!(
        "{TASKS} tasks finished in {attempts} attempts, {borrowed} of them on borrowed agents, and none ran twice; \
         {during} finished during the cut, and {at_kill} before the leaders were killed; the lender is empty"
    );
    Ok(TestReport {
        summary,
        measurements: Vec::new(),
    })
}

async fn set_up(
    home: &mut MultiHostCluster,
    lender: &MultiHostCluster,
    port: u16,
) -> TestResult<()> {
    apply(lender, OWNER).await?;
    lender
        .stoa(&[
            "create",
            "tenant",
            "partner",
            "--user",
            "system:serviceaccount:partner:default",
        ])
        .await?;
    let kubeconfig = home.shared_path("lender.kubeconfig");
    let token = wait::until("a token", TIMEOUT, async || {
        lender
            .stoa(&["auth", "token", "default", "-n", "partner"])
            .await
    })
    .await?;
    std::fs::write(
        &kubeconfig,
        connect::kubeconfig_with_token(&lender.kubeconfig("s1"), &token, "partner")?,
    )?;
    apply(home, GROUP).await?;
    let mut args = vec![
        "provision".to_owned(),
        "far".to_owned(),
        format!("--lender={}", kubeconfig.display()),
    ];
    args.extend(home.connection_flags()?);
    home.launch("p4", args)?;
    let script = format!(
        "echo $STOA_TASK $STOA_ATTEMPT $STOA_AGENT >/dev/tcp/{}/{port} && sleep 10",
        TestNetwork::BRIDGE_IP
    );
    let spec = json!({
        "framework": TENANT, "command": ["bash", "-c", script], "resources": {"cpus": 0.5, "mem": "32Mi"},
        "restartPolicy": "OnFailure", "tolerations": [{"key": "stoa.dev/borrowed", "operator": "Exists"}],
    });
    let tasks: Vec<_> = (0..TASKS)
        .map(|number| task(&format!("t{number}"), &spec).to_string())
        .collect();
    apply(home, &tasks.join("\n---\n")).await
}

fn task(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name}, "spec": spec})
}

async fn apply(cluster: &MultiHostCluster, manifests: &str) -> TestResult<()> {
    let file = cluster.shared_path("manifests.yaml");
    std::fs::write(&file, manifests)?;
    cluster
        .stoa(&["apply", "-f", &file.display().to_string()])
        .await
        .map(drop)
}

async fn prints(cluster: &MultiHostCluster, line: &str, wanted: &str) -> TestResult<()> {
    let args: Vec<_> = line.split(' ').collect();
    wait::until(
        &format!("`{line}` to print {wanted}"),
        TIMEOUT,
        async || {
            let text = cluster.stoa(&args).await?;
            error::ensure(text.contains(wanted), || text.clone())
        },
    )
    .await
}

/// Waits until at least `count` tasks have finished, and returns how many have.
async fn wait_for_finished(home: &MultiHostCluster, count: usize) -> TestResult<usize> {
    wait::until(&format!("{count} finished tasks"), TIMEOUT, async || {
        let states = home
            .stoa(&["get", "tasks", "-o", "jsonpath={.items[*].status.state}"])
            .await?;
        let finished = states.matches("Finished").count();
        error::ensure(finished >= count, || states.clone()).map(|()| finished)
    })
    .await
}

/// Receives the line that each run sends: its task, attempt and agent. The cut does not affect them.
async fn record_runs(listener: TcpListener, runs: mpsc::UnboundedSender<String>) -> TestResult<()> {
    loop {
        let mut line = String::new();
        listener.accept().await?.0.read_to_string(&mut line).await?;
        let _is_over = runs.send(line);
    }
}

/// Checks that each task has run, and no attempt twice.
fn check_runs(runs: &[String]) -> TestResult<()> {
    let distinct = |words| {
        BTreeSet::from_iter(
            runs.iter()
                .map(|run| Vec::from_iter(run.split(' ').take(words))),
        )
        .len()
    };
    error::ensure(distinct(1) == TASKS && distinct(2) == runs.len(), || {
        format!("a task has not run, or an attempt twice: {}", runs.concat())
    })
}
