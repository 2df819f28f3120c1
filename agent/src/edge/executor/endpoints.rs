//! The Mesos agent's HTTP endpoints (`/state`, `/version`, ...) and the read-only calls of its
//! operator API.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use mesos::wire::{self, MesosMessageType, MesosWireFormat};
use mesos_listener::{MesosBody, MesosRequest, MesosResponse, text};
use serde_json::{Value, json};

use super::api::{self, ExecutorApiState};
use super::scope::SandboxScope;
use super::{files, lock, peers};
use crate::executor::view;

const NO_LOCAL_CLIENT: &str = "these endpoints are only open to non-task processes of the user that runs the agent; use the \
     cluster API instead";

const OWN_SANDBOX_ONLY: &str =
    "a task may only read its own sandbox, under /files; use the cluster API for anything else";

/// Handles every request outside the executor API. `path` has no trailing slash.
pub(super) async fn handle(
    state: &ExecutorApiState,
    path: &str,
    requested: &MesosRequest,
) -> MesosResponse {
    let Some(scope) = scope(state, requested).await else {
        return text(StatusCode::FORBIDDEN, NO_LOCAL_CLIENT);
    };
    if matches!(path, "/api/v1" | "/api/v1/operator") {
        return operator(state, scope, requested)
            .await
            .unwrap_or_else(|refused| refused);
    }
    if requested.method != Method::GET {
        return text(
            StatusCode::METHOD_NOT_ALLOWED,
            "this endpoint only supports GET",
        );
    }
    if let Some(page) = path.strip_prefix("/files/") {
        return files::handle(scope, page.trim_end_matches(".json"), requested).await;
    }
    match path {
        _ if matches!(scope, SandboxScope::Own(_)) => text(StatusCode::FORBIDDEN, OWN_SANDBOX_ONLY),
        "/state" | "/state.json" => {
            let (place, objects) = {
                let core = lock(&state.core);
                (core.agent_info().clone(), core.objects())
            };
            json_response(&view::state(&place, &objects))
        }
        "/version" => json_response(&json!({"version": view::VERSION})),
        "" | "/health" => text(StatusCode::OK, ""),
        other => text(
            StatusCode::NOT_FOUND,
            format!(
                "unknown endpoint {other}; a Stoa agent serves /state, /version, /health, \
                 /files/browse, /files/read, /files/download and /files/debug"
            ),
        ),
    }
}

/// Returns what the client may read, or `None` if it has no access.
async fn scope(state: &ExecutorApiState, requested: &MesosRequest) -> Option<SandboxScope> {
    if peers::is_host_tool(requested).await {
        return Some(SandboxScope::All(state.home.sandboxes()));
    }
    let run = state.peers.run(requested, Vec::new()).await?;
    Some(SandboxScope::Own(state.home.sandbox(&run)))
}

/// Builds a JSON response.
pub(super) fn json_response(value: &Value) -> MesosResponse {
    encoded(value.to_string().into_bytes(), MesosWireFormat::Json)
}

fn encoded(bytes: Vec<u8>, format: MesosWireFormat) -> MesosResponse {
    let mut response = MesosResponse::new(MesosBody::full(bytes));
    let kind = HeaderValue::from_static(format.media());
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

async fn operator(
    state: &ExecutorApiState,
    scope: SandboxScope,
    requested: &MesosRequest,
) -> Result<MesosResponse, MesosResponse> {
    let call = api::message(requested, MesosMessageType::AgentCall)?;
    let Some(kind) = call.get("type").and_then(Value::as_str) else {
        let why = "Failed to validate agent::Call: Expecting 'type' to be present";
        return Err(text(StatusCode::BAD_REQUEST, why));
    };
    let Some(format) = MesosWireFormat::accepted(requested.header("accept")) else {
        let why = "Expecting 'Accept' to allow application/json or application/x-protobuf";
        return Err(text(StatusCode::NOT_ACCEPTABLE, why));
    };
    let value = match kind {
        "LIST_FILES" => Some(files::list(scope, &call).await?),
        "READ_FILE" => Some(files::read(scope, &call).await?),
        _ if matches!(scope, SandboxScope::Own(_)) => {
            return Err(text(StatusCode::FORBIDDEN, OWN_SANDBOX_ONLY));
        }
        kind => {
            let (place, objects) = {
                let core = lock(&state.core);
                (core.agent_info().clone(), core.objects())
            };
            view::get_response(kind, &place, &objects)
        }
    };
    let value = value.ok_or_else(|| {
        let why = format!(
            "a Stoa agent does not support {kind}: it only runs containers launched through the cluster"
        );
        text(StatusCode::NOT_IMPLEMENTED, why)
    })?;
    Ok(encoded(
        wire::encode(MesosMessageType::AgentResponse, format, &value),
        format,
    ))
}
