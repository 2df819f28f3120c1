//! Measures the resident memory of idle servers and agents.

use std::time::Duration;

use harness::measurement::{Measurement, PerfTarget};
use harness::{TestCluster, TestResult, process};

/// Memory allocators release start-up memory only after a delay.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Returns the memory of the largest server and agent in MB, before they get any work.
///
/// # Errors
/// Fails if a process has exited.
pub(crate) async fn measure_idle(cluster: &TestCluster) -> TestResult<Vec<Measurement>> {
    tokio::time::sleep(SETTLE_TIME).await;
    let server = |what| largest_mb(cluster, 's', what);
    let agent = |what| largest_mb(cluster, 'a', what);
    let measurement = |name, value, target| Measurement::new(name, value, "MB", target);
    Ok(vec![
        measurement(
            "idle server, resident",
            server("VmRSS")?,
            PerfTarget::AtMost(40.0),
        ),
        measurement(
            "idle server, anonymous (without mapped files)",
            server("RssAnon")?,
            PerfTarget::None,
        ),
        measurement(
            "idle agent, resident",
            agent("VmRSS")?,
            PerfTarget::AtMost(15.0),
        ),
        measurement(
            "idle agent, anonymous (without mapped files)",
            agent("RssAnon")?,
            PerfTarget::None,
        ),
    ])
}

fn largest_mb(cluster: &TestCluster, initial: char, field: &str) -> TestResult<f64> {
    let mut largest = 0;
    for name in cluster.names().filter(|name| name.starts_with(initial)) {
        largest = largest.max(process::memory_kib(cluster.pid(name)?, field)?);
    }
    Ok(f64::from(u32::try_from(largest).unwrap_or(u32::MAX)) * 1_024.0 / 1_000_000.0)
}
