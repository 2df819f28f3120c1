//! A careless neighbour harms only itself. The tenant `alpha` runs a web service, a database and a
//! Mesos task, while the tenant `beta` uses up one resource after the other (`misuse.rs`).
//!
//! There are two small hosts, and `beta` has the defaults of `stoa create tenant`. It uses up disk
//! space, inodes, logs, memory, process ids, Pod addresses, connections and the API
//! (`--resources`). `alpha` may lose no request, record or task, and must be able to start a Pod.
//! `beta` must see what it has exceeded. For cgroup v2, run the scenario under `e2e/vm/vm.sh`.

mod misuse;

use std::collections::BTreeSet;
use std::net::{SocketAddrV4, TcpStream};
use std::time::Instant;

use clap::ValueEnum;
use serde_json::json;
use stoa_mesos_types::wire::MesosWireFormat;

pub use self::misuse::SharedResource;
use super::endpoint::{IO_TIMEOUT, NetworkEndpoint};
use super::traffic::{self, HttpTraffic};
use super::{INGRESS_PORT, SETTINGS, STEP_TIMEOUT, deployment, start_traffic};
use crate::fault_test::TestReport;
use crate::host::run_tool;
use crate::measurement::{PerfTarget, milliseconds};
use crate::mesos::scheduler::{TestScheduler, command_task, framework_info};
use crate::multi_host::Options;
use crate::multi_host::cluster::{AGENTS, ClusterSettings, MultiHostCluster};
use crate::problems::ProblemState::{Gone, Listed};
use crate::{Measurement, TestResult, error, wait};

/// Hosts that are small enough to fill. Each has 13 Pod addresses.
const SMALL_HOSTS: ClusterSettings = ClusterSettings {
    resources: "cpus=4;mem=1Gi;pids=1500;ports=[31000-32000]",
    server_flags: &["--pod-block-prefix=28", "--mesos-listen=0.0.0.0:5050"],
    agent_disk: Some("1536M"),
    ..SETTINGS
};

/// Lists what must not change about the first tenant's tasks.
const RUNS: [&str; 2] = [
    "get tasks -o jsonpath={.items[*].metadata.uid}{.items[*].status.attempt}{.items[*].status.state}",
    "get pods -o jsonpath={.items[*].status.containerStatuses[*].restartCount}",
];

/// The problem of a tenant whose connections are refused.
const FAILING_INGRESS: &str = "RequestsFailing: ingress/hog";

/// A tenant, as its administrator uses it.
#[derive(Clone, Copy, Debug)]
struct Tenant<'a> {
    cluster: &'a MultiHostCluster,
    name: &'static str,
}

impl Tenant<'_> {
    async fn create(self, flags: &[&str]) -> TestResult<()> {
        let create = ["create", "tenant", self.name, "--user", self.name];
        self.cluster.stoa(&[&create, flags].concat()).await?;
        wait::until("the tenant's permissions", STEP_TIMEOUT, async || {
            self.stoa("get serviceaccount default").await.map(drop)
        })
        .await
    }

    async fn stoa(self, line: &str) -> TestResult<String> {
        let user = ["--namespace", self.name, "--as", self.name].into_iter();
        self.cluster
            .stoa(&user.chain(line.split(' ')).collect::<Vec<_>>())
            .await
    }

    async fn apply(self, manifests: &str) -> TestResult<()> {
        let path = self.cluster.shared_path("manifests.yaml");
        std::fs::write(&path, manifests)?;
        self.stoa(&format!("apply -f {}", path.display()))
            .await
            .map(drop)
    }

    /// Waits until the tenant has no Pod with this label `app`.
    async fn wait_gone(self, app: &str) -> TestResult<()> {
        wait::until("the Pods to go", STEP_TIMEOUT, async || {
            let left = self.stoa(&format!("get pods -l app={app} -o name")).await?;
            error::ensure(left.is_empty(), || left.clone())
        })
        .await
    }

    async fn runs(self) -> TestResult<[String; 2]> {
        Ok([self.stoa(RUNS[0]).await?, self.stoa(RUNS[1]).await?])
    }
}

