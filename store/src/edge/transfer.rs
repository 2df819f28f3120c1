//! Snapshot transfer between replicas. The persistent map is streamed in pieces, and a digest
//! verifies the result.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::SnapshotResponse;
use tokio::time::Instant;

use crate::dedupe::DedupeRecord;
use crate::edge::link::{LinkError, PeerLink, PendingPeerResponse, flatten_response};
use crate::faults::{Faults, Point};
use crate::image::{Header, StateImage};
use crate::item::KvItem;
use crate::raft::{Types, Vote};
use crate::slot::ReadAheadWindow;
use crate::values::ValueReadError;
use crate::wire::{PeerRequest, PeerResponse, SnapshotPiece, SnapshotRequest};

/// Size of one piece, roughly.
const PIECE_BYTES: usize = 512 << 10;
const PIECE_REQUESTS: usize = 4096;
/// Maximum unacknowledged pieces.
const UNACKED_PIECES_MAX: usize = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between pieces, which leaves sender and receiver time for writes. Limits the rate to
/// about 64 MiB/s.
const PIECE_INTERVAL: Duration = Duration::from_millis(8);
/// The assumed minimum write rate of a follower that installs a snapshot, in bytes per second.
const INSTALL_RATE: u64 = 16 << 20;

/// Splits an image into snapshot pieces, in the order needed to rebuild it.
#[derive(Debug)]
pub(crate) struct SnapshotChunker {
    image: Arc<StateImage>,
    after: Option<bytes::Bytes>,
    items_done: bool,
    requests: Vec<DedupeRecord>,
}

impl SnapshotChunker {
    pub(crate) fn new(image: Arc<StateImage>) -> Self {
        let mut requests: Vec<DedupeRecord> = image.state.dedupe().requests().collect();
        // They are taken from the back below.
        requests.reverse();
        Self {
            image,
            after: None,
            items_done: false,
            requests,
        }
    }

    fn items(&mut self) -> Result<Vec<KvItem>, ValueReadError> {
        use std::ops::Bound::{Excluded, Unbounded};
        let start = self.after.as_deref().map_or(Unbounded, Excluded);
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut window = ReadAheadWindow::default();
        for slot in self.image.state.view().slots_between(start, Unbounded) {
            let item = window.item(slot)?;
            bytes += item.key.len() + item.value.len() + 64;
            items.push(item);
            if bytes >= PIECE_BYTES {
                break;
            }
        }
        self.after = items.last().map(|item| item.key.clone());
        Ok(items)
    }
}

impl Iterator for SnapshotChunker {
    type Item = Result<SnapshotPiece, ValueReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if !self.items_done {
            let items = match self.items() {
                Ok(items) => items,
                Err(unread) => return Some(Err(unread)),
            };
            self.items_done = items.is_empty();
            if !self.items_done {
                return Some(Ok(SnapshotPiece::Items(items)));
            }
        }
        let rest = self.requests.len().saturating_sub(PIECE_REQUESTS);
        let mut requests = self.requests.split_off(rest);
        requests.reverse();
        (!requests.is_empty()).then_some(Ok(SnapshotPiece::Requests(requests)))
    }
}

/// An image that arrives in pieces.
#[derive(Debug)]
pub(crate) struct SnapshotAssembler {
    header: Header,
    image: StateImage,
}

impl SnapshotAssembler {
    pub(crate) fn new(header: Header) -> Self {
        Self {
            image: header.empty_image(),
            header,
        }
    }

    pub(crate) fn add(&mut self, piece: SnapshotPiece) {
        match piece {
            SnapshotPiece::Items(items) => items
                .iter()
                .for_each(|item| self.image.state.restore_item(item)),
            SnapshotPiece::Requests(requests) => {
                requests
                    .into_iter()
                    .for_each(|request| self.image.state.restore_request(request));
            }
        }
    }

    /// The image, if it matches the header.
    pub(crate) fn finish(self) -> Result<StateImage, String> {
        self.header.finish(self.image)
    }
}

