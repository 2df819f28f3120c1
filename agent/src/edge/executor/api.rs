//! `POST /api/v1/executor`: authenticates and validates calls, in the same order as the Mesos
//! agent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, StatusCode};
use mesos::wire::{self, MesosMessageType, MesosWireFormat};
use mesos_listener::{
    MesosBody, MesosRequest, MesosResponse, Options, RecordStreamLimits, Service, record_stream,
    text,
};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tracing::debug;

use super::peers::PeerResolver;
use super::streams::{ExecutorStream, ExecutorStreams};
use super::{PendingCall, endpoints, lock};
use crate::edge::files::data_dir::AgentDataDir;
use crate::executor::{
    self, CallRejection, Event, ExecutorCall, ExecutorCallKind, ExecutorManager, ExecutorReply,
    MesosTaskKey,
};
use crate::task::{MesosEnvironment, RunId};

/// Maximum size of a call. A larger status would not fit in an API object.
const CALL_BYTES_MAX: usize = 8 << 20;

/// Delay before a 503 response, because some clients retry immediately.
const UNAVAILABLE_DELAY: Duration = Duration::from_secs(1);

/// State shared by the request handlers of the executor port.
#[derive(Debug)]
pub(super) struct ExecutorApiState {
    pub(super) core: Arc<Mutex<ExecutorManager>>,
    pub(super) home: Arc<AgentDataDir>,
    streams: Arc<ExecutorStreams>,
    agent_env: MesosEnvironment,
    call_sender: mpsc::Sender<PendingCall>,
    events: mpsc::Sender<Event>,
    calls: AtomicU64,
    pub(super) peers: PeerResolver,
}

/// Returns the HTTP listener's options.
pub(super) fn options() -> Options {
    Options {
        body_max: CALL_BYTES_MAX,
        // Executors are identified by their run instead, which is cheaper.
        find_origins: false,
        ..Options::default()
    }
}

impl Service for ExecutorApiState {
    fn handle(self: Arc<Self>, requested: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        Box::pin(async move {
            let path = requested.path.replace("%28", "(").replace("%29", ")");
            let path = path.trim_end_matches('/');
            let path = path.strip_prefix("/slave(1)").unwrap_or(path);
            if path == "/api/v1/executor" {
                self.executor(&requested)
                    .await
                    .unwrap_or_else(|refused| refused)
            } else {
                endpoints::handle(&self, path, &requested).await
            }
        })
    }
}

