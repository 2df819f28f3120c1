//! Measures failover time: from SIGKILL of the leader to the next write that a surviving server
//! acknowledges.

use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde_json::json;
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile};
use stoa_harness::{TestCluster, TestError, TestResult, objects};

/// Timeout of one write attempt before it is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// Overall timeout for the first acknowledged write.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills the leader `kills` times and waits for full recovery after each.
///
/// # Errors
/// Fails if writes do not resume or the killed server does not rejoin.
pub(crate) async fn measure(
    cluster: &mut TestCluster,
    kills: usize,
) -> TestResult<Vec<Measurement>> {
    let mut samples = Vec::new();
    create_target(&cluster.client("s1").await?).await?;
    for trial in 0..kills {
        let leader = cluster.leader().await?;
        let survivors = survivors(cluster, &leader).await?;
        let killed = Instant::now();
        cluster.kill(&leader).await?;
        first_ack(&survivors, trial).await?;
        samples.push(killed.elapsed());
        cluster.restart(&leader)?;
        cluster.wait_servers_ready().await?;
        cluster.wait_all_voters().await?;
    }
    let measurement = |name, percent, target| {
        Measurement::new(
            name,
            milliseconds(percentile(&samples, percent)),
            "ms",
            target,
        )
    };
    Ok(vec![
        measurement(
            "SIGKILL of the leader to next acked write, p50",
            50,
            PerfTarget::None,
        ),
        measurement(
            "SIGKILL of the leader to next acked write, worst",
            100,
            PerfTarget::AtMost(1_000.0),
        ),
    ])
}

async fn create_target(client: &Client) -> TestResult<()> {
    let map: ConfigMap = serde_json::from_value(json!({"metadata": {"name": "failover"}}))?;
    Api::namespaced(client.clone(), objects::NAMESPACE)
        .create(&PostParams::default(), &map)
        .await?;
    Ok(())
}

async fn survivors(cluster: &TestCluster, leader: &str) -> TestResult<Vec<Api<ConfigMap>>> {
    let mut apis = Vec::new();
    for name in cluster.server_names().iter().filter(|name| *name != leader) {
        let api: Api<ConfigMap> = Api::namespaced(cluster.client(name).await?, objects::NAMESPACE);
        // Establish the connection before timing starts.
        api.get("failover").await?;
        apis.push(api);
    }
    Ok(apis)
}

/// Returns at the first write that any survivor acknowledges.
async fn first_ack(survivors: &[Api<ConfigMap>], trial: usize) -> TestResult<()> {
    let writers: FuturesUnordered<_> = survivors
        .iter()
        .map(|api| Box::pin(write_until_acked(api, trial)))
        .collect();
    let mut writers = writers;
    match tokio::time::timeout(ACK_TIMEOUT, writers.next()).await {
        Ok(Some(())) => Ok(()),
        Ok(None) => Err(TestError::new("there is no survivor")),
        Err(_) => Err(TestError::new(format!(
            "no write was acknowledged for {ACK_TIMEOUT:?}"
        ))),
    }
}

async fn write_until_acked(api: &Api<ConfigMap>, trial: usize) {
    for attempt in 0_u32.. {
        // Write a new value each time: a no-op write might take a fast path.
        let patch = Patch::Merge(json!({"data": {"value": format!("{trial}.{attempt}")}}));
        let params = PatchParams::default();
        let write = api.patch("failover", &params, &patch);
        match tokio::time::timeout(ATTEMPT_TIMEOUT, write).await {
            Ok(Ok(_)) => return,
            Ok(Err(_)) => tokio::time::sleep(Duration::from_millis(5)).await,
            Err(_) => {}
        }
    }
}
