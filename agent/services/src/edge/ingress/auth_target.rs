//! Sends a request to an `auth-url`, if `restrictions.rs` allows that.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::request::Parts;
use http::{Request, response};
use http_body_util::{BodyExt, Either, Full, Limited};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use stoa_client::edge::dialler::DialledStream;
use stoa_client::edge::outgoing::ServerTrust;
use stoa_manifests::ingress::{AuthHost, AuthUrl, BackendProtocol};
use tokio_rustls::TlsConnector;

use super::backend::{BackendConnection, ResponseBody};
use super::restrictions::{connect_outside, service_of, service_port};
use super::send::{BackendTarget, send};
use super::{IngressContext, routing};
use crate::edge::ambient::lock;
use crate::ingress::client_certificates::HEADER_PREFIX;
use crate::ingress::headers::remove_if;
use crate::ingress::policy::{SourceVerdict, check_source, rewrite_for_backend};
use crate::ingress::request::{ClientRequest, normal_target};
use crate::ingress::rules::IngressPathRule;

/// How much of a response is read, so that its connection can be used again.
const BODY_BYTES_MAX: usize = 64 << 10;

/// How long that may take.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns the head of the response, or why there is none.
pub(super) async fn send_request(
    context: &IngressContext,
    rule: &IngressPathRule,
    (url, request): (&AuthUrl, &ClientRequest),
    mut head: Parts,
) -> Result<response::Parts, &'static str> {
    let own = &rule.origin.namespace;
    let host = match &url.host {
        AuthHost::Requested => &request.host,
        AuthHost::Named(host) => host,
    };
    let served;
    let target = match (&url.host, service_of(host)) {
        (AuthHost::Named(_), Some(service)) => {
            let (route, _) = service_port(context, own, service, url.port).await?;
            let protocol = BackendProtocol {
                is_tls: url.is_tls,
                is_http2: false,
            };
            BackendTarget {
                route,
                protocol,
                settings: &rule.origin.settings,
                pinned: None,
                takes_trailers: false,
                interim: None,
            }
        }
        (AuthHost::Named(_), _)
            if ![80, 443].contains(&url.port) || !lock(&context.table).names(host) =>
        {
            return Box::pin(send_outside(context, rule, (host, url), head)).await;
        }
        _ => {
            served = served_rule(context, host, request, &mut head)?;
            // Another namespace would take these for the verdict of its own CA.
            if served.origin.namespace != *own {
                remove_if(&mut head.headers, |name| name.starts_with(HEADER_PREFIX));
            }
            routing::target(context, &served, None).map_err(|refusal| refusal.1)?
        }
    };
    if target.route.id.service.namespace != *own {
        context.restrictions.ensure_free_egress(own).await?;
    }
    let sent = Box::pin(send(context, target, head, Either::Right(Full::default()))).await;
    let (response, exchange) = sent.map_err(|refusal| refusal.1)?;
    let (head, body) = response.into_parts();
    let body = Limited::new(ResponseBody::of_backend(body, exchange), BODY_BYTES_MAX);
    let _closed_otherwise = tokio::time::timeout(BODY_TIMEOUT, body.collect()).await;
    Ok(head)
}

/// Returns the rule for a host of the Ingress itself, and rewrites the request as that rule says.
fn served_rule(
    context: &IngressContext,
    host: &str,
    request: &ClientRequest,
    head: &mut Parts,
) -> Result<Arc<IngressPathRule>, &'static str> {
    head.uri = normal_target(&head.uri).ok_or("its path is not valid")?;
    let (served, settings) =
        routing::find_rule(context, host, &head.uri, &head.uri).map_err(|refusal| refusal.1)?;
    // The client's certificate has been verified only for the host that it has requested.
    let is_other_host = host != request.host;
    if served.origin.is_closed()
        || served.origin.settings.is_passthrough
        || is_other_host && !settings.client_certificates.is_empty()
        || check_source(&served.origin.settings.access, request.client) != SourceVerdict::Allowed
    {
        return Err("its own path has access rules; give that path an Ingress without them");
    }
    let inner = ClientRequest {
        host: host.to_owned(),
        target: head.uri.clone(),
        ..request.clone()
    };
    rewrite_for_backend(head, &served, &inner).map_err(|refusal| refusal.1)?;
    Ok(served)
}

async fn send_outside(
    context: &IngressContext,
    rule: &IngressPathRule,
    (host, url): (&str, &AuthUrl),
    head: Parts,
) -> Result<response::Parts, &'static str> {
    let (stream, watch) = connect_outside(context, rule, (host, url.port)).await?;
    let stream: Box<dyn DialledStream> = match ServerName::try_from(host.to_owned()) {
        _ if !url.is_tls => stream,
        name => {
            let handshake = TlsConnector::from(Arc::clone(&VERIFYING_TLS))
                .connect(name.ok().ok_or("its host is not valid")?, stream);
            Box::new(
                Box::pin(handshake)
                    .await
                    .ok()
                    .ok_or("TLS fails, or the agent's host does not trust its certificate")?,
            )
        }
    };
    let broken = "it closed the connection or sent an invalid response";
    let mut connection = BackendConnection::handshake(stream, false, watch, &context.scope)
        .await
        .ok()
        .ok_or(broken)?;
    let response = connection
        .send(Request::from_parts(head, Either::Right(Full::default())))
        .await;
    Ok(response.ok().ok_or(broken)?.into_parts().0)
}

static VERIFYING_TLS: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    Arc::new(
        ServerTrust::host_and(Vec::new())
            .into_builder()
            .with_no_client_auth(),
    )
});
