//! A response body that is aborted when the client fails over to another server.
//!
//! A watch may stay open for minutes on a server that no longer receives updates. Once other
//! requests have failed over, the watch is aborted so that it is reopened on the new server.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tower::BoxError;

use crate::edge::servers::SharedServerList;
use crate::error::error_chain;
use crate::servers::CurrentServer;

/// A response body.
pub(super) struct FailoverBody {
    /// `None` after the body was aborted.
    body: Option<Incoming>,
    origin: Option<ResponseOrigin>,
}

/// The server that sends the response.
struct ResponseOrigin {
    server: CurrentServer,
    servers: SharedServerList,
    failed_over: BoxFuture<'static, ()>,
}

/// The response was aborted because the client failed over.
#[derive(Debug, thiserror::Error)]
#[error("the client failed over to another server")]
struct FailedOverError;

impl FailoverBody {
    /// Returns a body that is read to its end, even after a failover.
    pub(super) fn detached(body: Incoming) -> Self {
        let body = Some(body);
        Self { body, origin: None }
    }

    /// Returns a body that is aborted when the client fails over from `server`. A broken connection
    /// triggers a failover.
    pub(super) fn bound_to(
        body: Incoming,
        server: CurrentServer,
        servers: SharedServerList,
    ) -> Self {
        let failed_over = Box::pin(servers.clone().failed_over_from(server.url.clone()));
        Self {
            body: Some(body),
            origin: Some(ResponseOrigin {
                server,
                servers,
                failed_over,
            }),
        }
    }
}

impl Body for FailoverBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else {
            return Poll::Ready(None);
        };
        match Pin::new(body).poll_frame(cx) {
            Poll::Ready(Some(Err(error))) => {
                if let Some(origin) = &this.origin {
                    origin
                        .servers
                        .fail_over(&origin.server, &error_chain(&error));
                }
                this.body = None;
                Poll::Ready(Some(Err(error.into())))
            }
            Poll::Ready(frame) => Poll::Ready(frame.map(|frame| frame.map_err(Into::into))),
            Poll::Pending => {
                let Some(origin) = &mut this.origin else {
                    return Poll::Pending;
                };
                ready!(origin.failed_over.as_mut().poll(cx));
                this.body = None;
                Poll::Ready(Some(Err(FailedOverError.into())))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}
