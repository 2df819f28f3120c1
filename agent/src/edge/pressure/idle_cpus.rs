//! Samples the CPU usage of runs, and reports the idle part of their requests in `status.revocable`.

use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::{Api, error_chain};
use stoa_manifests::kinds::Agent;
use stoa_manifests::resources::CPUS;
use stoa_runtime::edge::kernel::clock;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::RunEvictor;
use super::usage::RunUsageMeter;
use crate::idle_cpus::IdleCpuEstimator;

/// Usage is averaged over this part of the window.
const SAMPLES_PER_WINDOW: u32 = 60;

const SAMPLE_INTERVAL_MIN: Duration = Duration::from_secs(1);

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs forever. Without a `window`, the agent does not oversubscribe.
pub(super) async fn run(
    evictor: &RunEvictor,
    window: Option<Duration>,
    client: &kube::Client,
    agent: &str,
) {
    let Some(window) = window else {
        return std::future::pending().await;
    };
    let agents = Api::<Agent>::all(client.clone());
    let params = PatchParams::default();
    let mut estimator =
        IdleCpuEstimator::new(u64::try_from(window.as_millis()).unwrap_or(u64::MAX));
    let mut meter = RunUsageMeter::default();
    let mut unsent = None;
    loop {
        let runs = evictor
            .measure(&mut meter, RunUsageMeter::measure_cpu)
            .await;
        unsent = estimator.observe(&runs, clock::now_ms()).or(unsent);
        if let Some(millicores) = unsent {
            let cpus = (millicores > 0).then(|| json!({CPUS: format!("{millicores}m")}));
            let patch = Patch::Merge(json!({"status": {"revocable": cpus}}));
            match timeout(
                WRITE_TIMEOUT,
                Box::pin(agents.patch_status(agent, &params, &patch)),
            )
            .await
            {
                Ok(Ok(_)) => unsent = None,
                Ok(Err(error)) => {
                    debug!(error = %error_chain(&error), "cannot report the idle CPUs yet")
                }
                Err(_elapsed) => debug!("cannot report the idle CPUs yet"),
            }
        }
        sleep((window / SAMPLES_PER_WINDOW).max(SAMPLE_INTERVAL_MIN)).await;
    }
}
