//! Server side of the store node protocol. Each request runs in its own task, and all responses on
//! a connection share one writer.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_store::{Faults, ReplicatedStore, Revision, StoreView, TxnError};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::node::frame::{self, NodeFrameReader};
use crate::node::wire::{
    NodeChange, NodeFrame, NodeReadMode, NodeReadResult, NodeRequest, NodeResponse,
    NodeStatusReport,
};

/// Capacity of the writer's queue, more than a client keeps in flight.
const RESPONSES_MAX: usize = 4_096;
/// How long a read waits for a revision that this replica has not reached.
const REVISION_TIMEOUT: Duration = Duration::from_secs(2);

type NodeResponseSender = mpsc::Sender<NodeFrame<NodeResponse>>;

/// The store and failpoints that requests act on.
#[derive(Debug)]
pub(super) struct NodeRequestHandler {
    pub(super) store: ReplicatedStore,
    pub(super) faults: Faults,
}

/// Serves connections forever.
pub(super) async fn run(listener: TcpListener, handler: NodeRequestHandler) {
    let handler = Arc::new(handler);
    loop {
        // If a connection broke before it was accepted, the client retries.
        if let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_connection(stream, Arc::clone(&handler)));
        }
    }
}

async fn serve_connection(stream: TcpStream, handler: Arc<NodeRequestHandler>) {
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let (read, write) = stream.into_split();
    let (responses, queue) = mpsc::channel(RESPONSES_MAX);
    let writer = tokio::spawn(frame::write_all(write, queue));
    let mut reader = NodeFrameReader::new(read);
    while let Ok(NodeFrame { id, body }) = reader.next::<NodeFrame<NodeRequest>>().await {
        let handler = Arc::clone(&handler);
        let responses = responses.clone();
        tokio::spawn(async move { handler.reply(id, body, responses).await });
    }
    // A client that has closed its side reads no more responses.
    writer.abort();
}

impl NodeRequestHandler {
    async fn reply(&self, id: u64, request: NodeRequest, responses: NodeResponseSender) {
        if let NodeRequest::Watch { after } = request {
            return self.watch(id, after, responses).await;
        }
        let body = match self.handle(request).await {
            Ok(response) => response,
            Err(error) => NodeResponse::Failed(error),
        };
        // The client may have disconnected.
        responses.send(NodeFrame { id, body }).await.ok();
    }

    async fn handle(&self, request: NodeRequest) -> Result<NodeResponse, TxnError> {
        let store = &self.store;
        Ok(match request {
            NodeRequest::Txn(txn) => NodeResponse::Outcome(store.txn(txn).await?),
            NodeRequest::Get { keys, mode } => self.read(mode, |view| get(view, &keys)).await?,
            NodeRequest::List {
                prefix,
                mode,
                limit,
                after,
            } => {
                self.read(mode, |view| list(view, &prefix, after.as_ref(), limit))
                    .await?
            }
            NodeRequest::Watch { after } => {
                NodeResponse::Refused(format!("watch {after}: not a unary request"))
            }
            NodeRequest::Members => {
                let members = store.members().await?;
                NodeResponse::Members(members.into_iter().map(Into::into).collect())
            }
            NodeRequest::Status => NodeResponse::Status(NodeStatusReport {
                status: store.status(),
                cluster_id: store.cluster_id(),
                oldest: store.oldest_revision(),
                pid: std::process::id(),
            }),
            NodeRequest::AddMember(member) => NodeResponse::Added(store.add_member(member).await?),
            NodeRequest::Promote(id) => done(store.promote(id).await)?,
            NodeRequest::Remove(id) => done(store.remove(id).await)?,
            NodeRequest::Transfer(id) => done(store.transfer(id).await)?,
            NodeRequest::Arm(text) => done_or_refused(self.faults.arm_all(&text)),
            NodeRequest::Disarm(name) => {
                done_or_refused(name.parse().map(|point| self.faults.disarm(point)))
            }
        })
    }

    async fn read(
        &self,
        mode: NodeReadMode,
        items: impl FnOnce(&StoreView) -> Vec<stoa_store::KvItem>,
    ) -> Result<NodeResponse, TxnError> {
        let view = match mode {
            NodeReadMode::Stale => Ok(self.store.view()),
            NodeReadMode::Linearizable => {
                self.store.barrier().await?;
                Ok(self.store.view())
            }
            NodeReadMode::AtRevision(revision) => self.view_at(revision).await,
        };
        Ok(match view {
            Ok(view) => NodeResponse::Read(NodeReadResult {
                revision: view.revision(),
                items: items(&view),
            }),
            Err(refusal) => refusal,
        })
    }

    #[expect(clippy::result_large_err, reason = "the error is the response")]
    async fn view_at(&self, revision: Revision) -> Result<StoreView, NodeResponse> {
        let reached = self.store.wait_revision(revision, REVISION_TIMEOUT).await;
        reached.map_err(|new| NodeResponse::TooNew {
            current: new.current,
        })?;
        self.store.view_at(revision).map_err(compacted)
    }

    async fn watch(&self, id: u64, after: Revision, responses: NodeResponseSender) {
        let mut cursor = match self.store.changes(after) {
            Ok(cursor) => cursor,
            Err(error) => {
                let body = compacted(error);
                responses.send(NodeFrame { id, body }).await.ok();
                return;
            }
        };
        loop {
            let next = tokio::select! {
                next = cursor.next() => next,
                () = responses.closed() => return,
            };
            let (body, is_last) = match next {
                Ok(changes) => {
                    let changes = changes.iter().map(|change| NodeChange::from(&**change));
                    (NodeResponse::Changes(changes.collect()), false)
                }
                Err(error) => (compacted(error), true),
            };
            if responses.send(NodeFrame { id, body }).await.is_err() || is_last {
                return;
            }
        }
    }
}

fn get(view: &StoreView, keys: &[Bytes]) -> Vec<stoa_store::KvItem> {
    keys.iter().filter_map(|key| view.get(key)).collect()
}

fn list(
    view: &StoreView,
    prefix: &[u8],
    after: Option<&Bytes>,
    limit: usize,
) -> Vec<stoa_store::KvItem> {
    match after {
        None => view.prefix(prefix).take(limit).collect(),
        Some(after) => view
            .range(Bound::Excluded(after), Bound::Unbounded)
            .take_while(|item| item.key.starts_with(prefix))
            .take(limit)
            .collect(),
    }
}

fn compacted(error: stoa_store::Compacted) -> NodeResponse {
    NodeResponse::Compacted {
        oldest: error.oldest,
    }
}

fn done(result: Result<(), TxnError>) -> Result<NodeResponse, TxnError> {
    result.map(|()| NodeResponse::Done)
}

fn done_or_refused(result: Result<(), String>) -> NodeResponse {
    result.map_or_else(NodeResponse::Refused, |()| NodeResponse::Done)
}
