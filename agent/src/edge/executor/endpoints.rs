//! The Mesos agent's HTTP endpoints (`/state`, `/version`, ...) and the read-only calls of its
//! operator API.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};
use stoa_mesos_listener::{MesosBody, MesosRequest, MesosResponse, text};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use stoa_runtime::RunId;

use super::api::{self, ExecutorApiState};
use super::scope::SandboxScope;
use super::{files, lock, peers};
use crate::executor::{LocalAgentInfo, MesosTaskVersion, view};

const NO_LOCAL_CLIENT: &str = "these endpoints are only open to tasks and to processes of the user that runs the agent; use the \
     cluster API instead";

/// A client of the executor port that may use these endpoints.
#[derive(Debug)]
enum LoopbackClient {
    /// A process of root or of the agent's user, outside any task. It sees everything.
    HostTool,
    /// A process of this run.
    Task(RunId),
}

/// Handles every request outside the executor API. `path` has no trailing slash.
pub(super) async fn handle(
    state: &ExecutorApiState,
    path: &str,
    request: &MesosRequest,
) -> MesosResponse {
    // These need no identity, which a probe or a task with its own network cannot prove.
    match (&request.method, path) {
        (&Method::GET, "" | "/health") => return text(StatusCode::OK, ""),
        (&Method::GET, "/version") => return json_response(&json!({"version": view::VERSION})),
        (_, _) => {}
    }
    let Some(client) = LoopbackClient::identify(state, request).await else {
        return text(StatusCode::FORBIDDEN, NO_LOCAL_CLIENT);
    };
    if matches!(path, "/api/v1" | "/api/v1/operator") {
        return handle_operator_call(state, &client, request)
            .await
            .unwrap_or_else(|refused| refused);
    }
    if request.method != Method::GET {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "this endpoint only supports GET",
        );
    }
    if let Some(page) = path.strip_prefix("/files/") {
        return files::handle(
            client.sandboxes(state),
            page.trim_end_matches(".json"),
            request.query.as_deref(),
        )
        .await;
    }
    match path {
        "/state" | "/state.json" => {
            let (agent_info, objects) = client.view(state);
            json_response(&view::state(&agent_info, &objects))
        }
        other => text(
            StatusCode::NOT_FOUND,
            format!(
                "unknown endpoint {other}; a Stoa agent serves /state, /version, /health, \
                 /files/browse, /files/read, /files/download and /files/debug"
            ),
        ),
    }
}

impl LoopbackClient {
    async fn identify(state: &ExecutorApiState, request: &MesosRequest) -> Option<Self> {
        if peers::is_host_tool(request).await {
            return Some(Self::HostTool);
        }
        let run = state.peers.resolve_run(request, Vec::new()).await;
        run.map(Self::Task)
    }

    /// Returns the sandboxes that the client may read.
    fn sandboxes(&self, state: &ExecutorApiState) -> SandboxScope {
        match self {
            Self::HostTool => SandboxScope::All(state.data_dir.sandboxes()),
            Self::Task(run) => SandboxScope::Own(state.data_dir.sandbox(run)),
        }
    }

    /// Returns the agent and its Mesos tasks, as far as the client may see them.
    ///
    /// A Mesos task sees the tasks of its own framework, and the resources and attributes that
    /// every executor gets when it subscribes. Any other task sees none of these.
    fn view(&self, state: &ExecutorApiState) -> (LocalAgentInfo, Vec<MesosTaskVersion>) {
        let (mut agent, mut objects) = {
            let core = lock(&state.core);
            (core.agent_info().clone(), core.objects())
        };
        if let Self::Task(run) = self {
            let own = objects.iter().find(|task| task.run == *run).cloned();
            let framework = own.as_ref().map(|own| (own.namespace(), own.framework()));
            objects.retain(|task| Some((task.namespace(), task.framework())) == framework);
            if own.is_none() {
                (agent.resources, agent.attributes) = Default::default();
            }
        }
        (agent, objects)
    }
}

/// Builds a JSON response.
pub(crate) fn json_response(value: &Value) -> MesosResponse {
    encoded_response(value.to_string().into_bytes(), MesosWireFormat::Json)
}

fn encoded_response(bytes: Vec<u8>, format: MesosWireFormat) -> MesosResponse {
    let mut response = MesosResponse::new(MesosBody::full(bytes));
    let kind = HeaderValue::from_static(format.media_type());
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

async fn handle_operator_call(
    state: &ExecutorApiState,
    client: &LoopbackClient,
    request: &MesosRequest,
) -> Result<MesosResponse, MesosResponse> {
    let call = api::decode_body(request, MesosMessageType::AgentCall)?;
    let kind = call_type(&call)?;
    let format = response_format(request)?;
    let value = match kind {
        "LIST_FILES" => Some(files::list(client.sandboxes(state), &call).await?),
        "READ_FILE" => Some(files::read(client.sandboxes(state), &call).await?),
        kind => {
            let (agent_info, objects) = client.view(state);
            view::get_response(kind, &agent_info, &objects)
        }
    };
    let value = value.ok_or_else(|| unsupported_call(kind))?;
    Ok(call_response(&value, format))
}

pub(crate) fn call_type(call: &Value) -> Result<&str, MesosResponse> {
    let reason = "Failed to validate agent::Call: Expecting 'type' to be present";
    let kind = call.get("type").and_then(Value::as_str);
    kind.ok_or_else(|| text(StatusCode::BAD_REQUEST, reason))
}

pub(crate) fn response_format(request: &MesosRequest) -> Result<MesosWireFormat, MesosResponse> {
    let reason = "Expecting 'Accept' to allow application/json or application/x-protobuf";
    let format = MesosWireFormat::from_accept(request.header("accept"));
    format.ok_or_else(|| text(StatusCode::NOT_ACCEPTABLE, reason))
}

pub(crate) fn call_response(value: &Value, format: MesosWireFormat) -> MesosResponse {
    encoded_response(
        wire::encode(MesosMessageType::AgentResponse, format, value),
        format,
    )
}

pub(crate) fn unsupported_call(kind: &str) -> MesosResponse {
    let reason =
        format!("a Stoa agent does not support {kind} on this port: see docs/mesos/agent-api.md");
    text(StatusCode::NOT_IMPLEMENTED, reason)
}
