//! The examples of the scheduler libraries, on real clusters.
//!
//! `STOA_TASKS` sets the number of tasks for `locality`, and `STOA_SCHEDULER` another command for it.

mod python;
mod store;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::process::{self, ProcessSpec, TestProcess};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, command, error, host, objects, wait};

const TIMEOUT: Duration = Duration::from_secs(600);
const PACKAGE: &str = "controllers/framework/python";

pub(crate) fn trials() -> [Trial; 8] {
    let own = Prerequisite::none();
    let pypi = Prerequisite::pypi();
    [
        own.trial("schedulers::locality_in_rust_survives_kills", |_| {
            host::run_test(async || locality(example("locality", &[])?).await);
        }),
        pypi.trial("schedulers::locality_in_python_survives_kills", |bin| {
            let script = host::repository_root().join("controllers/framework/examples/locality.py");
            host::run_test(async || locality(vec![bin.join("python").into(), script.into()]).await);
        }),
        pypi.trial("schedulers::the_python_package_passes_its_tests", |bin| {
            let dir = host::repository_root().join(PACKAGE);
            let args = ["-m", "unittest", "discover", "tests"];
            host::run_test(async || {
                let stoa = host::stoa_binary()?;
                command::run(&bin.join("python"), &args, &[("STOA", stoa)], &dir, "")
                    .await?
                    .ok()
                    .map(drop)
            });
        }),
        pypi.trial("schedulers::the_gang_trainer_resumes", |bin| {
            host::run_test(async || python::trainer_resumes(&bin.join("python")).await);
        }),
        pypi.trial(
            "schedulers::a_python_scheduler_is_alive_only_in_rounds",
            |bin| {
                host::run_test(async || python::is_alive_only_in_rounds(&bin.join("python")).await);
            },
        ),
        pypi.trial("schedulers::the_python_executor_runs_functions", |bin| {
            host::run_test(async || python::executor_runs_functions(&bin.join("python")).await);
        }),
        own.trial("schedulers::the_work_queue_retries_elsewhere", |_| {
            host::run_test(work_queue)
        }),
        own.trial("schedulers::the_store_keeps_its_data", |_| {
            host::run_test(store::keeps_its_data)
        }),
    ]
}

async fn locality(mut program: Vec<OsString>) -> TestResult<()> {
    if let Ok(other) = std::env::var("STOA_SCHEDULER") {
        program = other.split(' ').map(Into::into).collect();
    }
    let count = std::env::var("STOA_TASKS").map_or(Ok(60), |it| it.parse())?;
    let mut cluster =
        TestCluster::start(ClusterConfig::new(3, 4).resources("cpus=2;mem=4Gi")).await?;
    let leader = cluster.leader().await?;
    wait::until("the kubeconfig to list all servers", TIMEOUT, async || {
        let file = kube::config::Kubeconfig::read_from(cluster.kubeconfig(&leader))?;
        let servers = stoa_client::kubeconfig::servers(&file, None);
        error::ensure(servers.len() == 3, || format!("{servers:?}"))
    })
    .await?;
    let runs = cluster.root().join("runs");
    let task = |n: usize, data: &str| {
        let script = format!("echo {n} {data} $STOA_AGENT >> {}", runs.display());
        let mut task = json!(objects::task(&format!("t{n}"), "mine", &script, "0.25"));
        task["metadata"]["labels"] = json!({"data": data});
        task
    };
    let [mut pool, framework] = framework();
    pool["spec"]["quota"] = json!({"limits": {"cpus": 3}});
    let tasks = (0..count).map(|n| task(n, &format!("a{}", n % 4 + 1)));
    apply(
        &cluster,
        &Vec::from_iter([pool, framework].into_iter().chain(tasks)),
    )
    .await?;

    let mut active = start(&cluster, &leader, &program, "active.log")?;
    wait_for_runs(&runs, count / 10, &active).await?;
    let mut standby = start(&cluster, &leader, &program, "standby.log")?;
    cluster.kill(&leader).await?;
    wait_for_runs(&runs, count / 2, &active).await?;
    active.ensure_alive()?;
    active.kill().await?;
    cluster.kill("a2").await?;
    let holder = "get lease/scheduler-mine -o jsonpath={.spec.holderIdentity}";
    let killed = wait_for(&cluster, holder, |_| true).await?;
    wait_for(&cluster, holder, |it| it != killed).await?;
    cluster.restart("a2")?;
    wait_for_runs(&runs, count, &standby).await?;

    let mut large = task(count, "a1");
    large["spec"]["resources"]["cpus"] = "100".into();
    apply(&cluster, &[large]).await?;
    wait_for(&cluster, &format!("why task/t{count}"), |it| {
        it.contains("its scheduler says: waits for the agent")
    })
    .await?;
    assert_eq!(standby.stop().await?, Some(143));
    assert_eq!(wait_for(&cluster, holder, |_| true).await?, "");

    let text = fs::read_to_string(&runs)?;
    let lines = Vec::from_iter(text.lines().map(|it| Vec::from_iter(it.split(' '))));
    let distinct = BTreeSet::from_iter(lines.iter().map(|it| it[0])).len();
    let local = lines.iter().filter(|it| it[1] == it[2]).count();
    eprintln!(
        "{} runs of {distinct} tasks, {local} beside their data",
        lines.len()
    );
    assert_eq!((lines.len(), distinct), (count, count));
    assert!(local * 10 >= count * 9);
    cluster.finish();
    Ok(())
}

