//! Streaming endpoints of the agent: exec (`exec.rs`), attach (`attach.rs`, `pipe.rs`) and port-forward
//! (`forward.rs`, and `tunnel.rs` for kubectl), plus resource usage (`usage.rs`), listening sockets
//! (`sockets.rs`), the upload of images (`images.rs`) and the transfer of claims (`volumes.rs`).
//!
//! Exec, attach and port-forward use Kubernetes' streaming protocols over a WebSocket, and the
//! server only proxies that WebSocket. They therefore work with kubectl, and a slow client applies
//! backpressure only to its own command.

mod attach;
pub(crate) mod direct;
mod exec;
mod forward;
pub(crate) mod images;
mod kubelet_stats;
mod pipe;
mod query;
mod sockets;
mod spdy;
mod terminal;
mod tunnel;
mod upgrade;
mod usage;
pub(crate) mod volumes;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use futures::future::OptionFuture;
use stoa_client::channel::{ChannelFrame, ExecResult, PROTOCOLS, UNVERSIONED_PROTOCOL};
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::process::freezer;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use self::exec::ExecProcess;
use self::query::StreamRequest;
use self::upgrade::{
    CHANNEL_PROTOCOLS, NO_PROTOCOL, UNVERSIONED_BASE64_PROTOCOL, accept_websocket,
    offered_protocols,
};
use super::http::container;
use crate::edge::volume::ClaimUsages;

/// Maximum concurrent streams. Each uses about 100 KB, up to seven file descriptors and one
/// process.
const STREAMS_MAX: usize = 1_024;

/// Idle timeout of a stream, as in the kubelet.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// Interval between WebSocket pings, which keep proxies from closing the connection.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// Timeout for the first WebSocket pong. The session's work does not start until that pong
/// arrives.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client may take to read the rest of a finished stream, for example through a pager.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// State shared by the streaming handlers.
#[derive(Clone, Debug)]
pub(crate) struct StreamingState {
    data_dir: Arc<AgentDataDir>,
    /// The supervisor executable and its leading arguments.
    supervisor: Arc<[String]>,
    stream_slots: Arc<Semaphore>,
    /// Its lock allows only one usage measurement at a time. Otherwise many clients could occupy all the
    /// blocking threads that are needed to stop tasks.
    cpu_history: Arc<Mutex<crate::cpu_average::CpuHistory>>,
    claim_usages: Arc<ClaimUsages>,
}

/// One exec, attach or port-forward session with a run.
#[derive(Clone, Debug)]
struct StreamingSession {
    dir: RunDir,
    sandbox: PathBuf,
    supervisor: Arc<[String]>,
    request: StreamRequest,
    /// The negotiated WebSocket subprotocol.
    protocol: &'static str,
}

/// The sending half of the client's WebSocket, shared by all output streams.
#[derive(Debug)]
struct StreamingClient {
    ws_writer: Mutex<WebSocketWriter>,
    /// Time of the last traffic in either direction.
    last_activity: std::sync::Mutex<Instant>,
}

/// Returns the router for the streaming and usage endpoints.
pub(crate) fn router(
    data_dir: Arc<AgentDataDir>,
    supervisor: &[String],
    node: &str,
    claim_usages: Arc<ClaimUsages>,
) -> Router {
    let state = StreamingState {
        claim_usages,
        ..StreamingState::new(data_dir, supervisor)
    };
    tokio::spawn(usage::keep_history(
        Arc::downgrade(&state.data_dir),
        Arc::downgrade(&state.cpu_history),
    ));
    Router::new()
        .route("/v1/tasks/{uid}/{attempt}/{what}", get(handle_stream))
        .route("/v1/tasks/{uid}/{attempt}/sockets", get(sockets::handle))
        .route("/v1/usage", get(usage::handle))
        .merge(kubelet_stats::router(node))
        .with_state(state)
}

