//! `exec`, `attach` and `portforward`: proxies a client's WebSocket to the task's agent.
//!
//! The agent implements the protocol. This server checks the permission, copies bytes without
//! parsing them, and closes the session when the permission is lost.

pub(crate) mod usage;

use axum::extract::{Request, State};
use axum::response::Response;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::params::Params;
use stoa_objects::status::{GroupResource, StatusCause, StatusError};
use stoa_objects::user::RequestAttributes;
use stoa_registry::plugins::host_permissions::AGENT_USERS;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};

use super::console::attributes;
use super::{agent_proxy, pod_container};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::upgrade::{ProtocolUpgrade, header_tokens};
use crate::edge::transport::websocket::{BEARER_PREFIX, PROTOCOL, check_origin};
use crate::engine::unstored::UnstoredRequest;

// Parts of a WebSocket frame's first two bytes, RFC 6455 §5.2.
const FIN: u8 = 0x80;
const OPCODE_PONG: u8 = 0x0A;
const MASK: u8 = 0x80;

/// An empty WebSocket pong, masked as a client's frames are. The agent starts its work at the first
/// frame, and a client that does not read would send none.
const PONG: [u8; 6] = [FIN | OPCODE_PONG, MASK, 0, 0, 0, 0];

/// The size of a TLS record.
const INPUT_BUFFER_BYTES: usize = 16 << 10;

/// Connects the client to the task's agent.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let subresource = info.subresource();
    let name = info.path.name.as_deref().unwrap_or_default();
    if !matches!(*request.method(), Method::GET | Method::POST) {
        let gr = GroupResource::new(GROUP, &format!("tasks/{subresource}"));
        return Err(StatusError::method_not_allowed(
            &gr,
            request.method().as_str(),
        ));
    }
    // These errors come first: kubectl retries a refused WebSocket with SPDY, and shows only the
    // second error.
    let task = agent_proxy::get_task(&context, &info, name).await?;
    let options = session_options(subresource, &info.params);
    admit(&context, &info, &task, (subresource, options)).await?;
    let agent = agent_proxy::task_agent(&task, name)?;
    if info.path.is_pod() && subresource == "exec" {
        pod_container::check_running(&task, &info.params)?;
    }
    let query = request.uri().query().unwrap_or_default();
    let path = agent_path(&task, subresource, &info.params, query)?;
    let subresource = subresource.to_owned();
    let name = name.to_owned();
    let failure = |code, text: &str| agent_proxy::agent_failure(code, &subresource, &name, text);
    proxy_session(&context, info, (agent, &path), request, failure).await
}

/// Runs the admission of a subresource, with its options, as for a Pod of the Task's name. No Task may
/// be a way around the webhooks for Pods.
pub(super) async fn admit(
    context: &ApiContext,
    info: &RequestInfo,
    task: &Value,
    (subresource, options): (&str, Value),
) -> Result<(), StatusError> {
    let typed = Box::new(codec::from_value::<Task>(task).map_err(StatusError::internal)?);
    check_users(context, info, typed.private_to())?;
    let name = info.path.name.as_deref().unwrap_or_default();
    admit_for_pod(context, info, name, (subresource, options)).await
}

/// Runs the admission of a subresource of the Pod with this name.
pub(super) async fn admit_for_pod(
    context: &ApiContext,
    info: &RequestInfo,
    name: &str,
    (subresource, options): (&str, Value),
) -> Result<(), StatusError> {
    let admitted = context.engine.admit_connect(UnstoredRequest {
        user: &info.user,
        plural: "pods",
        namespace: info.path.namespace.as_deref(),
        name,
        subresource,
        object: options,
    });
    Box::pin(admitted).await
}

/// Rejects another user than those of [`Task::private_to`], who would act with the account of the
/// task's submitter or see her variables.
pub(super) fn check_users<'a>(
    context: &ApiContext,
    info: &RequestInfo,
    mut users: impl Iterator<Item = (&'static str, &'a str)>,
) -> Result<(), StatusError> {
    let Some((relation, account)) = users.find(|(_, user)| *user != info.user.name) else {
        return Ok(());
    };
    if acts_for_any_user(context, info) {
        return Ok(());
    }
    Err(StatusError::forbidden_text(format!(
        "the task {relation} of {account}, so only that user and administrators may enter it or read its files"
    )))
}

/// Whether the user may run commands as anybody in the namespace, so that nothing there is private from her.
pub(super) fn acts_for_any_user(context: &ApiContext, info: &RequestInfo) -> bool {
    let any_user = RequestAttributes {
        namespace: info.path.namespace.clone().unwrap_or_default(),
        ..attributes("use", AGENT_USERS, "")
    };
    let authorizer = context.engine.authorizer();
    authorizer.allow_reason(&info.user, &any_user).is_some()
}

