//! Cancels, resumes, throttles and extends arrays, as a user does.

mod copies;
mod indexes;
mod inputs;
mod kept_runs;
mod names;
mod pipeline;
mod sent_files;

use std::time::Duration;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

const SETUP: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: lab}, spec: {runTime: {max: 2h}}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: lab}, spec: {pool: lab}}
---
{apiVersion: stoa.dev/v1, kind: TaskGroup, metadata: {name: late-group},
  spec: {framework: lab, after: {success: [task/parent]}, tasks: [{name: a, spec: {command: ['true']}}]}}
";

#[test]
fn arrays_keep_their_runs_through_cancellations_and_changes() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await?;
        cluster
            .stoa_with_stdin(&["apply", "-f", "-"], SETUP)
            .await?
            .ok()?;
        futures::try_join!(
            Box::pin(cancel_and_rerun(&cluster)),
            Box::pin(cancel_before_the_parent(&cluster)),
            Box::pin(throttle_and_extend(&cluster)),
            Box::pin(repeat_the_index_of_a_deleted_pilot(&cluster)),
            Box::pin(limit_an_interactive_command(&cluster)),
            Box::pin(follow_to_the_end(&cluster)),
            Box::pin(names::name_indexes(&cluster)),
        )?;
        cluster.finish();
        Ok(())
    });
}

async fn stoa(cluster: &TestCluster, line: &str) -> TestResult<String> {
    cluster.stoa(&Vec::from_iter(line.split(' '))).await?.ok()
}

async fn expect_output(cluster: &TestCluster, line: &str, wanted: &str) -> TestResult<()> {
    wait::until(line, TIMEOUT, async || {
        let text = stoa(cluster, line).await?;
        error::ensure(text.trim() == wanted, || {
            format!("{text} instead of {wanted}")
        })
    })
    .await
}

async fn expect_states(cluster: &TestCluster, name: &str, wanted: &str) -> TestResult<()> {
    expect_output(
        cluster,
        &format!("runs {name} -o jsonpath={{.items[*].state}}"),
        wanted,
    )
    .await
}

async fn expect_success(cluster: &TestCluster, work: &str) -> TestResult<()> {
    stoa(
        cluster,
        &format!("wait {work} --for=condition=Complete --timeout=90s"),
    )
    .await
    .map(drop)
}

/// Submits an array whose indexes run until [`release`], and exit with 0 on SIGTERM.
async fn submit(cluster: &TestCluster, name: &str, indexes: &str) -> TestResult<()> {
    let file = cluster.root().join(name);
    let script = format!(
        "exec 2>&-; trap 'exit 0' TERM; echo began $JOB_COMPLETION_INDEX; until [ -e {} ]; do sleep 0.2; done",
        file.display()
    );
    let args = [
        "run",
        name,
        "-d",
        "--framework=lab",
        "--time=10min",
        "--array",
        indexes,
        "--",
        "sh",
        "-c",
        &script,
    ];
    cluster.stoa(&args).await?.ok().map(drop)
}

fn release(cluster: &TestCluster, name: &str) -> TestResult<()> {
    Ok(std::fs::write(cluster.root().join(name), "")?)
}

async fn cancel_and_rerun(cluster: &TestCluster) -> TestResult<()> {
    submit(cluster, "scan", "1-4%1").await?;
    stoa(cluster, "run cleanup -d --after-end scan -- true").await?;
    expect_output(cluster, "logs scan", "began 1").await?;
    let unknown = stoa(cluster, "cancel scan_0,4-5").await.unwrap_err();
    assert!(unknown.to_string().contains("no index 0,5"), "{unknown}");
    assert_eq!(
        stoa(cluster, "cancel scan_2 scan_1").await?,
        "job/scan_2 cancelled\njob/scan_1 cancelled\n"
    );
    expect_output(cluster, "logs scan_3", "began 3").await?;

    stoa(cluster, "cancel scan").await?;
    expect_success(cluster, "task/cleanup").await?;
    expect_output(cluster, "get tasks -l job-name=scan -o name", "").await?;
    expect_states(cluster, "scan", "Killed Killed Killed").await?;
    assert!(stoa(cluster, "runs scan").await?.contains("scan_2,4"));
    for line in ["logs scan", "logs -f scan", "logs job/scan --all-pods"] {
        assert_eq!(
            stoa(cluster, line).await?.matches("] began").count(),
            2,
            "{line}"
        );
    }

    release(cluster, "scan")?;
    stoa(cluster, "rerun scan").await?;
    expect_success(cluster, "job/scan").await?;
    expect_states(
        cluster,
        "scan",
        "Killed Finished Finished Killed Finished Finished",
    )
    .await?;
    stoa(cluster, "delete job/scan").await?;
    let rows = "get runhistories -l batch.kubernetes.io/job-name=scan -o name";
    expect_output(cluster, rows, "").await
}