pub(in crate::multi_host) async fn run(options: &Options) -> TestResult<TestReport> {
    let cluster = MultiHostCluster::start_with(options, &options.stoa, SMALL_HOSTS).await?;
    let [alpha, beta] = ["alpha", "beta"].map(|name| Tenant {
        cluster: &cluster,
        name,
    });
    deploy(alpha, beta).await?;
    let _scheduler = Box::pin(launch_mesos_task(&cluster)).await?;
    let outside = NetworkEndpoint::host(&cluster, "s1")?;
    let mut clients = Vec::new();
    for agent in AGENTS {
        clients.push((
            outside.clone(),
            NetworkEndpoint::host(&cluster, agent)?.at(INGRESS_PORT),
        ));
    }
    let ingress = clients[0].1;
    let readers = start_traffic(clients).await?;
    wait::until("the database", STEP_TIMEOUT, async || {
        outside.enter(|| records(ingress, "/records"))
    })
    .await?;
    let writer = HttpTraffic::start_with(vec![(outside.clone(), ingress)], |_, ingress, number| {
        let response = records(ingress, &format!("/cgi-bin/write?{number}"))?;
        error::ensure(response.contains("synced"), || response.clone())
    });

    let (before, mut measurements) = (alpha.runs().await?, Vec::new());
    let all = SharedResource::value_variants().iter();
    for resource in all.filter(|it| options.resources.is_empty() || options.resources.contains(it))
    {
        let step = format!("{resource:?}");
        let held = Box::pin(resource.use_up(beta, (&outside, ingress)))
            .await
            .map_err(|e| e.context(&step))?;
        // The other limits stop the tenant's Pods, which are then replaced.
        if *resource == SharedResource::Addresses {
            cluster.expect_problem("deployment/hog", Listed).await?;
        } else if *resource == SharedResource::Connections {
            cluster.expect_problem(FAILING_INGRESS, Listed).await?;
        }
        let waited = start_pod(alpha).await.map_err(|e| e.context(&step))?;
        measurements.push(Measurement::new(
            format!("{step}: a guaranteed Pod starts"),
            waited,
            "ms",
            PerfTarget::None,
        ));
        readers.check(&step).await?;
        writer.check(&step).await?;
        held.release(beta).await?;
        cluster.expect_problem("deployment/hog", Gone).await?;
        let now = alpha.runs().await?;
        error::ensure(now == before, || {
            format!("{step}: the tasks were {before:?}, and are {now:?}")
        })?;
    }

    let (requests, written) = (readers.stop()?, writer.stop()?);
    let stored = outside.enter(|| records(ingress, "/records"))?;
    check_records(&stored, written)?;
    cluster.finish();
    Ok(TestReport {
        summary: format!(
            "0 of {requests} requests failed, 0 of {written} records were lost, and no task restarted"
        ),
        measurements,
    })
}

fn check_records(stored: &str, written: u64) -> TestResult<()> {
    let stored: BTreeSet<u64> = stored
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect();
    error::ensure(stored == (0..written).collect(), || {
        format!("{} of {written} records are stored", stored.len())
    })
}

async fn deploy(alpha: Tenant<'_>, beta: Tenant<'_>) -> TestResult<()> {
    load_image(alpha.cluster).await?;
    alpha.create(&["--guarantees", "cpus=2,mem=512Mi"]).await?;
    beta.create(&[]).await?;
    alpha
        .apply(include_str!("neighbours/workloads.yaml"))
        .await?;
    for workload in ["deployment/web", "statefulset/records"] {
        alpha.stoa(&format!("rollout status {workload}")).await?;
    }
    Ok(())
}

async fn load_image(cluster: &MultiHostCluster) -> TestResult<()> {
    let layout = deployment::build_image(cluster).await?;
    run_tool(&format!("tar -C {layout} -cf {layout}.tar ."))?;
    let load = ["image", "load", "--name=box:1", &format!("{layout}.tar")];
    cluster.stoa(&load).await.map(drop)
}

/// Returns the scheduler of a task that runs in the first tenant's namespace.
async fn launch_mesos_task(cluster: &MultiHostCluster) -> TestResult<TestScheduler> {
    let address = format!("keeper:keeper@{}:5050", cluster.host_network("s1")?.1);
    let mut info = framework_info("keeper", 3_600.0);
    (info["role"], info["principal"]) = ("alpha".into(), "keeper".into());
    let subscribe =
        async || TestScheduler::start(&address, MesosWireFormat::Json, info.clone()).await;
    let mut scheduler = wait::until("the subscription", STEP_TIMEOUT, subscribe).await?;
    let offer = scheduler.next_offer().await?;
    // The task ends if it cannot start a process or write a file.
    let task = command_task("kept", &offer, "while date > now && sleep 1; do :; done");
    scheduler.launch(&offer, &[task]).await?;
    scheduler.wait_for_state("kept", "TASK_RUNNING").await?;
    scheduler.call("SUPPRESS", json!({})).await?;
    while let Some(offer) = scheduler
        .offer_within(std::time::Duration::from_millis(200))
        .await?
    {
        scheduler
            .call("DECLINE", json!({"offer_ids": [offer["id"]]}))
            .await?;
    }
    Ok(scheduler)
}

/// Sends a request to the database. The calling thread must be in a host's namespace.
fn records(ingress: SocketAddrV4, path: &str) -> TestResult<String> {
    traffic::fetch(
        TcpStream::connect_timeout(&ingress.into(), IO_TIMEOUT)?,
        "records",
        path,
    )
}

/// Starts and deletes a Pod within the guarantee. Returns the milliseconds until it was ready.
async fn start_pod(tenant: Tenant<'_>) -> TestResult<f64> {
    let began = Instant::now();
    let container = json!({"name": "main", "image": "box:1", "command": ["sleep", "600"]});
    let mut pod = deployment::manifest(
        "v1",
        "Pod",
        "new",
        &json!({"containers": [container], "terminationGracePeriodSeconds": 0}),
    );
    pod["metadata"]["labels"] = json!({"app": "new"});
    tenant.apply(&pod.to_string()).await?;
    wait::until("a Pod within the guarantee", STEP_TIMEOUT, async || {
        let ready = tenant
            .stoa("get pod new -o jsonpath={.status.containerStatuses[0].ready}")
            .await?;
        match ready.trim() {
            "true" => Ok(()),
            _ => Err(crate::TestError::new(tenant.stoa("why pod/new").await?)),
        }
    })
    .await?;
    let waited = milliseconds(began.elapsed());
    tenant.stoa("delete pod new").await?;
    wait::until("its Task to go", STEP_TIMEOUT, async || {
        let left = tenant
            .stoa("get task new --ignore-not-found -o name")
            .await?;
        error::ensure(left.is_empty(), || left.clone())
    })
    .await?;
    Ok(waited)
}
