//! Per-stream state of the callers that are waiting for responses.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use http::StatusCode;
use stoa_harness::{TestError, TestResult};
use stoa_http2::streams::Http2StreamMap;

use super::session::Event;

/// Maximum bytes kept from a response with an unexpected status.
const ERROR_BODY_MAX: usize = 16 << 10;

/// What a caller needs from its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ResponseInterest {
    /// The total length, if the response has this status.
    Length(StatusCode),
    /// The number of new lines, whenever data arrives.
    Lines,
}

#[derive(Debug, Default)]
pub(super) struct PendingResponses(Http2StreamMap<PendingResponse>);

#[derive(Debug)]
struct PendingResponse {
    interest: ResponseInterest,
    waker: Option<Waker>,
    status: Option<StatusCode>,
    bytes: usize,
    /// Lines not yet reported to the caller, and whether any data has arrived since.
    lines: usize,
    has_new_data: bool,
    error_body: Vec<u8>,
    end: Option<ResponseEnd>,
}

/// How a response ended: completely, or with an error message.
type ResponseEnd = Result<(), Arc<str>>;

impl PendingResponses {
    pub(super) fn add(&mut self, stream: u32, interest: ResponseInterest) {
        let caller = PendingResponse {
            interest,
            waker: None,
            status: None,
            bytes: 0,
            lines: 0,
            has_new_data: false,
            error_body: Vec::new(),
            end: None,
        };
        self.0.push(stream, caller);
    }

    /// Removes the caller. Returns true if its response is incomplete.
    pub(super) fn remove(&mut self, stream: u32) -> bool {
        let removed = self.0.remove(stream);
        removed.is_some_and(|caller| caller.end.is_none())
    }

    /// Applies the event to the affected callers and collects their wakers.
    pub(super) fn handle_event(&mut self, event: &Event<'_>, woken: &mut Vec<Waker>) {
        match *event {
            Event::Headers {
                stream,
                status,
                end_stream,
            } => self.update(stream, woken, |caller| {
                caller.status = Some(status);
                caller.end = end_stream.then_some(Ok(()));
            }),
            Event::Data {
                stream,
                data,
                end_stream,
            } => self.update(stream, woken, |caller| {
                caller.receive_data(data);
                caller.end = end_stream.then_some(Ok(()));
            }),
            Event::Reset { stream, code } => self.update(stream, woken, |caller| {
                let text = format!("the stream was reset with HTTP/2 error {code}");
                caller.end = Some(Err(text.into()));
            }),
            Event::GoAway { last, code } => {
                let text = format!("the server sent GOAWAY with HTTP/2 error {code}");
                self.fail(last, &text, woken);
            }
        }
    }

    /// Fails all streams after `last`.
    pub(super) fn fail(&mut self, last: u32, reason: &str, woken: &mut Vec<Waker>) {
        let reason: Arc<str> = reason.into();
        for (stream, caller) in self.0.iter_mut() {
            if stream > last && caller.end.is_none() {
                caller.end = Some(Err(Arc::clone(&reason)));
                woken.extend(caller.waker.take());
            }
        }
    }

    fn update(
        &mut self,
        stream: u32,
        woken: &mut Vec<Waker>,
        what: impl FnOnce(&mut PendingResponse),
    ) {
        if let Some(caller) = self.0.get_mut(stream) {
            what(caller);
            if caller.end.is_some() || caller.interest == ResponseInterest::Lines {
                woken.extend(caller.waker.take());
            }
        }
    }

    /// Polls for the length of the complete response.
    pub(super) fn poll_length(
        &mut self,
        stream: u32,
        cx: &mut Context<'_>,
    ) -> Poll<TestResult<usize>> {
        self.poll(stream, cx, |caller| {
            Some(caller.result()?.and_then(|()| caller.length()))
        })
    }