/// The HTTP status and message with which a streaming request is rejected.
type StreamRejection = (StatusCode, String);

async fn handle_stream(
    State(state): State<StreamingState>,
    Path((uid, attempt, subresource)): Path<(String, u32, String)>,
    Query(pairs): Query<Vec<(String, String)>>,
    request: Request,
) -> Response {
    match open_stream(&state, (&uid, attempt, &subresource), &pairs, request) {
        Ok(response) => response,
        Err((status, message)) => (status, message + "\n").into_response(),
    }
}

fn open_stream(
    state: &StreamingState,
    (uid, attempt, subresource): (&str, u32, &str),
    pairs: &[(String, String)],
    request: Request,
) -> Result<Response, StreamRejection> {
    let bad_request = |text: String| (StatusCode::BAD_REQUEST, text);
    let id = RunId::new(uid, attempt).ok_or_else(|| bad_request("invalid task uid".to_owned()))?;
    let is_tunnel = subresource == "portforward"
        && offered_protocols(request.headers()).contains(&tunnel::PROTOCOL);
    let stream_request = if is_tunnel {
        StreamRequest::Tunnel
    } else {
        StreamRequest::parse(subresource, pairs).map_err(bad_request)?
    };
    let known: &[&'static str] = if is_tunnel {
        &[tunnel::PROTOCOL]
    } else {
        &CHANNEL_PROTOCOLS
    };
    let mut session = state.session(&id, stream_request)?;
    let permit = state
        .stream_slots
        .clone()
        .try_acquire_owned()
        .map_err(|_none| {
            let message =
                format!("the agent has reached its limit of {STREAMS_MAX} concurrent streams");
            (StatusCode::TOO_MANY_REQUESTS, message)
        })?;
    accept_websocket(request, known, move |protocol, ws_writer, ws_reader| {
        session.protocol = protocol;
        Box::pin(session.serve(ws_writer, ws_reader, permit))
    })
}

impl StreamingState {
    pub(crate) fn new(data_dir: Arc<AgentDataDir>, supervisor: &[String]) -> Self {
        Self {
            data_dir,
            supervisor: supervisor.into(),
            stream_slots: Arc::new(Semaphore::new(STREAMS_MAX)),
            cpu_history: Arc::default(),
            claim_usages: Arc::default(),
        }
    }

    /// Creates a session for a run. Fails unless the run is running on this agent.
    fn session(
        &self,
        id: &RunId,
        request: StreamRequest,
    ) -> Result<StreamingSession, StreamRejection> {
        let dir = self.data_dir.run(id);
        let failed = |e: io::Error| (StatusCode::INTERNAL_SERVER_ERROR, e.to_string());
        if dir.spec().map_err(failed)?.is_none() {
            let message = format!("this agent has no run {id}");
            return Err((StatusCode::NOT_FOUND, message));
        }
        let has_exited = dir.exit().map_err(failed)?.is_some();
        let is_running = !has_exited && dir.started().map_err(failed)?.is_some();
        // A pipe has output to deliver after the exit.
        if !is_running && request != StreamRequest::Pipe {
            let state = if has_exited {
                "has ended"
            } else {
                "has not started yet"
            };
            let message =
                format!("the task {state}: exec, attach and port-forward need a running task");
            return Err((StatusCode::BAD_REQUEST, message));
        }
        if matches!(request, StreamRequest::Exec(..)) {
            freezer::refuse_if_frozen(&dir)
                .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
        }
        Ok(StreamingSession {
            sandbox: self.data_dir.sandbox(id),
            dir,
            supervisor: self.supervisor.clone(),
            request,
            protocol: PROTOCOLS[0],
        })
    }
}

