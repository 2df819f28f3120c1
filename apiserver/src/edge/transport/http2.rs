//! Serves one HTTP/2 connection with hyper, within limits of memory and time
//! (docs/decisions/020-http2.md).

mod streams;

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use axum::response::Response;
use futures::FutureExt;
use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::upgrade::ClientStream;
use super::write_coalescing::CoalescingStream;
use crate::edge::options::ApiLimits;
use streams::{FramedBody, Http2Streams, StreamExecutor};

/// The size of a request's headers, in both versions of HTTP.
pub(super) const HEADER_BYTES_MAX: u32 = 64 << 10;

/// A controller may watch many kinds at once.
const STREAMS_MAX: u32 = 512;

/// Requests that a client may cancel before the server has read them. Under load, the timeouts of
/// an ordinary client can cancel more than hyper's default of 20.
const EARLY_RESETS_MAX: usize = 200;

/// It bounds the memory of the request bodies that no handler has read yet.
const RECEIVE_WINDOW_BYTES: u32 = 1 << 20;

/// What a stream takes from its response body ahead of the socket: one full write.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// A client that has sent nothing for this long is pinged, and has the same time again to respond.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Serves requests until the connection ends. Returns `None` if it was aborted at a time limit.
pub(super) async fn serve<F>(
    stream: CoalescingStream<ClientStream>,
    handle: impl Fn(Request<Incoming>) -> F,
    limits: &ApiLimits,
    shutdown: CancellationToken,
) -> Option<hyper::Result<()>>
where
    F: Future<Output = Response> + Send + 'static,
{
    let service = service_fn(|request| {
        // Boxed, so that a watch frees the handler's state once its response has begun.
        handle(request)
            .map(|response| Ok::<_, Infallible>(response.map(FramedBody::new)))
            .boxed()
    });
    let driver = stream.driver();
    let mut streams = Http2Streams::new(limits.header_timeout);
    let connection = builder(streams.executor()).serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let mut stalled = pin!(driver.stalled(limits.header_timeout));

    // An idle connection gets GOAWAY, and is aborted if it stays idle. A request that crossed the
    // GOAWAY runs to its end.
    let mut is_closing = false;
    while !shutdown.is_cancelled() {
        let now = Instant::now();
        let mut deadline = streams.idle_since().unwrap_or(now) + limits.header_timeout;
        if deadline <= now {
            if is_closing {
                return None;
            }
            is_closing = true;
            connection.as_mut().graceful_shutdown();
            deadline = now + limits.drain_timeout;
        }

        let ended = poll_fn(|cx| driver.poll_with(cx, |cx| streams.poll(connection.as_mut(), cx)));
        tokio::select! {
            biased;
            ended = ended => return Some(ended),
            () = &mut stalled => return None,
            () = sleep_until(deadline) => {}
            () = shutdown.cancelled() => {}
        }
    }

    connection.as_mut().graceful_shutdown();
    let ended = poll_fn(|cx| driver.poll_with(cx, |cx| streams.poll(connection.as_mut(), cx)));
    timeout(limits.drain_timeout, ended).await.ok()
}

fn builder(executor: StreamExecutor) -> Builder<StreamExecutor> {
    let mut builder = Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_connection_window_size(RECEIVE_WINDOW_BYTES)
        .initial_stream_window_size(RECEIVE_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    builder
}
