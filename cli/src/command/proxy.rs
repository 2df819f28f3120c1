//! `stoa proxy`: serves the API on localhost in plain HTTP, with the user's credentials.

use std::convert::Infallible;
use std::net::Ipv4Addr;

use http::header::{self, HeaderMap, HeaderName};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kube::client::Body;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Maximum concurrent connections, well below the usual limit of 1,024 open files.
const CONNECTIONS_MAX: usize = 256;

/// A request's body is kept in memory, so that it can be sent to another server.
const BODY_BYTES_MAX: usize = 32 << 20;

/// Headers that are not forwarded: they describe one connection, or the proxy sets them.
const OWN_HEADERS: [HeaderName; 5] = [
    header::AUTHORIZATION,
    header::CONNECTION,
    header::EXPECT,
    header::HOST,
    header::TRANSFER_ENCODING,
];

/// Flags of `proxy`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Port on 127.0.0.1; 0 picks a free one
    #[arg(short, long, default_value_t = 8001, value_name = "PORT")]
    port: u16,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `proxy`, until Ctrl-C.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.map_err(|e| {
        let failure = CliError::new(format!("cannot listen on port {}", args.port));
        failure
            .with_cause(e)
            .hint("use --port 0 to pick a free one")
    })?;
    output::line(&format!("Starting to serve on {}", listener.local_addr()?))?;
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let cluster = cluster.clone();
                let service = service_fn(move |request| respond(cluster.clone(), request));
                let stream = TokioIo::new(accepted?.0);
                connections.spawn(http1::Builder::new().serve_connection(stream, service));
            }
        }
    }
}

async fn respond(
    cluster: ClusterConnection,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let forwarded = forward(&cluster, request).await;
    Ok(forwarded.unwrap_or_else(|(status, text)| {
        let mut response = Response::new(Body::from(format!("{text}\n").into_bytes()));
        *response.status_mut() = status;
        response
    }))
}

async fn forward(
    cluster: &ClusterConnection,
    request: Request<Incoming>,
) -> Result<Response<Body>, (StatusCode, String)> {
    let (mut head, body) = request.into_parts();
    if let Some(reason) = rejection(&head.headers) {
        return Err((StatusCode::FORBIDDEN, reason.to_owned()));
    }
    let path = head
        .uri
        .path_and_query()
        .filter(|it| it.path().starts_with('/'));
    let path = path.ok_or((
        StatusCode::BAD_REQUEST,
        "the request has no path".to_owned(),
    ))?;
    head.uri = Uri::from(path.clone());
    head.version = http::Version::default();
    for name in OWN_HEADERS {
        head.headers.remove(name);
    }
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body.map_err(|e| {
        (
            StatusCode::BAD_REQUEST,
            format!("cannot read the body: {e}"),
        )
    })?;
    let request = Request::from_parts(head, Body::from(body.to_bytes()));
    let response = cluster.client().send(request).await;
    response.map_err(|e| {
        (
            StatusCode::BAD_GATEWAY,
            cluster.to_cli_error(e.into()).text(),
        )
    })
}

/// Returns why a request is rejected. A web page must not use the credentials: its browser names the
/// page's site in `Origin`, and after DNS rebinding in `Host`.
fn rejection(headers: &HeaderMap) -> Option<&'static str> {
    let is_local = |name| {
        let url = headers
            .get(name)
            .and_then(|it| Uri::try_from(it.as_bytes()).ok());
        url.is_some_and(|url| matches!(url.host(), Some("localhost" | "127.0.0.1" | "[::1]")))
    };
    if !is_local(header::HOST)
        || (headers.contains_key(header::ORIGIN) && !is_local(header::ORIGIN))
    {
        return Some("Host and Origin must name localhost");
    }
    let is_upgrade = headers.contains_key(header::UPGRADE);
    is_upgrade
        .then_some("the proxy does not upgrade connections: use stoa exec, attach or port-forward")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_requests_for_localhost_are_forwarded() {
        for (lines, is_forwarded) in [
            ("host localhost:8001", true),
            ("host 127.0.0.1:8001,origin http://localhost:3000", true),
            ("host localhost.example.com:8001", false),
            ("host localhost:8001,origin https://example.com", false),
            ("host localhost:8001,origin null", false),
            ("host localhost:8001,upgrade websocket", false),
            ("accept */*", false),
        ] {
            let pairs = lines.split(',').filter_map(|line| line.split_once(' '));
            let headers = pairs
                .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()));
            assert_eq!(
                rejection(&headers.collect()).is_none(),
                is_forwarded,
                "{lines}"
            );
        }
    }
}