impl StreamingSession {
    /// Serves the session until it finishes, or the client has disconnected and its command has exited.
    async fn serve(
        self,
        ws_writer: WebSocketWriter,
        mut ws_reader: WebSocketReader,
        permit: OwnedSemaphorePermit,
    ) {
        let conn = StreamingClient::new(ws_writer);
        if !conn.is_connected(&mut ws_reader).await {
            return;
        }
        let mut process: Option<ExecProcess> = None;
        let result = {
            let work = async {
                match &self.request {
                    StreamRequest::Exec(command, streams) => {
                        match exec::start(&self, command, streams) {
                            Ok(started) => {
                                process.insert(started).serve(&conn, &mut ws_reader).await
                            }
                            Err(error) => Some(ExecResult::Failed(format!(
                                "cannot run the command: {error}"
                            ))),
                        }
                    }
                    StreamRequest::Attach(streams) => {
                        attach::run(&self, streams, &conn, &mut ws_reader).await
                    }
                    StreamRequest::Pipe => {
                        pipe::run(&self.dir, &conn, &mut ws_reader).await;
                        None
                    }
                    StreamRequest::Forward(ports) => {
                        forward::run(&self, ports, &conn, &mut ws_reader).await
                    }
                    StreamRequest::Tunnel => {
                        if let Err(reason) = tunnel::run(&self, &conn, &mut ws_reader).await {
                            debug!(reason, "invalid SPDY frame from a port-forward client");
                        }
                        None
                    }
                }
            };
            tokio::select! {
                result = work => result,
                () = conn.wait_for_idle_timeout() => Some(idle_error()),
                () = conn.keep_alive() => None,
            }
        };
        // Only a disconnect leaves the command running. Dropping it kills it.
        let detached = if result.is_none() {
            process
        } else {
            drop(process);
            None
        };
        let frame = result.and_then(|result| match self.protocol {
            // The SPDY tunnel has no channel for an exit status.
            tunnel::PROTOCOL => None,
            UNVERSIONED_PROTOCOL | UNVERSIONED_BASE64_PROTOCOL | NO_PROTOCOL => {
                result.to_unversioned_frame()
            }
            _ => Some(result.to_frame()),
        });
        if let Some(frame) = frame {
            // The client may have disconnected or stopped reading.
            let _sent = timeout(CLOSE_TIMEOUT, conn.send_frame(&frame)).await;
        }
        tokio::join!(
            socket::close_gracefully(conn.ws_writer.into_inner(), ws_reader, CLOSE_TIMEOUT),
            OptionFuture::from(detached.map(ExecProcess::finish_detached)),
        );
        drop(permit);
    }

    /// Resolves the name of the target process.
    fn process_name(&self, named: Option<&str>) -> io::Result<String> {
        container::resolve_name(&self.dir, named)
    }

    /// Returns the host PID and the start time (in clock ticks) of one of the run's processes.
    fn process(&self, name: &str) -> io::Result<Option<(i32, u64)>> {
        if self.dir.has_plans()? {
            let progress = self.dir.process_record(name)?;
            return Ok(progress.and_then(|now| now.running));
        }
        let started = self.dir.started()?;
        Ok(started.map(|started| (started.pid, started.ticks)))
    }
}

fn idle_error() -> ExecResult {
    let hours = IDLE_TIMEOUT.as_secs() / 3_600;
    ExecResult::Failed(format!("the stream was idle for {hours} hours"))
}

impl StreamingClient {
    fn new(ws_writer: WebSocketWriter) -> Self {
        Self {
            ws_writer: Mutex::new(ws_writer),
            last_activity: std::sync::Mutex::new(Instant::now()),
        }
    }

    /// If a server gets no response on one connection to this agent, it retries the request on
    /// another. Only one of those connections reaches the client, so waiting for a pong ensures
    /// that the work is done only once. The server sends one, or else the client responds to the ping.
    async fn is_connected(&self, ws_reader: &mut WebSocketReader) -> bool {
        let hello = async {
            self.ws_writer.lock().await.ping().await?;
            ws_reader.wait_for_activity().await
        };
        matches!(timeout(HANDSHAKE_TIMEOUT, hello).await, Ok(Some(())))
    }

