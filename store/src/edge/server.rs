//! The peer server, which handles requests from other replicas.

use std::io;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use openraft::Snapshot;
use rustls_pki_types::ServerName;
use stoa_log_throttle::LogThrottle;
use tokio::io::{AsyncWriteExt, BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::command::is_txn;
use crate::edge::core::ReplicaCore;
use crate::edge::formation::FormationResponder;
use crate::edge::options::PEER_SERVER_NAME;
use crate::edge::queues::{QueuedPeerResponse, RemoteRequester, TxnRequester};
use crate::edge::transfer::{SnapshotAssembler, SnapshotChunker};
use crate::edge::{frame, link};
use crate::faults::{Faults, Point};
use crate::image::{Header, StateImage};
use crate::raft::{SnapshotMeta, Vote};
use crate::wire::{
    ForwardedTxn, Hello, LeaderRefusal, PROTOCOL, PeerRequest, PeerResponse, SnapshotPiece,
    SnapshotRequest,
};

const CONNECTIONS_MAX: usize = 512;
const RESPONSES_QUEUED: usize = 1024;
const CONCURRENT_REQUESTS_MAX: usize = 4096;
/// Limit for the handshake and the first message of an unknown peer.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_BUFFER: usize = 16 << 10;

/// How long a non-urgent response may wait to be batched with others.
const RESPONSE_BATCH_DELAY: Duration = Duration::from_millis(5);

type PeerResponseSender = mpsc::Sender<QueuedPeerResponse>;

/// State shared by all connections. `core` is set once the replica has an identity.
pub(crate) struct PeerServerState {
    pub(crate) responder: FormationResponder,
    pub(crate) core: OnceLock<Arc<ReplicaCore>>,
    pub(crate) faults: Faults,
}

/// Accepts connections until stopped. Open connections end with their task, which `stop` also ends.
pub(crate) async fn serve(
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    state: Arc<PeerServerState>,
    stop: CancellationToken,
) {
    let acceptor = TlsAcceptor::from(tls);
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut throttle = LogThrottle::new();
    while let Some(Ok(permit)) = stop
        .run_until_cancelled(Arc::clone(&permits).acquire_owned())
        .await
    {
        let accepted = match stop.run_until_cancelled(listener.accept()).await {
            Some(accepted) => accepted,
            None => return,
        };
        let tcp = match accepted {
            Ok((tcp, _)) => tcp,
            Err(error) => {
                // Usually the process is out of file descriptors. Retrying immediately would spin.
                if throttle.observe((), Instant::now().into_std()).is_some() {
                    tracing::warn!(%error, "cannot accept a peer");
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let acceptor = acceptor.clone();
        let state = Arc::clone(&state);
        let stop = stop.clone();
        tokio::spawn(async move {
            let ended = stop
                .run_until_cancelled(serve_connection(tcp, acceptor, state))
                .await;
            if let Some(Err(error)) = ended {
                tracing::debug!(%error, "a peer connection ended");
            }
            drop(permit);
        });
    }
}

async fn serve_connection(
    tcp: TcpStream,
    acceptor: TlsAcceptor,
    state: Arc<PeerServerState>,
) -> io::Result<()> {
    link::set_socket_options(&tcp)?;
    let (mut reader, writer) =
        tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(tcp, acceptor, &state)).await??;
    let (responses, queued) = mpsc::channel(RESPONSES_QUEUED);
    let writing = tokio::spawn(write_responses(writer, queued));
    let mut connection = PeerConnection {
        state,
        responses,
        permits: Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX)),
        assembler: None,
        chunker: None,
    };
    let ended = loop {
        if let Err(error) = connection.state.faults.hit_async(Point::PeerReceive).await {
            break Err(error);
        }
        let (id, body) = match frame::read(&mut reader).await {
            Ok(frame) => frame,
            Err(error) => break Err(error),
        };
        match frame::decode(&body) {
            Ok(request) => connection.handle_request(id, request).await,
            Err(error) => break Err(error),
        }
    };
    writing.abort();
    match ended {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
        other => other,
    }
}

type PeerStreamHalves = (
    BufReader<ReadHalf<TlsStream<TcpStream>>>,
    WriteHalf<TlsStream<TcpStream>>,
);

/// Completes the handshake, and accepts only a replica that intends to reach this one.
async fn handshake(
    tcp: TcpStream,
    acceptor: TlsAcceptor,
    state: &PeerServerState,
) -> io::Result<PeerStreamHalves> {
    let accepted = acceptor.accept(tcp).await;
    let stream = accepted.inspect_err(|error| state.responder.record_handshake_failure(error))?;
    ensure_replica(&stream)?;
    let (reader, writer) = tokio::io::split(stream);
    let mut reader = BufReader::new(reader);
    let (_, body) = frame::read(&mut reader).await?;
    let hello: Hello = frame::decode(&body)?;
    let me = state.core.get().map(|core| (core.cluster_id, core.id));
    if hello.protocol != PROTOCOL {
        return Err(io::Error::other(format!(
            "it speaks protocol {}",
            hello.protocol
        )));
    }
    if me.is_none()
        && let Some((cluster_id, _)) = hello.to
    {
        state.responder.record_contact(cluster_id);
    }
    if hello.to.is_some() && hello.to != me {
        return Err(io::Error::other(format!(
            "the peer expected replica {:?}, but this replica is {me:?}",
            hello.to
        )));
    }
    Ok((reader, writer))
}

/// Agents and users have certificates from the same CA. Only a replica's has the peer name.
fn ensure_replica(stream: &TlsStream<TcpStream>) -> io::Result<()> {
    let (_, connection) = stream.get_ref();
    let certificate = connection
        .peer_certificates()
        .and_then(|chain| chain.first());
    let certificate =
        certificate.ok_or_else(|| io::Error::other("the peer presented no certificate"))?;
    let parsed =
        rustls::server::ParsedCertificate::try_from(certificate).map_err(io::Error::other)?;
    let name = ServerName::try_from(PEER_SERVER_NAME).map_err(io::Error::other)?;
    rustls::client::verify_server_name(&parsed, &name).map_err(io::Error::other)
}

async fn write_responses(
    writer: WriteHalf<TlsStream<TcpStream>>,
    mut queued: mpsc::Receiver<QueuedPeerResponse>,
) -> io::Result<()> {
    let mut writer = BufWriter::with_capacity(WRITE_BUFFER, writer);
    while let Some(first) = queued.recv().await {
        let idle_until = Instant::now() + RESPONSE_BATCH_DELAY;
        let mut next = Some(first);
        let mut urgent = false;
        while let Some(reply) = next {
            urgent |= reply.urgent;
            let frame = frame::encode(reply.id, &reply.response)?;
            writer.write_all(&frame).await?;
            next = queued.try_recv().ok();
            if next.is_none() && !urgent {
                let more = tokio::time::timeout_at(idle_until, queued.recv());
                next = more.await.ok().flatten();
            }
        }
        writer.flush().await?;
    }
    Ok(())
}

/// The state of one connection. Snapshots in either direction are bound to it.
struct PeerConnection {
    state: Arc<PeerServerState>,
    responses: PeerResponseSender,
    permits: Arc<Semaphore>,
    assembler: Option<SnapshotAssembler>,
    chunker: Option<SnapshotChunker>,
}

impl PeerConnection {
    async fn handle_request(&mut self, id: u64, request: PeerRequest) {
        if let PeerRequest::Probe(probe) = request {
            let probed = self.state.responder.respond(&probe);
            return self.respond(id, PeerResponse::Probed(probed)).await;
        }
        let Some(core) = self.state.core.get().cloned() else {
            return self
                .respond(
                    id,
                    PeerResponse::Failed("this replica is not a member yet".into()),
                )
                .await;
        };
        if let PeerRequest::Snapshot(request) = request {
            let response = self
                .snapshot(&core, request)
                .await
                .unwrap_or_else(PeerResponse::Failed);
            return self.respond(id, response).await;
        }
        if let PeerRequest::Stored(stored) = request {
            return core.leader_notice.update(stored);
        }
        if let PeerRequest::Propose(proposal) = request {
            return self.propose(id, &core, proposal).await;
        }
        self.handle_concurrently(id, core, request).await;
    }

    /// Queues a transaction. The proposer responds directly on this connection, so no task is
    /// needed per transaction.
    async fn propose(&self, id: u64, core: &ReplicaCore, forwarded: ForwardedTxn) {
        if is_txn(&forwarded.txn) {
            let requester = TxnRequester::Remote(RemoteRequester {
                member: forwarded.member,
                replies: self.responses.clone(),
                id,
                watches: forwarded.watches,
            });
            core.enqueue(forwarded.txn, requester).await;
        } else {
            let response = PeerResponse::Failed("not a transaction".into());
            self.respond(id, response).await;
        }
    }

    /// Starts handling the request inline, so that appends reach Raft in order. Finishes in a
    /// separate task, so that they share an fsync.
    async fn handle_concurrently(&self, id: u64, core: Arc<ReplicaCore>, request: PeerRequest) {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            return;
        };
        let mut work = Box::pin(dispatch(core, request));
        match poll_once(&mut work).await {
            Poll::Ready(response) => self.respond(id, response).await,
            Poll::Pending => {
                let responses = self.responses.clone();
                tokio::spawn(async move {
                    let response = work.await;
                    responses
                        .send(QueuedPeerResponse::urgent(id, response))
                        .await
                        .ok();
                    drop(permit);
                });
            }
        }
    }

    async fn respond(&self, id: u64, response: PeerResponse) {
        self.responses
            .send(QueuedPeerResponse::urgent(id, response))
            .await
            .ok();
    }

    async fn snapshot(
        &mut self,
        core: &ReplicaCore,
        request: SnapshotRequest,
    ) -> Result<PeerResponse, String> {
        match request {
            SnapshotRequest::Begin(header) => self.begin_snapshot(core, header),
            SnapshotRequest::Piece(piece) => self.add_snapshot_piece(piece),
            SnapshotRequest::End(vote) => self.install(core, vote).await,
            SnapshotRequest::PullBegin => self.pull_begin(core),
            SnapshotRequest::PullNext => {
                let next = || self.chunker.as_mut().and_then(Iterator::next).transpose();
                // This reads from disk.
                let piece = tokio::task::block_in_place(next);
                piece
                    .map(PeerResponse::Piece)
                    .map_err(|unread| unread.to_string())
            }
        }
    }

    fn begin_snapshot(
        &mut self,
        core: &ReplicaCore,
        header: Header,
    ) -> Result<PeerResponse, String> {
        if header.cluster_id != core.cluster_id {
            return Err("the snapshot is of another cluster".into());
        }
        self.assembler = Some(SnapshotAssembler::new(header, &core.checkpointer));
        Ok(PeerResponse::Taken)
    }

    fn add_snapshot_piece(&mut self, piece: SnapshotPiece) -> Result<PeerResponse, String> {
        let assembler = self
            .assembler
            .as_mut()
            .ok_or("no snapshot transfer is in progress")?;
        tokio::task::block_in_place(|| assembler.add(piece))?;
        Ok(PeerResponse::Taken)
    }

    async fn install(&mut self, core: &ReplicaCore, vote: Vote) -> Result<PeerResponse, String> {
        let assembler = self
            .assembler
            .take()
            .ok_or("no snapshot transfer is in progress")?;
        let image = tokio::task::block_in_place(|| assembler.finish())?;
        let meta = SnapshotMeta {
            last_log_id: image.applied,
            last_membership: image.membership.clone(),
        };
        let injected = core.faults.hit_async(Point::SnapshotInstall).await;
        injected.map_err(|error| error.to_string())?;
        let image = Arc::new(image);
        require_space(core, &image).await?;
        let snapshot = Snapshot {
            meta,
            snapshot: image,
        };
        let installed = core.raft.install_full_snapshot(vote, snapshot).await;
        installed
            .map(PeerResponse::Snapshot)
            .map_err(|fatal| fatal.to_string())
    }

    fn pull_begin(&mut self, core: &ReplicaCore) -> Result<PeerResponse, String> {
        let image = core
            .checkpointer
            .latest()
            .ok_or("nothing is applied here yet")?;
        let header = image.header(core.cluster_id);
        self.chunker = Some(SnapshotChunker::new(Arc::new(image)));
        Ok(PeerResponse::Header(header))
    }
}

