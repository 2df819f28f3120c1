//! The list-watch loop. The caller drives it by polling for the next change.

use std::collections::VecDeque;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::ambient::random_u64;
use crate::backoff::Backoff;
use crate::error::{ApiRequestError, error_chain};
use crate::list_watch::{Event, ListWatchCursor, ListWatchUpdate, ListedPage};

/// Client-side watch timeout, slightly longer than the server-side one. It detects a dead server
/// even where pings do not get through.
const WATCH_TIMEOUT: Duration = Duration::from_secs(290);

/// A watch that ends sooner than this, and without a change, is reopened only after a backoff.
const SHORT_WATCH: Duration = Duration::from_secs(1);

/// The events of one watch.
pub type WatchEventStream<T> = BoxStream<'static, Result<Event<T>, ApiRequestError>>;

/// A collection of objects that can be listed and watched.
pub trait ListWatchSource: Send + Sync {
    /// The type that each object is decoded to.
    type Item: Send;

    /// Returns a name for log messages.
    fn name(&self) -> &str;

    /// Returns the page for this continue token, or the first page if there is none.
    fn list(
        &self,
        token: Option<&str>,
    ) -> impl Future<Output = Result<ListedPage<Self::Item>, ApiRequestError>> + Send;

    /// Starts a watch from this resourceVersion. The watch should end within 290 seconds.
    fn watch(
        &self,
        version: &str,
    ) -> impl Future<Output = Result<WatchEventStream<Self::Item>, ApiRequestError>> + Send;
}

/// Lists and then watches a source. At most one page is buffered: a slow reader applies
/// backpressure, and one that is too slow is disconnected and relists.
pub struct ListWatcher<S: ListWatchSource> {
    source: S,
    cursor: ListWatchCursor,
    /// Changes received but not yet returned.
    buffered: VecDeque<ListWatchUpdate<S::Item>>,
    watch: Option<ActiveWatch<S::Item>>,
    backoff: Backoff,
    /// Number of consecutive failed requests.
    failures: u32,
    /// No request is sent before this time.
    not_before: Option<Instant>,
    watch_timeout: Duration,
}

/// An open watch.
struct ActiveWatch<T> {
    events: WatchEventStream<T>,
    started: Instant,
    has_delivered: bool,
}

impl<S: ListWatchSource> std::fmt::Debug for ListWatcher<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ListWatcher")
            .field("cursor", &self.cursor)
            .finish_non_exhaustive()
    }
}

impl<S: ListWatchSource> ListWatcher<S> {
    /// Creates a watcher that starts with a list. `backoff` applies after failures.
    pub fn new(source: S, backoff: Backoff) -> Self {
        Self {
            source,
            cursor: ListWatchCursor::default(),
            buffered: VecDeque::new(),
            watch: None,
            backoff,
            failures: 0,
            not_before: None,
            watch_timeout: WATCH_TIMEOUT,
        }
    }

    /// Returns the next change. Cancel safe.
    ///
    /// # Errors
    /// The list or watch failed. The next call retries after a backoff.
    pub async fn next(&mut self) -> Result<ListWatchUpdate<S::Item>, ApiRequestError> {
        loop {
            if let Some(change) = self.buffered.pop_front() {
                return Ok(change);
            }
            if let Some(at) = self.not_before {
                sleep_until(at).await;
                self.not_before = None;
            }
            if let Err(failure) = self.step().await {
                self.watch = None;
                self.failures += 1;
                self.cursor.on_error(&failure);
                self.back_off();
                let name = self.source.name();
                let error = error_chain(&failure);
                tracing::debug!(name, error, "list or watch failed; will retry");
                // An expired resourceVersion is not reported: the relist recovers from it.
                if !failure.is_expired() {
                    return Err(failure);
                }
            }
        }
    }

    /// Returns the number of consecutive failures to open a watch or read a page.
    #[must_use]
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns a change that has already arrived, without waiting.
    pub fn try_next(&mut self) -> Option<ListWatchUpdate<S::Item>> {
        while self.buffered.is_empty() {
            let watch = self.watch.as_mut()?;
            match watch.events.next().now_or_never()? {
                Some(Ok(event)) => self.on_event(event),
                // A persistent error recurs when the watch is reopened.
                Some(Err(_)) | None => self.on_watch_closed(),
            }
        }
        self.buffered.pop_front()
    }

    pub(super) fn name(&self) -> &str {
        self.source.name()
    }

    /// Drops what has arrived, and starts a new list after `delay`.
    pub(super) fn relist_after(&mut self, delay: Duration) {
        (self.cursor, self.watch) = (ListWatchCursor::Unlisted, None);
        self.buffered.clear();
        self.not_before = Some(Instant::now() + delay);
    }

    /// Reads one page, opens the watch, or reads one event.
    async fn step(&mut self) -> Result<(), ApiRequestError> {
        if let Some(watch) = &mut self.watch {
            let event = timeout_at(watch.started + self.watch_timeout, watch.events.next()).await;
            match event {
                Ok(Some(event)) => self.on_event(event?),
                Ok(None) | Err(_) => self.on_watch_closed(),
            }
            return Ok(());
        }
        let token = match &self.cursor {
            ListWatchCursor::Watching(version) => {
                let events = self.source.watch(version).await?;
                self.watch = Some(ActiveWatch {
                    events,
                    started: Instant::now(),
                    has_delivered: false,
                });
                self.failures = 0;
                return Ok(());
            }
            ListWatchCursor::Listing(token) => Some(token.as_str()),
            ListWatchCursor::Unlisted => None,
        };
        let page = self.source.list(token).await?;
        self.failures = 0;
        self.backoff.reset();
        self.buffered.extend(self.cursor.on_page(page));
        Ok(())
    }

    fn on_event(&mut self, event: Event<S::Item>) {
        if let Some(watch) = &mut self.watch {
            watch.has_delivered |= event.change.is_some();
        }
        self.backoff.reset();
        self.cursor.advance(event.version);
        self.buffered.extend(event.change);
    }

    /// Backs off if the server closed the watch immediately, to avoid a hot loop. The server also
    /// closes a watch that is behind. That one must resume at once, before its changes expire.
    fn on_watch_closed(&mut self) {
        let watch = self.watch.take().filter(|watch| !watch.has_delivered);
        if watch.is_some_and(|watch| watch.started.elapsed() < SHORT_WATCH) {
            self.back_off();
        }
    }

    fn back_off(&mut self) {
        self.not_before = Some(Instant::now() + self.backoff.next(random_u64()));
    }
}

#[cfg(test)]
mod tests;
