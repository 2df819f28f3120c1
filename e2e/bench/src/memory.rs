//! Measures the anonymous memory of idle servers and agents. The kernel can reclaim mapped files.

use std::time::Duration;

use stoa_harness::measurement::{Measurement, PerfTarget};
use stoa_harness::{TestCluster, TestResult, process};

/// Memory allocators release start-up memory only after a delay.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Returns the memory of the largest server and agent in MB, before they get any work.
///
/// # Errors
/// Fails if a process has exited.
pub(crate) async fn measure_idle(cluster: &TestCluster) -> TestResult<Vec<Measurement>> {
    tokio::time::sleep(SETTLE_TIME).await;
    let rows = [
        ("idle server, anonymous", 's', 40.0),
        ("idle agent, anonymous", 'a', 15.0),
    ];
    let measure = |(name, initial, most)| {
        let value = largest_mb(cluster, initial)?;
        Ok(Measurement::new(
            name,
            value,
            "MB",
            PerfTarget::AtMost(most),
        ))
    };
    rows.into_iter().map(measure).collect()
}

fn largest_mb(cluster: &TestCluster, initial: char) -> TestResult<f64> {
    let mut largest = 0;
    for name in cluster.names().filter(|name| name.starts_with(initial)) {
        largest = largest.max(process::memory_kib(cluster.pid(name)?, "RssAnon")?);
    }
    Ok(f64::from(u32::try_from(largest).unwrap_or(u32::MAX)) * 1_024.0 / 1_000_000.0)
}
