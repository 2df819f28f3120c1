//! Progress display: watches applied tasks until all have reached a final state.

pub(crate) mod tracker;

mod feed;

mod screen;

use std::time::Duration;

use serde_json::Value;
use tokio::sync::mpsc::Receiver;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::ambient::now_ms;
use crate::cluster::ClusterConnection;
use crate::output::Grid;

use feed::ProgressUpdate;
use screen::Screen;
pub(crate) use tracker::{Event, FailedWorkload, ProgressTarget, ProgressTracker, TrackedKey};

/// Redraw interval of the live display, which shows ages in tenths of a second.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Connects the task watch, the tracker and the screen.
#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    tracker: ProgressTracker,
    updates: Receiver<ProgressUpdate>,
    screen: Screen,
    tick: Interval,
}

impl ProgressDisplay {
    /// Starts following `goals`. `clusters` has one client for each server of the cluster.
    pub(crate) fn start(clusters: Vec<ClusterConnection>, goals: Vec<ProgressTarget>) -> Self {
        let with_groups = goals
            .iter()
            .any(|goal| matches!(goal, ProgressTarget::Group(..)));
        // Watch a single namespace if possible, so that namespace-scoped permissions suffice.
        let mut namespaces = goals.iter().map(|goal| goal.key().namespace.clone());
        let first = namespaces.next();
        let namespace = first.filter(|first| namespaces.all(|other| other == *first));
        let mut tick = interval(REDRAW_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            tracker: ProgressTracker::new(goals),
            updates: feed::start(clusters, namespace.as_deref(), with_groups),
            screen: Screen::detect(),
            tick,
        }
    }

    /// Waits for the initial list of tasks, so that no later transition is missed.
    pub(crate) async fn wait_for_initial_list(&mut self, timeout: Duration) {
        let listed = async {
            while let Some(update) = self.updates.recv().await {
                let is_all = matches!(update, ProgressUpdate::TaskList(_));
                self.handle_update(update);
                if is_all {
                    return;
                }
            }
        };
        if tokio::time::timeout(timeout, listed).await.is_err() {
            tracing::debug!("timed out waiting for the initial list of tasks");
        }
    }

    /// Records an object from a write response, ahead of its watch event.
    pub(crate) fn observe_write(&mut self, object: Value) {
        if object["kind"] == "Task"
            && let Ok(task) = serde_json::from_value(object)
        {
            let lines = self
                .tracker
                .observe(Event::TaskUpdated(Box::new(task)), now_ms());
            self.screen.print(&lines);
        }
    }

    fn handle_update(&mut self, update: ProgressUpdate) {
        let now = now_ms();
        let lines = update
            .into_events()
            .into_iter()
            .flat_map(|e| self.tracker.observe(e, now));
        self.screen.print(&lines.collect::<Vec<_>>());
    }

    /// Handles the next update or tick. Returns true once every task has reached a final state.
    /// Cancel-safe.
    pub(crate) async fn step(&mut self) -> bool {
        tokio::select! {
            update = self.updates.recv() => if let Some(update) = update {
                self.handle_update(update);
            },
            _ = self.tick.tick() => {
                let lines = self.tracker.tick(now_ms());
                self.screen.print(&lines);
                self.draw();
            }
        }
        let done = self.tracker.is_done();
        if done {
            self.screen.clear();
        }
        done
    }

    /// Returns true if every task has reached a final state.
    pub(crate) fn is_done(&self) -> bool {
        self.tracker.is_done()
    }

    /// Prints a message above the live display.
    pub(crate) fn print_message(&mut self, text: &str) {
        self.screen.print_line(text);
    }

    /// Removes the live display.
    pub(crate) fn stop(&mut self) {
        self.screen.clear();
    }

    /// Returns the tasks and groups that failed.
    pub(crate) fn failures(&self) -> Vec<FailedWorkload> {
        self.tracker.failures()
    }

    /// Returns a status line for each unfinished task.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        self.tracker.unfinished()
    }

    /// Returns a summary such as `3 tasks: 2 Finished, 1 Failed`.
    pub(crate) fn summary(&self) -> String {
        self.tracker.summary()
    }

    fn draw(&mut self) {
        let rows = self.tracker.rows(now_ms());
        if rows.is_empty() {
            return self.screen.clear();
        }
        let mut grid = Grid::new(&["TASK", "STATE", "AGENT", "SINCE", ""]);
        rows.into_iter().for_each(|row| grid.add_row(row));
        let mut lines = vec![self.tracker.summary()];
        lines.extend(grid.drain());
        self.screen.draw(&lines);
    }
}
