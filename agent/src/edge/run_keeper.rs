//! Keeps the runs of deleted tasks for as long as the rows of a RunHistory name them.
//!
//! Only the servers know which runs have rows. One request asks about the runs whose task has gone, and
//! about the histories for which runs are kept. Without an answer, nothing is removed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use http::Request;
use stoa_client::error_chain;
use stoa_log_throttle::LogThrottle;
use stoa_manifests::wire::{DeletedTask, HistoryHead, KeptRunsRequest, KeptRunsResponse};
use stoa_runtime::RunId;
use stoa_runtime::disk_space::{DiskThreshold, shortage};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space::measure;
use stoa_runtime::edge::files::journal::output_path;
use stoa_runtime::edge::files::kept_runs::{self, KeptHistory};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::kubelet_dirs::pod_log_records;
use super::sync::inventory::RunListQuery;
use crate::task::Event;

/// The shortest time between two requests, so that each covers many runs.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time between two checks of all histories.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The same while the disk is short. The runs of a deleted history should go within the grace period
/// of a shortage, before any result is taken.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long log collectors have for a pilot's last output. It is the time that they have for a deleted Pod's.
const EXPORT_DELAY: Duration = Duration::from_secs(10);

/// The most runs that are removed between two requests.
const REMOVALS_MAX: usize = 2_000;

/// The loop that moves runs to `kept/`, and removes them from there.
#[derive(Debug)]
pub(crate) struct RunKeeper {
    pub(crate) data_dir: Arc<AgentDataDir>,
    pub(crate) min_free: DiskThreshold,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) run_queries: mpsc::Sender<RunListQuery>,
    /// The id of the cluster that has the agent's inventory.
    pub(crate) cluster: watch::Receiver<String>,
}

/// What the keeper has yet to do.
#[derive(Debug, Default)]
struct KeeperBacklog {
    /// The last run of a full request. Runs that cannot be moved must not crowd out the others.
    asked_until: Option<RunId>,
    /// The directories of the histories that the current check has not reached.
    unchecked: Vec<PathBuf>,
    checked_at: Option<Instant>,
    /// The histories that were deleted, and still have runs.
    deleted: Vec<HistoryHead>,
}

impl RunKeeper {
    /// Runs forever.
    pub(crate) async fn run(self, client: kube::Client, agent: String) {
        let mut backlog = KeeperBacklog::default();
        let mut log_throttle = LogThrottle::new();
        loop {
            sleep(REQUEST_INTERVAL).await;
            let asked = self.ask(&client, &agent, &mut backlog).await;
            if asked.is_err() {
                // The histories of that request must not wait for the next check.
                backlog.checked_at = None;
            }
            match asked.and(self.remove_deleted(&mut backlog).await) {
                Ok(()) => _ = log_throttle.clear(Instant::now()),
                Err(error) => {
                    if log_throttle.observe((), Instant::now()).is_some() {
                        let error = error_chain(&error);
                        warn!(error, "cannot sort out the runs of deleted tasks; retrying");
                    }
                }
            }
        }
    }

    async fn ask(
        &self,
        client: &kube::Client,
        agent: &str,
        backlog: &mut KeeperBacklog,
    ) -> io::Result<()> {
        // Read this first: the resourceVersions in the request must not be an earlier cluster's.
        let cluster = self.cluster.borrow().clone();
        let (runs, tasks): (Vec<_>, _) = self.deleted_runs(backlog).await?.into_iter().unzip();
        let histories = self.due_histories(backlog).await?;
        if runs.is_empty() && histories.is_empty() {
            return Ok(());
        }

        let heads = histories.iter().map(|history| history.head.clone());
        let request = KeptRunsRequest {
            cluster: cluster.clone(),
            tasks,
            heads: heads.collect(),
        };
        let response = send(client, agent, &request).await?;

        let mut groups = HistoryGroups::new(cluster);
        for (history, exists) in histories.into_iter().zip(response.heads_exist) {
            // A cluster that was restored from an older snapshot may never have had the history. Its
            // runs then stay, because nobody has deleted it.
            let is_same_cluster = history.cluster == groups.cluster;
            if exists && !is_same_cluster {
                groups.runs_of(history.head);
            } else if !exists && is_same_cluster {
                backlog.deleted.push(history.head);
            }
        }
        for (id, head) in runs.into_iter().zip(response.task_heads) {
            match head {
                Some(head) => groups.runs_of(head).push(id),
                None => self.notify(Event::HasNoRows(id)).await,
            }
        }
        let data_dir = self.data_dir.clone();
        for id in spawn_blocking(move || groups.keep(&data_dir)).await?? {
            self.notify(Event::Kept(id)).await;
        }
        Ok(())
    }

