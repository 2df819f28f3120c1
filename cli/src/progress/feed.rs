//! Lists and watches tasks and groups for the progress tracker, with failover between servers.

use client::{ListWatchUpdate, ListWatcher};
use manifests::kinds::{Task, TaskGroup};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::tracker::{Event, TrackedKey};
use crate::cluster::{ClusterConnection, JSON, path_segment};
use crate::follow::FailoverCollection;

/// Updates buffered while the display is busy. When the buffer is full, the watch blocks.
const BACKLOG: usize = 256;

/// An update from the watches.
#[derive(Clone, Debug)]
pub(crate) enum ProgressUpdate {
    /// A complete list of tasks.
    TaskList(Vec<Task>),
    /// One change.
    Change(Event),
}

impl ProgressUpdate {
    /// Converts the update to tracker events.
    pub(crate) fn into_events(self) -> Vec<Event> {
        match self {
            Self::Change(event) => vec![event],
            Self::TaskList(tasks) => {
                let present = tasks.iter().map(TrackedKey::from_object).collect();
                let seen = tasks
                    .into_iter()
                    .map(|task| Event::TaskUpdated(Box::new(task)));
                seen.chain([Event::Listed(present)]).collect()
            }
        }
    }
}

/// Starts watching tasks, and optionally groups, in one namespace or all. Stops when the receiver
/// is dropped.
pub(crate) fn start(
    clusters: Vec<ClusterConnection>,
    namespace: Option<&str>,
    with_groups: bool,
) -> Receiver<ProgressUpdate> {
    let (sender, receiver) = channel(BACKLOG);
    let path = |plural: &str| match namespace.map(path_segment) {
        Some(namespace) => format!("/apis/stoa.dev/v1/namespaces/{namespace}/{plural}"),
        None => format!("/apis/stoa.dev/v1/{plural}"),
    };
    if with_groups {
        let follow = FailoverCollection::follow(clusters.clone(), path("taskgroups"), JSON);
        tokio::spawn(watch_groups(follow, sender.clone()));
    }
    let follow = FailoverCollection::follow(clusters, path("tasks"), JSON);
    tokio::spawn(watch_tasks(follow, sender));
    receiver
}

async fn watch_tasks(mut watcher: ListWatcher<FailoverCollection>, sender: Sender<ProgressUpdate>) {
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
            Ok(ListWatchUpdate::Item(object)) => match (read(object), &mut listed) {
                (Some(task), Some(listed)) => {
                    listed.push(task);
                    None
                }
                (Some(task), None) => {
                    Some(ProgressUpdate::Change(Event::TaskUpdated(Box::new(task))))
                }
                (None, _) => None,
            },
            Ok(ListWatchUpdate::Deleted(object)) => read(object).map(|task: Task| {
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

async fn watch_groups(
    mut watcher: ListWatcher<FailoverCollection>,
    sender: Sender<ProgressUpdate>,
) {
    loop {
        let change = tokio::select! {
            change = watcher.next() => change,
            () = sender.closed() => return,
        };
        let event = match change {
            Ok(ListWatchUpdate::Item(object)) => {
                read(object).map(|group| Event::GroupUpdated(Box::new(group)))
            }
            Ok(ListWatchUpdate::Deleted(object)) => read(object)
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

fn read<K: DeserializeOwned>(object: Value) -> Option<K> {
    serde_json::from_value(object)
        .inspect_err(|error| tracing::debug!(%error, "cannot decode an object"))
        .ok()
}
