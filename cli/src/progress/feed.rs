//! Lists and watches tasks, groups and workloads for the trackers, with failover between servers.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use stoa_client::{ListWatchUpdate, ListWatcher, ObjectSource};
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, TaskGroup};
use stoa_why::Diagnosis;
use stoa_why::workload::WorkloadView;
use tokio::sync::mpsc::{self, Receiver, Sender};

use super::tracker::{Event, TrackedKey};
use crate::cluster::{ClusterConnection, JSON, path_segment};
use crate::follow::FailoverCollection;

/// Updates buffered while the display is busy. When the buffer is full, the watch blocks.
const BACKLOG: usize = 256;

/// Timeout for looking up why a workload is delayed.
const CAUSES_TIMEOUT: Duration = Duration::from_secs(10);

type TextWatcher = ListWatcher<FailoverCollection<ObjectSource>>;

/// An update from the watches.
#[derive(Clone, Debug)]
pub(crate) enum ProgressUpdate {
    /// A complete list of tasks.
    TaskList(Vec<Task>),
    /// One change.
    Change(Event),
    /// A workload was added or updated.
    Workload(Box<WorkloadView>),
    /// A workload was deleted in this state.
    WorkloadDeleted(Box<WorkloadView>),
    /// The causes of a workload's delay.
    Causes(Box<WorkloadView>, Vec<String>),
}

/// Converts a complete list to tracker events.
pub(crate) fn list_events(tasks: Vec<Task>) -> Vec<Event> {
    let present = tasks.iter().map(TrackedKey::from_object).collect();
    let seen = tasks
        .into_iter()
        .map(|task| Event::TaskUpdated(Box::new(task)));
    seen.chain([Event::Listed(present)]).collect()
}

/// Creates the queue that all watches share.
pub(crate) fn channel() -> (Sender<ProgressUpdate>, Receiver<ProgressUpdate>) {
    mpsc::channel(BACKLOG)
}

/// Starts watching tasks, and optionally groups, in one namespace or all. Stops when the receiver
/// is dropped.
pub(crate) fn start(
    clusters: &[ClusterConnection],
    namespace: Option<&str>,
    with_groups: bool,
    sender: &Sender<ProgressUpdate>,
) {
    let path = |plural: &str| match namespace.map(path_segment) {
        Some(namespace) => format!("/apis/stoa.dev/v1/namespaces/{namespace}/{plural}"),
        None => format!("/apis/stoa.dev/v1/{plural}"),
    };
    if with_groups {
        let follow = FailoverCollection::follow_text(clusters, &path("taskgroups"));
        tokio::spawn(watch_groups(follow, sender.clone()));
    }
    let follow = FailoverCollection::follow_text(clusters, &path("tasks"));
    tokio::spawn(watch_tasks(follow, sender.clone()));
}

/// Starts watching a collection of workloads. `written` are those that are known to exist. Stops
/// when the receiver is dropped.
pub(crate) fn start_workloads(
    clusters: Vec<ClusterConnection>,
    path: String,
    written: Vec<WorkloadView>,
    sender: Sender<ProgressUpdate>,
) {
    let mut watcher = FailoverCollection::follow(clusters, path, JSON);
    let written = written.into_iter();
    let written: BTreeMap<_, _> = written.map(|one| (one.metadata.uid.clone(), one)).collect();
    tokio::spawn(async move {
        // Those that the list in progress has not returned. Its end shows that they were deleted.
        let mut unlisted = BTreeMap::new();
        loop {
            let change = tokio::select! {
                change = watcher.next() => change,
                () = sender.closed() => return,
            };
            let mut updated = None;
            let mut deleted = Vec::new();
            match change {
                Ok(ListWatchUpdate::Reset) => unlisted.clone_from(&written),
                Ok(ListWatchUpdate::Item(object)) => updated = WorkloadView::read(&object),
                Ok(ListWatchUpdate::Deleted(object)) => deleted.extend(WorkloadView::read(&object)),
                Ok(ListWatchUpdate::Synced(_)) => {
                    deleted.extend(std::mem::take(&mut unlisted).into_values());
                }
                Err(error) => tracing::debug!(%error, "workload watch failed"),
            }
            if let Some(view) = updated {
                unlisted.remove(&view.metadata.uid);
                let _stopped = sender.send(ProgressUpdate::Workload(Box::new(view))).await;
            }
            for view in deleted {
                let update = ProgressUpdate::WorkloadDeleted(Box::new(view));
                let _stopped = sender.send(update).await;
            }
        }
    });
}

/// Looks up what keeps a workload from reaching its spec.
pub(crate) async fn causes(cluster: &ClusterConnection, view: &WorkloadView) -> Vec<String> {
    let causes = Box::pin(Diagnosis::new(cluster.client(), view.namespace()).causes(view));
    let causes = tokio::time::timeout(CAUSES_TIMEOUT, causes).await;
    stoa_why::lines(&causes.unwrap_or_default())
}

async fn watch_tasks(mut watcher: TextWatcher, sender: Sender<ProgressUpdate>) {
    // The items of the list in progress, or `None` once it is complete.
    let mut listed = None;
    loop {
        let change = tokio::select! {
            change = watcher.next() => change,
            () = sender.closed() => return,
        };
        let update = match change {
            Ok(ListWatchUpdate::Reset) => {
                listed = Some(Vec::new());
                None
            }
            Ok(ListWatchUpdate::Item(object)) => match (read(&object), &mut listed) {
                (Some(task), Some(listed)) => {
                    listed.push(task);
                    None
                }
                (Some(task), None) => {
                    Some(ProgressUpdate::Change(Event::TaskUpdated(Box::new(task))))
                }
                (None, _) => None,
            },
            Ok(ListWatchUpdate::Deleted(object)) => read(&object).map(|task: Task| {
                ProgressUpdate::Change(Event::TaskDeleted(TrackedKey::from_object(&task)))
            }),
            Ok(ListWatchUpdate::Synced(_)) => listed.take().map(ProgressUpdate::TaskList),
            Err(error) => {
                tracing::debug!(%error, "task watch failed");
                None
            }
        };
        if let Some(update) = update
            && sender.send(update).await.is_err()
        {
            return;
        }
    }
}

async fn watch_groups(mut watcher: TextWatcher, sender: Sender<ProgressUpdate>) {
    loop {
        let change = tokio::select! {
            change = watcher.next() => change,
            () = sender.closed() => return,
        };
        let event = match change {
            Ok(ListWatchUpdate::Item(object)) => {
                read(&object).map(|group| Event::GroupUpdated(Box::new(group)))
            }
            Ok(ListWatchUpdate::Deleted(object)) => read(&object)
                .map(|group: TaskGroup| Event::GroupDeleted(TrackedKey::from_object(&group))),
            Ok(ListWatchUpdate::Reset | ListWatchUpdate::Synced(_)) => None,
            Err(error) => {
                tracing::debug!(%error, "task group watch failed");
                None
            }
        };
        if let Some(event) = event
            && sender.send(ProgressUpdate::Change(event)).await.is_err()
        {
            return;
        }
    }
}

fn read<K: DeserializeOwned>(object: &[u8]) -> Option<K> {
    codec::from_slice(object)
        .inspect_err(|error| tracing::debug!(%error, "cannot decode an object"))
        .ok()
}
