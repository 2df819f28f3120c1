//! Logs changes of the disk space that the log has.

use tokio::sync::watch;

use crate::edge::wal::pool::LogSpace;

/// Runs until the replica stops.
pub(crate) async fn run(mut space: watch::Receiver<LogSpace>) {
    let mut logged = LogSpace::Ample;
    while let Ok(now) = space.wait_for(|now| *now != logged).await {
        logged = *now;
        log_level_change(logged);
    }
}

fn log_level_change(space: LogSpace) {
    match space {
        LogSpace::Ample => tracing::info!("the log has disk space again"),
        LogSpace::Tight | LogSpace::Low => {
            tracing::warn!(
                ?space,
                "the disk is full: only writes that need no space are accepted until space is freed"
            );
        }
        LogSpace::Exhausted => {
            tracing::error!("the disk is full: this replica cannot write until space is freed");
        }
    }
}