/// Sends the image to a follower, which installs it before it responds.
pub(crate) async fn push(
    link: &PeerLink,
    vote: Vote,
    image: &Arc<StateImage>,
    cluster_id: u128,
    faults: &Faults,
) -> Result<SnapshotResponse<Types>, String> {
    let begin = link
        .send(PeerRequest::Snapshot(SnapshotRequest::Begin(
            image.header(cluster_id),
        )))
        .await;
    let mut unacked = std::collections::VecDeque::from([begin.map_err(error_text)?]);
    let mut pieces = 0;
    let mut next = Instant::now();
    let mut chunker = SnapshotChunker::new(Arc::clone(image));
    // This reads from disk.
    while let Some(piece) = tokio::task::block_in_place(|| chunker.next()) {
        tokio::time::sleep_until(next).await;
        next = Instant::now() + PIECE_INTERVAL;
        pieces += 1;
        let injected = faults.hit_async(Point::SnapshotSend).await;
        injected.map_err(|error| error.to_string())?;
        let piece = piece.map_err(|unread| unread.to_string())?;
        let request = PeerRequest::Snapshot(SnapshotRequest::Piece(piece));
        unacked.push_back(link.send(request).await.map_err(error_text)?);
        if unacked.len() > UNACKED_PIECES_MAX {
            wait_for_ack(unacked.pop_front()).await?;
        }
    }
    while let Some(pending) = unacked.pop_front() {
        wait_for_ack(Some(pending)).await?;
    }
    // Installing includes writing a checkpoint.
    let install_timeout =
        RESPONSE_TIMEOUT + Duration::from_secs(pieces * PIECE_BYTES as u64 / INSTALL_RATE);
    let pending = link
        .send(PeerRequest::Snapshot(SnapshotRequest::End(vote)))
        .await
        .map_err(error_text)?;
    let reply = tokio::time::timeout(install_timeout, pending).await;
    let reply = flatten_response(reply.map_err(|_elapsed| error_text(LinkError::Timeout))?)
        .map_err(error_text)?;
    if let PeerResponse::Snapshot(response) = reply {
        Ok(response)
    } else {
        Err(unexpected_response(&reply))
    }
}

async fn wait_for_ack(pending: Option<PendingPeerResponse>) -> Result<(), String> {
    let Some(pending) = pending else {
        return Ok(());
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, pending).await;
    let response = flatten_response(response.map_err(|_elapsed| error_text(LinkError::Timeout))?)
        .map_err(error_text)?;
    if let PeerResponse::Taken = response {
        Ok(())
    } else {
        Err(unexpected_response(&response))
    }
}

/// Fetches a peer's whole state.
pub(crate) async fn pull(link: &PeerLink, cluster_id: u128) -> Result<StateImage, String> {
    let response = send_pull(link, SnapshotRequest::PullBegin).await?;
    let PeerResponse::Header(header) = response else {
        return Err(unexpected_response(&response));
    };
    if header.cluster_id != cluster_id {
        return Err(format!("it belongs to cluster {:032x}", header.cluster_id));
    }
    let mut assembler = SnapshotAssembler::new(header);
    loop {
        let response = send_pull(link, SnapshotRequest::PullNext).await?;
        let PeerResponse::Piece(piece) = response else {
            return Err(unexpected_response(&response));
        };
        match piece {
            Some(piece) => assembler.add(piece),
            None => return assembler.finish(),
        }
    }
}

async fn send_pull(link: &PeerLink, request: SnapshotRequest) -> Result<PeerResponse, String> {
    link.request(PeerRequest::Snapshot(request), RESPONSE_TIMEOUT)
        .await
        .map_err(error_text)
}

fn unexpected_response(response: &PeerResponse) -> String {
    if let PeerResponse::Failed(reason) = response {
        return reason.clone();
    }
    format!("unexpected response: {response:?}")
}

fn error_text(error: LinkError) -> String {
    error.to_string()
}
