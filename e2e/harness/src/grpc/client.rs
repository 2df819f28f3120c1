//! gRPC client for one member of etcd or Stoa's store. Any number of callers can share it.

use std::net::SocketAddr;

use bytes::Bytes;
use http::Uri;
use http::uri::PathAndQuery;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stoa_csi::message::CsiCall;
use tokio::net::TcpStream;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::grpc::message::{PutRequest, RangeRequest};
use crate::{TestResult, grpc};

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the call.
    Linearizable,
    /// Reads the member's local state.
    Serializable,
}

/// The result of reading a key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundValue {
    /// The store's revision.
    pub revision: u64,
    /// Length of the value.
    pub value_bytes: usize,
}

/// A connection. Clones share it.
#[derive(Clone, Debug)]
pub struct GrpcClient {
    send: SendRequest<tonic::body::Body>,
    origin: Uri,
}

impl GrpcClient {
    /// Connects over plain HTTP/2. The connection closes when the last clone is dropped.
    ///
    /// # Errors
    /// Fails if the connection or the HTTP/2 handshake fails.
    pub async fn connect(addr: SocketAddr) -> TestResult<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let (send, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(grpc::WINDOW_BYTES)
            .initial_connection_window_size(grpc::WINDOW_BYTES)
            .initial_max_send_streams(1_000)
            .handshake(TokioIo::new(stream))
            .await?;
        // Callers see connection errors on their own requests.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Self {
            send,
            origin: format!("http://{addr}").parse()?,
        })
    }

    /// Stores the value and returns its revision.
    ///
    /// # Errors
    /// Fails if the put is not acknowledged. It may still have been applied.
    pub async fn put(&mut self, key: &[u8], value: &[u8]) -> TestResult<u64> {
        let request = PutRequest {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
        };
        Ok(self.call(request).await?.header.revision)
    }

    /// Reads a key.
    ///
    /// # Errors
    /// Fails if the member cannot serve the read.
    pub async fn get(
        &mut self,
        key: &[u8],
        consistency: Consistency,
    ) -> TestResult<Option<FoundValue>> {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(key),
            serializable: consistency == Consistency::Serializable,
        };
        let response = self.call(request).await?;
        Ok(response.kvs.first().map(|item| FoundValue {
            revision: response.header.revision,
            value_bytes: item.value.len(),
        }))
    }

    async fn call<C: CsiCall>(&mut self, message: C) -> TestResult<C::Response> {
        let service = tower::service_fn(|request| self.send.send_request(request));
        let mut grpc = Grpc::with_origin(service, self.origin.clone());
        let path = PathAndQuery::from_static(C::PATH);
        let response = grpc.unary(tonic::Request::new(message), path, ProstCodec::default());
        Ok(response.await?.into_inner())
    }
}
