//! Launches the cases, each with a dependant.

use std::collections::BTreeMap;
use std::process::Stdio;

use serde_json::{Value, json};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestCluster, TestResult, connect, host};
use stoa_mesos_types::wire::MesosWireFormat;
use tokio::process::{Child, Command};

use super::TASKS;
use super::case::{InterruptionCase, LaunchMethod};
use super::stop::StopMethod;

const SETUP: &str = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: work}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: default}, spec: {pool: work}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: external}, spec: {pool: work, scheduler: External}}
";

const GROUPS: &str = "/apis/stoa.dev/v1/namespaces/default/taskgroups";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

const TIME_LIMIT_S: u64 = 3;
const SECOND_NS: u64 = 1_000_000_000;

/// The clients that wait for results.
pub(super) struct WaitingClients {
    pub(super) framework: TestScheduler,
    /// Each `stoa run`, by the name of its case.
    pub(super) commands: BTreeMap<String, Child>,
}

pub(super) async fn all(
    cluster: &TestCluster,
    cases: &[InterruptionCase],
) -> TestResult<WaitingClients> {
    let framework = launch_by_mesos(cluster, cases).await?;
    cluster
        .stoa_with_stdin(&["apply", "-f", "-"], SETUP)
        .await?
        .ok()?;
    let client = cluster.client("s1").await?;
    let create = async |path, object: Value| {
        connect::write_json(&client, "POST", path, &object)
            .await
            .map(drop)
    };
    let mut commands = BTreeMap::new();
    let mut offered = Vec::new();
    for case in cases {
        match case.launch {
            LaunchMethod::Run => {
                _ = commands.insert(case.name.clone(), run_command(cluster, case, &[])?.spawn()?)
            }
            LaunchMethod::Task => {
                create(TASKS, task(&case.name, "default", task_spec(case))).await?
            }
            LaunchMethod::Offer => {
                create(TASKS, task(&case.name, "external", task_spec(case))).await?;
                offered.push(case.name.as_str());
            }
            LaunchMethod::Group => {
                let mut group = task(
                    &case.name,
                    "default",
                    json!({"tasks": [{"name": "only", "spec": task_spec(case)}]}),
                );
                group["kind"] = json!("TaskGroup");
                create(GROUPS, group).await?;
            }
            LaunchMethod::Array | LaunchMethod::Job => {
                create(JOBS, job(cluster, case).await?).await?
            }
            LaunchMethod::Mesos | LaunchMethod::MesosGroup => {}
        }
        let dependant = json!({"command": ["true"], "after": {"success": [case.work()]}});
        create(TASKS, task(&dependant_name(case), "default", dependant)).await?;
    }
    if !offered.is_empty() {
        cluster
            .stoa(&[
                "offer",
                "accept",
                "--timeout=2min",
                "--task",
                &offered.join(","),
            ])
            .await?
            .ok()?;
    }
    Ok(WaitingClients {
        framework,
        commands,
    })
}

/// The name does not contain that of the case, by which its runs are found.
pub(super) fn dependant_name(case: &InterruptionCase) -> String {
    case.name.replacen('x', "after-", 1)
}

fn task(name: &str, framework: &str, mut spec: Value) -> Value {
    spec["framework"] = json!(framework);
    json!({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name}, "spec": spec})
}

/// Returns a command that fails once the program handles signals.
fn probe_command(case: &InterruptionCase) -> String {
    format!("test ! -s {}", case.pid_file.display())
}

fn probe(case: &InterruptionCase) -> Value {
    json!({"exec": {"command": ["sh", "-c", probe_command(case)]}, "periodSeconds": 1, "timeoutSeconds": 60, "failureThreshold": 1})
}

fn task_spec(case: &InterruptionCase) -> Value {
    let mut spec = json!({
        "command": ["sh", "-c", case.script()],
        "resources": {"cpus": "0.1", "mem": "32Mi"},
        "killPolicy": {"gracePeriod": "2s"},
        "expectOomKills": case.stop == StopMethod::ExpectedOomKill,
    });
    if case.stop == StopMethod::TimeLimit {
        spec["maxRunTime"] = json!(format!("{TIME_LIMIT_S}s"));
    } else if case.stop == StopMethod::Probe {
        spec["livenessProbe"] = probe(case);
    } else if case.stop == StopMethod::DiskLimit {
        spec["limits"] = json!({"disk": "1Mi"});
    }
    spec
}

