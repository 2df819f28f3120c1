//! Measures each member's idle memory after many keys have been written.

use std::time::{Duration, Instant};

use stoa_harness::TestResult;
use stoa_harness::measurement::{PerfTarget, to_f64};

use crate::store::load::{FILL_CLIENTS, LoadClients};
use crate::store::system::RunningSystem;
use crate::store::{ComparisonRow, Options, PerSystem, StoreBenchProgress, StoreSystem};
use crate::usage;

/// Allocators and garbage collectors release memory only after a delay.
const SETTLE_TIME: Duration = Duration::from_secs(20);

/// Fill rate and memory use of one system.
#[derive(Clone, Debug, Default)]
struct FillResult {
    /// Keys written per second.
    rate: f64,
    /// `RssAnon` of each member. It excludes mapped files, which the kernel can reclaim.
    anonymous: Vec<f64>,
}

/// Fills each system in turn with the same keys.
///
/// # Errors
/// Fails if a system cannot be started or a write keeps failing.
pub async fn measure(
    options: &Options,
    progress: StoreBenchProgress<'_>,
) -> TestResult<Vec<ComparisonRow>> {
    let mut filled = PerSystem::<FillResult>::default();
    for system in StoreSystem::BOTH {
        *filled.get_mut(system) = fill(options, system).await?;
        progress(&format!(
            "{system} with {} keys: {:?}",
            options.keys,
            filled.get_mut(system)
        ));
    }
    let row = |what: &str, unit, target, metric: &dyn Fn(&FillResult) -> f64| {
        let name = format!("{} keys: {what}", options.keys);
        ComparisonRow::new(name, unit, filled.map(metric), target)
    };
    let sum = |values: &[f64]| values.iter().sum();
    Ok(vec![
        row("filled", "/s", PerfTarget::None, &|f| f.rate),
        row(
            "largest member, anonymous",
            "MB",
            PerfTarget::AtMost(1.0 / 3.0),
            &|f| usage::largest(&f.anonymous),
        ),
        row("all members, anonymous", "MB", PerfTarget::None, &|f| {
            sum(&f.anonymous)
        }),
    ])
}

async fn fill(options: &Options, system: StoreSystem) -> TestResult<FillResult> {
    let dir = options.temp_dir(system)?;
    let running = RunningSystem::start(system, dir.path()).await?;
    let clients = LoadClients::connect(&running.endpoints(options.protocol)?, FILL_CLIENTS).await?;
    let start = Instant::now();
    clients.fill(options.keys).await?;
    let rate = to_f64(options.keys) / start.elapsed().as_secs_f64();
    drop(clients);
    tokio::time::sleep(SETTLE_TIME.min(options.window * 4)).await;
    let filled = FillResult {
        rate,
        anonymous: usage::anonymous_mb(&running.pids())?,
    };
    running.stop().await?;
    Ok(filled)
}
