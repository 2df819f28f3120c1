//! `.../pods/[SCHEME:]NAME[:PORT]/proxy/PATH`, and the same for Services: passes an HTTP request to a
//! port of a Pod. It goes through the agent's port forwarding, so the server needs no route to the Pod.

mod forward;

mod links;

use std::net::Ipv4Addr;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use hyper::body::Incoming;
use serde_json::json;
use stoa_client::edge::dialler::{self, DialledStream};
use stoa_manifests::codec;
use stoa_manifests::kinds::Task;
use stoa_objects::keys;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_registry::read::ReadRevision;

use super::agent_proxy;
use crate::ambient;
use crate::edge::auth::console_sessions;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;
use crate::engine::service_backends::{self, PortForwarder, TaskPort};
use crate::engine::unstored::UnstoredRequest;

/// The number of segments in `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy`.
const PREFIX_SEGMENTS: usize = 7;

/// Headers that belong to the connection to the API server, or that carry or erase its credentials.
/// The Pod neither receives nor sets them.
const DROPPED: [HeaderName; 9] = [
    HeaderName::from_static("clear-site-data"),
    console_sessions::KEY_HEADER,
    header::AUTHORIZATION,
    header::CONNECTION,
    header::COOKIE,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SET_COOKIE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Sends the request to the Pod, and streams its response.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let target = info.path.name.as_deref().unwrap_or_default();
    let (is_tls, name, port) = match target.split(':').collect::<Vec<_>>()[..] {
        [name] => (false, name, ""),
        [name, port] | ["http" | "", name, port] => (false, name, port),
        ["https", name, port] => (true, name, port),
        _ => {
            return Err(StatusError::bad_request(
                "write NAME, NAME:PORT or https:NAME:PORT",
            ));
        }
    };
    let (prefix, path) = split_path(request.uri().path());
    let query = request.uri().query().map(|query| format!("?{query}"));
    let query = query.unwrap_or_default();
    let kind = if info.path.is_pod() {
        "PodProxyOptions"
    } else {
        "ServiceProxyOptions"
    };
    let admitted = context.engine.admit_connect(UnstoredRequest {
        user: &info.user,
        plural: &info.path.resource,
        namespace: info.path.namespace.as_deref(),
        name,
        subresource: "proxy",
        object: json!({"kind": kind, "path": path}),
    });
    Box::pin(admitted).await?;
    let to = if info.path.is_pod() {
        pod_port(&context, &info, name, port).await?
    } else {
        service_port(&context, &info, name, port).await?
    };
    if path.is_empty() && matches!(*request.method(), Method::GET | Method::HEAD) {
        // Relative links in the page would otherwise lead out of the proxy.
        let location = HeaderValue::try_from(format!("{prefix}/{query}"));
        let mut moved = response::text(301, "");
        moved
            .headers_mut()
            .insert(header::LOCATION, location.map_err(StatusError::internal)?);
        return Ok(moved);
    }
    let uri = format!("/{}{query}", path.strip_prefix('/').unwrap_or(&path));
    let sent = Box::pin(send(&context, (&to, is_tls), &uri, request));
    let response = tokio::time::timeout(context.limits.request_timeout, sent).await;
    let response = response
        .map_err(|_late| StatusError::timeout(format!("{name:?} did not respond in time")))?;
    let response = response.map_err(|error| {
        StatusError::unavailable(format!(
            "port {} of {name:?} does not respond: {error}",
            to.port
        ))
    })?;
    let (mut head, body) = response.into_parts();
    strip(&mut head.headers);
    // A browser must not run a Pod's scripts with the API server's origin.
    head.headers.insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox"),
    );
    let guard = context.reauthorizer.register(info.grant);
    let body = Body::new(guard.wrap(body, |_| Bytes::new()));
    let body = links::rewrite(&prefix, &mut head.headers, body);
    Ok(Response::from_parts(head, body))
}

async fn pod_port(
    context: &ApiContext,
    info: &RequestInfo,
    name: &str,
    port: &str,
) -> Result<TaskPort, StatusError> {
    let stored = agent_proxy::get_task(context, info, name).await?;
    let task = codec::from_value::<Task>(&stored).map_err(StatusError::internal)?;
    let agent = agent_proxy::task_agent(&stored, name)?;
    let port = service_backends::resolve_task_port(&task, port)
        .ok_or_else(|| StatusError::bad_request(format!("pod {name:?} has no port {port:?}")))?;
    TaskPort::new(&context.store().view(), &task, port)
        .ok_or_else(|| StatusError::unavailable(format!("agent {agent:?} no longer exists")))
}

/// The server never dials an endpoint itself, or a tenant could reach whatever the server can.
async fn service_port(
    context: &ApiContext,
    info: &RequestInfo,
    name: &str,
    port: &str,
) -> Result<TaskPort, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    view.revision_of(&keys::object("", "services", Some(namespace), name))
        .ok_or_else(|| StatusError::not_found(&GroupResource::new("", "services"), name))?;
    let backend = service_backends::choose(&view, (namespace, name), port, ambient::random_u32());
    backend
        .map_err(StatusError::unavailable)?
        .task
        .ok_or_else(|| {
            StatusError::unavailable(format!(
                "the endpoint of service {name:?} is not a port of a Pod or Task in its namespace"
            ))
        })
}

async fn send(
    context: &ApiContext,
    (to, is_tls): (&TaskPort, bool),
    uri: &str,
    mut request: Request,
) -> Result<http::Response<Incoming>, tower::BoxError> {
    let mut stream: Box<dyn DialledStream> = Box::new(context.agents.forward(to).await?);
    if is_tls {
        stream = dialler::unverified_tls(stream, Ipv4Addr::LOCALHOST, None).await?;
    }
    *request.uri_mut() = uri.parse()?;
    *request.version_mut() = http::Version::HTTP_11;
    let headers = request.headers_mut();
    strip(headers);
    // The links of a compressed page could not be rewritten.
    headers.remove(header::ACCEPT_ENCODING);
    headers.insert(header::HOST, HeaderValue::from_static("localhost"));
    Ok(dialler::send(stream, request).await?)
}

/// Splits a path after `/proxy`. Repeated slashes before that do not count, as in routing.
fn split_path(path: &str) -> (String, String) {
    let mut prefix = String::new();
    let mut rest = path;
    for _ in 0..PREFIX_SEGMENTS {
        let start = rest.trim_start_matches('/');
        let (segment, after) = start.split_at(start.find('/').unwrap_or(start.len()));
        prefix = format!("{prefix}/{segment}");
        rest = after;
    }
    (prefix, rest.to_owned())
}

fn strip(headers: &mut HeaderMap) {
    let names = headers
        .keys()
        .filter(|name| name.as_str().starts_with("impersonate-"));
    for name in names.cloned().chain(DROPPED).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pod_gets_its_path_and_no_credentials() {
        let prefix = "/api/v1/namespaces/a/pods/p:80/proxy";
        for path in ["", "/", "/x//y%20z/"] {
            let found = split_path(&format!("/{prefix}{path}"));
            assert_eq!(found, (prefix.to_owned(), path.to_owned()));
        }
        let names = [
            "authorization",
            "cookie",
            "stoa-session-key",
            "impersonate-user",
            "accept",
        ];
        let header = |name| (HeaderName::from_static(name), HeaderValue::from_static("x"));
        let mut headers = HeaderMap::from_iter(names.map(header));
        strip(&mut headers);
        assert_eq!(headers.keys().collect::<Vec<_>>(), [header::ACCEPT]);
    }
}
