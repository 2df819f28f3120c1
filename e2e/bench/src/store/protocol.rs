//! Benchmark clients for two protocols: etcd's gRPC API, which both systems serve, and the test
//! replica's own framed protocol.

use std::fmt;
use std::net::SocketAddr;

use bytes::Bytes;
use stoa_harness::grpc::{self, Consistency};
use stoa_harness::node::wire::NodeReadMode;
use stoa_harness::{TestError, TestResult, node};
use stoa_store::{Txn, TxnOp, TxnOutcome};

/// The protocol used to reach Stoa's store. etcd always uses gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreProtocol {
    /// etcd's protocol (HTTP/2 and protobuf), through a shim.
    Grpc,
    /// Pipelined frames on a plain TCP connection.
    Frames,
}

impl fmt::Display for StoreProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Grpc => "both over gRPC",
            Self::Frames => "etcd over gRPC, stoa over its own framed protocol",
        })
    }
}

/// The client endpoint of a member.
#[derive(Clone, Debug)]
pub(super) enum MemberEndpoint {
    Grpc(SocketAddr),
    Frames(node::StoreNodeClient),
}

/// A connection. Clones share it.
#[derive(Clone, Debug)]
pub(super) enum StoreBenchClient {
    Grpc(grpc::GrpcClient),
    Frames(node::StoreNodeClient),
}

impl MemberEndpoint {
    pub(super) async fn connect(&self) -> TestResult<StoreBenchClient> {
        Ok(match self {
            Self::Grpc(addr) => StoreBenchClient::Grpc(grpc::GrpcClient::connect(*addr).await?),
            Self::Frames(client) => StoreBenchClient::Frames(client.with_new_connection()),
        })
    }
}

impl StoreBenchClient {
    pub(super) async fn put(&mut self, key: &[u8], value: &[u8]) -> TestResult<()> {
        match self {
            Self::Grpc(client) => client.put(key, value).await.map(drop),
            Self::Frames(client) => check_applied(&client.txn(put(key, value)).await?),
        }
    }

    /// Gets a key and returns the length of its value.
    pub(super) async fn get(
        &mut self,
        key: &[u8],
        consistency: Consistency,
    ) -> TestResult<Option<usize>> {
        match self {
            Self::Grpc(client) => {
                let found = client.get(key, consistency).await?;
                Ok(found.map(|found| found.value_bytes))
            }
            Self::Frames(client) => {
                let mode = match consistency {
                    Consistency::Linearizable => NodeReadMode::Linearizable,
                    Consistency::Serializable => NodeReadMode::Stale,
                };
                let read = client.get(vec![Bytes::copy_from_slice(key)], mode).await?;
                Ok(read.items.first().map(|item| item.value.len()))
            }
        }
    }
}

fn put(key: &[u8], value: &[u8]) -> Txn {
    Txn {
        request_id: 0,
        stamp_ms: 1,
        guards: Vec::new(),
        ops: vec![TxnOp::Put {
            key: Bytes::copy_from_slice(key),
            value: Bytes::copy_from_slice(value),
        }],
    }
}

fn check_applied(outcome: &TxnOutcome) -> TestResult<()> {
    match outcome {
        TxnOutcome::Applied { .. } => Ok(()),
        TxnOutcome::Refused { .. } => Err(TestError::new("a put without guards was refused")),
    }
}
