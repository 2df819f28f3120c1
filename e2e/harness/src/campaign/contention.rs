//! Kills the leader during multi-step allocator operations: gang scheduling, preemption, a
//! reservation that drains its agent, and a drain. Each must complete, and the tasks' journal must
//! show no duplicate run and no overcommit.

use std::path::PathBuf;
use std::time::Duration;

use kube::{Api, Client};
use manifests::kinds::agent::DRAINED;
use manifests::kinds::{Agent, Reservation, Task};
use manifests::lifecycle::TaskState;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::{HEAL_MAX, journal, lines};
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
    let plan = ClusterConfig::new(3, AGENTS).resources(&format!("cpus={CPUS};mem=8Gi;disk=8Gi"));
    let cluster = TestCluster::start(plan).await?;
    let mut run = ContentionTest {
        journal: cluster.root().join("journal.txt"),
        random: StdRng::seed_from_u64(seed),
        cluster,
        jobs: Vec::new(),
    };
    run.set_up().await?;
    for round in 0..rounds {
        run.gang(round).await?;
        run.preemption(round).await?;
        run.reservation().await?;
        run.drain().await?;
    }
    let runs = journal::check(&lines(&run.journal), CPUS, &run.jobs)?;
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
        self.services_run().await
    }

    /// Returns the spec of a task that logs its start and end to the journal and takes 200 ms to
    /// stop.
    fn spec(&self, cpus: u32, seconds: &str) -> Value {
        let say = |word: &str| {
            let journal = self.journal.display();
            format!("echo {word} $STOA_TASK $STOA_AGENT {cpus} >> {journal}")
        };
        let (start, stop, end) = (say("start"), say("stop"), say("end"));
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
        let applied = self.cluster.stoa_with(&["apply", "-f", "-"], &list).await?;
        applied.ok().map(drop)
    }

    async fn gang(&mut self, round: usize) -> TestResult<()> {
        let name = format!("gang-{round}");
        let member =
            |n| json!({"name": format!("m{n}"), "spec": self.job(format!("{name}-m{n}"), 2)});
        let members: Vec<Value> = (0..3).map(member).collect();
        let spec = json!({"framework": "work", "tasks": members});
        self.apply(&[object("TaskGroup", &name, &spec)]).await?;
        self.kill_the_leader("a gang").await?;
        self.jobs_finish().await
    }

    async fn preemption(&mut self, round: usize) -> TestResult<()> {
        let names = (0..2).map(|n| format!("urgent-{round}-{n}"));
        let task = |name: String| object("Task", &name, &self.job(name.clone(), CPUS));
        let tasks: Vec<Value> = names.map(task).collect();
        self.apply(&tasks).await?;
        self.kill_the_leader("a preemption").await?;
        self.jobs_finish().await
    }

    async fn reservation(&mut self) -> TestResult<()> {
        let spec = json!({
            "pool": "held", "count": 1, "exclusive": true, "drain": true, "resources": {"cpus": "2"},
        });
        self.apply(&[object("Reservation", "held", &spec)]).await?;
        let client = self.kill_the_leader("a reservation").await?;
        let api: Api<Reservation> = Api::namespaced(client, objects::NAMESPACE);
        let bound = wait::until("the reservation to be Bound", HEAL_MAX, async || {
            let status = api.get("held").await?.status.unwrap_or_default();
            let is_bound = status.phase.as_deref() == Some("Bound") && status.agents.len() == 1;
            error::ensure(is_bound, || format!("{status:?}"))?;
            Ok(status.agents.concat())
        });
        self.services_run_elsewhere(&bound.await?).await?;
        let deleted = self.cluster.stoa(&["delete", "reservation/held"]).await?;
        deleted.ok().map(drop)
    }

    async fn drain(&mut self) -> TestResult<()> {
        let tasks = objects::list_tasks(&self.client().await?).await?;
        let service = format!("service-{}", self.random.random_range(0..SERVICES));
        let chosen = tasks
            .iter()
            .find(|task| task.metadata.name == Some(service.clone()));
        let agent = chosen.and_then(|task| task.spec.agent.clone());
        let agent =
            agent.ok_or_else(|| error::TestError::new(format!("{service} has no agent")))?;
        let order = ["patch", "agent", &agent, "-p", r#"{"spec": {"drain": {}}}"#];
        self.cluster.stoa(&order).await?.ok()?;
        let api: Api<Agent> = Api::all(self.kill_the_leader("a drain").await?);
        wait::until(&format!("{agent} to be drained"), HEAL_MAX, async || {
            let conditions = api.get(&agent).await?.status.unwrap_or_default().conditions;
            let is_drained = conditions
                .iter()
                .any(|c| c.kind == DRAINED && c.status == "True");
            error::ensure(is_drained, || format!("{conditions:?}"))
        })
        .await?;
        self.services_run_elsewhere(&agent).await?;
        self.cluster
            .stoa(&["uncordon", &agent])
            .await?
            .ok()
            .map(drop)
    }

    /// Kills and restarts the leader, and returns a client once it is back.
    async fn kill_the_leader(&mut self, during: &str) -> TestResult<Client> {
        let pause_ms = self.random.random_range(0..KILL_MS_MAX);
        let moment = tokio::time::sleep(Duration::from_millis(pause_ms));
        let (leader, ()) = tokio::join!(self.cluster.leader(), moment);
        let leader = leader?;
        self.cluster.kill(&leader).await?;
        eprintln!("SIGKILL of the leader {leader}, {pause_ms} ms into {during}");
        self.cluster.restart(&leader)?;
        self.cluster.servers_ready().await?;
        self.client().await
    }

    async fn client(&self) -> TestResult<Client> {
        self.cluster.client(&self.cluster.leader().await?).await
    }

    async fn jobs_finish(&self) -> TestResult<()> {
        let client = self.client().await?;
        for job in &self.jobs {
            objects::reaches(&client, job, TaskState::Finished, HEAL_MAX).await?;
        }
        self.services_run().await
    }

    async fn services_run(&self) -> TestResult<()> {
        self.services_run_elsewhere("").await
    }

    /// Waits until all services are running on agents other than this one.
    async fn services_run_elsewhere(&self, agent: &str) -> TestResult<()> {
        let client = self.client().await?;
        wait::until("all services to run", HEAL_MAX, async || {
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
