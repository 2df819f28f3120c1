//! Client for a store node. It pipelines requests on one connection and reconnects when that
//! breaks. Errors are classified by whether the request may have taken effect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_store::{NewMember, NodeId, Revision, Txn, TxnError, TxnOutcome};
use tokio::sync::{Mutex, mpsc};

use crate::node::connection::StoreNodeConnection;
use crate::node::wire::{
    NodeChange, NodeMember, NodeReadMode, NodeReadResult, NodeRequest, NodeResponse,
    NodeStatusReport,
};

/// Call timeout, slightly longer than the store's own.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// Timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request was not sent, so it had no effect.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request was sent but got no response. It may have taken effect, or may do so later.
    #[error("unknown: {0}")]
    Unknown(String),
    /// The store returned an error.
    #[error("store error: {0}")]
    Store(TxnError),
    /// The node rejected the request or its revision.
    #[error("refused: {0:?}")]
    Refused(Box<NodeResponse>),
}

impl CallError {
    fn unexpected(response: NodeResponse) -> Self {
        Self::Refused(Box::new(response))
    }

    /// Returns true if the call may have taken effect, or may do so later.
    #[must_use]
    pub(crate) fn is_unknown(&self) -> bool {
        match self {
            Self::Unknown(_)
            | Self::Store(TxnError::Timeout | TxnError::Stopped(_) | TxnError::Left(_)) => true,
            Self::NotSent(_) | Self::Store(_) | Self::Refused(_) => false,
        }
    }

    /// Returns true if a retry, on this or another replica, may succeed.
    #[must_use]
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::NotSent(_)
            | Self::Unknown(_)
            | Self::Store(
                TxnError::NoLeader
                | TxnError::Timeout
                | TxnError::Stopped(_)
                | TxnError::CutOff { .. },
            ) => true,
            Self::Store(_) | Self::Refused(_) => false,
        }
    }
}

/// A client for one node. Clones share the connection.
#[derive(Clone, Debug)]
pub struct StoreNodeClient {
    shared: Arc<StoreNodeClientState>,
}

#[derive(Debug)]
struct StoreNodeClientState {
    addr: String,
    connection: Mutex<Option<StoreNodeConnection>>,
}

impl StoreNodeClient {
    /// Creates a client for the node at `host:port`. It connects on first use.
    #[must_use]
    pub fn new(addr: impl Into<String>) -> Self {
        Self {
            shared: Arc::new(StoreNodeClientState {
                addr: addr.into(),
                connection: Mutex::default(),
            }),
        }
    }

    /// Returns a client for the same node with a separate connection.
    #[must_use]
    pub fn with_new_connection(&self) -> Self {
        Self::new(self.shared.addr.clone())
    }

    /// Sends a request and waits up to `limit` for the response.
    ///
    /// # Errors
    /// See `CallError`. Errors from the store are `Store`.
    pub async fn call(
        &self,
        request: NodeRequest,
        limit: Duration,
    ) -> Result<NodeResponse, CallError> {
        let exchange = async { self.connection().await?.call(request).await };
        match tokio::time::timeout(limit, exchange).await {
            Ok(Ok(NodeResponse::Failed(error))) => Err(CallError::Store(error)),
            Ok(Ok(refused @ NodeResponse::Refused(_))) => Err(CallError::unexpected(refused)),
            Ok(response) => response,
            Err(_elapsed) => Err(CallError::Unknown(format!("no response within {limit:?}"))),
        }
    }

