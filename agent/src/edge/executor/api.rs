//! `POST /api/v1/executor`: authenticates and validates calls, in the same order as the Mesos
//! agent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, StatusCode};
use serde_json::Value;
use stoa_mesos_listener::{
    MesosBody, MesosRequest, MesosResponse, Options, RecordStreamLimits, Service, record_stream,
    text,
};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::results::sync_result_files;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tracing::debug;

use super::peers::PeerResolver;
use super::streams::{ExecutorStream, ExecutorStreams};
use super::{PendingCall, endpoints, lock};
use crate::executor::{
    self, CallRejection, Event, ExecutorCall, ExecutorCallKind, ExecutorManager, ExecutorReply,
    MesosTaskKey,
};
use crate::task::MesosEnvironment;

/// Maximum size of an executor call, in bytes. A larger task status would not fit in an API object.
const CALL_BYTES_MAX: usize = 8 << 20;

/// Delay before a 503 response, because some clients retry immediately.
const UNAVAILABLE_DELAY: Duration = Duration::from_secs(1);

/// State shared by the request handlers of the executor port.
#[derive(Debug)]
pub(super) struct ExecutorApiState {
    pub(super) core: Arc<Mutex<ExecutorManager>>,
    pub(super) data_dir: Arc<AgentDataDir>,
    streams: Arc<ExecutorStreams>,
    agent_env: MesosEnvironment,
    call_sender: mpsc::Sender<PendingCall>,
    events: mpsc::Sender<Event>,
    next_call_id: AtomicU64,
    pub(super) peers: PeerResolver,
}

/// Returns the HTTP listener's options.
pub(super) fn options() -> Options {
    Options {
        body_max: CALL_BYTES_MAX,
        // Skip the listener's lookup of each connection's origin. It is cheaper to identify an
        // executor by its run.
        find_origins: false,
        ..Options::default()
    }
}

impl Service for ExecutorApiState {
    fn handle(self: Arc<Self>, request: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        Box::pin(async move {
            let path = request.path.replace("%28", "(").replace("%29", ")");
            let path = path.trim_end_matches('/');
            let path = path.strip_prefix("/slave(1)").unwrap_or(path);
            if path == "/api/v1/executor" {
                self.handle_executor_call(&request)
                    .await
                    .unwrap_or_else(|refused| refused)
            } else {
                endpoints::handle(&self, path, &request).await
            }
        })
    }
}

impl ExecutorApiState {
    pub(super) fn new(
        core: Arc<Mutex<ExecutorManager>>,
        streams: Arc<ExecutorStreams>,
        data_dir: Arc<AgentDataDir>,
        agent_env: MesosEnvironment,
        call_sender: mpsc::Sender<PendingCall>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            core,
            peers: PeerResolver::new(Arc::clone(&data_dir)),
            data_dir,
            streams,
            agent_env,
            call_sender,
            events,
            next_call_id: AtomicU64::new(1),
        }
    }

    async fn handle_executor_call(
        &self,
        request: &MesosRequest,
    ) -> Result<MesosResponse, MesosResponse> {
        let value = decode_body(request, MesosMessageType::ExecutorCall)?;
        let mut call = executor::parse(&value).map_err(rejection_response)?;
        let accepted = MesosWireFormat::from_accept(request.header("accept"));
        let format = match (&call.kind, accepted) {
            (ExecutorCallKind::Subscribe { .. }, None) => {
                return Err(text(StatusCode::NOT_ACCEPTABLE, NOT_ACCEPTABLE));
            }
            // Heartbeats are accepted without looking up the executor.
            (ExecutorCallKind::Heartbeat, _) => return Ok(text(StatusCode::ACCEPTED, "")),
            (_, accepted) => accepted.unwrap_or(MesosWireFormat::Json),
        };
        let found = lock(&self.core).find(&call.framework, &call.executor);
        let found = match found {
            Ok(found) => found,
            Err(rejection) => return Err(reject_with_delay(rejection).await),
        };
        let (task, run) = self.authenticate(request, found).await?;
        // The journal must not get a success before its results are durable. The sync runs here, so
        // that it delays no other executor. Later calls on this connection wait for it.
        let needs_sync = call.kind.reports_success() && lock(&self.core).begin_result_sync(&task);
        if needs_sync && let Err(problem) = self.sync_results(&run).await {
            call.kind.fail_successes(&problem);
        }

        let number = self.next_call_id.fetch_add(1, Ordering::Relaxed);
        let (reply, replied) = oneshot::channel();
        let body = self.open_stream(&call, number, run, format);
        let pending = PendingCall {
            call: number,
            task: task.clone(),
            request: call.kind,
            reply,
        };
        let _stopping = self.call_sender.send(pending).await;
        let replied = replied.await;
        if needs_sync {
            let _stopping = self.events.send(Event::ResultSyncEnded(task)).await;
        }
        match (replied, body) {
            (Ok(ExecutorReply::Stream), Some(body)) => {
                let mut response = MesosResponse::new(body);
                let kind = HeaderValue::from_static(format.media_type());
                response.headers_mut().insert(CONTENT_TYPE, kind);
                Ok(response)
            }
            (Ok(ExecutorReply::Stream | ExecutorReply::Accepted), _) => {
                Ok(text(StatusCode::ACCEPTED, ""))
            }
            (Ok(ExecutorReply::Refused(rejection)), _) => {
                self.streams.close(number);
                Err(reject_with_delay(rejection).await)
            }
            (Err(_stopping), _) => {
                self.streams.close(number);
                let rejection = CallRejection::new(503, "This agent is stopping");
                Err(reject_with_delay(rejection).await)
            }
        }
    }

    /// Syncs the executor's volumes, to which its tasks write. Returns a message if that fails.
    async fn sync_results(&self, run: &RunId) -> Result<(), String> {
        let dir = self.data_dir.run(run);
        let synced = spawn_blocking(move || {
            let spec = dir
                .spec_or_default()
                .map_err(|error| format!("the volumes cannot be found: {error}"))?;
            sync_result_files(&dir, &spec)
        });
        synced.await.map_err(|error| error.to_string())?
    }

    /// For a SUBSCRIBE call, registers the event stream and returns its response body. The event
    /// loop is notified when the stream closes.
    fn open_stream(
        &self,
        call: &ExecutorCall,
        number: u64,
        run: RunId,
        format: MesosWireFormat,
    ) -> Option<MesosBody> {
        if !matches!(call.kind, ExecutorCallKind::Subscribe { .. }) {
            return None;
        }
        let (sender, body) = record_stream(RecordStreamLimits::default());
        let reader = sender.clone();
        let streams = self.streams.clone();
        let events = self.events.clone();
        self.streams.open(
            number,
            ExecutorStream {
                run,
                format,
                sender,
            },
        );
        tokio::spawn(async move {
            reader.closed().await;
            streams.close(number);
            let _stopping = events.send(Event::StreamClosed(number)).await;
        });
        Some(body)
    }

    /// Authenticates the caller as one of the runs in `found`, and returns that run with its task
    /// key. The caller must present the run's token or be one of the run's processes.
    async fn authenticate(
        &self,
        request: &MesosRequest,
        found: Vec<(MesosTaskKey, RunId)>,
    ) -> Result<(MesosTaskKey, RunId), MesosResponse> {
        if let Some(token) = request.header("authorization").and_then(bearer_token) {
            let mut found = found.into_iter();
            let own = found.find(|(_, run)| constant_time_eq(token, &self.agent_env.secret(run)));
            return own.ok_or_else(wrong_token);
        }
        let likely = found.iter().map(|(_, run)| run.clone()).collect();
        let sender = self.peers.resolve_run(request, likely).await;
        let mut found = found.into_iter();
        let own = found.find(|(_, run)| sender.as_ref() == Some(run));
        own.ok_or_else(|| text(StatusCode::FORBIDDEN, NOT_EXECUTOR_PROCESS))
    }
}

