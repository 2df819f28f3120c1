//! `kubectl port-forward`: SPDY tunnelled over a WebSocket. Each connection has a data stream and
//! an error stream.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use stoa_client::edge::socket::WebSocketReader;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::exec::CHUNK_BYTES;
use super::forward::connect;
use super::spdy::{SpdyDecoder, SpdyFrame, data_frame, refuse_stream, syn_reply};
use super::{StreamingClient, StreamingSession};

/// The WebSocket subprotocol name.
pub(super) const PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";

/// Maximum concurrent connections per client.
const CONNECTIONS_MAX: usize = 128;

/// Number of chunks buffered for a port that the task reads slowly. When this queue is full, all of
/// the client's connections wait.
const QUEUE_MAX: usize = 1;

/// How long a task may be silent after a client's input has ended. kubectl does not know whether its own
/// client still reads. containerd allows one second in all.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(10);

/// Forwards the client's connections to the run's ports until the client disconnects.
///
/// # Errors
/// The client sent an invalid frame.
pub(super) async fn run(
    session: &StreamingSession,
    conn: &StreamingClient,
    ws_reader: &mut WebSocketReader,
) -> Result<(), String> {
    let (new_connections, pending) = mpsc::channel(QUEUE_MAX);
    let client = TunnelStreams {
        new_connections,
        conn,
        connections: BTreeMap::new(),
        errors: BTreeMap::new(),
        has_replied: false,
    };
    tokio::select! {
        result = client.read_frames(ws_reader) => result,
        () = forward_all(session, conn, pending) => Ok(()),
    }
}

/// The streams that the client has opened.
struct TunnelStreams<'a> {
    new_connections: mpsc::Sender<ForwardConnection>,
    conn: &'a StreamingClient,
    /// Open connections, keyed by data stream ID.
    connections: BTreeMap<u32, ForwardHandle>,
    /// Error streams that are waiting for their data stream, keyed by request ID.
    errors: BTreeMap<String, u32>,
    has_replied: bool,
}

/// The client-facing handle of a forwarded connection.
struct ForwardHandle {
    /// Sends the client's data to the forwarded connection. `None` after the client has sent FIN.
    sender: Option<mpsc::Sender<Bytes>>,
    cancelled: CancellationToken,
}

/// A connection that the client has requested.
struct ForwardConnection {
    port: u16,
    stream: u32,
    error: Option<u32>,
    incoming: mpsc::Receiver<Bytes>,
    /// Cancelled when the client resets the stream.
    cancelled: CancellationToken,
}

