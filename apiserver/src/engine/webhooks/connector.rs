//! Opens the TCP connections of webhook calls. TLS is added on top, for the host name of the URL.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tower::{BoxError, ServiceExt};

use crate::engine::service_backends::{PortForwarder, TaskPort};

/// Where the connections to a webhook go.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WebhookRoute {
    /// To the host of its URL.
    Url,
    /// To this `host:port`, an endpoint of its Service.
    Address(String),
    /// Through an agent, to an endpoint of its Service.
    Task(TaskPort),
}

/// Connects along one route.
#[derive(Clone, Debug)]
pub(super) struct WebhookConnector {
    pub(super) route: WebhookRoute,
    pub(super) forwarder: Option<Arc<dyn PortForwarder>>,
}

/// A connection of either kind.
#[derive(Debug)]
pub(super) struct WebhookStream(TokioIo<Either<TcpStream, DuplexStream>>);

impl WebhookConnector {
    async fn connect(self, url: Uri) -> Result<WebhookStream, BoxError> {
        let stream = match self.route {
            WebhookRoute::Url => Either::Left(dial(url).await?),
            WebhookRoute::Address(address) => {
                Either::Left(dial(format!("https://{address}").parse()?).await?)
            }
            WebhookRoute::Task(port) => {
                let forwarder = self.forwarder.ok_or("this server reaches no agents")?;
                Either::Right(forwarder.forward(&port).await?)
            }
        };
        Ok(WebhookStream(TokioIo::new(stream)))
    }
}

async fn dial(url: Uri) -> Result<TcpStream, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(Duration::from_secs(30)));
    Ok(tcp.oneshot(url).await?.into_inner())
}

impl tower::Service<Uri> for WebhookConnector {
    type Response = WebhookStream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<WebhookStream, BoxError>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        self.clone().connect(url).boxed()
    }
}

impl Connection for WebhookStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for WebhookStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Write for WebhookStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
