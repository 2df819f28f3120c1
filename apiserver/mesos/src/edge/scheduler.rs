//! `POST /api/v1/scheduler`: validates a request in the same order as Mesos, then dispatches it.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use http::{HeaderValue, Method, StatusCode};
use serde_json::Value;
use stoa_client::Api;
use stoa_manifests::kinds::{Connection, Framework};
use stoa_manifests::value_budget::{BATCH_VALUES_MAX, SCHEDULER_CALL_VALUES_MAX};
use stoa_mesos_listener::{MesosRequest, MesosResponse, text};
use stoa_mesos_types::message::SchedulerCall;
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use super::agent_watch::AgentWatch;
use super::framework_stream::FrameworkStream;
use super::{calls, framework_stream, lease, subscribe};
use crate::auth::{MesosAuthenticator, MesosCaller};
use crate::context::MasterContext;
use crate::operator::OperatorContext;
use crate::scheduler::check;

/// The HTTP authentication realm of the scheduler API.
const REALM: &str = "mesos-master-scheduler";

/// The header that identifies a subscription.
const STREAM_ID_HEADER: &str = "Mesos-Stream-Id";

/// Shared state of the scheduler API, including the frameworks connected to this server.
#[derive(Debug)]
pub(crate) struct SchedulerApiState {
    /// State shared with the operator API.
    pub context: MasterContext,
    /// The operator API, which also performs the reservations of an ACCEPT call.
    pub(super) operator: OperatorContext,
    /// Cancelling this token ends the event streams of all frameworks.
    pub stop: CancellationToken,
    agents: OnceLock<AgentWatch>,
    streams: Mutex<HashMap<(String, String), Arc<FrameworkStream>>>,
    /// The values that all large calls in progress may have. One slow call must not stop the others.
    large_call_values: Semaphore,
}

impl SchedulerApiState {
    /// Creates the state with no frameworks connected.
    #[must_use]
    pub(crate) fn new(context: MasterContext, stop: CancellationToken) -> Self {
        Self {
            operator: OperatorContext::new(context.clone()),
            context,
            stop,
            agents: OnceLock::new(),
            streams: Mutex::default(),
            large_call_values: Semaphore::new(2 * SCHEDULER_CALL_VALUES_MAX),
        }
    }

    /// Waits until a call of this length may be decoded. Only large calls wait, and get a permit.
    async fn reserve_values(&self, body_bytes: usize) -> Option<SemaphorePermit<'_>> {
        let values = MesosMessageType::SchedulerCall.values_max(body_bytes);
        if values <= BATCH_VALUES_MAX {
            return None;
        }

        let permits = u32::try_from(values).ok()?;
        self.large_call_values.acquire_many(permits).await.ok()
    }

    /// Returns the watch of agents, which the first call starts.
    pub(super) fn agents(&self) -> &AgentWatch {
        self.agents.get_or_init(|| {
            let counters = self.operator.counters.clone();
            AgentWatch::start(self.context.client.clone(), counters, self.stop.clone())
        })
    }

    fn streams(
        &self,
    ) -> std::sync::MutexGuard<'_, HashMap<(String, String), Arc<FrameworkStream>>> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a framework's new stream and returns its previous one.
    pub(super) fn register(
        &self,
        framework_stream: Arc<FrameworkStream>,
    ) -> Option<Arc<FrameworkStream>> {
        let key = (
            framework_stream.namespace.clone(),
            framework_stream.framework.clone(),
        );
        self.streams().insert(key, framework_stream)
    }

    /// Removes a stream that has ended, unless a newer stream of the same framework has replaced
    /// it.
    pub(super) fn unregister(&self, framework_stream: &FrameworkStream) {
        let key = (
            framework_stream.namespace.clone(),
            framework_stream.framework.clone(),
        );
        let mut framework_streams = self.streams();
        if framework_streams
            .get(&key)
            .is_some_and(|own| own.stream == framework_stream.stream)
        {
            framework_streams.remove(&key);
        }
    }

    fn find_stream(&self, namespace: &str, framework: &str) -> Option<Arc<FrameworkStream>> {
        let key = (namespace.to_owned(), framework.to_owned());
        self.streams().get(&key).cloned()
    }
}

/// Handles a scheduler API request.
pub(super) async fn handle(
    state: &Arc<SchedulerApiState>,
    authenticator: &MesosAuthenticator,
    request: &MesosRequest,
) -> MesosResponse {
    let caller = match authenticator
        .authenticate(&state.context, request, REALM)
        .await
    {
        Ok(caller) => caller,
        Err(refused) => return refused,
    };
    let _permit = state.reserve_values(request.body.len()).await;
    let (mut call, format) = match decode_call(request, MesosMessageType::SchedulerCall) {
        Ok((call, format)) => (SchedulerCall::from(call), format),
        Err(refused) => return refused,
    };
    if let Some(reason) = check::validation_error(&call, caller.principal.as_deref()) {
        let reason = format!("Failed to validate scheduler::Call: {reason}");
        return text(StatusCode::BAD_REQUEST, reason);
    }
    state
        .operator
        .counters
        .count_call(&caller.namespace, caller.principal.as_deref(), &call);
    let kind = call.type_.as_str();
    if matches!(kind, "SUBSCRIBE" | "RECONCILE_OPERATIONS")
        && MesosWireFormat::from_accept(request.header("accept")).is_none()
    {
        let reason = "Expecting 'Accept' to allow 'application/json' or 'application/x-protobuf'";
        return text(StatusCode::NOT_ACCEPTABLE, reason);
    }
    if kind != "SUBSCRIBE" {
        return handle_call(state, &caller, request, call).await;
    }
    if request.header(STREAM_ID_HEADER).is_some() {
        return text(
            StatusCode::BAD_REQUEST,
            "Subscribe calls should not include the 'Mesos-Stream-Id' header",
        );
    }
    let stream = MesosWireFormat::from_accept(request.header("accept")).unwrap_or(format);
    subscribe::subscribe(state, caller, request, call.take_body().into(), stream).await
}

