//! Sends one request to an endpoint, and to another one if that is safe.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, TE, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version};
use http_body_util::{BodyExt, Either, Full, LengthLimitError};
use hyper::body::{Body, Incoming};
use rustls::pki_types::ServerName;
use stoa_client::edge::dialler::{DialledStream, unverified_tls};
use stoa_manifests::ingress::{BackendProtocol, IngressSettings};
use tokio::time::timeout;

use super::backend::{BackendConnection, BackendExchange, RequestBody, SendResult};
use super::interim::InterimQueue;
use super::pool::{BackendPool, EndpointConnections};
use super::{BACKEND_IDLE_TIMEOUT, IngressContext};
use crate::balancer::EndpointDemand;
use crate::edge::ambient::{lock, now};
use crate::edge::idle_stream::{IdleLimitedStream, IdleTimeout, PeerWatch};
use crate::edge::limiter::SharePermit;
use crate::edge::net;
use crate::ingress::request::IngressRefusal;
use crate::route::ServicePortRoute;

/// Maximum number of attempts for one request.
pub(super) const ATTEMPTS_MAX: usize = 4;

/// The largest body of an idempotent request that is kept for another attempt.
const REPEATED_BYTES_MAX: u64 = 64 << 10;

/// How long a backend may take for its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const OVER_SHARE: IngressRefusal =
    unavailable("the namespace of this host uses its whole share of the Ingress's connections");

pub(super) const TOO_LARGE: IngressRefusal = IngressRefusal(
    StatusCode::PAYLOAD_TOO_LARGE,
    "the body is larger than the Ingress's proxy-body-size",
);

pub(super) const BROKEN: IngressRefusal = IngressRefusal(
    StatusCode::BAD_GATEWAY,
    "the endpoint closed the connection or sent an invalid response",
);

pub(super) const NO_ENDPOINT: IngressRefusal = unavailable("the Service has no ready endpoint");

pub(super) const UNREACHABLE: IngressRefusal = IngressRefusal(
    StatusCode::BAD_GATEWAY,
    "cannot connect to an endpoint of the Service",
);

const SILENT: IngressRefusal = IngressRefusal(
    StatusCode::GATEWAY_TIMEOUT,
    "the endpoint did not respond in time",
);

const INCOMPLETE: IngressRefusal =
    IngressRefusal(StatusCode::BAD_REQUEST, "the body is incomplete");

pub(super) const fn unavailable(text: &'static str) -> IngressRefusal {
    IngressRefusal(StatusCode::SERVICE_UNAVAILABLE, text)
}

/// The Service port that a request goes to, and how.
pub(super) struct BackendTarget<'a> {
    pub(super) route: Arc<ServicePortRoute>,
    pub(super) protocol: BackendProtocol,
    pub(super) settings: &'a IngressSettings,
    /// The endpoint that the client's cookie names.
    pub(super) pinned: Option<u64>,
    pub(super) takes_trailers: bool,
    /// Where informational responses go, if the client can get them.
    pub(super) interim: Option<&'a InterimQueue>,
}

/// Tries again if nothing was sent, or if the request is idempotent and has at most a small body.
pub(super) async fn send(
    context: &IngressContext,
    target: BackendTarget<'_>,
    mut head: Parts,
    body: RequestBody,
) -> Result<(Response<Incoming>, Box<BackendExchange>), IngressRefusal> {
    if target.protocol.is_http2 {
        to_http2(&mut head, target.protocol, target.takes_trailers).ok_or(BROKEN)?;
    }
    let (mut unsent, kept) = keep_small(&head, body).await?;
    let pool = context.pools.pool(&target.route.id);
    let idle_timeout = target.settings.idle_timeout.unwrap_or(BACKEND_IDLE_TIMEOUT);
    let mut demand = EndpointDemand {
        pinned: target.pinned,
        ..EndpointDemand::default()
    };
    let mut refusal = NO_ENDPOINT;
    for attempt in 0..ATTEMPTS_MAX {
        let lease = context
            .handle
            .lease(&target.route.id, &pool.balancer, &demand)
            .ok_or(refusal)?;
        let address = lease.endpoint.address;
        let home = pool.connections(&lease.endpoint, target.protocol);
        // If one idle connection was stale, the others may be too.
        let mut connection = (attempt == 0).then(|| home.take()).flatten();
        if connection.is_none() {
            demand.failed.push(address);
            refusal = UNREACHABLE;
            connection = Box::pin(open(context, &target, &pool, (address, &home))).await?;
        }
        let Some(mut connection) = connection else {
            continue;
        };
        let again = || Either::Right(Full::new(kept.clone().unwrap_or_default()));
        let mut request = Request::from_parts(head.clone(), unsent.take().unwrap_or_else(again));
        target
            .interim
            .inspect(|queue| queue.subscribe(&mut request));
        // Probing the endpoint helps only if another could take the request.
        let is_repeatable = kept.is_some() && target.route.endpoints.len() > 1;
        let mut failure =
            match exchange(&mut connection, request, idle_timeout, is_repeatable).await? {
                Ok(response) => {
                    let exchange = BackendExchange {
                        connection: Some(connection),
                        endpoint: Some((home, lease)),
                    };
                    return Ok((response, Box::new(exchange)));
                }
                Err(failure) => failure,
            };
        unsent = failure.take_message().map(Request::into_body);
        let error = failure.into_error();
        if unsent.is_none()
            && let Some(refusal) = final_refusal(&error)
        {
            return Err(refusal);
        }
        refusal = BROKEN;
        if cause::<io::Error>(&error).is_some_and(net::is_silence) {
            lock(&pool.balancer).mark_silent(address, now());
            demand.failed.push(address);
            refusal = SILENT;
        }
        if unsent.is_none() && kept.is_none() {
            break;
        }
    }
    Err(refusal)
}