impl ExecutorApiState {
    pub(super) fn new(
        core: Arc<Mutex<ExecutorManager>>,
        streams: Arc<ExecutorStreams>,
        home: Arc<AgentDataDir>,
        agent_env: MesosEnvironment,
        call_sender: mpsc::Sender<PendingCall>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            core,
            peers: PeerResolver::new(Arc::clone(&home)),
            home,
            streams,
            agent_env,
            call_sender,
            events,
            calls: AtomicU64::new(1),
        }
    }

    async fn executor(&self, requested: &MesosRequest) -> Result<MesosResponse, MesosResponse> {
        let value = message(requested, MesosMessageType::ExecutorCall)?;
        let call = executor::read(&value).map_err(refused)?;
        let accepted = MesosWireFormat::accepted(requested.header("accept"));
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
            Err(refusal) => return Err(reject_with_delay(refusal).await),
        };
        let (host, run) = self.authenticate(requested, found).await?;
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let (reply, replied) = oneshot::channel();
        let body = self.open(&call, number, run, format);
        let pending = PendingCall {
            call: number,
            host,
            request: call.kind,
            reply,
        };
        let _stopping = self.call_sender.send(pending).await;
        match (replied.await, body) {
            (Ok(ExecutorReply::Stream), Some(body)) => {
                let mut response = MesosResponse::new(body);
                let kind = HeaderValue::from_static(format.media());
                response.headers_mut().insert(CONTENT_TYPE, kind);
                Ok(response)
            }
            (Ok(ExecutorReply::Stream | ExecutorReply::Accepted), _) => {
                Ok(text(StatusCode::ACCEPTED, ""))
            }
            (Ok(ExecutorReply::Refused(refusal)), _) => {
                self.streams.close(number);
                Err(reject_with_delay(refusal).await)
            }
            (Err(_stopping), _) => {
                self.streams.close(number);
                let refusal = CallRejection::new(503, "This agent is stopping");
                Err(reject_with_delay(refusal).await)
            }
        }
    }

    /// For a SUBSCRIBE call, registers the event stream and returns its response body. The event
    /// loop is notified when the stream closes.
    fn open(
        &self,
        call: &ExecutorCall,
        number: u64,
        run: RunId,
        format: MesosWireFormat,
    ) -> Option<MesosBody> {
        if !matches!(call.kind, ExecutorCallKind::Subscribe { .. }) {
            return None;
        }
        let (feed, body) = record_stream(RecordStreamLimits::default());
        let (reader, streams, events) = (feed.clone(), self.streams.clone(), self.events.clone());
        self.streams
            .open(number, ExecutorStream { run, format, feed });
        tokio::spawn(async move {
            reader.closed().await;
            streams.close(number);
            let _stopping = events.send(Event::Closed(number)).await;
        });
        Some(body)
    }

    /// Authenticates the caller, which must present the run's token or be one of the run's
    /// processes. Returns the matching entry of `found`.
    async fn authenticate(
        &self,
        requested: &MesosRequest,
        found: Vec<(MesosTaskKey, RunId)>,
    ) -> Result<(MesosTaskKey, RunId), MesosResponse> {
        if let Some(token) = requested.header("authorization").and_then(bearer) {
            let mut found = found.into_iter();
            let own = found.find(|(_, run)| constant_time_eq(token, &self.agent_env.secret(run)));
            return own.ok_or_else(wrong_token);
        }
        let likely = found.iter().map(|(_, run)| run.clone()).collect();
        let sender = self.peers.run(requested, likely).await;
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
pub(super) fn message(
    requested: &MesosRequest,
    kind: MesosMessageType,
) -> Result<Value, MesosResponse> {
    if requested.method != Method::POST {
        let mut response = text(
            StatusCode::METHOD_NOT_ALLOWED,
            format!(
                "Expecting one of {{ 'POST' }}, but received '{}'",
                requested.method
            ),
        );
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("POST"));
        return Err(response);
    }
    let Some(kind_of_body) = requested.header("content-type") else {
        let why = "Expecting 'Content-Type' to be present";
        return Err(text(StatusCode::BAD_REQUEST, why));
    };
    let Some(format) = MesosWireFormat::of(kind_of_body) else {
        let why = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    };
    wire::decode(kind, format, &requested.body).map_err(|why| {
        text(
            StatusCode::BAD_REQUEST,
            format!("Failed to parse body: {why}"),
        )
    })
}

pub(super) fn refused(refusal: CallRejection) -> MesosResponse {
    debug!(refusal.code, refusal.why, "call rejected");
    let code = StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    text(code, refusal.why)
}

async fn reject_with_delay(refusal: CallRejection) -> MesosResponse {
    if refusal.code == 503 {
        tokio::time::sleep(UNAVAILABLE_DELAY).await;
    }
    refused(refusal)
}

/// Returns the bearer token in an `Authorization` header. Clients without a token may use another
/// scheme.
fn bearer(header: &str) -> Option<&str> {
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
    fn tokens() {
        for (header, token) in [
            ("Bearer abc", Some("abc")),
            ("bearer  abc ", Some("abc")),
            ("Basic Tm9uZTpOb25l", None),
            ("Bearer", None),
        ] {
            assert_eq!(bearer(header), token, "{header}");
        }
        assert!(constant_time_eq("abc", "abc") && constant_time_eq("", ""));
        assert!(!constant_time_eq("abc", "abd") && !constant_time_eq("abc", "ab"));
    }
}
