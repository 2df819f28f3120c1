//! Watches one kind and forwards its changes to the core's inbox.

use std::time::Duration;

use client::edge::list_watch::ListWatchSource;
use client::{Backoff, ListWatchUpdate, ListWatcher};
use tokio::sync::mpsc;
use tokio::task::{unconstrained, yield_now};

use crate::event::Event;
use crate::object_cache::ListWatchEvent;

/// Retry delay after a failure, so that a struggling server is not flooded.
const RETRY_DELAY_MS: u64 = 200;

/// Events that a watch forwards before it yields. With Tokio's budget it would yield after 128. The
/// tasks that run in between write hundreds each, so the watch would fall behind until it expires.
const EVENTS_PER_YIELD: usize = 2_048;

/// The sending side of the core's event channel.
pub(super) type Inbox = mpsc::Sender<Event>;

/// Watches a kind until the inbox is closed.
pub(super) async fn watch_kind<S: ListWatchSource>(
    source: S,
    wrap: impl Fn(ListWatchEvent<S::Item>) -> Event + Send + Sync,
    inbox: Inbox,
) {
    watch_kind_batched(source, wrap, inbox, Duration::ZERO).await;
}

/// Like `watch_kind`, but sleeps for `delay` after draining the available changes, so that they
/// arrive in batches.
pub(super) async fn watch_kind_batched<S: ListWatchSource>(
    source: S,
    wrap: impl Fn(ListWatchEvent<S::Item>) -> Event + Send + Sync,
    inbox: Inbox,
    delay: Duration,
) {
    let mut watcher = ListWatcher::new(source, Backoff::constant(RETRY_DELAY_MS));
    let mut forwarded = 0;
    loop {
        // Failures are already logged, and the next call retries.
        let mut next = watcher.next().await.ok();
        while let Some(change) = next {
            let sent = unconstrained(inbox.send(wrap(to_event(change))));
            if sent.await.is_err() {
                return;
            }
            forwarded = (forwarded + 1) % EVENTS_PER_YIELD;
            if forwarded == 0 {
                yield_now().await;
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

fn to_event<K>(change: ListWatchUpdate<K>) -> ListWatchEvent<K> {
    match change {
        ListWatchUpdate::Reset => ListWatchEvent::Reset,
        ListWatchUpdate::Item(object) => ListWatchEvent::Item(Box::new(object)),
        ListWatchUpdate::Deleted(object) => ListWatchEvent::Deleted(Box::new(object)),
        ListWatchUpdate::Synced(version) => ListWatchEvent::Synced(version.parse().unwrap_or(0)),
    }
}
