//! The agent's side of `stoa claim`, in the protocol of exec. The archive is standard output or
//! standard input, and each message on standard error is a line for the user.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::response::Response;
use axum::routing::get;
use bytes::Bytes;
use stoa_client::channel::{ChannelFrame, ExecResult, PROTOCOLS, STDERR, STDIN, STDOUT};
use stoa_client::edge::socket::{self, WebSocketReader};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::info;

use super::{CLOSE_TIMEOUT, StreamRejection, StreamingClient, accept_websocket};
use crate::edge::migrations::last_release;
use crate::edge::volume::{PersistentVolumes, TransferDirection, TransferRequest, TransferStreams};

/// A client that transfers nothing for this long loses its snapshot, or stops delaying tasks.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Messages between the connection and the thread that works on the files.
const QUEUE_MESSAGES: usize = 4;

/// Further omissions are only counted.
const WARNINGS_MAX: u64 = 20;

/// Returns the router for exports and imports.
pub(crate) fn router(volumes: Arc<PersistentVolumes>) -> Router {
    Router::new()
        .route("/v1/volumes/transfer", get(handle))
        .route(last_release::BOUNDED_TRANSFER_ROUTE, get(handle))
        .with_state(volumes)
}

async fn handle(
    State(volumes): State<Arc<PersistentVolumes>>,
    Query(wanted): Query<TransferRequest>,
    request: Request,
) -> Result<Response, StreamRejection> {
    // Older subprotocols cannot signal the end of the archive.
    accept_websocket(
        request,
        &PROTOCOLS[..1],
        move |_protocol, writer, mut reader| {
            Box::pin(async move {
                let client = StreamingClient::new(writer);
                if !client.is_connected(&mut reader).await {
                    return;
                }
                let done = tokio::select! {
                    done = serve(volumes, wanted, &client, &mut reader) => done,
                    () = client.keep_alive() => return,
                };
                let result = done.map_or_else(
                    |error| ExecResult::Failed(error.to_string()),
                    // As with tar, 1 means that it has completed, but has left something out.
                    |omitted| ExecResult::Exit((omitted > 0).into()),
                );
                // The client may have disconnected or stopped reading.
                let _sent = timeout(STALL_TIMEOUT, client.send_frame(&result.to_frame())).await;
                socket::close_gracefully(client.ws_writer.into_inner(), reader, CLOSE_TIMEOUT)
                    .await;
            })
        },
    )
}

/// Runs the transfer on a thread of its own. That fails and cleans up once its queues are closed.
async fn serve(
    volumes: Arc<PersistentVolumes>,
    wanted: TransferRequest,
    client: &StreamingClient,
    reader: &mut WebSocketReader,
) -> io::Result<u64> {
    volumes.wait_for_creation(&wanted.uid).await;
    let direction = wanted.direction;
    let (input, chunks) = mpsc::channel(QUEUE_MESSAGES);
    let (output, mut frames) = mpsc::channel(QUEUE_MESSAGES);
    let (done, result) = oneshot::channel();
    thread::Builder::new().spawn(move || done.send(transfer(&volumes, wanted, chunks, &output)))?;
    let send = async {
        while let Some(frame) = frames.recv().await {
            unless_stalled(client.send_frame(&frame)).await?;
        }
        result.await.map_err(io::Error::other)?
    };
    tokio::select! {
        result = send => result,
        Err(error) = receive(reader, input, direction) => Err(error),
    }
}

/// Queues the chunks of an import, and then `None`. The client of an export sends only pongs.
async fn receive(
    reader: &mut WebSocketReader,
    input: mpsc::Sender<Option<Bytes>>,
    direction: TransferDirection,
) -> io::Result<()> {
    if direction == TransferDirection::Export {
        while reader.recv_frame().await.is_some() {}
        return Err(disconnected());
    }
    loop {
        let chunk = match unless_stalled(reader.recv_frame()).await? {
            ChannelFrame::Data(STDIN, bytes) => Some(bytes),
            ChannelFrame::End(STDIN) => None,
            ChannelFrame::Data(..) | ChannelFrame::End(_) => continue,
        };
        let is_last = chunk.is_none();
        if input.send(chunk).await.is_err() || is_last {
            return Ok(());
        }
    }
}

async fn unless_stalled<T>(step: impl Future<Output = Option<T>>) -> io::Result<T> {
    let stalled =
        |_elapsed| io::Error::other(format!("the client has stalled for {STALL_TIMEOUT:?}"));
    timeout(STALL_TIMEOUT, step)
        .await
        .map_err(stalled)?
        .ok_or_else(disconnected)
}

fn disconnected() -> io::Error {
    io::Error::new(ErrorKind::BrokenPipe, "the client has disconnected")
}

/// Returns the number of omissions.
fn transfer(
    volumes: &PersistentVolumes,
    wanted: TransferRequest,
    chunks: mpsc::Receiver<Option<Bytes>>,
    frames: &mpsc::Sender<ChannelFrame>,
) -> io::Result<u64> {
    info!(volume = wanted.uid, direction = ?wanted.direction, "transferring a persistent volume");
    let report = |line: String| drop(frames.blocking_send(ChannelFrame::Data(STDERR, line.into())));
    let mut omitted = 0;
    let mut streams = TransferStreams {
        input: &mut QueuedInput {
            chunks,
            rest: Some(Bytes::new()),
        },
        output: &mut QueuedOutput(frames),
        check_connected: &|| (!frames.is_closed()).then_some(()).ok_or_else(disconnected),
        report: &report,
        omit: &mut |path, what| {
            omitted += 1;
            if omitted <= WARNINGS_MAX {
                report(format!("warning: {path:?}: left out {what}"));
            }
        },
    };
    volumes.transfer(wanted, &mut streams)?;
    if omitted > WARNINGS_MAX {
        report(format!("warning: left out {} more", omitted - WARNINGS_MAX));
    }
    Ok(omitted)
}

struct QueuedInput {
    chunks: mpsc::Receiver<Option<Bytes>>,
    /// `None` once the client has closed the channel.
    rest: Option<Bytes>,
}

impl Read for QueuedInput {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.rest.as_ref().is_some_and(Bytes::is_empty) {
            self.rest = self.chunks.blocking_recv().ok_or_else(disconnected)?;
        }
        let Some(rest) = &mut self.rest else {
            return Ok(0);
        };
        rest.split_to(rest.len().min(to.len())).as_ref().read(to)
    }
}

struct QueuedOutput<'a>(&'a mpsc::Sender<ChannelFrame>);

impl Write for QueuedOutput<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let frame = ChannelFrame::Data(STDOUT, Bytes::copy_from_slice(bytes));
        self.0
            .blocking_send(frame)
            .map_err(|_closed| disconnected())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
