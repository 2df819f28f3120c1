//! The whole life of Pods, Tasks and Mesos tasks, for counting instructions and allocations.
//!
//! Requests, responses and watch events are encoded and decoded as on the wire. There is no network,
//! Raft log or authorization, and nothing fails. The agents and the Mesos master are modelled by their writes.

mod agents;
mod cluster;
mod framework;

use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_objects::user::{MASTERS, User};

use self::agents::{AGENT_COUNT, agent_name};
use self::cluster::MeasuredCluster;
use crate::server::{operation, registration, status_patch};

/// The name of the Deployment, the pool and the framework.
const NAME: &str = "web";

const DEPLOYMENT: (&str, &str, &str) = ("apps/v1", "deployments", NAME);

/// How many Tasks one request creates or deletes.
const BATCH: usize = 100;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeasuredLife {
    /// A Deployment creates the Pod. It is bound, becomes ready, is deleted, and stops.
    Pod,
    /// A user creates the Task. It is bound, runs, finishes, and is deleted.
    Task,
    /// A framework launches the task and acknowledges its updates. It runs, finishes, and is deleted.
    MesosTask,
}

/// A cluster with idle agents.
#[derive(Debug)]
pub struct LifeMeasurement {
    life: MeasuredLife,
    cluster: MeasuredCluster,
}

impl LifeMeasurement {
    /// Starts the cluster, and runs a few lives so that all lazy initialisation is done.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn prepare(life: MeasuredLife) -> Result<Self, String> {
        let agents = (0..AGENT_COUNT).map(agent_name).flat_map(|name| {
            let agent = create(("stoa.dev/v1", "agents", &name), &json!({}));
            [agent, registration(&name)]
        });
        let mut cluster = MeasuredCluster::start(agents.chain(owners(life)).collect())?;
        cluster.agents.finishes_tasks = life != MeasuredLife::Pod;
        let mut measurement = Self { life, cluster };
        measurement.run(AGENT_COUNT).map(|()| measurement)
    }

    /// Takes this many objects through their lives.
    ///
    /// # Errors
    /// A write was rejected, or a life did not end.
    pub fn run(&mut self, count: usize) -> Result<(), String> {
        let started = self.cluster.agents.started_count + count;
        let names = Vec::from_iter((started - count..started).map(|at| format!("task-{at}")));
        match self.life {
            MeasuredLife::Pod => self.scale(count)?,
            MeasuredLife::Task => self.write_each(&names, |name| {
                let resources = json!({ "cpus": "0.01", "mem": "16Mi" });
                let spec =
                    json!({ "framework": NAME, "command": ["true"], "resources": resources });
                create(("stoa.dev/v1", "tasks", name), &spec)
            })?,
            MeasuredLife::MesosTask => self.cluster.framework.launch(&names),
        }
        self.cluster
            .run_until("all have started", |it| it.agents.started_count == started)?;
        match self.life {
            MeasuredLife::Pod => self.scale(0)?,
            MeasuredLife::Task | MeasuredLife::MesosTask => self.write_each(&names, |name| {
                let target = ("stoa.dev/v1", "tasks", name);
                operation(TransactionVerb::Delete, target, json!({}))
            })?,
        }
        self.cluster
            .run_until("all are gone", |it| it.agents.removed_count == started)
    }

    fn scale(&mut self, replicas: usize) -> Result<(), String> {
        let patch = json!({ "spec": { "replicas": replicas } });
        let write = operation(TransactionVerb::Patch, DEPLOYMENT, patch);
        self.cluster.write(&administrator(), vec![write])
    }

    fn write_each(
        &mut self,
        names: &[String],
        write: impl Fn(&str) -> TransactionOperation,
    ) -> Result<(), String> {
        names.chunks(BATCH).try_for_each(|names| {
            let writes = names.iter().map(|name| write(name));
            self.cluster.write(&administrator(), writes.collect())
        })
    }
}

fn administrator() -> User {
    User::new("admin", MASTERS)
}

fn create(target: (&str, &str, &str), spec: &Value) -> TransactionOperation {
    let object = json!({ "metadata": { "name": target.2 }, "spec": spec });
    operation(TransactionVerb::Create, target, object)
}

/// Returns the writes that create the Deployment, or the framework with its pool.
fn owners(life: MeasuredLife) -> Vec<TransactionOperation> {
    let pool = create(("stoa.dev/v1", "resourcepools", NAME), &json!({}));
    let framework = ("stoa.dev/v1", "frameworks", NAME);
    match life {
        MeasuredLife::Pod => vec![create(DEPLOYMENT, &deployment_spec())],
        MeasuredLife::Task => vec![pool, create(framework, &json!({ "pool": NAME }))],
        MeasuredLife::MesosTask => {
            let info = json!({ "id": { "value": NAME }, "name": NAME, "user": "root" });
            let spec = json!({ "pool": NAME, "scheduler": "External", "mesos": info });
            let connection = json!({ "stream": "1", "server": "s", "connected": true });
            let status = json!({ "status": { "connection": connection } });
            vec![
                pool,
                create(framework, &spec),
                status_patch(framework, status),
            ]
        }
    }
}

fn deployment_spec() -> Value {
    let container = json!({
        "name": "main", "image": "registry.example.com/web:1",
        "ports": [{ "name": "http", "containerPort": 8080 }],
        "env": [{ "name": "MODE", "value": "production" }],
        "readinessProbe": { "httpGet": { "path": "/ready", "port": "http" } },
        "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } },
    });
    let labels = json!({ "app": NAME });
    let template =
        json!({ "metadata": { "labels": labels }, "spec": { "containers": [container] } });
    json!({ "replicas": 0, "selector": { "matchLabels": labels }, "template": template })
}