/// Opens a connection. Returns `None` if another endpoint may be tried.
async fn open(
    context: &IngressContext,
    target: &BackendTarget<'_>,
    pool: &BackendPool,
    (address, home): (SocketAddrV4, &EndpointConnections),
) -> Result<Option<BackendConnection>, IngressRefusal> {
    let permit = context
        .events
        .acquire_or_warn(&context.backend_connections, &target.route.id.service);
    let connected = connect(context, target, (address, home), permit.ok_or(OVER_SHARE)?).await;
    if connected.as_ref().is_err_and(net::is_silence) {
        lock(&pool.balancer).mark_silent(address, now());
    }
    Ok(connected.ok())
}

/// Sends the request and waits for the head of the response.
pub(super) async fn exchange(
    connection: &mut BackendConnection,
    request: Request<RequestBody>,
    idle_timeout: Duration,
    is_repeatable: bool,
) -> Result<SendResult, IngressRefusal> {
    if connection.is_http2() {
        connection.watch.allow(idle_timeout);
        // A client that streams may get no response for as long as it sends.
        let limit = if request.body().size_hint().exact().is_some() {
            idle_timeout
        } else {
            Duration::MAX
        };
        return Box::pin(timeout(limit, connection.send(request)))
            .await
            .ok()
            .ok_or(SILENT);
    }
    connection.watch.start_request(idle_timeout, is_repeatable);
    let result = connection.send(request).await;
    connection.watch.start_response();
    Ok(result)
}

/// Returns the body if it must be streamed, and otherwise its content for any number of attempts.
async fn keep_small(
    head: &Parts,
    body: RequestBody,
) -> Result<(Option<RequestBody>, Option<Bytes>), IngressRefusal> {
    let is_small = body
        .size_hint()
        .exact()
        .is_some_and(|bytes| bytes <= REPEATED_BYTES_MAX);
    if !head.method.is_idempotent() {
        return Ok((Some(body), None));
    }
    if body.is_end_stream() {
        return Ok((None, Some(Bytes::new())));
    }
    if !is_small {
        return Ok((Some(body), None));
    }

    let collected = Box::pin(body.collect()).await.ok().ok_or(INCOMPLETE)?;
    Ok((None, Some(collected.to_bytes())))
}

async fn connect(
    context: &IngressContext,
    target: &BackendTarget<'_>,
    (address, home): (SocketAddrV4, &EndpointConnections),
    permit: SharePermit,
) -> io::Result<BackendConnection> {
    let limit = target
        .settings
        .connect_timeout
        .unwrap_or(net::CONNECT_TIMEOUT);
    let stream = net::connect_to_backend(&home.pool.endpoint, limit).await?;
    let watch = PeerWatch::new(BACKEND_IDLE_TIMEOUT, Some(Arc::clone(&home.pool.removal)));
    let stream = Box::new(IdleLimitedStream::new(stream, Arc::clone(&watch), permit));
    let name = IpAddr::from(*address.ip()).into();
    let mut connection = handshake(context, stream, (name, target.protocol), watch).await?;
    home.offer(&mut connection);
    Ok(connection)
}

/// Starts the protocol on a new connection to the backend with this name.
pub(super) async fn handshake(
    context: &IngressContext,
    mut stream: Box<dyn DialledStream>,
    (name, protocol): (ServerName<'static>, BackendProtocol),
    watch: Arc<PeerWatch>,
) -> io::Result<BackendConnection> {
    if protocol.is_tls {
        let application: &[u8] = if protocol.is_http2 {
            b"h2"
        } else {
            b"http/1.1"
        };
        stream = timeout(
            HANDSHAKE_TIMEOUT,
            unverified_tls(stream, name, Some(application)),
        )
        .await??;
    }
    BackendConnection::handshake(stream, protocol.is_http2, watch, &context.scope).await
}

pub(super) fn to_http2(
    head: &mut Parts,
    protocol: BackendProtocol,
    takes_trailers: bool,
) -> Option<()> {
    let host = head.headers.remove(HOST)?;
    let uri = Uri::builder()
        .scheme(if protocol.is_tls { "https" } else { "http" })
        .authority(host.as_bytes());
    head.uri = uri
        .path_and_query(head.uri.path_and_query()?.clone())
        .build()
        .ok()?;
    head.version = Version::HTTP_2;
    head.headers.remove(TRANSFER_ENCODING);
    if takes_trailers {
        head.headers
            .insert(TE, HeaderValue::from_static("trailers"));
    }
    Some(())
}

/// Returns the response for a failure that another attempt would only repeat.
pub(super) fn final_refusal(error: &hyper::Error) -> Option<IngressRefusal> {
    let inner = cause::<io::Error>(error).and_then(io::Error::get_ref);
    if inner.is_some_and(<dyn Error + Send + Sync>::is::<IdleTimeout>) {
        Some(SILENT)
    } else if cause::<LengthLimitError>(error).is_some() {
        Some(TOO_LARGE)
    } else {
        error.is_parse().then_some(BROKEN)
    }
}

fn cause<E: Error + 'static>(error: &hyper::Error) -> Option<&E> {
    std::iter::successors(error.source(), |error| (*error).source())
        .find_map(|error| error.downcast_ref())
}
