//! A proxied connection, adapted to hyper's I/O traits.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;

use crate::edge::dialler::DialledStream;

/// A connection to the proxy.
pub(super) type ProxyStream = Box<dyn DialledStream>;

/// A connection through the proxy.
pub(in crate::edge) struct ProxiedConnection {
    stream: TokioIo<ProxyStream>,
    is_forward_proxy: bool,
}

impl ProxiedConnection {
    /// Wraps a tunnel that ends at the server.
    pub(in crate::edge) fn tunnel(stream: ProxyStream) -> Self {
        let stream = TokioIo::new(stream);
        Self {
            stream,
            is_forward_proxy: false,
        }
    }

    /// Wraps a connection to a forward proxy, which relays each request to its absolute URI.
    pub(super) fn forwarding(stream: ProxyStream) -> Self {
        let stream = TokioIo::new(stream);
        Self {
            stream,
            is_forward_proxy: true,
        }
    }
}

impl Connection for ProxiedConnection {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forward_proxy)
    }
}

impl Read for ProxiedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for ProxiedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
