//! The indexes of one pilot are runs of their own: each has its result, limits, processes, log and files.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

use super::{expect_output, stoa};

const AS_TENANT: [&str; 2] = ["--as=ann", "--namespace=lab"];

async fn start() -> TestResult<TestCluster> {
    TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi")).await
}

/// Runs an array in the foreground, and returns its exit code and what it has printed.
async fn run(cluster: &TestCluster, flags: &[&str], script: &str) -> TestResult<(i32, String)> {
    let args = [&["run"], flags, &["--", "sh", "-c", script]].concat();
    let output = cluster.stoa(&args).await?;
    Ok((output.code.unwrap(), output.stdout + &output.stderr))
}

#[test]
fn indexes_that_share_a_pilot_share_no_result_log_or_file() {
    host::run_test(async || {
        let cluster = start().await?;
        futures::try_join!(
            Box::pin(keep_many_results(&cluster)),
            Box::pin(leave_things_behind(&cluster)),
            Box::pin(exceed_the_time_limit(&cluster)),
            Box::pin(retry_once(&cluster)),
            Box::pin(fail_to_start(&cluster)),
            Box::pin(measure_each_run(&cluster)),
        )?;
        cluster.finish();
        Ok(())
    });
}

/// More indexes than one chunk of rows holds.
async fn keep_many_results(cluster: &TestCluster) -> TestResult<()> {
    let script = "echo $JOB_COMPLETION_INDEX; [ $JOB_COMPLETION_INDEX != 700 ]";
    let (code, printed) = run(cluster, &["many", "--array=1-1200%2"], script).await?;
    assert_eq!(code, 1, "{printed}");
    assert_eq!(printed.matches("\nmany_").count(), 1, "{printed}");
    assert!(printed.contains("many_700"), "{printed}");

    expect_output(cluster, "get tasks,pods -l job-name=many -o name", "").await?;
    let expected = String::from_iter((1..=1_200).map(|index| format!("[many_{index}] {index}\n")));
    assert_eq!(stoa(cluster, "logs many").await?, expected);
    assert_eq!(stoa(cluster, "logs many_7").await?, "7\n");
    let rows = stoa(cluster, "runs many --no-headers").await?;
    assert_eq!(rows.matches("Finished").count(), 1_199);
    let why = stoa(cluster, "why job/many").await?;
    assert!(why.contains("many_700 on a1: CommandFailed"), "{why}");
    Ok(())
}

/// A Task and an index each write far more than their buffer, and delete it again.
async fn measure_each_run(cluster: &TestCluster) -> TestResult<()> {
    let script = "f=$STOA_SANDBOX/f; dd if=/dev/zero of=$f bs=1M count=80; rm $f; exit 3";
    for flags in [&["copy"][..], &["copies", "--array=1"]] {
        run(cluster, &[flags, &["--cpus=0.5"]].concat(), script).await?;
        let line = format!("runs {} --failed --user=admin --host=a1 -o json", flags[0]);
        let runs: serde_json::Value = serde_json::from_str(&stoa(cluster, &line).await?)?;
        let run = &runs["items"][0];
        assert_eq!(run["request"]["cpus"], 0.5, "{runs}");
        assert!(run["cpuMilliseconds"].as_u64() > Some(0), "{runs}");
        let peak_bytes = run["peakMemoryBytes"].as_u64().unwrap();
        assert!((1 << 20..50 << 20).contains(&peak_bytes), "{runs}");
    }
    Ok(())
}

async fn leave_things_behind(cluster: &TestCluster) -> TestResult<()> {
    let script = "ls; echo $JOB_COMPLETION_INDEX >result; setsid sh -c 'sleep 0.3; echo late' & \
                  [ $JOB_COMPLETION_INDEX = 1 ] || { kill $!; sleep 1; }";
    let (code, printed) = run(cluster, &["litter", "--array=1-2%1"], script).await?;
    assert_eq!(code, 0, "{printed}");
    assert_eq!(stoa(cluster, "logs litter_2").await?, "");
    for index in 1..=2 {
        stoa(cluster, &format!("cp litter_{index}:result copy-{index}")).await?;
        let copy = fs::read_to_string(cluster.root().join(format!("copy-{index}")))?;
        assert_eq!(copy, format!("{index}\n"));
    }
    Ok(())
}

async fn exceed_the_time_limit(cluster: &TestCluster) -> TestResult<()> {
    let script = "trap 'exit 0' TERM; [ $JOB_COMPLETION_INDEX != 2 ] || { sleep 600 & wait; }";
    run(cluster, &["late", "--array=1-3%1", "--time=5s"], script).await?;
    let results = "runs late -o jsonpath={.items[*].state},{.items[1].reason}";
    let expected = "Finished Failed Finished,DeadlineExceeded";
    expect_output(cluster, results, expected).await
}

async fn retry_once(cluster: &TestCluster) -> TestResult<()> {
    let flags = ["again", "--array=1-2", "--restart=on-failure:1"];
    run(cluster, &flags, "[ $JOB_COMPLETION_INDEX = 1 ]").await?;
    let runs = "runs again -o jsonpath={.items[*].name},{.items[*].run}";
    expect_output(cluster, runs, "again_1 again_2 again_2,1 1 2").await
}

/// An index that never started has used no attempt, and has no row.
async fn fail_to_start(cluster: &TestCluster) -> TestResult<()> {
    let directory = cluster.root().join("later");
    let flag = format!("--workdir={}", directory.display());
    let (code, printed) = run(cluster, &["absent", "--array=1-3%1", &flag], "true").await?;
    assert_eq!(code, 1, "{printed}");
    assert!(printed.contains("working directory"), "{printed}");

    fs::create_dir(directory)?;
    stoa(cluster, "rerun absent").await?;
    super::expect_success(cluster, "job/absent").await?;
    expect_output(cluster, "runs absent -o jsonpath={.items[*].run}", "1 1 1").await
}

#[test]
#[ignore = "system tier: needs root"]
fn a_tenants_index_that_runs_out_of_memory_fails_alone() {
    host::run_test(async || {
        let cluster = start().await?;
        stoa(&cluster, "create tenant lab --user ann --uid 20417").await?;
        let script = "id -u; [ $JOB_COMPLETION_INDEX != 5 ] || tail /dev/zero; true";
        let flags = [&AS_TENANT[..], &["hungry", "--array=1-9%1", "--mem=32Mi"]].concat();
        let (code, printed) = run(&cluster, &flags, script).await?;
        assert_eq!(code, 1, "{printed}");
        assert!(printed.contains("MemoryLimit"), "{printed}");

        let failed = "get job/hungry -n lab -o jsonpath={.status.failedIndexes}";
        assert_eq!(stoa(&cluster, failed).await?.trim(), "5");
        assert_eq!(stoa(&cluster, "logs hungry_6 -n lab").await?, "20417\n");
        Box::pin(name_the_exceeded_limit(&cluster)).await?;
        cluster.finish();
        Ok(())
    });
}

/// The shared memory of a Task is gone by the time its end is recorded.
async fn name_the_exceeded_limit(cluster: &TestCluster) -> TestResult<()> {
    let script = "sleep 0.5; head -c 60M /dev/zero >/dev/shm/file";
    for flags in [&["file"][..], &["files", "--array=1"]] {
        let all = [&AS_TENANT[..], flags, &["--mem=32Mi"]].concat();
        run(cluster, &all, script).await?;
        let why = stoa(cluster, &format!("why {} -n lab", flags[0])).await?;
        assert!(why.contains("files in a tmpfs"), "{why}");
    }
    Ok(())
}