    /// Applies a transaction. The store generates a request ID if it is 0, so a caller that retries
    /// must set one.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn txn(&self, txn: Txn) -> Result<TxnOutcome, CallError> {
        let response = self.call(NodeRequest::Txn(txn), CALL_TIMEOUT).await?;
        if let NodeResponse::Outcome(outcome) = response {
            Ok(outcome)
        } else {
            Err(CallError::unexpected(response))
        }
    }

    /// Returns the items with these keys.
    ///
    /// # Errors
    /// See `CallError`. An unavailable revision is `Refused`.
    pub async fn get(
        &self,
        keys: Vec<Bytes>,
        mode: NodeReadMode,
    ) -> Result<NodeReadResult, CallError> {
        into_read_result(
            self.call(NodeRequest::Get { keys, mode }, CALL_TIMEOUT)
                .await?,
        )
    }

    /// Returns up to `limit` items with the prefix, starting after the key `after`.
    ///
    /// # Errors
    /// See `CallError`. An unavailable revision is `Refused`.
    pub async fn list(
        &self,
        prefix: Bytes,
        mode: NodeReadMode,
        limit: usize,
        after: Option<Bytes>,
    ) -> Result<NodeReadResult, CallError> {
        let list = NodeRequest::List {
            prefix,
            mode,
            limit,
            after,
        };
        into_read_result(self.call(list, CALL_TIMEOUT).await?)
    }

    /// Watches all changes after the revision. It uses a separate connection, so that a slow reader
    /// blocks nothing else.
    ///
    /// # Errors
    /// Fails if the node is unreachable.
    pub async fn watch(&self, after: Revision) -> Result<StoreNodeWatch, CallError> {
        let connection = StoreNodeConnection::open(&self.shared.addr).await?;
        let changes = connection.stream(NodeRequest::Watch { after }).await?;
        Ok(StoreNodeWatch {
            _connection: connection,
            changes,
        })
    }

    /// Returns the members as this replica sees them.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn members(&self) -> Result<Vec<NodeMember>, CallError> {
        let response = self.call(NodeRequest::Members, CALL_TIMEOUT).await?;
        if let NodeResponse::Members(members) = response {
            Ok(members)
        } else {
            Err(CallError::unexpected(response))
        }
    }

    /// Returns the replica's status, with a one-second timeout.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn status(&self) -> Result<NodeStatusReport, CallError> {
        let response = self.call(NodeRequest::Status, STATUS_TIMEOUT).await?;
        if let NodeResponse::Status(report) = response {
            Ok(report)
        } else {
            Err(CallError::unexpected(response))
        }
    }

    /// Adds a member and returns the ID that it must be started with.
    ///
    /// # Errors
    /// See `CallError`.
    pub(crate) async fn add_member(&self, member: NewMember) -> Result<NodeId, CallError> {
        let response = self
            .call(NodeRequest::AddMember(member), CALL_TIMEOUT)
            .await?;
        if let NodeResponse::Added(id) = response {
            Ok(id)
        } else {
            Err(CallError::unexpected(response))
        }
    }

    /// Sends a request whose response is `Done`: promote, remove, transfer, arm or disarm.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn command(&self, request: NodeRequest) -> Result<(), CallError> {
        let response = self.call(request, CALL_TIMEOUT).await?;
        if response == NodeResponse::Done {
            Ok(())
        } else {
            Err(CallError::unexpected(response))
        }
    }

    async fn connection(&self) -> Result<StoreNodeConnection, CallError> {
        let mut kept = self.shared.connection.lock().await;
        if let Some(connection) = kept.as_ref().filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        let connection = StoreNodeConnection::open(&self.shared.addr).await?;
        *kept = Some(connection.clone());
        Ok(connection)
    }
}

fn into_read_result(response: NodeResponse) -> Result<NodeReadResult, CallError> {
    let reply = response;
    if let NodeResponse::Read(read) = reply {
        Ok(read)
    } else {
        Err(CallError::unexpected(reply))
    }
}

/// A running watch.
#[derive(Debug)]
pub struct StoreNodeWatch {
    _connection: StoreNodeConnection,
    changes: mpsc::Receiver<NodeResponse>,
}

impl StoreNodeWatch {
    /// Waits for the next batch of changes, in order. Cancel safe.
    ///
    /// # Errors
    /// `Unknown` if the connection broke, `Refused(Compacted)` if the history was compacted.
    pub async fn next(&mut self) -> Result<Vec<NodeChange>, CallError> {
        let broken = || CallError::Unknown("the watch's connection broke".into());
        let response = self.changes.recv().await.ok_or_else(broken)?;
        if let NodeResponse::Changes(changes) = response {
            Ok(changes)
        } else {
            Err(CallError::unexpected(response))
        }
    }
}
