//! Kills the leader during multi-step allocator operations: gang scheduling, preemption, a
//! reservation that drains its agent, and a drain. Each must complete, and the tasks' journal must
//! show no duplicate run and no overcommit.

use std::path::PathBuf;
use std::time::Duration;

use kube::{Api, Client};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use stoa_manifests::kinds::agent::DRAINED;
use stoa_manifests::kinds::{Agent, Reservation, Task};
use stoa_manifests::lifecycle::TaskState;

use super::{RECOVERY_TIMEOUT, journal, read_lines};
use crate::{ClusterConfig, TestCluster, TestResult, error, objects, wait};

const AGENTS: usize = 4;

/// CPUs per agent.
const CPUS: u32 = 4;

/// Number of one-CPU services. They leave one agent's worth of fragmented capacity, so a large task
/// needs preemption.
const SERVICES: usize = 12;

/// Maximum delay between a request and the leader kill. A task takes 200 ms to stop.
const KILL_MS_MAX: u64 = 300;

/// State of a running contention test.
struct ContentionTest {
    cluster: TestCluster,
    random: StdRng,
    journal: PathBuf,
    /// Tasks that must run to completion exactly once.
    jobs: Vec<String>,
}

/// Runs `rounds` rounds of four leader kills each. Returns the number of runs in the journal.
///
/// # Errors
/// Fails if an operation does not complete, a task runs twice, or an agent is overcommitted.
pub async fn run(rounds: usize, seed: u64) -> TestResult<usize> {
    let config = ClusterConfig::new(3, AGENTS).resources(&format!("cpus={CPUS};mem=8Gi;disk=8Gi"));
    let cluster = TestCluster::start(config).await?;
    let mut run = ContentionTest {
        journal: cluster.root().join("journal.txt"),
        random: StdRng::seed_from_u64(seed),
        cluster,
        jobs: Vec::new(),
    };
    run.set_up().await?;
    for round in 0..rounds {
        run.test_gang(round).await?;
        run.test_preemption(round).await?;
        run.test_reservation().await?;
        run.test_drain().await?;
    }
    let runs = journal::check(&read_lines(&run.journal), CPUS, &run.jobs)?;
    run.cluster.finish();
    Ok(runs)
}

