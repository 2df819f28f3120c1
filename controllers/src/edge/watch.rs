//! Watches one kind and forwards its changes to the core's inbox.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use stoa_client::{Backoff, ListWatchUpdate, ObjectSource, ObjectWatcher};
use stoa_manifests::kinds::Task;
use tokio::sync::mpsc;
use tokio::task::{unconstrained, yield_now};

use super::clock::MonotonicClock;
use crate::event::Event;
use crate::model::TaskListParser;
use crate::object_cache::{ListWatchEvent, WatchedEvent};

/// Retry delay after a failure, so that a struggling server is not flooded.
pub(super) const BACKOFF: Backoff = Backoff::constant(200);

/// Events that a watch forwards before it yields. With Tokio's budget it would yield after 128. The
/// tasks that run in between write hundreds each, so the watch would fall behind until it expires.
const EVENTS_PER_YIELD: usize = 2_048;

/// The sending side of the core's event channel.
pub(super) type Inbox = mpsc::Sender<Event>;

/// Watches a kind until the inbox is closed. Sleeps for `delay` after draining the available
/// changes, so that they arrive in batches.
pub(super) async fn watch_kind<K: DeserializeOwned>(
    mut watcher: ObjectWatcher<K>,
    wrap: impl Fn(ListWatchEvent<K>) -> Event + Send + Sync,
    inbox: Inbox,
    delay: Duration,
) {
    let mut forwarded = 0;
    loop {
        let mut next = Some(watcher.next_retrying().await);
        while let Some(change) = next {
            if !forward(&inbox, wrap(change.into()), &mut forwarded).await {
                return;
            }
            next = if delay.is_zero() {
                None
            } else {
                watcher.try_next()
            };
        }
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}

/// Watches the Tasks until the inbox is closed. It parses the listed ones itself, while the core
/// indexes the earlier ones on another thread.
pub(super) async fn watch_tasks(client: Client, inbox: Inbox, clock: MonotonicClock) {
    let source = ObjectSource::new(&client, Task::url_path(&(), None)).for_list_decoder();
    let mut watcher = ObjectWatcher::<Task>::new(source, BACKOFF);
    let mut list: Option<TaskListParser> = None;
    let mut forwarded = 0;
    loop {
        let next = watcher.next_decoded_by(|update| {
            if let ListWatchUpdate::Item(json) = &update
                && let Some(parser) = &mut list
            {
                let task = parser.parse(json, clock.now())?;
                return Ok(Event::ListedTask(Box::new(task)));
            }
            list = matches!(update, ListWatchUpdate::Reset).then(TaskListParser::new);
            let seen = ListWatchEvent::decode(&update)?;
            Ok(Event::Watched(WatchedEvent::Task(seen)))
        });
        if !forward(&inbox, next.await, &mut forwarded).await {
            return;
        }
    }
}

/// Returns false if the inbox is closed. `forwarded` counts the events since the last yield.
async fn forward(inbox: &Inbox, event: Event, forwarded: &mut usize) -> bool {
    let is_open = unconstrained(inbox.send(event)).await.is_ok();
    *forwarded = (*forwarded + 1) % EVENTS_PER_YIELD;
    if *forwarded == 0 {
        yield_to_woken().await;
    }
    is_open
}

/// Yields, so that this task and the one that it has woken can run in parallel. Tokio keeps a woken
/// task on the waker's thread. An idle thread may take a task that wakes itself, but not one in
/// `yield_now`, which is still needed to poll sockets and timers.
pub(super) async fn yield_to_woken() {
    let mut has_yielded = false;
    let requeue = poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    });
    requeue.await;
    yield_now().await;
}
