//! Waits for the tasks of a stopping cluster to use their grace periods, and shows which remain.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use stoa_agent::stop_all::{self, TerminatingRun};
use tokio_util::sync::CancellationToken;

use super::layout::UpDataDir;
use crate::output;

/// Most tasks exit sooner, and need no message.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The most tasks that one message names.
const NAMES_MAX: usize = 5;

/// A timeout that starts again as long as an agent has a task within its grace period.
pub(super) struct StopTimeout {
    limit: Duration,
    elapsed: Duration,
    agent_dirs: Vec<PathBuf>,
}

impl StopTimeout {
    /// How long the caller waits between two calls of [`Self::has_expired`].
    pub(super) const STEP: Duration = Duration::from_secs(1);

    pub(super) const fn new(limit: Duration, agent_dirs: Vec<PathBuf>) -> Self {
        Self {
            limit,
            elapsed: Duration::ZERO,
            agent_dirs,
        }
    }

    pub(super) fn has_expired(&mut self) -> bool {
        self.elapsed = if terminating(&self.agent_dirs).is_empty() {
            self.elapsed + Self::STEP
        } else {
            Duration::ZERO
        };
        self.elapsed >= self.limit
    }
}

fn terminating(agent_dirs: &[PathBuf]) -> Vec<TerminatingRun> {
    let dirs = agent_dirs.iter();
    dirs.flat_map(|dir| stop_all::terminating_runs(dir))
        .collect()
}

/// Awaits `stopping`, and prints the tasks that it waits for. Kills them at the second signal.
pub(super) async fn watch<T>(
    layout: &UpDataDir,
    [interrupted, forced]: &[CancellationToken; 2],
    stopping: impl Future<Output = T>,
) -> T {
    let mut stopping = pin!(stopping);
    let dirs = layout.agent_dirs();
    let report = async {
        let mut shown = BTreeSet::new();
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            let runs = terminating(&dirs);
            let names: BTreeSet<String> = runs.iter().map(label).collect();
            if let Some(longest) = runs.iter().map(|run| run.time_left).max()
                && names != shown
            {
                output::note(&waiting_message(
                    &names,
                    longest,
                    interrupted.is_cancelled(),
                ));
            }
            shown = names;
        }
    };
    tokio::select! {
        outcome = &mut stopping => return outcome,
        () = report => {}
        () = forced.cancelled() => {}
    }
    let kills = dirs.iter().cloned().map(|dir| {
        tokio::task::spawn_blocking(move || {
            for run in stop_all::terminating_runs(&dir) {
                output::note(&format!("killing {}", label(&run)));
            }
            if let Err(error) = stop_all::stop_runs(&dir, 0) {
                output::note(&format!("warning: {error}"));
            }
        })
    });
    tokio::join!(stopping, futures::future::join_all(kills)).0
}

fn label(run: &TerminatingRun) -> String {
    let kind = if run.is_pod { "pod" } else { "task" };
    format!("{kind} {}/{}", run.namespace, run.name)
}

fn waiting_message(names: &BTreeSet<String>, longest: Duration, is_interrupted: bool) -> String {
    let mut listed: Vec<_> = names.iter().take(NAMES_MAX).cloned().collect();
    listed.extend((names.len() > NAMES_MAX).then(|| format!("{} more", names.len() - NAMES_MAX)));
    format!(
        "waiting up to {} s for {}; to end the wait, press Ctrl-C {}",
        longest.as_secs() + 1,
        listed.join(", "),
        if is_interrupted { "again" } else { "twice" }
    )
}