fn wrong_token() -> MesosResponse {
    let mut response = text(StatusCode::UNAUTHORIZED, WRONG_TOKEN);
    let realm = HeaderValue::from_static("Bearer realm=\"mesos-agent-executor\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, realm);
    response
}

const NOT_ACCEPTABLE: &str =
    "Expecting 'Accept' to allow application/json or application/x-protobuf";

const WRONG_TOKEN: &str =
    "invalid token for this executor; use the value of MESOS_EXECUTOR_AUTHENTICATION_TOKEN";

const NOT_EXECUTOR_PROCESS: &str = "the caller is not a process of this executor; send the executor's \
     MESOS_EXECUTOR_AUTHENTICATION_TOKEN as a bearer token";

/// Decodes the Mesos message in a request body.
pub(crate) fn decode_body(
    request: &MesosRequest,
    kind: MesosMessageType,
) -> Result<Value, MesosResponse> {
    if request.method != Method::POST {
        let mut response = text(
            StatusCode::METHOD_NOT_ALLOWED,
            format!(
                "Expecting one of {{ 'POST' }}, but received '{}'",
                request.method
            ),
        );
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("POST"));
        return Err(response);
    }
    let Some(kind_of_body) = request.header("content-type") else {
        let reason = "Expecting 'Content-Type' to be present";
        return Err(text(StatusCode::BAD_REQUEST, reason));
    };
    let Some(format) = MesosWireFormat::from_content_type(kind_of_body) else {
        let reason = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
    };
    wire::decode(kind, format, &request.body).map_err(|reason| {
        text(
            StatusCode::BAD_REQUEST,
            format!("Failed to parse body: {reason}"),
        )
    })
}

pub(super) fn rejection_response(rejection: CallRejection) -> MesosResponse {
    debug!(rejection.code, rejection.reason, "call rejected");
    let code = StatusCode::from_u16(rejection.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    text(code, rejection.reason)
}

async fn reject_with_delay(rejection: CallRejection) -> MesosResponse {
    if rejection.code == 503 {
        tokio::time::sleep(UNAVAILABLE_DELAY).await;
    }
    rejection_response(rejection)
}

/// Returns the bearer token in an `Authorization` header, or `None` for any other scheme. Clients
/// that have no token may send another scheme.
fn bearer_token(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Compares two strings in constant time.
fn constant_time_eq(one: &str, other: &str) -> bool {
    let pairs = one.bytes().zip(other.bytes());
    one.len() == other.len() && pairs.fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_compares_bearer_tokens() {
        for (header, token) in [
            ("Bearer abc", Some("abc")),
            ("bearer  abc ", Some("abc")),
            ("Basic Tm9uZTpOb25l", None),
            ("Bearer", None),
        ] {
            assert_eq!(bearer_token(header), token, "{header}");
        }
        assert!(constant_time_eq("abc", "abc") && constant_time_eq("", ""));
        assert!(!constant_time_eq("abc", "abd") && !constant_time_eq("abc", "ab"));
    }
}
