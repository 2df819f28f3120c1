//! `healthCheckNodePort`: reports to a load balancer whether this node has a ready endpoint.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::ProxyListener;
use crate::edge::net;

/// How long one check may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of concurrent checks of one Service. They do not count against its namespace's
/// share, so that a busy namespace is not taken for a failed node.
const CHECKS_MAX: usize = 64;

pub(super) async fn serve(listener: &Arc<ProxyListener>, socket: TcpListener) {
    let context = &listener.context;
    let permits = Arc::new(Semaphore::new(CHECKS_MAX));
    loop {
        let accepted = net::accept(&socket, &permits).await;
        let listener = Arc::clone(listener);
        context.scope.spawn(async move {
            let _permit = accepted.permit;
            let service = service_fn(|_| ready(Ok::<_, Infallible>(response(&listener))));
            let connection = (http1::Builder::new().keep_alive(false))
                .serve_connection(TokioIo::new(accepted.stream), service);
            let _closed = timeout(CHECK_TIMEOUT, connection).await;
        });
    }
}

/// The status and the body are kube-proxy's.
fn response(listener: &ProxyListener) -> Response<String> {
    let table = listener.context.handle.table();
    let id = &listener.frontend.port.service;
    let hosts = table
        .service(id)
        .into_iter()
        .flat_map(|one| one.ready_hosts());
    let local = hosts.filter(|host| host.node.as_deref() == Some(table.node()));
    let count = BTreeSet::from_iter(local.map(|host| (host.ip, &host.target_uid))).len();
    let body = serde_json::json!({
        "service": {"namespace": id.namespace, "name": id.name},
        "localEndpoints": count,
        "serviceProxyHealthy": true,
    });
    let mut response = Response::new(body.to_string());
    if count == 0 {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}
