//! A lazily generated response body with a deadline, so that a client that stops reading cannot
//! keep the body's source in memory.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::Stream;
use tokio::task::AbortHandle;

/// Streams the chunks as a body that is aborted at the time limit.
pub(crate) fn body<I>(chunks: I, limit: Duration) -> Body
where
    I: Iterator<Item = Bytes> + Send + 'static,
{
    Body::from_stream(DeadlineStream::new(chunks, limit))
}

struct DeadlineStream<I> {
    source: Arc<Mutex<Option<I>>>,
    timer: AbortHandle,
}

impl<I: Iterator<Item = Bytes> + Send + 'static> DeadlineStream<I> {
    fn new(chunks: I, limit: Duration) -> Self {
        let source = Arc::new(Mutex::new(Some(chunks)));
        // A body is not polled while its client is not reading, so a separate timer task drops the
        // source.
        let late = Arc::clone(&source);
        let timer = tokio::spawn(async move {
            tokio::time::sleep(limit).await;
            drop(late.lock().unwrap_or_else(PoisonError::into_inner).take());
        });
        Self {
            source,
            timer: timer.abort_handle(),
        }
    }
}

impl<I: Iterator<Item = Bytes>> Stream for DeadlineStream<I> {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let mut source = self.source.lock().unwrap_or_else(PoisonError::into_inner);
        match source.as_mut().map(Iterator::next) {
            // Other tasks run before the next attempt.
            Some(Some(chunk)) if chunk.is_empty() => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Some(chunk) => Poll::Ready(chunk.map(Ok)),
            None => Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into()))),
        }
    }
}

impl<I> Drop for DeadlineStream<I> {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unread_body_drops_its_source_at_the_deadline() {
        let held = Arc::new(());
        let witness = Arc::clone(&held);
        let chunks = std::iter::repeat_with(move || {
            let _held = &witness;
            Bytes::from_static(b"x")
        });
        let mut body = DeadlineStream::new(chunks, Duration::from_millis(5));
        tokio::time::sleep(Duration::from_millis(4)).await;
        assert_eq!(Arc::strong_count(&held), 2);
        tokio::time::sleep(Duration::from_millis(4)).await;
        assert_eq!(Arc::strong_count(&held), 1, "dropped without a poll");
        assert!(body.next().await.unwrap().is_err());
    }

    #[tokio::test]
    async fn a_body_read_in_time_is_complete() {
        let chunks = ["a", "b"].map(Bytes::from).into_iter();
        let all: Vec<_> = DeadlineStream::new(chunks, Duration::from_secs(60))
            .collect()
            .await;
        let all: Vec<_> = all.into_iter().map(Result::unwrap).collect();
        assert_eq!(all, ["a", "b"]);
    }
}