impl TunnelStreams<'_> {
    async fn read_frames(mut self, ws_reader: &mut WebSocketReader) -> Result<(), String> {
        let mut reader = SpdyDecoder::default();
        while let Some(chunk) = ws_reader.recv_bytes().await {
            self.conn.touch();
            reader.push(&chunk);
            while let Some(frame) = reader.next()? {
                if self.handle_frame(frame).await.is_none() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Handles one frame. Returns `None` if the client disconnected.
    async fn handle_frame(&mut self, received: SpdyFrame) -> Option<()> {
        match received {
            SpdyFrame::SynStream(stream, headers) => self.open(stream, &headers).await,
            SpdyFrame::Data(stream, bytes, is_last) => {
                let handle = self.connections.get_mut(&stream);
                if let Some(to) = handle.as_ref().and_then(|handle| handle.sender.as_ref())
                    && !bytes.is_empty()
                {
                    // The send fails if the task has closed the connection.
                    let _hung_up = to.send(bytes).await;
                }
                if is_last && let Some(handle) = handle {
                    handle.sender = None;
                }
                Some(())
            }
            SpdyFrame::Reset(stream) => {
                if let Some(handle) = self.connections.remove(&stream) {
                    handle.cancelled.cancel();
                }
                self.errors.retain(|_, error| *error != stream);
                Some(())
            }
            SpdyFrame::Ping(frame) => self.conn.send(frame).await,
            SpdyFrame::GoAway => Some(()),
        }
    }

    async fn open(&mut self, stream: u32, headers: &[(String, String)]) -> Option<()> {
        let find = |name: &str| {
            let header = headers.iter().find(|(own, _)| own == name);
            header.map_or("", |(_, value)| value.as_str())
        };
        // Remove finished connections here, because the client sends no further frame for a
        // connection that both sides have closed.
        self.connections
            .retain(|_, handle| !handle.cancelled.is_cancelled());
        let request = find("requestid").to_owned();
        let port = find("port").parse::<u16>().ok().filter(|port| *port > 0);
        let has_capacity = self.connections.len().max(self.errors.len()) < CONNECTIONS_MAX;
        let port = match port {
            Some(port) if has_capacity => port,
            _ => {
                // Drop this request's error stream, because its data stream will never be opened.
                self.errors.remove(&request);
                return self.conn.send(refuse_stream(stream)).await;
            }
        };
        match find("streamtype") {
            "error" => {
                self.errors.insert(request, stream);
            }
            "data" => {
                let (to, incoming) = mpsc::channel(QUEUE_MAX);
                let cancelled = CancellationToken::new();
                let connection = ForwardConnection {
                    port,
                    stream,
                    error: self.errors.remove(&request),
                    incoming,
                    cancelled: cancelled.clone(),
                };
                // A reused stream ID means that the client has finished with the old connection.
                if let Some(old) = self.connections.insert(
                    stream,
                    ForwardHandle {
                        sender: Some(to),
                        cancelled,
                    },
                ) {
                    old.cancelled.cancel();
                }
                self.accept(stream).await?;
                return self.new_connections.send(connection).await.ok();
            }
            _ => return self.conn.send(refuse_stream(stream)).await,
        }
        self.accept(stream).await
    }

    async fn accept(&mut self, stream: u32) -> Option<()> {
        let is_first = !self.has_replied;
        self.has_replied = true;
        self.conn.send(syn_reply(stream, is_first)).await
    }
}

/// Opens the requested connections and forwards them concurrently.
async fn forward_all(
    session: &StreamingSession,
    conn: &StreamingClient,
    mut pending: mpsc::Receiver<ForwardConnection>,
) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            // A connection that the client has reset still counts towards `CONNECTIONS_MAX` until
            // it finishes.
            Some(connection) = pending.recv(), if connections.len() < CONNECTIONS_MAX => connections.push(connection.forward(session, conn)),
            Some(_over) = connections.next() => {}
            else => return,
        }
    }
}

impl ForwardConnection {
    /// Forwards one connection. Returns `None` if the client disconnected.
    async fn forward(self, session: &StreamingSession, conn: &StreamingClient) -> Option<()> {
        let Self {
            port,
            stream,
            error,
            incoming,
            cancelled,
        } = self;
        // The guard cancels the token when this connection finishes, so that `TunnelStreams` can
        // remove the connection.
        let _over = cancelled.clone().drop_guard();
        let mut message = String::new();
        let connected = tokio::select! {
            connected = connect(session, port) => Some(connected),
            () = cancelled.cancelled() => None,
        };
        match connected {
            Some(Ok(connection)) => {
                let (output, input) = connection.into_split();
                let has_ended = CancellationToken::new();
                tokio::select! {
                    sent = copy_output(stream, output, conn, &has_ended) => sent?,
                    () = forward_input(incoming, input, &has_ended) => {}
                    () = cancelled.cancelled() => {}
                }
            }
            Some(Err(error)) => {
                message = format!("cannot connect to port {port} of the task: {error}");
            }
            None => {}
        }
        if let Some(error) = error {
            conn.send(data_frame(error, message.as_bytes(), true))
                .await?;
        }
        conn.send(data_frame(stream, &[], true)).await
    }
}

/// Copies data from a connection to the client until EOF, or until it is silent after the client's
/// input `has_ended`.
async fn copy_output(
    stream: u32,
    mut output: OwnedReadHalf,
    conn: &StreamingClient,
    has_ended: &CancellationToken,
) -> Option<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let silence = has_ended.cancelled().then(|()| sleep(HALF_CLOSED_TIMEOUT));
        let count = tokio::select! {
            // A read error is treated as EOF.
            read = output.read(&mut buffer) => read.unwrap_or(0),
            () = silence => 0,
        };
        match buffer.get(..count) {
            Some(chunk) if !chunk.is_empty() => conn.send(data_frame(stream, chunk, false)).await?,
            Some(_) | None => return Some(()),
        }
    }
}

/// Copies data from the client to a forwarded connection, then half-closes the connection. Never
/// returns, because the task may keep sending.
async fn forward_input(
    mut incoming: mpsc::Receiver<Bytes>,
    mut input: OwnedWriteHalf,
    has_ended: &CancellationToken,
) {
    while let Some(bytes) = incoming.recv().await {
        if input.write_all(&bytes).await.is_err() {
            break;
        }
    }
    drop((incoming, input));
    has_ended.cancel();
    std::future::pending().await
}
