//! openraft's own conformance suite over our log, state machine and checkpoints, and failing disks.

mod faults;
mod log;
mod log_latency;
#[path = "../../tests/cluster/support.rs"]
mod support;

use std::path::Path;
use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::edge::checkpoint::Checkpointer;
use crate::edge::log::LogStore;
use crate::edge::metrics::Metrics;
use crate::edge::published::PublishedState;
use crate::edge::state_machine::StoreStateMachine;
use crate::edge::wal;
use crate::faults::Faults;
use crate::image::StateImage;
use crate::raft::Types;

/// So short that segments fill up and are recycled.
const SEGMENT_BYTES: u64 = 16 << 10;

struct ConformanceBuilder;

/// Closes the log before its directory is removed.
struct LogDirGuard(LogStore, TempDir);

impl Drop for LogDirGuard {
    fn drop(&mut self) {
        self.0.close();
        assert!(self.1.path().exists());
    }
}

/// A new log in a data directory.
pub(crate) fn log_in(dir: &Path) -> LogStore {
    let dir = dir.join("log");
    wal::ensure(&dir, SEGMENT_BYTES, None).unwrap();
    let opened = wal::open(&dir, &Faults::default()).unwrap();
    LogStore::new(opened, Arc::new(|_| {}), Metrics::default()).unwrap()
}

impl StoreBuilder<Types, LogStore, StoreStateMachine, LogDirGuard> for ConformanceBuilder {
    async fn build(
        &self,
    ) -> Result<(LogDirGuard, LogStore, StoreStateMachine), StorageError<Types>> {
        let dir = TempDir::new().unwrap();
        let log = log_in(dir.path());
        let checkpointer = Arc::new(Checkpointer::in_dir(
            dir.path(),
            1,
            &Faults::default(),
            &crate::edge::state::ValueMemoryPolicy::default(),
        ));
        let published = Arc::new(PublishedState::new(1 << 20, 1 << 20));
        let host = StoreStateMachine::new(StateImage::default(), published, checkpointer);
        Ok((LogDirGuard(log.clone(), dir), log, host))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_conformance() {
    Suite::test_all(ConformanceBuilder).await.unwrap();
}
