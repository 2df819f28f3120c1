//! Progress display: watches applied tasks until all have reached a final state, and applied
//! workloads until they have rolled out or ended.

pub(crate) mod tracker;

mod workloads;

mod dependants;

mod services;

mod feed;

mod screen;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Service;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_why::workload::{WorkloadPhase, WorkloadView};
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::ambient::now_ms;
use crate::cluster::ClusterConnection;
use crate::output::Grid;
use crate::wait::blocked::is_never_met;

use dependants::BlockedDependant;
use feed::ProgressUpdate;
pub(crate) use screen::Screen;
pub(crate) use tracker::{Event, FailedWorkload, ProgressTarget, ProgressTracker, TrackedKey};
use workloads::WorkloadTracker;

/// Redraw interval of the live display, which shows ages in tenths of a second.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Workloads whose failure or delay is explained at the end. Each costs a list of its Pods.
const EXPLAINED_MAX: usize = 10;

/// Connects the watches, the trackers and the screen.
#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    tracker: ProgressTracker,
    workloads: WorkloadTracker,
    services: Vec<Service>,
    /// The load balancers whose address cannot be served.
    unserved: Vec<FailedWorkload>,
    clusters: Vec<ClusterConnection>,
    has_tasks: bool,
    /// True while the causes of a delay are looked up.
    is_explaining: bool,
    sender: Sender<ProgressUpdate>,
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
        let (sender, updates) = feed::channel();
        let has_tasks = !goals.is_empty();
        if has_tasks {
            feed::start(&clusters, namespace.as_deref(), with_groups, &sender);
        }
        Self {
            tracker: ProgressTracker::new(goals),
            workloads: WorkloadTracker::default(),
            services: Vec::new(),
            unserved: Vec::new(),
            clusters,
            has_tasks,
            is_explaining: false,
            sender,
            updates,
            screen: Screen::detect(),
            tick,
        }
    }

    /// Waits for the initial list of tasks, so that no later transition is missed.
    pub(crate) async fn wait_for_initial_list(&mut self, timeout: Duration) {
        if !self.has_tasks {
            return;
        }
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
    pub(crate) fn observe_write(&mut self, object: &Value) {
        if object["kind"] == "Task"
            && let Ok(task) = codec::from_value(object)
        {
            let lines = self
                .tracker
                .observe(Event::TaskUpdated(Box::new(task)), now_ms());
            self.screen.print(&lines);
        }
    }

    /// Starts to follow the workloads and Services among these objects, as they were written.
    pub(crate) fn follow_workloads<'a>(&mut self, objects: impl Iterator<Item = &'a Value>) {
        let mut collections: BTreeMap<String, Vec<WorkloadView>> = BTreeMap::new();
        for object in objects {
            if object["kind"] == "Service" {
                self.services.extend(codec::from_value::<Service>(object));
            }
            let Some(view) = WorkloadView::read(object) else {
                continue;
            };
            let path = view.kind.collection_path(view.namespace());
            collections.entry(path).or_default().push(view.clone());
            let line = self.workloads.add(view, now_ms());
            self.screen.print(line.as_slice());
        }
        for (path, written) in collections {
            feed::start_workloads(self.clusters.clone(), path, written, self.sender.clone());
        }
    }

    /// Returns true if there is no task or workload to follow.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_tasks && self.workloads.summary().is_none()
    }

    fn handle_update(&mut self, update: ProgressUpdate) {
        let now = now_ms();
        let lines = match update {
            ProgressUpdate::TaskList(tasks) => {
                let events = feed::list_events(tasks).into_iter();
                events.flat_map(|e| self.tracker.observe(e, now)).collect()
            }
            ProgressUpdate::Change(event) => self.tracker.observe(event, now),
            ProgressUpdate::Workload(view) => Vec::from_iter(self.workloads.observe(*view)),
            ProgressUpdate::WorkloadDeleted(view) => {
                Vec::from_iter(self.workloads.observe_deletion(*view))
            }
            ProgressUpdate::Causes(view, causes) => {
                self.is_explaining = false;
                Vec::from_iter(self.workloads.explain(&view, causes))
            }
        };
        self.screen.print(&lines);
    }

    /// Looks up in the background why a workload is delayed.
    fn explain_delay(&mut self) {
        if self.is_explaining {
            return;
        }
        let Some(view) = self.workloads.next_to_explain(now_ms()) else {
            return;
        };
        self.is_explaining = true;
        let cluster = self.clusters[0].clone();
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let causes = feed::causes(&cluster, &view).await;
            let _stopped = sender
                .send(ProgressUpdate::Causes(Box::new(view), causes))
                .await;
        });
    }

    /// Removes the live display, looks up why workloads have failed or are unfinished, and prints
    /// the Services of those that have rolled out.
    pub(crate) async fn finish(&mut self) {
        self.stop();
        let cluster = &self.clusters[0];
        let workloads = &self.workloads;
        let failed = workloads.in_phase(WorkloadPhase::Failed);
        let open = failed.chain(workloads.in_phase(WorkloadPhase::Progressing));
        let open: Vec<_> = open.take(EXPLAINED_MAX).cloned().collect();
        let causes = join_all(open.iter().map(|view| feed::causes(cluster, view))).await;
        let done: Vec<_> = workloads.in_phase(WorkloadPhase::Done).collect();
        for line in services::report(cluster, &self.services, &done).await {
            self.screen.print_line(&line);
        }
        self.unserved = services::unserved(cluster, &self.services).await;
        for (view, causes) in open.iter().zip(causes) {
            self.workloads.explain(view, causes);
        }
    }

    /// Handles the next update or tick. Returns true once every task and workload has reached a final state.
    /// Cancel-safe.
    pub(crate) async fn step(&mut self) -> bool {
        let mut is_tick = false;
        tokio::select! {
            update = self.updates.recv() => if let Some(update) = update {
                self.handle_update(update);
            },
            _ = self.tick.tick() => {
                let lines = self.tracker.tick(now_ms());
                self.screen.print(&lines);
                self.explain_delay();
                self.draw();
                is_tick = true;
            }
        }
        // Blocked dependants cost requests, which must not hold up the updates of a busy namespace.
        let is_due = is_tick || self.has_all_results() && self.blocked().is_empty();
        let done = is_due && self.is_done().await;
        if done {
            self.screen.clear();
        }
        done
    }

    /// Returns true if every task and workload has reached a final state.
    pub(crate) async fn is_done(&self) -> bool {
        if !self.has_all_results() {
            return false;
        }
        for one in dependants::first_of_chains(&self.blocked()) {
            let check = is_never_met(&self.clusters[0], &one.namespace, &one.dependency);
            if !Box::pin(check).await {
                return false;
            }
        }
        true
    }

    fn has_all_results(&self) -> bool {
        self.tracker.is_done() && self.workloads.is_done()
    }

    fn blocked(&self) -> Vec<BlockedDependant> {
        Vec::from_iter(self.tracker.blocked().chain(self.workloads.blocked()))
    }

    /// Prints a message above the live display.
    pub(crate) fn print_message(&mut self, text: &str) {
        self.screen.print_line(text);
    }

    /// Removes the live display.
    pub(crate) fn stop(&mut self) {
        self.screen.clear();
    }

    /// Returns the tasks, groups and workloads that failed.
    pub(crate) fn failures(&self) -> Vec<FailedWorkload> {
        let tasks = self.tracker.failures().into_iter();
        let blocked = dependants::failures(&self.blocked());
        tasks
            .chain(self.workloads.failures())
            .chain(blocked)
            .chain(self.unserved.iter().cloned())
            .collect()
    }

    /// Returns a status line for each unfinished task and workload.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        if self.has_all_results() {
            let line =
                |one: BlockedDependant| format!("{} waits for a step that runs again", one.subject);
            return self.blocked().into_iter().map(line).collect();
        }
        let tasks = self.tracker.unfinished().into_iter();
        tasks.chain(self.workloads.unfinished()).collect()
    }

    /// Returns a summary such as `3 tasks: 2 Finished, 1 Failed`.
    pub(crate) fn summary(&self) -> String {
        let tasks = self.has_tasks.then(|| self.tracker.summary());
        let parts: Vec<_> = tasks.into_iter().chain(self.workloads.summary()).collect();
        parts.join("; ")
    }

    /// Returns what a message calls the followed objects.
    pub(crate) const fn noun(&self) -> &'static str {
        if self.has_tasks { "tasks" } else { "workloads" }
    }

    fn draw(&mut self) {
        let Some(height) = self.screen.height() else {
            return;
        };
        let mut lines: Vec<_> = self.workloads.rows().take(height).collect();
        let rows: Vec<_> = self.tracker.rows(now_ms()).take(height).collect();
        if !rows.is_empty() {
            let mut grid = Grid::new(&["TASK", "STATE", "AGENT", "SINCE", ""]);
            rows.into_iter().for_each(|row| grid.add_row(row));
            lines.push(self.tracker.summary());
            lines.extend(grid.drain());
        }
        if lines.is_empty() {
            return self.screen.clear();
        }
        self.screen.draw(&lines);
    }
}
