//! The pools, the Deployment and the queue of Jobs that Spark shares the cluster with.

use kube::Client;
use serde_json::{Value, json};

use super::{CLUSTER_CPUS, GRACE_PERIOD, GUARANTEE_CPUS, POOLS};
use crate::{TestResult, connect};

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

/// The number of unfinished Jobs. Each needs half a CPU, so some wait even if they have all CPUs.
const QUEUE_LENGTH: usize = 36;

/// Creates the pools, and a Deployment that wants all CPUs. Its Pods use their whole grace period.
pub(super) async fn create(client: &Client) -> TestResult<()> {
    for (name, weight) in POOLS {
        let mut spec = json!({"weight": weight});
        match name {
            "spark" => {
                spec["quota"] = json!({"guarantees": {"cpus": GUARANTEE_CPUS}, "lend": true})
            }
            // Neither executors nor the Deployment's Pods end by themselves.
            "batch" => spec["fairSharePreemption"] = true.into(),
            _ => {}
        }
        let pool = json!({"metadata": {"name": name}, "spec": spec});
        connect::write_json(client, "POST", "/apis/stoa.dev/v1/resourcepools", &pool).await?;
    }
    let deployment = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": CLUSTER_CPUS, "selector": {"matchLabels": {"app": "web"}},
        "template": pod_template("web", "1", "trap '' TERM; exec sleep 86400"),
    }});
    let path = "/apis/apps/v1/namespaces/default/deployments";
    connect::write_json(client, "POST", path, &deployment)
        .await
        .map(drop)
}

/// Adds Jobs of 5 to 15 seconds until the queue is full. `created` counts the attempts.
pub(super) async fn fill_queue(client: &Client, created: &mut u64) -> TestResult<()> {
    let jobs = connect::get_json(client, JOBS).await?;
    let jobs = jobs["items"].as_array().into_iter().flatten();
    let unfinished = jobs.filter(|job| job["status"]["conditions"][0].is_null());
    for _ in unfinished.count()..QUEUE_LENGTH {
        *created += 1;
        let script = format!("exec sleep {}", 5 + *created % 11);
        let mut template = pod_template("batch", "500m", &script);
        template["spec"]["restartPolicy"] = "Never".into();
        let job = json!({
            "metadata": {"name": format!("batch-{created}")},
            "spec": {"ttlSecondsAfterFinished": 0, "template": template},
        });
        connect::write_json(client, "POST", JOBS, &job).await?;
    }
    Ok(())
}

fn pod_template(pool: &str, cpu: &str, script: &str) -> Value {
    json!({
        "metadata": {"labels": {"app": pool}, "annotations": {"stoa.dev/pool": pool}},
        "spec": {
            "runtimeClassName": "process", "terminationGracePeriodSeconds": GRACE_PERIOD.as_secs(),
            "containers": [{
                "name": "main", "image": "none", "command": ["sh", "-c", script],
                "resources": {"requests": {"cpu": cpu, "memory": "16Mi"}},
            }],
        },
    })
}