/// Connects the client's WebSocket to this path of an agent. `failure` converts the code and text with
/// which the agent rejects it.
pub(crate) async fn proxy_session(
    context: &ApiContext,
    info: RequestInfo,
    (agent, path): (&str, &str),
    request: Request,
    failure: impl FnOnce(u16, &str) -> StatusError,
) -> Result<Response, StatusError> {
    let subresource = info.subresource();
    let switch = ProtocolUpgrade::from_request(PROTOCOL, &request).ok_or_else(|| {
        // The console sends a refused handshake again without the upgrade, to learn the reason.
        let cause = StatusCause {
            reason: "UpgradeRequired",
            message: "the request has no WebSocket handshake".to_owned(),
            field: String::new(),
        };
        StatusError::bad_request(format!(
            "{subresource} requires a WebSocket upgrade over HTTP/1.1 (Upgrade: websocket) with the \
             subprotocol v5.channel.k8s.io. kubectl gets this after its WebSocket request has failed: \
             `stoa {subresource}` shows why"
        ))
        .with_causes(vec![cause])
    })?;
    check_origin(request.headers())?;
    switch.enable_keepalive().map_err(StatusError::internal)?;

    let headers = forwarded_headers(request.headers());
    let mut upstream = agent_proxy::call_agent(context, agent, (path, &headers)).await?;
    if upstream.status() != StatusCode::SWITCHING_PROTOCOLS {
        let (head, body) = upstream.into_parts();
        let text = agent_proxy::error_text(body).await;
        return Err(failure(head.status.as_u16(), &text));
    }
    let agent_stream = hyper::upgrade::on(&mut upstream).await;
    let agent_stream = agent_stream.map_err(|error| {
        StatusError::unavailable(format!(
            "the connection to agent \"{agent}\" broke: {error}"
        ))
    })?;
    let guard = context.reauthorizer.register(info.grant);
    let shutdown = context.shutdown.clone();
    let mut response = switch.accept(PROTOCOL, move |client| async move {
        tokio::select! {
            () = splice(client, agent_stream) => {}
            () = guard.revoked() => {}
            () = shutdown.cancelled() => {}
        }
    });
    for name in [header::SEC_WEBSOCKET_ACCEPT, header::SEC_WEBSOCKET_PROTOCOL] {
        if let Some(value) = upstream.headers().get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    Ok(response)
}

/// Returns the query as the object that admission sees.
fn session_options(subresource: &str, params: &Params) -> Value {
    let all = |key: &'static str| {
        let pairs = params.others.iter().filter(move |(own, _)| own == key);
        pairs.map(|(_, value)| value.as_str())
    };
    if subresource == "portforward" {
        let ports = all("ports").flat_map(|list| list.split(','));
        let ports: Vec<u16> = ports.filter_map(|port| port.parse().ok()).collect();
        return json!({"kind": "PodPortForwardOptions", "ports": ports});
    }
    let container = params.other("container").unwrap_or_default();
    let mut options = json!({"kind": "PodAttachOptions", "container": container});
    for flag in ["stdin", "stdout", "stderr", "tty"] {
        options[flag] = params.flag(flag).into();
    }
    if subresource == "exec" {
        options["kind"] = "PodExecOptions".into();
        options["command"] = all("command").collect();
    }
    options
}

/// Copies bytes in both directions with backpressure, so a slow reader costs no memory.
async fn splice(client: Upgraded, agent: Upgraded) {
    let (mut from_client, mut to_client) = io::split(TokioIo::new(client));
    let (mut from_agent, mut to_agent) = io::split(TokioIo::new(agent));
    let input = async {
        let mut buffer = Vec::with_capacity(INPUT_BUFFER_BYTES);
        buffer.extend(PONG);
        while !buffer.is_empty() {
            to_agent.write_all(&buffer).await?;
            to_agent.flush().await?;
            buffer.clear();
            // Many clients close without TLS's notification. `io::copy` would then drop the end of
            // their upload.
            let _ends_input = from_client.read_buf(&mut buffer).await;
        }
        to_agent.shutdown().await
    };
    let output = async {
        io::copy(&mut from_agent, &mut to_client).await?;
        to_client.shutdown().await
    };
    // If either side fails, both are closed.
    let _ended = tokio::try_join!(input, output);
}

/// `/v1/tasks/UID/ATTEMPT/exec?...`, with the client's query as it is.
fn agent_path(
    task: &Value,
    subresource: &str,
    params: &Params,
    query: &str,
) -> Result<String, StatusError> {
    // Only the pipe of `stoa run` may name an earlier run, whose output it has yet to receive.
    let run = if subresource == "attach" && params.flag("pipe") {
        agent_proxy::run_path(task, params)?
    } else {
        agent_proxy::run_path(task, &Params::default())?
    };
    Ok(format!("{run}/{subresource}?{query}"))
}

/// Returns the handshake headers to forward to the agent. Drops the bearer token that a browser
/// sends as a subprotocol.
fn forwarded_headers(client: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
    for name in [header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_VERSION] {
        if let Some(value) = client.get(&name) {
            headers.insert(name, value.clone());
        }
    }
    let protocols = header_tokens(client, &header::SEC_WEBSOCKET_PROTOCOL);
    let protocols = protocols
        .into_iter()
        .filter(|word| !word.starts_with(BEARER_PREFIX));
    let protocols = protocols.collect::<Vec<_>>().join(", ");
    if let Ok(protocols) = HeaderValue::from_str(&protocols) {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, protocols);
    }
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_forwarded_to_the_agent() {
        let task = json!({"metadata": {"uid": "u1"}, "status": {"attempt": 2}});
        for (subresource, query, attempt) in [
            ("exec", "command=a%20b&stdout=true", 2),
            ("exec", "pipe=true&attempt=1", 2),
            ("attach", "pipe=true&attempt=1", 1),
        ] {
            let params = Params::parse(query).unwrap();
            let path = agent_path(&task, subresource, &params, query).unwrap();
            assert_eq!(
                path,
                format!("/v1/tasks/u1/{attempt}/{subresource}?{query}")
            );
        }
        let mut client = HeaderMap::new();
        for (name, value) in [
            ("authorization", "Bearer secret"),
            ("sec-websocket-key", "k"),
            (
                "sec-websocket-protocol",
                "base64url.bearer.authorization.k8s.io.secret, v5.channel.k8s.io",
            ),
        ] {
            client.insert(name, HeaderValue::from_static(value));
        }
        let headers = forwarded_headers(&client);
        assert_eq!(headers["sec-websocket-protocol"], "v5.channel.k8s.io");
        assert_eq!(headers["sec-websocket-key"], "k");
        assert!(!headers.contains_key("authorization"));
    }
}
