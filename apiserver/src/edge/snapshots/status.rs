//! A server's snapshot settings, and the metrics of its scheduled snapshots.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::SnapshotSchedule;
use crate::ambient;
use crate::backup::KeyDirs;
use crate::backup::retention::SnapshotFile;

#[derive(Debug, Default)]
pub(crate) struct SnapshotState {
    pub(super) server: String,
    pub(super) key_dirs: KeyDirs,
    pub(super) schedule: Option<SnapshotSchedule>,
    /// Held while the backup key's file is compared and written.
    pub(super) key_lock: tokio::sync::Mutex<()>,
    pub(super) saved: SnapshotProgress,
    pub(super) copied: SnapshotProgress,
}

/// The outcome of saving, or of copying.
#[derive(Debug)]
pub(super) struct SnapshotProgress {
    /// The time of the newest snapshot for which it has succeeded, or of the server's start.
    since_s: AtomicI64,
    is_failing: AtomicBool,
}

impl Default for SnapshotProgress {
    fn default() -> Self {
        Self {
            since_s: ambient::now().as_second().into(),
            is_failing: false.into(),
        }
    }
}

impl SnapshotProgress {
    pub(super) fn record_success(&self, file: Option<SnapshotFile>) {
        if let Some(file) = file {
            self.since_s
                .store(file.taken.as_second(), Ordering::Relaxed);
            self.is_failing.store(false, Ordering::Relaxed);
        }
    }

    pub(super) fn record_failure(&self) {
        self.is_failing.store(true, Ordering::Relaxed);
    }

    pub(super) fn age(&self) -> Duration {
        let age_s = ambient::now().as_second() - self.since_s.load(Ordering::Relaxed);
        Duration::from_secs(age_s.try_into().unwrap_or(0))
    }

    fn failing(&self) -> u64 {
        self.is_failing.load(Ordering::Relaxed).into()
    }
}

impl SnapshotState {
    pub(crate) fn new(
        server: String,
        key_dirs: KeyDirs,
        schedule: Option<SnapshotSchedule>,
    ) -> Self {
        Self {
            server,
            key_dirs,
            schedule,
            ..Self::default()
        }
    }

    pub(crate) fn register(&self, to: &mut Registry) {
        let schedule = self.schedule.as_ref();
        let command = schedule.and_then(|it| it.copy_command.as_ref());
        let help = "Time between this server's scheduled snapshots; 0 if they are off";
        let interval = schedule.map_or(0, |it| it.interval.as_secs());
        to.register(
            "stoa_snapshot_interval_seconds",
            help,
            ConstGauge::new(interval),
        );
        let help = "Age of the newest scheduled snapshot, or the uptime before the first; 0 if they are off";
        let age = schedule.map_or(0, |_| self.saved.age().as_secs());
        to.register("stoa_snapshot_age_seconds", help, ConstGauge::new(age));
        let help = "1 if the last scheduled snapshot failed";
        to.register(
            "stoa_snapshot_failing",
            help,
            ConstGauge::new(self.saved.failing()),
        );
        let help = "Age of the newest copied snapshot, or the uptime before the first; 0 without a copy command";
        let age = command.map_or(0, |_| self.copied.age().as_secs());
        to.register("stoa_snapshot_copy_age_seconds", help, ConstGauge::new(age));
        let help = "1 if the last copy command failed or timed out";
        to.register(
            "stoa_snapshot_copy_failing",
            help,
            ConstGauge::new(self.copied.failing()),
        );
    }
}
