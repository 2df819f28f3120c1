//! Passes a TLS connection to a backend without decrypting it.

use std::io;

use http::StatusCode;
use tokio::io::{AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;

use super::client::{IngressClientStream, IngressConnection};
use super::send::{ATTEMPTS_MAX, NO_ENDPOINT, OVER_SHARE, UNREACHABLE};
use super::{IngressContext, routing};
use crate::balancer::EndpointDemand;
use crate::edge::ambient::{lock, now};
use crate::edge::handle::EndpointLease;
use crate::edge::limiter::SharePermit;
use crate::edge::net;
use crate::ingress::policy::{SourceVerdict, check_source};
use crate::ingress::request::IngressRefusal;
use crate::ingress::rules::IngressPathRule;

/// `hello` is what has been read from the client. A refusal can only close the connection.
pub(super) async fn relay(
    context: &IngressContext,
    rule: &IngressPathRule,
    client: &IngressConnection,
    mut stream: IngressClientStream,
    hello: &[u8],
) -> io::Result<()> {
    let settings = &rule.origin.settings;
    // Such a proxy could name its client only in a header, and its own address says nothing.
    let is_unknown = !context.config.proxy_protocol && context.config.trusts(client.origin.ip);
    if is_unknown && rule.origin.is_restricted()
        || check_source(&settings.access, client.origin.ip) != SourceVerdict::Allowed
    {
        return Ok(());
    }
    let (mut backend, _lease, _permit) = match connect(context, rule, client).await {
        Ok(connected) => connected,
        Err(IngressRefusal(status, cause)) => {
            context.track_failures(&rule.origin, status, Some(cause));
            return Ok(());
        }
    };
    context.track_failures(&rule.origin, StatusCode::OK, None);
    if let Some(timeout) = settings.idle_timeout {
        client.allow_silence(timeout);
    }
    backend.write_all(hello).await?;
    copy_bidirectional(&mut stream, &mut backend)
        .await
        .map(drop)
}

async fn connect(
    context: &IngressContext,
    rule: &IngressPathRule,
    client: &IngressConnection,
) -> Result<(TcpStream, EndpointLease, SharePermit), IngressRefusal> {
    client.ensure_namespace(context, rule)?;
    let permit = context
        .permit(&context.backend_connections, rule)
        .ok_or(OVER_SHARE)?;
    let route = routing::target(context, rule, None)?.route;
    let pool = context.pools.pool(&route.id);
    let limit = rule
        .origin
        .settings
        .connect_timeout
        .unwrap_or(net::CONNECT_TIMEOUT);
    let mut demand = EndpointDemand::default();
    let mut refusal = NO_ENDPOINT;
    for _ in 0..ATTEMPTS_MAX {
        let lease = context
            .handle
            .lease(&route.id, &pool.balancer, &demand)
            .ok_or(refusal)?;
        let address = lease.endpoint.address;
        match net::connect_to_backend(&lease.endpoint, limit).await {
            Ok(stream) => return Ok((stream, lease, permit)),
            Err(error) if net::is_silence(&error) => {
                lock(&pool.balancer).mark_silent(address, now())
            }
            Err(_) => {}
        }
        demand.failed.push(address);
        refusal = UNREACHABLE;
    }
    Err(refusal)
}
