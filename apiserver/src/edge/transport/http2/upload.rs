//! A request body as a channel: the connection pushes chunks and the handler reads them. Reading
//! opens the peer's flow-control window.

use std::collections::VecDeque;
use std::io;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::wakers::StreamWaker;

/// The connection is woken only after this many bytes were read. Most bodies are shorter.
const WAKE_BYTES: usize = 64 << 10;

/// The connection's end.
#[derive(Debug)]
pub(super) struct Upload(Arc<UploadChannel>);

/// The handler's end.
#[derive(Debug)]
pub(super) struct UploadReader {
    channel: Arc<UploadChannel>,
    /// The remaining bytes, if the length was declared.
    length: Option<u64>,
}

#[derive(Debug)]
struct UploadChannel {
    state: Mutex<UploadState>,
    waker: Arc<StreamWaker>,
}

#[derive(Debug, Default)]
struct UploadState {
    chunks: VecDeque<Bytes>,
    end: Option<UploadEnd>,
    /// Bytes read since the connection last took the count.
    bytes_read: usize,
    reader: Option<Waker>,
    is_reader_dropped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UploadEnd {
    Complete,
    Broken,
}

/// Creates both ends of a body. `waker` wakes the connection.
pub(super) fn upload(waker: &Arc<StreamWaker>, length: Option<u64>) -> (Upload, UploadReader) {
    let channel = Arc::new(UploadChannel {
        state: Mutex::default(),
        waker: Arc::clone(waker),
    });
    let reader = UploadReader {
        channel: Arc::clone(&channel),
        length,
    };
    (Upload(channel), reader)
}

impl Upload {
    /// Adds a chunk. Returns how many of its bytes will never be read.
    pub(super) fn push(&self, chunk: Bytes, ends: bool) -> usize {
        let mut state = self.0.lock();
        let unread = if state.is_reader_dropped {
            chunk.len()
        } else {
            0
        };
        if !state.is_reader_dropped && !chunk.is_empty() {
            state.chunks.push_back(chunk);
        }
        if ends {
            state.end.get_or_insert(UploadEnd::Complete);
        }
        state.wake();
        unread
    }

    /// The number of bytes that were read since the last call.
    pub(super) fn take_bytes_read(&self) -> usize {
        mem::take(&mut self.0.lock().bytes_read)
    }

    /// True if the handler has dropped its end.
    pub(super) fn is_reader_dropped(&self) -> bool {
        self.0.lock().is_reader_dropped
    }
}

/// No more data will come. The connection no longer counts what is unread.
impl Drop for Upload {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.end.get_or_insert(UploadEnd::Broken);
        state.wake();
    }
}

impl Upload {
    /// Returns the number of bytes received but not yet released to flow control.
    pub(super) fn outstanding(&self) -> usize {
        let state = self.0.lock();
        state.bytes_read + state.chunks.iter().map(Bytes::len).sum::<usize>()
    }
}

impl UploadChannel {
    /// The queue stays consistent after a panic, so poisoning is ignored.
    fn lock(&self) -> MutexGuard<'_, UploadState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl UploadState {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl Body for UploadReader {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let channel = Arc::clone(&self.channel);
        let mut state = channel.lock();
        let Some(chunk) = state.chunks.pop_front() else {
            return match state.end {
                Some(UploadEnd::Complete) => Poll::Ready(None),
                Some(UploadEnd::Broken) => {
                    Poll::Ready(Some(Err(io::ErrorKind::ConnectionReset.into())))
                }
                None => {
                    state.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
            };
        };
        state.bytes_read += chunk.len();
        let wakes = state.bytes_read >= WAKE_BYTES;
        drop(state);
        if wakes {
            channel.waker.notify();
        }
        self.length = self
            .length
            .map(|length| length.saturating_sub(chunk.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        let state = self.channel.lock();
        state.chunks.is_empty() && state.end == Some(UploadEnd::Complete)
    }

    fn size_hint(&self) -> SizeHint {
        self.length
            .map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for UploadReader {
    fn drop(&mut self) {
        let mut state = self.channel.lock();
        state.is_reader_dropped = true;
        state.bytes_read += state
            .chunks
            .drain(..)
            .map(|chunk| chunk.len())
            .sum::<usize>();
        // A complete body needs no window update.
        let matters = state.end.is_none();
        drop(state);
        if matters {
            self.channel.waker.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::super::wakers::ReadyList;
    use super::*;

    fn channel(length: Option<u64>) -> (Upload, UploadReader) {
        upload(
            &StreamWaker::new(1, &Arc::new(ReadyList::default())),
            length,
        )
    }

    #[tokio::test]
    async fn pushed_chunks_are_read() {
        let (upload, reader) = channel(Some(5));
        assert_eq!(reader.size_hint().exact(), Some(5));
        upload.push(Bytes::from_static(b"abc"), false);
        assert_eq!((upload.take_bytes_read(), upload.outstanding()), (0, 3));
        upload.push(Bytes::from_static(b"de"), true);
        let whole = reader.collect().await.unwrap().to_bytes();
        assert_eq!(whole, "abcde");
        assert_eq!((upload.take_bytes_read(), upload.take_bytes_read()), (5, 0));
        assert!(upload.is_reader_dropped());
        assert_eq!(
            upload.push(Bytes::from_static(b"f"), false),
            1,
            "thrown away"
        );
        assert_eq!(upload.outstanding(), 0);
    }

    #[tokio::test]
    async fn a_truncated_body_is_an_error() {
        let (upload, mut reader) = channel(None);
        upload.push(Bytes::from_static(b"abc"), false);
        drop(upload);
        assert!(reader.frame().await.unwrap().is_ok());
        assert!(reader.frame().await.unwrap().is_err());
    }
}