    /// Polls for the response status.
    pub(super) fn poll_status(
        &mut self,
        stream: u32,
        cx: &mut Context<'_>,
    ) -> Poll<TestResult<StatusCode>> {
        self.poll(stream, cx, |caller| match (caller.status, &caller.end) {
            (Some(status), _) => Some(Ok(status)),
            (None, Some(Err(reason))) => Some(Err(test_error(reason))),
            (None, _) => None,
        })
    }

    /// Polls for the number of lines completed since the last call. `None` marks the end of the
    /// stream.
    pub(super) fn poll_lines(
        &mut self,
        stream: u32,
        cx: &mut Context<'_>,
    ) -> Poll<TestResult<Option<usize>>> {
        self.poll(stream, cx, |caller| {
            if std::mem::take(&mut caller.has_new_data) {
                return Some(Ok(Some(std::mem::take(&mut caller.lines))));
            }
            Some(caller.result()?.map(|()| None))
        })
    }

    fn poll<T>(
        &mut self,
        stream: u32,
        cx: &mut Context<'_>,
        check: impl FnOnce(&mut PendingResponse) -> Option<TestResult<T>>,
    ) -> Poll<TestResult<T>> {
        let Some(caller) = self.0.get_mut(stream) else {
            return Poll::Ready(Err(TestError::new("no request is pending on this stream")));
        };
        if let Some(found) = check(caller) {
            return Poll::Ready(found);
        }
        match &mut caller.waker {
            Some(waker) => waker.clone_from(cx.waker()),
            none => *none = Some(cx.waker().clone()),
        }
        Poll::Pending
    }
}

impl PendingResponse {
    fn receive_data(&mut self, data: &[u8]) {
        self.bytes += data.len();
        match self.interest {
            ResponseInterest::Length(expected) if self.status != Some(expected) => {
                let capacity = ERROR_BODY_MAX.saturating_sub(self.error_body.len());
                self.error_body
                    .extend_from_slice(&data[..capacity.min(data.len())]);
            }
            ResponseInterest::Length(_) => {}
            ResponseInterest::Lines => {
                self.lines += count_newlines(data);
                self.has_new_data |= !data.is_empty();
            }
        }
    }

    /// Returns the final result if the response has ended.
    fn result(&self) -> Option<TestResult<()>> {
        let end = self.end.as_ref()?;
        Some(end.as_ref().copied().map_err(|reason| test_error(reason)))
    }

    fn length(&self) -> TestResult<usize> {
        match (self.interest, self.status) {
            (ResponseInterest::Length(expected), Some(status)) if status != expected => {
                let text = String::from_utf8_lossy(&self.error_body);
                Err(TestError::new(format!("{status}: {text}")))
            }
            _ => Ok(self.bytes),
        }
    }
}

fn test_error(reason: &str) -> TestError {
    TestError::new(reason)
}