/// Runs `work` until it has to wait. Tokio would otherwise suspend it at its first send once this task
/// has used up its budget, and the next append would overtake it. The leader takes the resulting
/// conflict for a follower that has lost acknowledged entries.
async fn poll_once<T>(work: impl Future<Output = T> + Unpin) -> Poll<T> {
    let mut work = tokio::task::unconstrained(work);
    std::future::poll_fn(|context| Poll::Ready(work.poll_unpin(context))).await
}

/// Rejects a snapshot that does not fit on disk. Otherwise Raft would accept it, fail to write it,
/// and stop as for a broken disk.
async fn require_space(core: &ReplicaCore, image: &Arc<StateImage>) -> Result<(), String> {
    let checkpointer = Arc::clone(&core.checkpointer);
    let image = Arc::clone(image);
    let found = tokio::task::spawn_blocking(move || checkpointer.require_space(&image)).await;
    let found = found.map_err(io::Error::other).flatten();
    found.map_err(|error| format!("cannot accept the snapshot: {error}"))
}

async fn dispatch(core: Arc<ReplicaCore>, request: PeerRequest) -> PeerResponse {
    let failed = |error: String| PeerResponse::Failed(error);
    match request {
        PeerRequest::Append(rpc) => {
            let appended = core.raft.append_entries(rpc).await;
            appended.map_or_else(|error| failed(error.to_string()), PeerResponse::Append)
        }
        PeerRequest::Vote(rpc, Some(it)) | PeerRequest::PreVote(rpc, Some(it))
            if !core.admit_candidacy(rpc.vote.leader_id.voted_for, it) =>
        {
            failed("the candidate or this voter is outdated, or a copy".into())
        }
        PeerRequest::Vote(rpc, Some(_)) => core
            .raft
            .vote(rpc)
            .await
            .map_or_else(|error| failed(error.to_string()), PeerResponse::Vote),
        PeerRequest::PreVote(rpc, _) => core
            .raft
            .pre_vote(rpc)
            .await
            .map_or_else(|error| failed(error.to_string()), PeerResponse::Vote),
        PeerRequest::Transfer(rpc) => match core.raft.handle_transfer_leader(rpc).await {
            Ok(response) => PeerResponse::Transfer(response.map_err(|error| error.to_string())),
            Err(fatal) => failed(fatal.to_string()),
        },
        // Never forward this: two replicas that each believe the other is the leader would loop
        // forever.
        PeerRequest::ReadIndex(witness) if core.leadership.borrow().is_local => {
            let index = core.read_index_for(witness).await;
            if let Ok(index) = index {
                core.fast_path.mark_urgent(index);
            }
            PeerResponse::Index(index)
        }
        PeerRequest::ReadIndex(_) => PeerResponse::Index(Err(LeaderRefusal::NotLeader)),
        PeerRequest::Status => core.status_response(),
        PeerRequest::Marks => PeerResponse::Marks(core.published.digest_samples()),
        PeerRequest::Standing(claim, Some(process)) => core.respond_standing(claim, process).await,
        PeerRequest::Check(claim, process, splits) => {
            PeerResponse::Checked(core.respond_to_claim(claim, process, &splits).await)
        }
        PeerRequest::Vote(_, None) | PeerRequest::Standing(_, None) => {
            failed("the request does not identify its process".into())
        }
        PeerRequest::Call(payload) => PeerResponse::Called(core.call_local(payload).await),
        PeerRequest::Change(change) => {
            PeerResponse::Changed(core.apply_member_change(change).await)
        }
        PeerRequest::Probe(_)
        | PeerRequest::Snapshot(_)
        | PeerRequest::Propose(..)
        | PeerRequest::Stored(_) => failed("handled by the connection itself".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_burst_of_requests_starts_in_order() {
        let (raft, _received) = mpsc::channel(1_000);
        for index in 0..1_000 {
            let started = poll_once(Box::pin(raft.send(index))).await;
            assert!(started.is_ready(), "request {index} was suspended");
        }
    }
}
