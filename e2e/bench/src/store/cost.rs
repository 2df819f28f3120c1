//! Measures write latency against the raw fdatasync latency of the same disk.

use std::fmt;

use harness::TestResult;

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
    floor: DiskLatency,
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
            floor: floor::measure(&options.root, bytes, options.floor_rounds)?,
            loads: PerSystem::default(),
        });
    }
    for system in StoreSystem::BOTH {
        drive(options, system, &mut rows).await?;
    }
    Ok(rows)
}

async fn drive(
    options: &Options,
    system: StoreSystem,
    rows: &mut [WriteCostRow],
) -> TestResult<()> {
    let dir = options.dir(system)?;
    let running = RunningSystem::start(system, dir.path()).await?;
    for row in rows {
        let shape = StoreWorkload {
            work: StoreBenchOp::Put,
            clients: row.writers,
            warm_up: options.warm_up,
            window: options.window,
        };
        let mut clients =
            LoadClients::connect(&running.endpoints(options.wire)?, row.writers).await?;
        *row.loads.of(system) = clients.drive(&shape, &running.pids()).await?;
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
    pub fn is_good(&self) -> bool {
        self.loads.etcd.errors + self.loads.stoa.errors == 0
    }

    fn side(&self, load: &StoreLoadResult) -> String {
        let p50 = load.milliseconds(50);
        format!(
            "{p50:>9.3} {:>9.3} {:>9.0} {:>8.1}",
            load.milliseconds(99),
            load.rate(),
            p50 / self.floor.p50_ms
        )
    }
}

impl fmt::Display for WriteCostRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:<8} {:>10.3} {:>10.3} | {} | {}",
            self.writers,
            self.floor.p50_ms,
            self.floor.p99_ms,
            self.side(&self.loads.etcd),
            self.side(&self.loads.stoa)
        )?;
        if self.is_good() {
            Ok(())
        } else {
            f.write_str("  ERRORS")
        }
    }
}
