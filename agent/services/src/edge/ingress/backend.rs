//! One connection to a backend, and the body of a response.
//!
//! An HTTP/1.1 connection has no task of its own. The request that uses it polls it, which saves two
//! switches between tasks for each request.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Either, Full, Limited};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stoa_client::edge::dialler::{DialledStream, Http1Driver};

use super::access_log::PendingEntry;
use super::pool::EndpointConnections;
use crate::edge::ambient::now;
use crate::edge::handle::EndpointLease;
use crate::edge::idle_stream::PeerWatch;
use crate::edge::net::TaskScope;

/// Maximum number of headers of a response.
const HEADERS_MAX: usize = 256;

/// A client's body, or one that the Ingress holds.
pub(super) type RequestBody = Either<Limited<Incoming>, Full<Bytes>>;

pub(super) type SendResult = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>;

/// A connection to a backend.
pub(super) struct BackendConnection {
    sender: BackendSender,
    pub(super) watch: Arc<PeerWatch>,
    pub(super) last_used: Instant,
}

enum BackendSender {
    /// The driver is `None` once the connection has ended.
    Http1(http1::SendRequest<RequestBody>, Option<Http1Driver>),
    /// Each request has a clone of the sender and of the `Arc`, which counts them.
    Http2(http2::SendRequest<RequestBody>, Arc<()>),
}

/// A connection that carries a response. Dropping it returns the connection to its pool.
pub(super) struct BackendExchange {
    pub(super) connection: Option<BackendConnection>,
    /// `None` for a server outside the cluster, whose connections are not kept.
    pub(super) endpoint: Option<(EndpointConnections, EndpointLease)>,
}

/// The body of a response to a client.
pub(super) struct ResponseBody {
    content: Either<Incoming, Full<Bytes>>,
    exchange: Option<Box<BackendExchange>>,
    pub(super) log_entry: Option<Box<PendingEntry>>,
}

impl BackendConnection {
    pub(super) async fn handshake(
        stream: Box<dyn DialledStream>,
        is_http2: bool,
        watch: Arc<PeerWatch>,
        scope: &TaskScope,
    ) -> io::Result<Self> {
        let sender = if is_http2 {
            let (sender, driver) =
                Box::pin(http2::handshake(TokioExecutor::new(), TokioIo::new(stream)))
                    .await
                    .map_err(io::Error::other)?;
            scope.spawn(Box::pin(driver));
            BackendSender::Http2(sender, Arc::default())
        } else {
            let mut builder = http1::Builder::new();
            builder
                .max_headers(HEADERS_MAX)
                .allow_spaces_after_header_name_in_responses(true);
            let (sender, driver) = builder
                .handshake(TokioIo::new(stream))
                .await
                .map_err(io::Error::other)?;
            BackendSender::Http1(sender, Some(Box::pin(driver.with_upgrades())))
        };
        Ok(Self {
            sender,
            watch,
            last_used: now(),
        })
    }

    /// Returns another handle to an HTTP/2 connection that has fewer requests than this.
    pub(super) fn share(&mut self, requests_max: usize) -> Option<Self> {
        let BackendSender::Http2(sender, users) = &self.sender else {
            return None;
        };
        self.last_used = now();
        (Arc::strong_count(users) <= requests_max && !sender.is_closed()).then(|| Self {
            sender: BackendSender::Http2(sender.clone(), Arc::clone(users)),
            watch: Arc::clone(&self.watch),
            last_used: self.last_used,
        })
    }

    pub(super) const fn is_http2(&self) -> bool {
        matches!(self.sender, BackendSender::Http2(..))
    }

    /// Whether it can take another request. That notices if the backend has closed it.
    pub(super) fn is_ready(&mut self) -> bool {
        self.drive(&mut unnotified());
        match &self.sender {
            BackendSender::Http1(sender, driver) => driver.is_some() && sender.is_ready(),
            BackendSender::Http2(sender, _) => !sender.is_closed(),
        }
    }

    #[expect(
        clippy::result_large_err,
        reason = "hyper returns the request for a retry"
    )]
    pub(super) async fn send(&mut self, request: Request<RequestBody>) -> SendResult {
        let mut response = pin!(match &mut self.sender {
            BackendSender::Http1(sender, _) => sender.try_send_request(request),
            BackendSender::Http2(sender, _) =>
                return Box::pin(sender.try_send_request(request)).await,
        });
        poll_fn(|cx| {
            self.drive(cx);
            response.as_mut().poll(&mut unnotified())
        })
        .await
    }

    /// Lets the connection run by itself, for an upgrade or for its only request.
    pub(super) fn detach(&mut self, scope: &TaskScope) {
        if let BackendSender::Http1(_, driver) = &mut self.sender
            && let Some(driver) = driver.take()
        {
            scope.spawn(driver);
        }
    }

    fn drive(&mut self, cx: &mut Context<'_>) {
        if let BackendSender::Http1(_, driver) = &mut self.sender {
            // An error reaches the request or its body.
            driver.take_if(|driver| driver.as_mut().poll(cx).is_ready());
        }
    }
}

/// For polling what only the driver can make ready: the driver wakes the task.
fn unnotified() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

impl Drop for BackendExchange {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take()
            && let Some((home, _)) = &self.endpoint
        {
            home.give_back(connection);
        }
    }
}

impl ResponseBody {
    pub(super) fn of_backend(body: Incoming, exchange: Box<BackendExchange>) -> Self {
        Self {
            content: Either::Left(body),
            exchange: Some(exchange),
            log_entry: None,
        }
    }

    pub(super) fn of_text(text: String) -> Self {
        Self {
            content: Either::Right(text.into()),
            exchange: None,
            log_entry: None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self {
            content,
            exchange,
            log_entry,
        } = &mut *self;
        let connection = exchange
            .as_mut()
            .and_then(|exchange| exchange.connection.as_mut());
        let mut content = Pin::new(content);
        let frame = match connection.filter(|connection| !connection.is_http2()) {
            None => content.poll_frame(cx),
            Some(connection) => match content.as_mut().poll_frame(&mut unnotified()) {
                Poll::Pending => {
                    connection.drive(cx);
                    content.poll_frame(&mut unnotified())
                }
                ready @ Poll::Ready(_) => ready,
            },
        };
        if let Some(entry) = log_entry
            && let Poll::Ready(Some(Ok(frame))) = &frame
        {
            entry.add_bytes(frame.data_ref().map_or(0, Bytes::len));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