    async fn deleted_runs(
        &self,
        backlog: &mut KeeperBacklog,
    ) -> io::Result<Vec<(RunId, DeletedTask)>> {
        let (reply, runs) = oneshot::channel();
        let query = RunListQuery::DeletedRuns(backlog.asked_until.take(), reply);
        // If the send fails, the reply channel closes too.
        let _stopping = self.run_queries.send(query).await;
        let mut runs = runs.await.map_err(io::Error::other)?;
        if runs.len() == KeptRunsRequest::ITEMS_MAX {
            backlog.asked_until = runs.last().map(|(id, _)| id.clone());
        }
        runs.retain(|(id, task)| task.pilot_head.is_none() || !self.is_being_exported(id));
        Ok(runs)
    }

    /// A pilot is deleted as soon as it has ended, and the exported copy of its output goes when it moves.
    fn is_being_exported(&self, id: &RunId) -> bool {
        if !pod_log_records(&self.data_dir).exists() {
            return false;
        }
        let output = fs::metadata(output_path(&self.data_dir.run(id)));
        let written = output.and_then(|file| file.modified());
        written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < EXPORT_DELAY))
    }

    /// Returns the next histories to ask about, and starts a check of all if that is due.
    async fn due_histories(&self, backlog: &mut KeeperBacklog) -> io::Result<Vec<KeptHistory>> {
        if backlog.unchecked.is_empty() {
            let interval = self.check_interval();
            let is_recent = backlog.checked_at.is_some_and(|at| at.elapsed() < interval);
            if is_recent || !backlog.deleted.is_empty() {
                return Ok(Vec::new());
            }
            let data_dir = self.data_dir.clone();
            backlog.unchecked = spawn_blocking(move || kept_runs::history_dirs(&data_dir)).await?;
        }
        backlog.checked_at = Some(Instant::now());

        let rest = backlog.unchecked.len();
        let rest = rest.saturating_sub(KeptRunsRequest::ITEMS_MAX);
        let dirs = backlog.unchecked.split_off(rest);
        backlog.unchecked.shrink_to_fit();
        let read =
            move || Vec::from_iter(dirs.iter().filter_map(|dir| kept_runs::read_history(dir)));
        Ok(spawn_blocking(read).await?)
    }

    fn check_interval(&self) -> Duration {
        let stats = measure(self.data_dir.root());
        if stats.is_ok_and(|stats| shortage(stats, self.min_free, true).is_some()) {
            SHORTAGE_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        }
    }

    /// After a failure, the next check finds that history again.
    async fn remove_deleted(&self, backlog: &mut KeeperBacklog) -> io::Result<()> {
        let mut runs_max = REMOVALS_MAX;
        while let Some(head) = backlog.deleted.pop() {
            let data_dir = self.data_dir.clone();
            let removed = head.clone();
            runs_max -=
                spawn_blocking(move || kept_runs::remove(&data_dir, &removed, runs_max)).await??;
            if runs_max == 0 {
                backlog.deleted.push(head);
                break;
            }
        }
        Ok(())
    }

    async fn notify(&self, event: Event) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.events.send(event).await;
    }
}

/// The runs to keep, by the uid of their history. Each history exists in `cluster`.
struct HistoryGroups {
    cluster: String,
    groups: BTreeMap<String, (HistoryHead, Vec<RunId>)>,
}

impl HistoryGroups {
    const fn new(cluster: String) -> Self {
        Self {
            cluster,
            groups: BTreeMap::new(),
        }
    }

    /// Adds a history if it is new, and returns its runs.
    fn runs_of(&mut self, head: HistoryHead) -> &mut Vec<RunId> {
        let group = self.groups.entry(head.uid.clone());
        &mut group.or_insert((head, Vec::new())).1
    }

    /// Returns the runs that are kept now. Blocks.
    fn keep(self, data_dir: &AgentDataDir) -> io::Result<Vec<RunId>> {
        let mut marked = Vec::new();
        for (head, runs) in self.groups.into_values() {
            let cluster = self.cluster.clone();
            kept_runs::mark(data_dir, &KeptHistory { head, cluster }, &runs)?;
            marked.extend(runs);
        }
        kept_runs::keep(data_dir, marked)
    }
}

async fn send(
    client: &kube::Client,
    agent: &str,
    body: &KeptRunsRequest,
) -> io::Result<KeptRunsResponse> {
    let request = Request::post(format!("/apis/stoa.dev/v1/agents/{agent}/keptruns"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(serde_json::to_vec(body)?)
        .map_err(io::Error::other)?;
    let response = timeout(REQUEST_TIMEOUT, client.request(request)).await?;
    response.map_err(io::Error::other)
}