async fn cancel_before_the_parent(cluster: &TestCluster) -> TestResult<()> {
    stoa(
        cluster,
        "run late-array -d --array 1-2 --after task/parent -- true",
    )
    .await?;
    stoa(cluster, "run late-task -d --after task/parent -- true").await?;
    let names = "job/late-array task/late-task taskgroup/late-group";
    assert_eq!(
        stoa(cluster, &format!("cancel {names}"))
            .await?
            .matches(" cancelled")
            .count(),
        3
    );

    // They wait for the parent again.
    stoa(cluster, &format!("rerun {names}")).await?;
    expect_states(cluster, names, "Pending Killed Pending Killed Pending").await?;
    stoa(cluster, "run parent -d -- true").await?;
    expect_success(cluster, names).await
}

async fn throttle_and_extend(cluster: &TestCluster) -> TestResult<()> {
    submit(cluster, "wide", "1-3%2").await?;
    expect_states(cluster, "wide", "Running Running Pending").await?;
    stoa(cluster, r#"patch job/wide -p {"spec":{"parallelism":1}}"#).await?;

    let extend = |seconds: u32| {
        format!(
            r#"patch job/wide -p {{"spec":{{"template":{{"spec":{{"activeDeadlineSeconds":{seconds}}}}}}}}}"#
        )
    };
    let refusal = stoa(cluster, &extend(9_000)).await.unwrap_err();
    assert!(
        refusal.to_string().contains("allows at most 2h"),
        "{refusal}"
    );
    stoa(cluster, &extend(3_600)).await?;
    let limits = "get tasks -l job-name=wide -o jsonpath={.items[*].status.process.maxRunTime}";
    expect_output(cluster, limits, "1h 1h").await?;

    release(cluster, "wide")?;
    expect_success(cluster, "job/wide").await?;
    expect_states(cluster, "wide", "Finished Finished Finished").await
}

async fn follow_to_the_end(cluster: &TestCluster) -> TestResult<()> {
    stoa(
        cluster,
        "run serial -d --array 1-3%1 -- printenv JOB_COMPLETION_INDEX",
    )
    .await?;
    let (all, last) = futures::try_join!(
        stoa(cluster, "logs -f serial"),
        stoa(cluster, "logs -f serial_3"),
    )?;
    let mut printed = Vec::from_iter(all.lines().filter_map(|line| line.rsplit("] ").next()));
    printed.sort_unstable();
    assert_eq!(printed, ["1", "2", "3"], "{all}");
    assert_eq!(last, "3\n");
    Ok(())
}

async fn repeat_the_index_of_a_deleted_pilot(cluster: &TestCluster) -> TestResult<()> {
    submit(cluster, "saves", "1").await?;
    expect_output(cluster, "logs saves", "began 1").await?;
    stoa(cluster, "delete tasks -l job-name=saves").await?;
    expect_states(cluster, "saves", "Killed Running").await?;
    let logs = stoa(cluster, "logs saves").await?;
    assert_eq!(logs.matches("began 1").count(), 2, "{logs}");
    stoa(cluster, "cancel saves").await.map(drop)
}

async fn limit_an_interactive_command(cluster: &TestCluster) -> TestResult<()> {
    stoa(
        cluster,
        "create tenant blue --user ann --security-level privileged",
    )
    .await?;
    // `script` provides the terminal.
    let run = format!(
        "'{}' run shell -n blue -it --mem 2Gi --time 10s -- sleep 600",
        host::stoa_binary()?.display()
    );
    let args = ["-qec", &run, "/dev/null"];
    let stopped = cluster.run_tool("script".as_ref(), &args, "").await?;
    assert_ne!(stopped.code, Some(0));
    let stopped = stopped.stdout;
    expect_output(
        cluster,
        "get task/shell -n blue -o jsonpath={.spec.limits.mem}",
        "2Gi",
    )
    .await?;
    assert!(stopped.contains("DeadlineExceeded"), "{stopped}");
    let refusal = stoa(cluster, "rerun shell -n blue").await.unwrap_err();
    assert!(refusal.to_string().contains("interactive"), "{refusal}");
    Ok(())
}