async fn work_queue() -> TestResult<()> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 2).resources("cpus=4;mem=4Gi")).await?;
    apply(&cluster, &framework()).await?;
    let file = cluster.root().join("jobs");
    let program = example("work_queue", &["mine", &file.to_string_lossy()])?;
    let server = cluster.leader().await?;
    let run = async |jobs: &str, summary: &str| {
        fs::write(&file, jobs)?;
        let queue = start(&cluster, &server, &program, "queue.log")?;
        wait::until(summary, TIMEOUT, async || {
            let log = process::tail(queue.log(), 10);
            error::ensure(log.contains(summary), || log.clone())
        })
        .await?;
        let columns = "get tasks -o jsonpath={.items[*].spec.agent}/{.items[*].status.state}";
        wait_for(&cluster, columns, |_| true).await
    };
    let ended = run(
        "a1 true\na2 true\na1 test $STOA_AGENT != a1\na1 false\n",
        "3 of 4 succeeded",
    )
    .await?;
    assert!(
        ended.starts_with("a1 a2 a2 ") && ended.ends_with("/Finished Finished Finished Failed"),
        "{ended}"
    );
    assert_eq!(run("", "0 of 0 succeeded").await?, "/");
    cluster.finish();
    Ok(())
}

fn framework() -> [Value; 2] {
    [
        json!(objects::pool("mine", 1.0)),
        json!(objects::external_framework("mine", "mine")),
    ]
}

fn example(name: &str, args: &[&str]) -> TestResult<Vec<OsString>> {
    let program = host::stoa_binary()?.with_file_name(format!("examples/{name}"));
    Ok([program.into()]
        .into_iter()
        .chain(args.iter().map(Into::into))
        .collect())
}

fn start(
    cluster: &TestCluster,
    server: &str,
    program: &[OsString],
    log: &str,
) -> TestResult<TestProcess> {
    let mut args = vec![format!("KUBECONFIG={}", cluster.kubeconfig(server).display()).into()];
    args.push(
        format!(
            "PYTHONPATH={}",
            host::repository_root().join(PACKAGE).display()
        )
        .into(),
    );
    args.extend_from_slice(program);
    TestProcess::start(ProcessSpec {
        program: "env".into(),
        args,
        log: cluster.root().join(log),
    })
}

async fn apply(cluster: &TestCluster, objects: &[Value]) -> TestResult<()> {
    for chunk in objects.chunks(100) {
        let text = json!({"apiVersion": "v1", "kind": "List", "items": chunk}).to_string();
        let apply = async || {
            cluster
                .stoa_with_stdin(&["apply", "-f", "-"], &text)
                .await?
                .ok()
        };
        wait::until("a leader", Duration::from_secs(60), apply).await?;
    }
    Ok(())
}

/// Repeats a command of `stoa` until its output is right, and returns that.
async fn wait_for(
    cluster: &TestCluster,
    line: &str,
    is_right: impl Fn(&str) -> bool,
) -> TestResult<String> {
    wait::until(line, Duration::from_secs(90), async || {
        let output = cluster.stoa(&Vec::from_iter(line.split(' '))).await?.ok()?;
        error::ensure(is_right(output.trim()), || output.clone())?;
        Ok(output.trim().to_owned())
    })
    .await
}

async fn wait_for_runs(runs: &Path, count: usize, scheduler: &TestProcess) -> TestResult<()> {
    wait::until(&format!("{count} tasks to run"), TIMEOUT, async || {
        let found = fs::read_to_string(runs).unwrap_or_default().lines().count();
        error::ensure(found >= count, || {
            format!("{found}\n{}", process::tail(scheduler.log(), 20))
        })
    })
    .await
}
