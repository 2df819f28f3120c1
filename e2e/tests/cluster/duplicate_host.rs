//! Of two agents with copies of one data directory, only one gets work.

use std::ffi::OsString;
use std::fs;
use std::time::Duration;

use kube::Client;
use stoa_harness::problems::ProblemState::Listed;
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, connect, error, host, objects, problems, wait,
};
use stoa_manifests::lifecycle::TaskState::{Finished, Running};

const TIMEOUT: Duration = Duration::from_secs(60);

const AGENT: &str = "/apis/stoa.dev/v1/agents/a1";

#[test]
fn a_copy_of_an_agent_gets_no_work_until_an_operator_decides() {
    host::run_test(async || {
        let plan = ClusterConfig::new(1, 1)
            .resources("cpus=4;mem=4Gi")
            .server_flags(&["--agent-timeout", "3s"])
            .agent_flags(&["--heartbeat", "300ms"]);
        let mut cluster = TestCluster::start(plan).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "tenants", 1.0).await?;
        let mut copy = start_copy(&cluster)?;
        wait::until("the problem", TIMEOUT, async || {
            let text = cluster.stoa(&["why"]).await?.stdout;
            error::ensure(text.contains("a second host"), || text)
        })
        .await?;
        problems::expect(&client, "DuplicateHost: agent/a1", Listed).await?;
        let log = fs::read_to_string(copy.log())?;
        assert!(log.contains("so this one gets no work"), "{log}");
        run_task(&cluster, &client, "first", "a1").await?;

        // The original's silence and a restart of everything else do not promote the copy.
        cluster.kill("a1").await?;
        wait_for_phase(&client, "Unreachable").await?;
        cluster.kill("s1").await?;
        copy.kill().await?;
        copy.restart(None)?;
        cluster.restart("s1")?;
        wait::until("the second refusal", TIMEOUT, async || {
            let log = fs::read_to_string(copy.log())?;
            error::ensure(log.matches("gets no work").count() > 1, || log)
        })
        .await?;
        cluster.restart("a1")?;
        run_task(&cluster, &client, "second", "a1").await?;

        // The operator promotes the copy. The original is not off after all, and stops its tasks.
        let pid = start_endless_task(&cluster, &client).await?;
        cluster.kill("a1").await?;
        copy.kill().await?;
        wait_for_phase(&client, "Unreachable").await?;
        fs::remove_file(cluster.data_dir("copy").join("instance"))?;
        copy.restart(None)?;
        run_task(&cluster, &client, "third", "copy").await?;
        cluster.restart("a1")?;
        wait::until("the original's task to stop", TIMEOUT, async || {
            error::ensure(!fs::exists(format!("/proc/{pid}"))?, || pid.clone())
        })
        .await?;
        run_task(&cluster, &client, "fourth", "copy").await?;
        copy.kill().await?;
        cluster.finish();
        Ok(())
    });
}

/// Copies the files that identify the running agent `a1`, and starts an agent on them.
fn start_copy(cluster: &TestCluster) -> TestResult<TestProcess> {
    let (from, to) = (cluster.data_dir("a1"), cluster.data_dir("copy"));
    for dir in ["", "pki"] {
        fs::create_dir(to.join(dir))?;
        for entry in fs::read_dir(from.join(dir))? {
            let entry = entry?;
            if entry.file_type()?.is_file() && !entry.path().ends_with("cgroups") {
                // A temporary file may be gone by now.
                let _copied = fs::copy(entry.path(), to.join(dir).join(entry.file_name()));
            }
        }
    }
    let flags = format!(
        "agent --listen 127.0.0.1:0 --heartbeat 300ms --resources cpus=4;mem=4Gi --server https://{} --data-dir",
        cluster.api_address("s1")
    );
    let args = flags.split(' ').map(OsString::from).chain([to.into()]);
    TestProcess::start(ProcessSpec {
        program: host::stoa_binary()?,
        args: args.collect(),
        log: cluster.root().join("copy.log"),
    })
}

/// Runs a task, and checks that only the agent with the data directory `owner` has accepted it.
async fn run_task(
    cluster: &TestCluster,
    client: &Client,
    name: &str,
    owner: &str,
) -> TestResult<()> {
    objects::create(client, &objects::task(name, "tenants", "true", "1")).await?;
    let task = objects::wait_for_state(client, name, Finished, TIMEOUT).await?;
    let run = format!("tasks/{}.0", task.metadata.uid.unwrap());
    for dir in ["a1", "copy"] {
        let has_run = cluster.data_dir(dir).join(&run).exists();
        assert_eq!(has_run, dir == owner, "{name} in {dir}");
    }
    Ok(())
}

/// Returns the ID of the task's process.
async fn start_endless_task(cluster: &TestCluster, client: &Client) -> TestResult<String> {
    let script = "echo $$ >pid; exec sleep 600";
    objects::create(client, &objects::task("endless", "tenants", script, "1")).await?;
    let task = objects::wait_for_state(client, "endless", Running, TIMEOUT).await?;
    let file = format!("sandboxes/{}.0/pid", task.metadata.uid.unwrap());
    wait::until("the process ID", TIMEOUT, async || {
        let text = fs::read_to_string(cluster.data_dir("a1").join(&file))?;
        let pid = text.trim().to_owned();
        error::ensure(
            fs::exists(format!("/proc/{pid}/stat"))? && !pid.is_empty(),
            || text,
        )?;
        Ok(pid)
    })
    .await
}

async fn wait_for_phase(client: &Client, phase: &str) -> TestResult<()> {
    wait::until(phase, TIMEOUT, async || {
        let agent = connect::get_json(client, AGENT).await?;
        error::ensure(agent["status"]["phase"] == phase, || agent.to_string())
    })
    .await
}