/// Counts newlines. Summing in `u8` lets the compiler vectorise the loop; the naive version took a
/// quarter of the client's CPU time.
fn count_newlines(data: &[u8]) -> usize {
    let few = |chunk: &[u8]| {
        chunk
            .iter()
            .map(|byte| u8::from(*byte == b'\n'))
            .sum::<u8>()
    };
    data.chunks(usize::from(u8::MAX))
        .map(|chunk| usize::from(few(chunk)))
        .sum()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct CountingWaker(AtomicUsize);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A caller on stream 1, with its wake count.
    struct CallerFixture {
        callers: PendingResponses,
        bell: Arc<CountingWaker>,
    }

    impl CallerFixture {
        fn new(wanted: ResponseInterest) -> Self {
            let mut callers = PendingResponses::default();
            callers.add(1, wanted);
            let bell = Arc::default();
            Self { callers, bell }
        }

        fn receive(&mut self, event: &Event<'_>) {
            let mut woken = Vec::new();
            self.callers.handle_event(event, &mut woken);
            woken.into_iter().for_each(Waker::wake);
        }

        fn wake_count(&self) -> usize {
            self.bell.0.swap(0, Ordering::Relaxed)
        }

        fn poll<T>(
            &mut self,
            what: impl FnOnce(&mut PendingResponses, &mut Context<'_>) -> Poll<TestResult<T>>,
        ) -> Option<Result<T, String>> {
            let waker = Waker::from(Arc::clone(&self.bell));
            match what(&mut self.callers, &mut Context::from_waker(&waker)) {
                Poll::Ready(found) => Some(found.map_err(|fault| fault.to_string())),
                Poll::Pending => None,
            }
        }

        fn length(&mut self) -> Option<Result<usize, String>> {
            self.poll(|callers, cx| callers.poll_length(1, cx))
        }

        fn lines(&mut self) -> Option<Result<Option<usize>, String>> {
            self.poll(|callers, cx| callers.poll_lines(1, cx))
        }
    }

    fn headers_event(status: StatusCode) -> Event<'static> {
        Event::Headers {
            stream: 1,
            status,
            end_stream: false,
        }
    }

    fn data(data: &[u8], end_stream: bool) -> Event<'_> {
        Event::Data {
            stream: 1,
            data,
            end_stream,
        }
    }

    #[test]
    fn length_caller_gets_length_or_status_error() {
        for (status, expected) in [
            (StatusCode::OK, Ok(5)),
            (StatusCode::CONFLICT, Err("409 Conflict: abcde".to_owned())),
        ] {
            let mut case = CallerFixture::new(ResponseInterest::Length(StatusCode::OK));
            assert_eq!(case.length(), None);
            case.receive(&headers_event(status));
            case.receive(&data(b"abc", false));
            assert_eq!(case.wake_count(), 0, "not before the end");
            case.receive(&data(b"de", true));
            assert_eq!((case.wake_count(), case.length()), (1, Some(expected)));
            assert!(!case.callers.remove(1));
        }
    }

    #[test]
    fn watch_caller_gets_line_counts() {
        let mut case = CallerFixture::new(ResponseInterest::Lines);
        let status = |case: &mut CallerFixture| case.poll(|callers, cx| callers.poll_status(1, cx));
        assert_eq!(status(&mut case), None);
        case.receive(&headers_event(StatusCode::OK));
        assert_eq!(case.wake_count(), 1);
        assert_eq!(status(&mut case), Some(Ok(StatusCode::OK)));
        assert_eq!(case.lines(), None);
        case.receive(&data(b"a\nb\nc", false));
        case.receive(&data(b"d\n", false));
        assert_eq!((case.wake_count(), case.lines()), (1, Some(Ok(Some(3)))));
        assert_eq!(case.lines(), None);
        case.receive(&data(b"e", false));
        assert_eq!((case.wake_count(), case.lines()), (1, Some(Ok(Some(0)))));
        case.receive(&data(b"", true));
        assert_eq!(case.lines(), Some(Ok(None)));
    }

    #[test]
    fn missing_responses_fail_the_caller() {
        let [reset, early, late] = [
            Event::Reset { stream: 1, code: 8 },
            Event::GoAway { last: 0, code: 2 },
            Event::GoAway { last: 1, code: 2 },
        ];
        for (event, expected) in [
            (reset, Some("the stream was reset with HTTP/2 error 8")),
            (early, Some("the server sent GOAWAY with HTTP/2 error 2")),
            (late, None),
        ] {
            let mut case = CallerFixture::new(ResponseInterest::Length(StatusCode::OK));
            assert_eq!(case.length(), None);
            case.receive(&event);
            let found = case.length().map(|found| found.unwrap_err());
            assert_eq!(found.as_deref(), expected, "{event:?}");
            assert_eq!(case.callers.remove(1), expected.is_none());
        }
    }

    #[test]
    fn newlines_are_counted() {
        for (text, expected) in [("", 0), ("a\nb\n", 2), ("\n".repeat(1_000).as_str(), 1_000)] {
            assert_eq!(count_newlines(text.as_bytes()), expected);
        }
    }
}