/// Decodes the call in a request, or returns the error response.
pub(crate) fn decode_call(
    request: &MesosRequest,
    message: MesosMessageType,
) -> Result<(Value, MesosWireFormat), MesosResponse> {
    if request.method != Method::POST {
        let mut response = text(
            StatusCode::METHOD_NOT_ALLOWED,
            "Expecting one of { 'POST' }, but received another method",
        );
        response
            .headers_mut()
            .insert(http::header::ALLOW, HeaderValue::from_static("POST"));
        return Err(response);
    }
    let Some(media) = request.header("content-type") else {
        return Err(text(
            StatusCode::BAD_REQUEST,
            "Expecting 'Content-Type' to be present",
        ));
    };
    let Some(format) = MesosWireFormat::from_content_type(media) else {
        let reason = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
    };
    match wire::decode(message, format, &request.body) {
        Ok(call) => Ok((call, format)),
        Err(reason) => Err(text(
            StatusCode::BAD_REQUEST,
            format!("Failed to parse body into Call: {reason}"),
        )),
    }
}

/// Handles a call other than SUBSCRIBE. The framework must be subscribed.
async fn handle_call(
    state: &Arc<SchedulerApiState>,
    caller: &MesosCaller,
    request: &MesosRequest,
    call: SchedulerCall,
) -> MesosResponse {
    let id = call.framework_id.as_deref().unwrap_or_default();
    let name = stoa_mesos_types::names::framework_name(id);
    if let Err(reason) = framework_stream::authorize(caller, &name) {
        return text(StatusCode::FORBIDDEN, reason);
    }
    let framework_stream = state.find_stream(&caller.namespace, &name);
    let Some(framework_stream) =
        framework_stream.filter(|framework_stream| framework_stream.is_open())
    else {
        let stream = request.header(STREAM_ID_HEADER);
        let teardown_of = if call.type_ == "TEARDOWN" {
            stream
        } else {
            None
        };
        return handle_without_stream(state, caller, &name, teardown_of).await;
    };
    if framework_stream.caller.principal != caller.principal {
        let reason = format!("Authenticated principal does not match that of framework {id}");
        return text(StatusCode::BAD_REQUEST, reason);
    }
    match request.header(STREAM_ID_HEADER) {
        None => {
            let reason = "All non-subscribe calls should include the 'Mesos-Stream-Id' header";
            return text(StatusCode::BAD_REQUEST, reason);
        }
        Some(stream) if stream != framework_stream.stream => {
            let reason = format!(
                "The stream ID '{stream}' included in this request didn't match the stream ID currently associated with framework ID '{id}'"
            );
            return text(StatusCode::BAD_REQUEST, reason);
        }
        Some(_) => {}
    }
    if check::is_unknown(&call) {
        return text(
            StatusCode::NOT_IMPLEMENTED,
            format!("Stoa does not support the call {}", call.type_),
        );
    }
    calls::perform(state, caller, &framework_stream, call).await
}

/// Handles a call of a framework that is not connected to this server. `teardown_of` is the stream
/// id of a TEARDOWN.
async fn handle_without_stream(
    state: &SchedulerApiState,
    caller: &MesosCaller,
    name: &str,
    teardown_of: Option<&str>,
) -> MesosResponse {
    let frameworks: Api<Framework> =
        Api::namespaced(state.context.client.clone(), &caller.namespace);
    let known = match frameworks.get_opt(name).await {
        Ok(Some(known)) => known.status.unwrap_or_default(),
        Ok(None) => return text(StatusCode::BAD_REQUEST, "Framework cannot be found"),
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    if known.ended_at.is_some() {
        return text(StatusCode::BAD_REQUEST, "Framework cannot be found");
    }
    let is_last_stream = |own: &Connection| Some(own.stream.as_str()) == teardown_of;
    let ends_last_stream = known.connection.as_ref().is_some_and(is_last_stream);
    let elsewhere = known
        .connection
        .filter(|own| own.connected && own.server != state.context.server);
    if let Some(connection) = elsewhere
        && let Some(address) = lease::address(&state.context, &connection.server).await
        && let Ok(location) = HeaderValue::from_str(&format!("//{address}/api/v1/scheduler"))
    {
        let mut response = text(StatusCode::TEMPORARY_REDIRECT, "");
        response
            .headers_mut()
            .insert(http::header::LOCATION, location);
        return response;
    }
    // A scheduler that exits sends TEARDOWN and closes its stream, and the server may see the two in
    // either order. Otherwise its tasks would run until the failover timeout.
    if ends_last_stream {
        return calls::teardown(state, caller, name, None).await;
    }
    text(StatusCode::FORBIDDEN, "Framework is not subscribed")
}
