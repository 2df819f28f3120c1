//! What tools ask of an agent: Mesos's pages, and the calls of its operator API that read.

use door::{Answer, Asked, Body, text};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, StatusCode};
use mesos::wire::{self, Format, Message};
use serde_json::{Value, json};

use super::api::{self, Desk};
use super::scope::Scope;
use super::{files, lock, peers};
use crate::executor::view;

const NO_LOCAL_CLIENT: &str = "only processes of the user who runs this agent may use its pages, and not on behalf of \
    a task; everybody else uses the cluster's API";

const OWN_SANDBOX_ONLY: &str =
    "a task may only read its own sandbox, under /files; for the rest use the cluster's API";

/// Answers everything but the executor API. `path` is without a final slash.
pub(super) async fn answer(desk: &Desk, path: &str, asked: &Asked) -> Answer {
    let Some(scope) = scope(desk, asked).await else {
        return text(StatusCode::FORBIDDEN, NO_LOCAL_CLIENT);
    };
    if matches!(path, "/api/v1" | "/api/v1/operator") {
        return operator(desk, scope, asked)
            .await
            .unwrap_or_else(|refused| refused);
    }
    if asked.method != Method::GET {
        return text(StatusCode::METHOD_NOT_ALLOWED, "this page is only read");
    }
    if let Some(page) = path.strip_prefix("/files/") {
        return files::answer(scope, page.trim_end_matches(".json"), asked).await;
    }
    match path {
        _ if matches!(scope, Scope::Own(_)) => text(StatusCode::FORBIDDEN, OWN_SANDBOX_ONLY),
        "/state" | "/state.json" => {
            let (place, objects) = {
                let core = lock(&desk.core);
                (core.place().clone(), core.objects())
            };
            page(&view::state(&place, &objects))
        }
        "/version" => page(&json!({"version": view::VERSION})),
        "" | "/health" => text(StatusCode::OK, ""),
        other => text(
            StatusCode::NOT_FOUND,
            format!(
                "an agent of Stoa has no page {other}; it has /state, /version, /health, /files/browse, /files/read, \
                 /files/download and /files/debug"
            ),
        ),
    }
}

/// What the client may read. None: nothing.
async fn scope(desk: &Desk, asked: &Asked) -> Option<Scope> {
    if peers::is_host_tool(asked).await {
        return Some(Scope::All(desk.home.sandboxes()));
    }
    let run = desk.peers.run(asked, Vec::new()).await?;
    Some(Scope::Own(desk.home.sandbox(&run)))
}

/// A value as a page.
pub(super) fn page(value: &Value) -> Answer {
    encoded(value.to_string().into_bytes(), Format::Json)
}

fn encoded(bytes: Vec<u8>, format: Format) -> Answer {
    let mut answer = Answer::new(Body::full(bytes));
    let kind = HeaderValue::from_static(format.media());
    answer.headers_mut().insert(CONTENT_TYPE, kind);
    answer
}

async fn operator(desk: &Desk, scope: Scope, asked: &Asked) -> Result<Answer, Answer> {
    let call = api::message(asked, Message::AgentCall)?;
    let Some(kind) = call.get("type").and_then(Value::as_str) else {
        let why = "Failed to validate agent::Call: Expecting 'type' to be present";
        return Err(text(StatusCode::BAD_REQUEST, why));
    };
    let Some(format) = Format::accepted(asked.header("accept")) else {
        let why = "Expecting 'Accept' to allow application/json or application/x-protobuf";
        return Err(text(StatusCode::NOT_ACCEPTABLE, why));
    };
    let value = match kind {
        "LIST_FILES" => Some(files::list(scope, &call).await?),
        "READ_FILE" => Some(files::read(scope, &call).await?),
        _ if matches!(scope, Scope::Own(_)) => {
            return Err(text(StatusCode::FORBIDDEN, OWN_SANDBOX_ONLY));
        }
        kind => {
            let (place, objects) = {
                let core = lock(&desk.core);
                (core.place().clone(), core.objects())
            };
            view::answer(kind, &place, &objects)
        }
    };
    let value = value.ok_or_else(|| {
        let why = format!(
            "an agent of Stoa does not know {kind}: it runs containers for the cluster alone"
        );
        text(StatusCode::NOT_IMPLEMENTED, why)
    })?;
    Ok(encoded(
        wire::encode(Message::AgentResponse, format, &value),
        format,
    ))
}