    /// Sends a frame to the client. Waits if the client is not reading. Returns `None` if the
    /// client disconnected.
    async fn send_frame(&self, frame: &ChannelFrame) -> Option<()> {
        self.touch();
        let sent = self.ws_writer.lock().await.send_frame(frame).await;
        self.touch();
        sent
    }

    /// Sends raw bytes, for a protocol without channels. Returns `None` if the client disconnected.
    async fn send(&self, bytes: Bytes) -> Option<()> {
        self.touch();
        let sent = self.ws_writer.lock().await.send(bytes).await;
        self.touch();
        sent
    }

    /// Resets the idle timer.
    fn touch(&self) {
        *self
            .last_activity
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Waits until the idle timeout expires.
    async fn wait_for_idle_timeout(&self) {
        loop {
            let last_activity = *self
                .last_activity
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if last_activity.elapsed() >= IDLE_TIMEOUT {
                return;
            }
            sleep_until(last_activity + IDLE_TIMEOUT).await;
        }
    }

    /// Sends pings until the connection closes.
    async fn keep_alive(&self) {
        loop {
            sleep(PING_INTERVAL).await;
            // The ping has no timeout, because `wait_for_idle_timeout` handles a client that stops
            // reading.
            if self.ws_writer.lock().await.ping().await.is_none() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use stoa_runtime::{RunSpec, Started};
    use tower::ServiceExt;

    use super::*;

    async fn request(
        router: &Router,
        path: &str,
        headers: &[(&str, &str)],
    ) -> (StatusCode, String) {
        let mut request = Request::get(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).unwrap();
        let response = router.clone().oneshot(request).await.unwrap();
        let status = response.status();
        let text = response.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(text.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn invalid_requests_are_rejected_with_a_message() {
        const EXEC: &str = "/v1/tasks/running/0/exec?command=sh&stdout=true";
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        for (uid, is_started) in [("running", true), ("frozen", true), ("waiting", false)] {
            let dir = data_dir.run(&RunId::new(uid, 0).unwrap());
            dir.create(&RunSpec::default()).unwrap();
            if is_started {
                let started = Started {
                    pid: 1,
                    ticks: 1,
                    at_us: 1,
                };
                dir.write_pid(&started).unwrap();
            }
        }
        std::fs::write(root.path().join("tasks/frozen.0/paused"), "").unwrap();
        let router = router(data_dir, &["/bin/true".to_owned()], "a1", Arc::default());
        let key = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        let protocol = |name| ("sec-websocket-protocol", name);
        for (path, headers, code, words) in [
            (EXEC, &[][..], 400, "require a WebSocket"),
            (EXEC, &[key], 400, "HTTP/2 is not supported"),
            (EXEC, &[key, protocol("v1.x")], 400, "use v5.channel.k8s.io"),
            (
                EXEC,
                &[key, protocol("v9.x, v4.channel.k8s.io")],
                400,
                "HTTP/2 is not supported",
            ),
            (
                "/v1/tasks/running/0/exec?stdout=true",
                &[key],
                400,
                "must not be empty",
            ),
            (
                "/v1/tasks/waiting/0/exec?command=sh&stdout=true",
                &[key],
                400,
                "has not started yet",
            ),
            (
                "/v1/tasks/frozen/0/exec?command=sh&stdout=true",
                &[key],
                400,
                "the task is frozen",
            ),
            (
                "/v1/tasks/gone/0/exec?command=sh&stdout=true",
                &[key],
                404,
                "no run gone.0",
            ),
            (
                "/v1/tasks/../0/exec?command=sh&stdout=true",
                &[key],
                400,
                "invalid task uid",
            ),
        ] {
            let (status, text) = request(&router, path, headers).await;
            assert_eq!(status.as_u16(), code, "{path} {headers:?}: {text}");
            assert!(text.contains(words), "{path} {headers:?}: {text}");
        }
    }
}
