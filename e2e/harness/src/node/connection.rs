//! One connection to a store node: a writer task, a reader task, and the pending requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::node::client::CallError;
use crate::node::frame::{self, NodeFrameReader};
use crate::node::wire::{NodeFrame, NodeRequest, NodeResponse};

/// Connect timeout. Loopback and bridge connections succeed immediately or not at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Capacity of the writer's queue.
const REQUESTS_MAX: usize = 4_096;
/// Watch batches that may be queued before backpressure reaches the connection and the node.
const BATCHES_MAX: usize = 64;

/// An open connection. Clones share it, and it closes when the last is dropped.
#[derive(Clone, Debug)]
pub(super) struct StoreNodeConnection {
    shared: Arc<StoreNodeConnectionState>,
}

#[derive(Debug)]
struct StoreNodeConnectionState {
    requests: mpsc::Sender<NodeFrame<NodeRequest>>,
    pending: Arc<PendingNodeRequests>,
    next_id: AtomicU64,
    reader: AbortHandle,
}

/// Pending requests by ID, or `None` once the connection is broken.
type PendingNodeRequests = Mutex<Option<HashMap<u64, ResponseSink>>>;

#[derive(Debug)]
enum ResponseSink {
    Once(oneshot::Sender<NodeResponse>),
    Stream(mpsc::Sender<NodeResponse>),
}

impl Drop for StoreNodeConnectionState {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl StoreNodeConnection {
    pub(super) async fn open(addr: &str) -> Result<Self, CallError> {
        let not_sent = |reason: String| CallError::NotSent(format!("{addr}: {reason}"));
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(addr))
            .await
            .map_err(|_elapsed| not_sent(format!("no connection within {CONNECT_TIMEOUT:?}")))?
            .map_err(|e| not_sent(e.to_string()))?;
        stream
            .set_nodelay(true)
            .map_err(|e| not_sent(e.to_string()))?;
        let (read, write) = stream.into_split();
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let pending = Arc::new(Mutex::new(Some(HashMap::new())));
        tokio::spawn(frame::write_all(write, queue));
        let reader = tokio::spawn(dispatch_responses(
            NodeFrameReader::new(read),
            Arc::clone(&pending),
        ));
        let shared = StoreNodeConnectionState {
            requests,
            pending,
            next_id: AtomicU64::new(1),
            reader: reader.abort_handle(),
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.shared.requests.is_closed() && lock(&self.shared.pending).is_some()
    }

    /// Sends a request and waits for its response.
    pub(super) async fn call(&self, request: NodeRequest) -> Result<NodeResponse, CallError> {
        let (send, receive) = oneshot::channel();
        let id = self.send(request, ResponseSink::Once(send)).await?;
        let _forget = PendingRequestGuard {
            pending: &self.shared.pending,
            id,
        };
        receive
            .await
            .map_err(|_broken| CallError::Unknown("the connection broke".into()))
    }

    /// Sends a request that has a stream of responses.
    pub(super) async fn stream(
        &self,
        request: NodeRequest,
    ) -> Result<mpsc::Receiver<NodeResponse>, CallError> {
        let (send, receive) = mpsc::channel(BATCHES_MAX);
        self.send(request, ResponseSink::Stream(send)).await?;
        Ok(receive)
    }

    async fn send(&self, request: NodeRequest, waiter: ResponseSink) -> Result<u64, CallError> {
        let broken = || CallError::NotSent("the connection is broken".into());
        let permit = self.shared.requests.reserve().await;
        let permit = permit.map_err(|_closed| broken())?;
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        lock(&self.shared.pending)
            .as_mut()
            .ok_or_else(broken)?
            .insert(id, waiter);
        permit.send(NodeFrame { id, body: request });
        Ok(id)
    }
}

/// Removes a pending request when its caller is cancelled.
struct PendingRequestGuard<'a> {
    pending: &'a PendingNodeRequests,
    id: u64,
}

impl Drop for PendingRequestGuard<'_> {
    fn drop(&mut self) {
        if let Some(pending) = lock(self.pending).as_mut() {
            pending.remove(&self.id);
        }
    }
}

/// Dispatches responses until the stream ends, then fails all pending requests.
async fn dispatch_responses(
    mut reader: NodeFrameReader<OwnedReadHalf>,
    pending: Arc<PendingNodeRequests>,
) {
    while let Ok(NodeFrame { id, body }) = reader.next().await {
        let stream = match lock(&pending).as_mut() {
            Some(pending) => take_sink(pending, id, &body),
            None => return,
        };
        match stream {
            Some(ResponseSink::Once(send)) => drop(send.send(body)),
            Some(ResponseSink::Stream(send)) => drop(send.send(body).await),
            None => {}
        }
    }
    lock(&pending).take();
}

/// Returns the sink for this response. A watch stays registered for further responses.
fn take_sink(
    pending: &mut HashMap<u64, ResponseSink>,
    id: u64,
    body: &NodeResponse,
) -> Option<ResponseSink> {
    match (pending.get(&id)?, body) {
        (ResponseSink::Stream(send), NodeResponse::Changes(_)) => {
            Some(ResponseSink::Stream(send.clone()))
        }
        _ => pending.remove(&id),
    }
}

fn lock(
    pending: &PendingNodeRequests,
) -> std::sync::MutexGuard<'_, Option<HashMap<u64, ResponseSink>>> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}
