//! Tests the cgroup limits of a custom executor, and executors that cannot start.

use std::fs;
use std::path::{Path, PathBuf};

use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::cluster::{READY_TIMEOUT, TestCluster};
use stoa_harness::mesos::executor::base64;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestError, TestResult, host, wait};
use stoa_mesos_types::wire::MesosWireFormat;
use stoa_runtime::edge::files::run::RunDir;

use crate::executor::large_offer;
use crate::lifecycle::start_small_cluster;

/// Prints the memory limit of the shell's own cgroup, under cgroup v1 or v2.
const PRINT_LIMIT: &str = "cat \
    /sys/fs/cgroup/memory$(sed -n 's/.*:memory://p' /proc/self/cgroup)/memory.limit_in_bytes \
    /sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/memory.max > limit 2> /dev/null";

pub(crate) fn trials() -> [Trial; 2] {
    let root = namespaces::unavailable_reason().map_or(Prerequisite::none(), Prerequisite::Missing);
    [
        root.trial("executor_limits::follow_the_tasks", |_| {
            with_framework(check_limits)
        }),
        Prerequisite::none().trial("executor_limits::failed_starts_name_their_cause", |_| {
            with_framework(async |_, framework| check_failed_starts(framework).await);
        }),
    ]
}

fn with_framework(test: impl AsyncFnOnce(&mut TestCluster, &mut TestScheduler) -> TestResult<()>) {
    host::run_test(async || {
        let (mut cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("limits", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        test(&mut cluster, &mut framework).await?;
        framework.call("TEARDOWN", Value::Null).await?;
        cluster.finish();
        Ok(())
    });
}

/// Launches a task of 512 MB in an executor of 64 MB.
async fn launch(
    framework: &mut TestScheduler,
    id: &str,
    executor: &str,
    command: &Value,
) -> TestResult<()> {
    let offer = large_offer(framework).await?;
    let mut task = scheduler::base_task(id, &offer);
    task["resources"] = scheduler::resources(0.1, 512.0);
    task["data"] = base64(b"stay").into();
    task["executor"] = json!({
        "executor_id": {"value": executor}, "command": command,
        "resources": scheduler::resources(0.1, 64.0),
    });
    framework.launch(&offer, &[task]).await
}

async fn check_limits(cluster: &mut TestCluster, framework: &mut TestScheduler) -> TestResult<()> {
    let program = host::e2e_binary()?.display().to_string();
    let command = json!({"value": format!("{PRINT_LIMIT}; exec '{program}' mesos-executor")});
    launch(framework, "one", "own", &command).await?;
    let status = framework.wait_for_state("one", "TASK_RUNNING").await?;
    let container = status["container_status"]["container_id"]["value"].as_str();
    let (uid, attempt) = container.unwrap().rsplit_once('-').unwrap();
    let (agent, run) = (cluster.data_dir("a1"), format!("{uid}.{attempt}"));
    let limit = memory_limit_file(&agent.join("tasks").join(&run))?.unwrap();
    let at_start = agent.join("sandboxes").join(run).join("limit");
    assert_eq!(mebibytes(&at_start)?, 576);
    launch(framework, "two", "own", &command).await?;
    framework.wait_for_state("two", "TASK_RUNNING").await?;
    assert_eq!(mebibytes(&limit)?, 1_088);

    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    let kill = json!({"task_id": {"value": "one"}});
    framework.call("KILL", kill).await?;
    framework.wait_for_state("one", "TASK_KILLED").await?;
    let is_lowered = async || match mebibytes(&limit)? {
        576 => Ok(()),
        other => Err(TestError::new(format!("it is {other} MiB"))),
    };
    wait::until("a lower limit", READY_TIMEOUT, is_lowered).await
}

fn memory_limit_file(run: &Path) -> TestResult<Option<PathBuf>> {
    let spec = RunDir::new(run.to_owned()).spec()?.unwrap_or_default();
    let cgroups = spec.cgroups.iter();
    let files = ["memory.max", "memory.limit_in_bytes"];
    let mut files = cgroups.flat_map(|cgroup| files.map(|file| cgroup.join(file)));
    Ok(files.find(|file| file.exists()))
}

/// Reads the first number in a file.
fn mebibytes(file: &Path) -> TestResult<u64> {
    let text = fs::read_to_string(file)?;
    let bytes = text.lines().find_map(|line| line.parse::<u64>().ok());
    Ok(bytes.ok_or_else(|| TestError::new(text.clone()))? >> 20)
}

async fn check_failed_starts(framework: &mut TestScheduler) -> TestResult<()> {
    let fetch = json!({"value": "true", "uris": [{"value": "/no/such/file"}]});
    let exec = json!({"value": "/no/such/program", "shell": false});
    let exit = json!({"value": "exit 7"});
    for (id, command, reason, cause) in [
        ("fetch", fetch, "CONTAINER_LAUNCH_FAILED", "/no/such/file"),
        ("exec", exec, "CONTAINER_LAUNCH_FAILED", "/no/such/program"),
        ("exit", exit, "EXECUTOR_TERMINATED", "code 7"),
    ] {
        launch(framework, id, id, &command).await?;
        let failed = framework.wait_for_state(id, "TASK_FAILED").await?;
        assert_eq!(failed["reason"], format!("REASON_{reason}"), "{failed}");
        assert_eq!(failed["source"], "SOURCE_AGENT", "{failed}");
        let message = failed["message"].as_str().unwrap();
        assert!(message.contains(cause), "{message}");
    }
    Ok(())
}
