//! Keeps a history usable whatever happens to its files: opens it when it is first needed, discards
//! it if it is damaged, and tries again after other failures.

use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::history::{Options, UsageRecorder};
use super::{HistoryResult, UsageHistoryError, free_pages};
use crate::catalog::UsageCatalog;
use crate::query::{QuerySteps, UsageHistory, UsageQuery};
use crate::sample::UsageInterval;

/// sled is taken to hang after this long. A full history of the default size opens in seconds.
const OPEN_TIMEOUT: Duration = Duration::from_secs(300);

/// After this many processes have died while opening the history, it is taken to be the cause.
const OPEN_ATTEMPTS_MAX: u64 = 3;

/// Seconds between attempts after a failure.
const RETRY_S: u64 = 60;

const LOW_DISK_SPACE: &str = "recording is paused, because the server's disk is nearly full";

/// The history of one replica. Every call blocks, and none panics.
#[derive(Debug)]
pub struct UsageWorker {
    options: Options,
    recorder: Option<UsageRecorder>,
    /// When and why the history was last unavailable.
    failure: Option<(i64, String)>,
    is_paused: bool,
}

impl UsageWorker {
    /// Touches no file yet.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self {
            options,
            recorder: None,
            failure: None,
            is_paused: false,
        }
    }

    /// Adds an interval. A cluster that never had an agent gets no files.
    ///
    /// # Errors
    /// The interval is lost. The cause has been logged.
    pub fn record(&mut self, interval: &UsageInterval) -> Result<(), UsageHistoryError> {
        if interval.samples.len() <= 1 && self.is_absent() {
            return Ok(());
        }
        let has_space = self.with_recorder(interval.start_s, |recorder| {
            let has_space = recorder.has_disk_space()?;
            has_space.then(|| recorder.record(interval)).transpose()?;
            Ok(has_space)
        })?;
        if !has_space && !self.is_paused {
            tracing::warn!("usage history: {LOW_DISK_SPACE}");
        }
        self.is_paused = !has_space;
        let paused = || UsageHistoryError::Unavailable(LOW_DISK_SPACE.to_owned());
        has_space.then_some(()).ok_or_else(paused)
    }

    /// Returns one page of series.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn query(&mut self, query: &UsageQuery) -> Result<UsageHistory, UsageHistoryError> {
        if self.is_absent() {
            let steps = QuerySteps::new(query, &self.options.tiers, None);
            return Ok(steps.response(&[], &UsageCatalog::default()));
        }
        let mut response = self.with_recorder(query.now_s, |recorder| recorder.query(query))?;
        response
            .warnings
            .extend(self.is_paused.then(|| LOW_DISK_SPACE.to_owned()));
        Ok(response)
    }

    fn is_absent(&self) -> bool {
        self.recorder.is_none() && !self.options.directory.exists()
    }

    /// Runs `work` on the history. If that turns out to be damaged, runs it again on an empty one.
    fn with_recorder<T>(
        &mut self,
        now_s: i64,
        work: impl Fn(&mut UsageRecorder) -> HistoryResult<T>,
    ) -> HistoryResult<T> {
        if let Some((_, cause)) = self
            .failure
            .as_ref()
            .filter(|one| one.0.abs_diff(now_s) < RETRY_S)
        {
            return Err(UsageHistoryError::Unavailable(cause.clone()));
        }
        let mut outcome = self.attempt(&work);
        if let Err(UsageHistoryError::Damaged(reason)) = outcome {
            tracing::error!(
                reason,
                "the usage history is damaged; starting with an empty one"
            );
            outcome = self
                .discard(now_s, reason)
                .and_then(|()| self.attempt(&work));
        }
        let failure = outcome
            .as_ref()
            .err()
            .map(|error| (now_s, error.to_string()));
        if self.failure.is_none()
            && let Some((_, error)) = &failure
        {
            let directory = self.options.directory.display();
            tracing::warn!(%directory, error, "cannot use the usage history; retrying every minute");
        }
        self.failure = failure;
        outcome
    }

    fn attempt<T>(
        &mut self,
        work: impl Fn(&mut UsageRecorder) -> HistoryResult<T>,
    ) -> HistoryResult<T> {
        let mut recorder = self.recorder.take().map_or_else(|| self.open(), Ok)?;
        let outcome = panic::catch_unwind(AssertUnwindSafe(|| work(&mut recorder)));
        let outcome = outcome.unwrap_or_else(|_panic| Err(damaged("sled panicked")));
        free_pages::release_free_pages();
        if outcome.is_ok() {
            self.recorder = Some(recorder);
        } else {
            // Closing flushes, which can panic or hang after a failure.
            thread::Builder::new().spawn(move || drop(recorder))?;
        }
        outcome
    }

    fn open(&self) -> HistoryResult<UsageRecorder> {
        let directory = self.options.usage_directory();
        let catalog = match directory.read_catalog()? {
            Some(catalog) => catalog,
            None => {
                directory.write_catalog(&UsageCatalog::default())?;
                UsageCatalog::default()
            }
        };
        if directory.begin_attempt()? >= OPEN_ATTEMPTS_MAX {
            return Err(damaged("the server died repeatedly while opening it"));
        }
        let options = self.options.clone();
        let (sender, receiver) = mpsc::sync_channel(1);
        let open = move || sender.send(UsageRecorder::open(&options, catalog)).is_ok();
        let spawned = thread::Builder::new()
            .name("usage-open".to_owned())
            .spawn(open);
        let opened = spawned.map(|_thread| receiver.recv_timeout(OPEN_TIMEOUT));
        directory.end_attempts();
        opened?.unwrap_or_else(|error| match error {
            RecvTimeoutError::Timeout => Err(damaged("sled did not finish opening it")),
            RecvTimeoutError::Disconnected => Err(damaged("sled panicked")),
        })
    }

    /// Replaces the catalog with an empty one. Its database gets a new name, because sled may still
    /// hold the lock of the old one.
    fn discard(&self, now_s: i64, reason: String) -> HistoryResult {
        let directory = self.options.usage_directory();
        let last = directory.generations().into_iter().max();
        directory.write_catalog(&UsageCatalog {
            generation: last.map_or(0, |last| last.wrapping_add(1)),
            discarded: Some((now_s, reason)),
            ..UsageCatalog::default()
        })?;
        directory.end_attempts();
        Ok(())
    }
}

fn damaged(reason: &str) -> UsageHistoryError {
    UsageHistoryError::Damaged(reason.to_owned())
}
