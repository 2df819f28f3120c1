//! A server's snapshot settings, and the metrics and problems of its scheduled snapshots.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::ambient;
use crate::backup::KeyDirs;
use crate::backup::retention::SnapshotFile;

/// The configuration of scheduled snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotSchedule {
    /// The time between two snapshots; at least a second.
    pub interval: Duration,
    /// Their directory.
    pub dir: PathBuf,
    /// How many to keep.
    pub retain: usize,
    /// The limit on their total size, including the one that is being written.
    pub bytes_max: u64,
    /// A shell command that copies the file `$1` off the host.
    pub copy_command: Option<String>,
    /// The command is killed after this time.
    pub copy_timeout: Duration,
}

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
    /// When it last succeeded or the server started, and how old the snapshot was then. The schedule
    /// follows the monotonic clock, so a step of the wall clock must not make a snapshot overdue.
    last_success: Mutex<(Instant, Duration)>,
    /// The error of the last attempt, if that has failed.
    failure: Mutex<Option<String>>,
}

impl Default for SnapshotProgress {
    fn default() -> Self {
        Self {
            last_success: Mutex::new((Instant::now(), Duration::ZERO)),
            failure: Mutex::default(),
        }
    }
}

impl SnapshotProgress {
    /// Records a snapshot from before this process started. Only the wall clock knows its age.
    pub(super) fn record_found(&self, file: Option<SnapshotFile>) {
        if let Some(file) = file {
            let age = ambient::now().duration_since(file.taken).try_into();
            self.record_success(age.unwrap_or_default());
        }
    }

    pub(super) fn record_success(&self, age: Duration) {
        *self.last_success() = (Instant::now(), age);
        *self.failure() = None;
    }

    pub(super) fn record_failure(&self, error: String) {
        *self.failure() = Some(error);
    }

    pub(super) fn age(&self) -> Duration {
        let (at, age) = *self.last_success();
        age.saturating_add(at.elapsed())
    }

    fn last_success(&self) -> MutexGuard<'_, (Instant, Duration)> {
        self.last_success
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn failing(&self) -> u64 {
        self.failure().is_some().into()
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An attempt that hangs has no error, so the age counts too, as in the alerts.
    fn problem(&self, interval: Duration) -> Option<String> {
        let age = self.age();
        let overdue = (age / 2 > interval)
            .then(|| format!("no attempt has succeeded for {} s", age.as_secs()));
        self.failure().clone().or(overdue)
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

    /// Returns what is wrong, as messages by reason.
    pub(crate) fn problems(&self) -> BTreeMap<String, String> {
        let mut problems = BTreeMap::new();
        let Some(schedule) = &self.schedule else {
            return problems;
        };
        if let Some(cause) = self.saved.problem(schedule.interval) {
            let message = format!(
                "it saves no snapshots in {}: {cause}",
                schedule.dir.display()
            );
            problems.insert("SnapshotFailing".to_owned(), message);
        }
        if schedule.copy_command.is_some()
            && let Some(cause) = self.copied.problem(schedule.interval)
        {
            let message =
                format!("its --snapshot-copy-command copies no snapshots off the host: {cause}");
            problems.insert("SnapshotNotCopied".to_owned(), message);
        }
        problems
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