fn run_command(
    cluster: &TestCluster,
    case: &InterruptionCase,
    flags: &[&str],
) -> TestResult<Command> {
    let mut command = Command::new(host::stoa_binary()?);
    command.arg("--kubeconfig").arg(cluster.kubeconfig("s1"));
    command.args(["run", &case.name, "--mem=32Mi"]).args(flags);
    if case.stop == StopMethod::TimeLimit {
        command.arg(format!("--time={TIME_LIMIT_S}s"));
    } else if case.stop == StopMethod::ExpectedOomKill {
        command.arg("--expect-oom-kills");
    }
    command.args(["--", "sh", "-c", &case.script()]);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    Ok(command)
}

/// Returns what `stoa run --array` submits, with the settings that have no flag.
async fn job(cluster: &TestCluster, case: &InterruptionCase) -> TestResult<Value> {
    let printed = run_command(cluster, case, &["--array=0", "--dry-run", "-o", "json"])?
        .output()
        .await?;
    let mut job: Value = serde_json::from_slice(&printed.stdout)?;
    let template = &mut job["spec"]["template"];
    template["spec"]["terminationGracePeriodSeconds"] = json!(2);
    let container = &mut template["spec"]["containers"][0];
    if case.stop == StopMethod::Probe {
        container["livenessProbe"] = probe(case);
    } else if case.stop == StopMethod::DiskLimit {
        container["resources"]["limits"]["ephemeral-storage"] = json!("1Mi");
    }
    if case.launch == LaunchMethod::Job {
        container["env"] = json!([]);
        let expects_kills = (case.stop == StopMethod::ExpectedOomKill).to_string();
        let metadata = json!({"annotations": {"stoa.dev/expect-oom-kills": expects_kills}});
        let template = json!({"metadata": metadata, "spec": template["spec"]});
        job["spec"] =
            json!({"template": template, "backoffLimit": 0, "podReplacementPolicy": "Failed"});
    }
    Ok(job)
}

async fn launch_by_mesos(
    cluster: &TestCluster,
    cases: &[InterruptionCase],
) -> TestResult<TestScheduler> {
    let mut info = scheduler::framework_info("mesos", 600.0);
    info["id"] = json!({"value": "mesos"});
    let mut framework =
        TestScheduler::start(&cluster.mesos_address("s1")?, MesosWireFormat::Json, info).await?;
    let offer = framework.next_offer().await?;
    let mut operations = Vec::new();
    for case in cases.iter().filter(|case| case.is_mesos()) {
        let mut task = scheduler::command_task(&case.name, &offer, &case.script());
        task["kill_policy"] = json!({"grace_period": {"nanoseconds": 2 * SECOND_NS}});
        if case.stop == StopMethod::TimeLimit {
            task["max_completion_time"] = json!({"nanoseconds": TIME_LIMIT_S * SECOND_NS});
        } else if case.stop == StopMethod::Probe {
            task["health_check"] = json!({
                "type": "COMMAND", "command": {"value": probe_command(case)}, "consecutive_failures": 1,
                "delay_seconds": 0, "interval_seconds": 1, "grace_period_seconds": 0,
            });
        }
        let executor = json!({
            "type": "DEFAULT", "executor_id": {"value": format!("executor-{}", operations.len())},
            "framework_id": {"value": "mesos"}, "resources": scheduler::resources(0.1, 32.0),
        });
        operations.push(if case.launch == LaunchMethod::Mesos {
            json!({"type": "LAUNCH", "launch": {"task_infos": [task]}})
        } else {
            json!({"type": "LAUNCH_GROUP", "launch_group": {"executor": executor, "task_group": {"tasks": [task]}}})
        });
    }
    framework.call("SUPPRESS", Value::Null).await?;
    framework.accept(&offer, &operations).await?;
    Ok(framework)
}
