//! Watches one kind and forwards its changes to the core's inbox.

use std::time::Duration;

use client::{Backoff, ObjectWatcher};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::{unconstrained, yield_now};

use crate::event::Event;
use crate::object_cache::ListWatchEvent;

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
            let sent = unconstrained(inbox.send(wrap(change.into())));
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
