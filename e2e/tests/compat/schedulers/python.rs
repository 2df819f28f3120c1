//! The example `gang_trainer.py`, how the Python driver ends, and the Python `Executor`.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, command, error, host, objects};

use super::{PACKAGE, apply, framework, start, wait_for};

/// Launches what waits, and does what the file in its argument says.
const OBEDIENT: &str = "
import pathlib, sys, time
from stoa_framework import *
class Obedient(Scheduler):
    def schedule(self, round):
        order = pathlib.Path(sys.argv[1]).read_text()
        if order == 'hang': time.sleep(600)
        if order == 'raise': raise KeyError('shard')
        if order == 'finish': round.finish()
        for unit in round.pending: unit.best_fit(round.offers)
Driver('mine').run(Obedient())
";

pub(super) async fn trainer_resumes(python: &Path) -> TestResult<()> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 2).resources("cpus=1;mem=1Gi")).await?;
    let [mut pool, external] = framework();
    pool["spec"]["policy"] = "Priority".into();
    pool["spec"]["preemption"] = "LowerPriority".into();
    let training = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "net", "labels": {"training": "yes"}},
        "data": {"ranks": "2", "steps": "100000", "checkpoints": cluster.root()},
    });
    let builtin = json!(objects::framework("stock", "mine"));
    apply(&cluster, &[pool, external, builtin, training]).await?;
    let script = host::repository_root().join("controllers/framework/examples/gang_trainer.py");
    let server = cluster.leader().await?;
    let program = [python.into(), script.into()];
    let _trainer = start(&cluster, &server, &program, "trainer.log")?;
    let logs = ["logs task/net-0", "logs task/net-1"];
    for log in logs {
        wait_for(&cluster, log, |text| text.contains("\nstep 3")).await?;
    }

    // The urgent task needs one agent, and both ranks stop.
    let mut urgent = json!(objects::task("urgent", "stock", "exec sleep 1000", "1"));
    urgent["spec"]["priority"] = 10.into();
    apply(&cluster, &[urgent]).await?;
    let states = "get tasks -o jsonpath={.items[*].status.state}";
    wait_for(&cluster, states, |text| text == "Pending Pending Running").await?;
    let uid = "get configmap/net -o jsonpath={.metadata.uid}";
    let uid = wait_for(&cluster, uid, |_| true).await?;
    let mut saved = Vec::new();
    for rank in 0..logs.len() {
        let checkpoint = fs::read_to_string(cluster.root().join(format!("{uid}-{rank}")))?;
        saved.push(checkpoint.trim().parse::<u32>()?);
    }
    error::ensure(saved.iter().all(|step| *step >= 3), || format!("{saved:?}"))?;

    cluster.stoa(&["delete", "task/urgent"]).await?.ok()?;
    for (log, step) in logs.into_iter().zip(saved) {
        let resumed = format!("starts after step {step}\nstep {}\n", step + 1);
        wait_for(&cluster, log, |text| text.contains(&resumed)).await?;
    }
    cluster.stoa(&["delete", "configmap/net"]).await?.ok()?;
    wait_for(&cluster, states, str::is_empty).await?;
    cluster.finish();
    Ok(())
}

pub(super) async fn executor_runs_functions(python: &Path) -> TestResult<()> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 2).resources("cpus=2;mem=4Gi")).await?;
    // Only such a tenant can run without root.
    let tenant = "create tenant lab --user=ann --security-level=privileged";
    let tenant = Vec::from_iter(tenant.split(' '));
    cluster.stoa(&tenant).await?.ok()?;
    let export = ["auth", "kubeconfig", "ann", "-n", "lab"];
    let kubeconfig = cluster.root().join("ann.kubeconfig");
    fs::write(&kubeconfig, cluster.stoa(&export).await?.ok()?)?;

    let env = [("KUBECONFIG", kubeconfig), ("STOA", host::stoa_binary()?)];
    let package = host::repository_root().join(PACKAGE);
    let args = ["-m", "tests.executor_in_cluster"];
    let output = command::run(python, &args, &env, &package, "").await?;
    output.ok()?;
    cluster.finish();
    Ok(())
}

pub(super) async fn is_alive_only_in_rounds(python: &Path) -> TestResult<()> {
    let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
    let [pool, mut external] = framework();
    external["spec"]["offerTimeout"] = "3s".into();
    apply(&cluster, &[pool, external]).await?;
    let server = cluster.leader().await?;
    let order = |name: &str, text: &str| fs::write(cluster.root().join(name), text);
    let instance = |name: &str, text: &str| {
        order(name, text)?;
        let file = cluster.root().join(name);
        let program: [OsString; 4] = [python.into(), "-c".into(), OBEDIENT.into(), file.into()];
        start(&cluster, &server, &program, &format!("{name}.log"))
    };
    let ready = "get framework/mine -o jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";

    let _hung = instance("hung", "hang")?;
    wait_for(&cluster, ready, |text| text == "False").await?;

    let _standby = instance("standby", "")?;
    let task = json!(objects::task("t", "mine", "true", "0.1"));
    apply(&cluster, &[task]).await?;
    wait_for(&cluster, "get task/t", |text| text.contains("Finished")).await?;
    wait_for(&cluster, ready, |text| text == "True").await?;
    order("standby", "raise")?;
    wait_for(&cluster, ready, |text| text == "False").await?;

    let _last = instance("last", "finish")?;
    let lease = "get lease/scheduler-mine -o jsonpath={.metadata.annotations}";
    wait_for(&cluster, lease, |text| text.contains("Finished")).await?;
    wait_for(&cluster, ready, |text| text == "True").await?;
    cluster.finish();
    Ok(())
}
