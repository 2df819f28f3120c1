//! `files/browse`, `files/read` and `files/download` of a Task or a Pod: proxies Mesos's `/files`
//! endpoints for its sandbox. `files/archive` returns a file or directory as a tar archive.
//!
//! A sandbox can hold secrets, so these requests are authorised and admitted as an exec.

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, header};
use hyper::body::Incoming;
use serde_json::{Value, json};
use stoa_objects::params::Params;
use stoa_objects::status::{GroupResource, StatusError};

use super::{agent_proxy, exec};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;

/// The most entries of one directory in a response. A task can create millions.
const ENTRIES_MAX: usize = 2_000;

/// Forwards the request to the task's agent and streams its response.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let page = info.subresource().trim_start_matches("files/");
    let resource = GroupResource::new(&info.path.group, &format!("{}/files", info.path.resource));
    if info.verb != "get" {
        return Err(StatusError::method_not_allowed(&resource, info.verb));
    }
    let name = &info.path.name.clone().unwrap_or_default();
    let file = requested_path(&info.params);
    let query = agent_query(page, &file, &info.params)?;
    let task = agent_proxy::get_task(&context, &info, name).await?;
    if let Some(executor) = agent_proxy::str_at(&task, "/spec/executor") {
        return Err(StatusError::bad_request(format!(
            "task \"{name}\" runs in a custom executor: its files are in the sandbox of task \"{executor}\""
        )));
    }
    let options = exec_options(page, &file);
    exec::admit(&context, &info, &task, ("exec", options)).await?;
    let agent = agent_proxy::task_agent(&task, name)?;
    let run = agent_proxy::run_path(&task, &info.params)?;
    let path = format!("{run}/files/{page}?{query}");
    let response = agent_proxy::call_agent(&context, agent, (&path, &HeaderMap::new())).await?;
    relay(&context, info, name, &file, response).await
}

/// Returns the parameter `path`, with the sandbox at `/`.
pub(super) fn requested_path(params: &Params) -> String {
    let file = params.other("path").unwrap_or_default();
    format!("/{}", file.trim_start_matches('/'))
}

/// Returns the exec that admission sees in place of a request for this page.
pub(super) fn exec_options(page: &str, file: &str) -> Value {
    let command = match page {
        "browse" => vec!["ls", file],
        "archive" => vec!["tar", "cf", "-", file],
        _ => vec!["cat", file],
    };
    json!({
        "kind": "PodExecOptions", "container": "", "command": command,
        "stdin": false, "stdout": true, "stderr": false, "tty": false,
    })
}

/// Streams an agent's response about a file of the task `name`.
pub(super) async fn relay(
    context: &ApiContext,
    info: RequestInfo,
    name: &str,
    file: &str,
    response: http::Response<Incoming>,
) -> Result<Response, StatusError> {
    let resource = GroupResource::new(&info.path.group, &format!("{}/files", info.path.resource));
    let (head, body) = response.into_parts();
    if !head.status.is_success() {
        let text = agent_proxy::error_text(body).await;
        return Err(match head.status.as_u16() {
            403 => StatusError::forbidden_text(format!("{file} leads out of the sandbox")),
            404 | 410 => {
                StatusError::not_found(&resource, file).map_messages(|_| format!("{file}: {text}"))
            }
            code => agent_proxy::agent_failure(code, "files", name, &text),
        });
    }
    let guard = context.reauthorizer.register(info.grant);
    let mut response = response::text(200, Body::new(guard.wrap(body, |_| Bytes::new())));
    for name in [header::CONTENT_TYPE, header::CONTENT_DISPOSITION] {
        if let Some(value) = head.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response::confidential(response))
}

/// Encodes all but letters, digits, `-` and `_`.
pub(super) fn percent_encode(text: &str) -> String {
    let encoded = text.bytes().map(|byte| {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    });
    encoded.collect()
}

/// Encodes the query again, so that the agent reads the path that was admitted.
pub(super) fn agent_query(page: &str, file: &str, params: &Params) -> Result<String, StatusError> {
    let mut query = format!("limit={ENTRIES_MAX}&path={}", percent_encode(file));
    for (key, value) in &params.others {
        match key.as_str() {
            "path" | "attempt" => {}
            "offset" | "length" if page == "read" => {
                let invalid =
                    |_| StatusError::bad_request(format!("{key}: {value:?} is not a number"));
                query += &format!("&{key}={}", value.parse::<i64>().map_err(invalid)?);
            }
            _ => {
                let text = format!("files/{page} has no parameter {key:?}");
                return Err(StatusError::bad_request(text));
            }
        }
    }
    Ok(query)
}