fn object(kind: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

impl ContentionTest {
    async fn set_up(&mut self) -> TestResult<()> {
        let mut all = vec![
            object(
                "ResourcePool",
                "work",
                &json!({"preemption": "LowerPriority"}),
            ),
            object("ResourcePool", "held", &json!({})),
            object("Framework", "work", &json!({"pool": "work"})),
        ];
        let mut spec = self.spec(1, "3600");
        spec["restartPolicy"] = "Always".into();
        all.extend((0..SERVICES).map(|n| object("Task", &format!("service-{n}"), &spec)));
        self.apply(&all).await?;
        self.wait_for_services().await
    }

    /// Returns the spec of a task that logs its start and end to the journal and takes 200 ms to
    /// stop.
    fn spec(&self, cpus: u32, seconds: &str) -> Value {
        let log_command = |word: &str| {
            let journal = self.journal.display();
            format!("echo {word} $STOA_TASK $STOA_AGENT {cpus} >> {journal}")
        };
        let (start, stop, end) = (
            log_command("start"),
            log_command("stop"),
            log_command("end"),
        );
        let script = format!(
            "trap 'sleep 0.2; {stop}; exit 1' TERM; {start}; sleep {seconds} & wait; {end}"
        );
        json!({
            "framework": "work", "command": ["/bin/sh", "-c", script],
            "resources": {"cpus": cpus.to_string(), "mem": "16Mi"},
        })
    }

    /// Returns the spec of a short task with a higher priority than the services.
    fn job(&mut self, name: String, cpus: u32) -> Value {
        self.jobs.push(name);
        let mut spec = self.spec(cpus, "0.3");
        spec["priority"] = 5.into();
        spec
    }

    async fn apply(&self, objects: &[Value]) -> TestResult<()> {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string();
        let applied = self
            .cluster
            .stoa_with_stdin(&["apply", "-f", "-"], &list)
            .await?;
        applied.ok().map(drop)
    }

    async fn test_gang(&mut self, round: usize) -> TestResult<()> {
        let name = format!("gang-{round}");
        let member =
            |n| json!({"name": format!("m{n}"), "spec": self.job(format!("{name}-m{n}"), 2)});
        let members: Vec<Value> = (0..3).map(member).collect();
        let spec = json!({"framework": "work", "tasks": members});
        self.apply(&[object("TaskGroup", &name, &spec)]).await?;
        self.kill_the_leader("a gang").await?;
        self.wait_for_jobs().await
    }

    async fn test_preemption(&mut self, round: usize) -> TestResult<()> {
        let names = (0..2).map(|n| format!("urgent-{round}-{n}"));
        let task = |name: String| object("Task", &name, &self.job(name.clone(), CPUS));
        let tasks: Vec<Value> = names.map(task).collect();
        self.apply(&tasks).await?;
        self.kill_the_leader("a preemption").await?;
        self.wait_for_jobs().await
    }

    async fn test_reservation(&mut self) -> TestResult<()> {
        let spec = json!({
            "pool": "held", "count": 1, "exclusive": true, "drain": true, "resources": {"cpus": "2"},
        });
        self.apply(&[object("Reservation", "held", &spec)]).await?;
        let client = self.kill_the_leader("a reservation").await?;
        let api: Api<Reservation> = Api::namespaced(client, objects::NAMESPACE);
        let bound = wait::until(
            "the reservation to be Bound",
            RECOVERY_TIMEOUT,
            async || {
                let status = api.get("held").await?.status.unwrap_or_default();
                let is_bound = status.phase.as_deref() == Some("Bound") && status.agents.len() == 1;
                error::ensure(is_bound, || format!("{status:?}"))?;
                Ok(status.agents.concat())
            },
        );
        self.wait_for_services_elsewhere(&bound.await?).await?;
        let deleted = self.cluster.stoa(&["delete", "reservation/held"]).await?;
        deleted.ok().map(drop)
    }

    async fn test_drain(&mut self) -> TestResult<()> {
        let tasks = objects::list_tasks(&self.client().await?).await?;
        let service = format!("service-{}", self.random.random_range(0..SERVICES));
        let chosen = tasks
            .iter()
            .find(|task| task.metadata.name == Some(service.clone()));
        let agent = chosen.and_then(|task| task.spec.agent.clone());
        let agent =
            agent.ok_or_else(|| error::TestError::new(format!("{service} has no agent")))?;
        let args = ["patch", "agent", &agent, "-p", r#"{"spec": {"drain": {}}}"#];
        self.cluster.stoa(&args).await?.ok()?;
        let api: Api<Agent> = Api::all(self.kill_the_leader("a drain").await?);
        wait::until(
            &format!("{agent} to be drained"),
            RECOVERY_TIMEOUT,
            async || {
                let conditions = api.get(&agent).await?.status.unwrap_or_default().conditions;
                let is_drained = conditions
                    .iter()
                    .any(|c| c.kind == DRAINED && c.status == "True");
                error::ensure(is_drained, || format!("{conditions:?}"))
            },
        )
        .await?;
        self.wait_for_services_elsewhere(&agent).await?;
        self.cluster
            .stoa(&["uncordon", &agent])
            .await?
            .ok()
            .map(drop)
    }

    /// Kills and restarts the leader, and returns a client once it is back.
    async fn kill_the_leader(&mut self, during: &str) -> TestResult<Client> {
        let delay_ms = self.random.random_range(0..KILL_MS_MAX);
        let delay = tokio::time::sleep(Duration::from_millis(delay_ms));
        let (leader, ()) = tokio::join!(self.cluster.leader(), delay);
        let leader = leader?;
        self.cluster.kill(&leader).await?;
        eprintln!("SIGKILL of the leader {leader}, {delay_ms} ms into {during}");
        self.cluster.restart(&leader)?;
        self.cluster.wait_servers_ready().await?;
        self.client().await
    }

    async fn client(&self) -> TestResult<Client> {
        self.cluster.client(&self.cluster.leader().await?).await
    }

    async fn wait_for_jobs(&self) -> TestResult<()> {
        let client = self.client().await?;
        for job in &self.jobs {
            objects::wait_for_state(&client, job, TaskState::Finished, RECOVERY_TIMEOUT).await?;
        }
        self.wait_for_services().await
    }

    async fn wait_for_services(&self) -> TestResult<()> {
        self.wait_for_services_elsewhere("").await
    }

    /// Waits until all services are running on agents other than this one.
    async fn wait_for_services_elsewhere(&self, agent: &str) -> TestResult<()> {
        let client = self.client().await?;
        wait::until("all services to run", RECOVERY_TIMEOUT, async || {
            let runs = |task: &&Task| {
                objects::state(task) == TaskState::Running
                    && task.spec.agent.as_deref() != Some(agent)
            };
            let tasks = objects::list_tasks(&client).await?;
            let running = tasks.iter().filter(runs).count();
            error::ensure(running == SERVICES, || format!("{running} do"))
        })
        .await
    }
}
