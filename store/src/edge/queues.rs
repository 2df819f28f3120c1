//! The messages that the tasks of a replica queue for each other.

use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::edge::log::position;
use crate::item::NodeId;
use crate::txn::TxnOutcome;
use crate::wire::{LeaderRefusal, LeaderStoredNotice, PeerResponse};

/// An encoded transaction that waits to be proposed.
pub(crate) struct QueuedTxn {
    pub(crate) txn: Bytes,
    pub(crate) requester: TxnRequester,
    pub(crate) arrived_at: Instant,
}

impl QueuedTxn {
    /// Returns the member that forwarded the transaction, if any.
    pub(crate) fn forwarding_member(&self) -> Option<NodeId> {
        match &self.requester {
            TxnRequester::Local(_) => None,
            TxnRequester::Remote(remote) => Some(remote.member),
        }
    }

    /// Returns that member, if it waits to apply the entry itself.
    pub(crate) fn watching_member(&self) -> Option<NodeId> {
        match &self.requester {
            TxnRequester::Remote(remote) if remote.watches => Some(remote.member),
            TxnRequester::Local(_) | TxnRequester::Remote(_) => None,
        }
    }
}

/// The recipient of the outcome.
pub(crate) enum TxnRequester {
    /// A caller in this process.
    Local(oneshot::Sender<Result<TxnOutcome, LeaderRefusal>>),
    Remote(RemoteRequester),
}

/// Another member, which gets the response on its connection.
pub(crate) struct RemoteRequester {
    pub(crate) member: NodeId,
    pub(crate) replies: mpsc::Sender<QueuedPeerResponse>,
    /// The request id on that connection.
    pub(crate) id: u64,
    /// The member needs no response once it has applied the entry.
    pub(crate) watches: bool,
}

impl TxnRequester {
    /// Sends the outcome. A requester that gave up retries with the same request id, so a closed
    /// channel is harmless. A full connection must not delay the entry's other responses. Unless
    /// `urgent` is set, the response may be batched with others.
    pub(crate) fn respond(self, outcome: Result<TxnOutcome, LeaderRefusal>, urgent: bool) {
        match self {
            Self::Local(response) => drop(response.send(outcome)),
            Self::Remote(RemoteRequester { replies, id, .. }) => {
                let response = PeerResponse::Outcome(outcome);
                let sent = replies.try_send(QueuedPeerResponse {
                    id,
                    response,
                    urgent,
                });
                if let Err(TrySendError::Full(response)) = sent {
                    tokio::spawn(async move { replies.send(response).await.ok() });
                }
            }
        }
    }
}

/// A queued response.
#[derive(Debug)]
pub(crate) struct QueuedPeerResponse {
    /// The request id.
    pub(crate) id: u64,
    pub(crate) response: PeerResponse,
    /// A caller is waiting for it, so it is sent immediately.
    pub(crate) urgent: bool,
}

impl QueuedPeerResponse {
    pub(crate) fn urgent(id: u64, response: PeerResponse) -> Self {
        Self {
            id,
            response,
            urgent: true,
        }
    }
}

/// A reader that waits for an index covering everything acknowledged before its request.
pub(crate) type ReadIndex = oneshot::Sender<Result<u64, LeaderRefusal>>;

/// The leader's last notice, if there was one.
#[derive(Debug, Default)]
pub(crate) struct LatestLeaderNotice(watch::Sender<Option<LeaderStoredNotice>>);

impl LatestLeaderNotice {
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<LeaderStoredNotice>> {
        self.0.subscribe()
    }

    /// Stores the notice, unless a later one has already arrived.
    pub(crate) fn update(&self, stored: LeaderStoredNotice) {
        self.0.send_if_modified(|known| {
            let later = known.is_none_or(|known| position(known.last) < position(stored.last));
            if later {
                *known = Some(stored);
            }
            later
        });
    }
}
