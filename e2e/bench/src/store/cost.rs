//! Measures write latency against the raw fdatasync latency of the same disk.

use std::fmt;

use stoa_harness::TestResult;

use crate::store::floor::{self, DiskLatency};
use crate::store::load::{LoadClients, StoreBenchOp, StoreLoadResult, StoreWorkload, VALUE_BYTES};
use crate::store::system::RunningSystem;
use crate::store::{Options, PerSystem, StoreSystem};

/// Numbers of concurrent writers. The raw baseline writes that many values at once.
const WRITERS: [usize; 3] = [1, 16, 128];

/// A row of the write cost table.
#[derive(Clone, Debug)]
pub struct WriteCostRow {
    writers: usize,
    raw_disk: DiskLatency,
    loads: PerSystem<StoreLoadResult>,
}

/// Measures the raw disk while no system is running, then each system.
///
/// # Errors
/// Fails if a system cannot be started, or on a disk error.
pub async fn measure(options: &Options) -> TestResult<Vec<WriteCostRow>> {
    let mut rows = Vec::new();
    for writers in WRITERS {
        let bytes = writers * VALUE_BYTES;
        rows.push(WriteCostRow {
            writers,
            raw_disk: floor::measure(&options.root, bytes, options.raw_write_rounds)?,
            loads: PerSystem::default(),
        });
    }
    for system in StoreSystem::BOTH {
        measure_system(options, system, &mut rows).await?;
    }
    Ok(rows)
}

async fn measure_system(
    options: &Options,
    system: StoreSystem,
    rows: &mut [WriteCostRow],
) -> TestResult<()> {
    let dir = options.temp_dir(system)?;
    let running = RunningSystem::start(system, dir.path()).await?;
    for row in rows {
        let workload = StoreWorkload {
            op: StoreBenchOp::Put,
            clients: row.writers,
            warm_up: options.warm_up,
            window: options.window,
        };
        let mut clients =
            LoadClients::connect(&running.endpoints(options.protocol)?, row.writers).await?;
        *row.loads.get_mut(system) = clients.run(&workload, &running.pids()).await?;
    }
    running.stop().await
}

impl WriteCostRow {
    /// Returns the table header.
    #[must_use]
    pub fn heading() -> String {
        format!(
            "{:<8} {:>10} {:>10} | {:>9} {:>9} {:>9} {:>8} | {:>9} {:>9} {:>9} {:>8}",
            "writers",
            "floor p50",
            "floor p99",
            "etcd p50",
            "p99",
            "puts/s",
            "× floor",
            "stoa p50",
            "p99",
            "puts/s",
            "× floor"
        )
    }

    /// True when every write succeeded.
    #[must_use]
    pub fn has_no_errors(&self) -> bool {
        self.loads.etcd.errors + self.loads.stoa.errors == 0
    }

    fn format_load(&self, load: &StoreLoadResult) -> String {
        let p50 = load.percentile_ms(50);
        format!(
            "{p50:>9.3} {:>9.3} {:>9.0} {:>8.1}",
            load.percentile_ms(99),
            load.rate(),
            p50 / self.raw_disk.p50_ms
        )
    }
}

impl fmt::Display for WriteCostRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<8} {:>10.3} {:>10.3} | {} | {}",
            self.writers,
            self.raw_disk.p50_ms,
            self.raw_disk.p99_ms,
            self.format_load(&self.loads.etcd),
            self.format_load(&self.loads.stoa)
        )?;
        if self.has_no_errors() {
            Ok(())
        } else {
            f.write_str("  ERRORS")
        }
    }
}
