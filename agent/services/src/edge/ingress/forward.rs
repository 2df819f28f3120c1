//! Serves one request: finds its rule, applies the annotations, and passes it to a backend.

use std::sync::Arc;

use http::header::{CONNECTION, CONTENT_TYPE, ORIGIN, SET_COOKIE, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{Either, Limited};
use hyper::body::{Body, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use stoa_manifests::ingress::EditedMessage;
use tokio::io::copy_bidirectional;

use super::admission::admit;
use super::backend::{BackendExchange, ResponseBody};
use super::client::IngressConnection;
use super::progress::RequestProgress;
use super::routing::{chosen_canary, find_rule, target};
use super::send::{BROKEN, BackendTarget, TOO_LARGE, send};
use super::{IngressContext, external_name};
use crate::edge::ambient::now;
use crate::ingress::headers;
use crate::ingress::policy::{self, IngressReply};
use crate::ingress::request::{IngressRefusal, rewrite, strip_hop_by_hop};

pub(super) async fn respond(
    context: &IngressContext,
    request: Request<Incoming>,
    connection: &IngressConnection,
) -> Response<ResponseBody> {
    let began = now();
    let version = request.version();
    let origin = request.headers().get(ORIGIN).cloned();
    let log_entry = context
        .access_log
        .as_ref()
        .map(|log| log.begin(&request, connection.origin.ip, began));
    let mut progress = RequestProgress::default();
    let mut refusal = None;
    let mut response = match forward(context, request, connection, &mut progress).await {
        Ok(response) => response,
        Err(reply) => {
            // It would count against its address, which the clients of other namespaces may share.
            if !connection.has_namespace() {
                connection.closing.cancel();
            }
            refusal = Some(reply.refusal.1);
            own_response(reply)
        }
    };
    connection.interim.finish().await;
    if let Some(ingress) = progress.rule.as_ref().map(|rule| &rule.origin) {
        if let Some(cors) = &ingress.settings.cors {
            policy::add_cors(cors, origin.as_ref(), response.headers_mut());
        }
        let key = || (ingress.namespace.clone(), ingress.name.clone());
        let counters = ingress.state.counters.get_or_init(|| {
            Arc::clone(context.handle.ingress_counters().entry(key()).or_default())
        });
        counters.count(response.status(), now() - began);
        context.track_failures(ingress, response.status(), refusal);
    }
    progress.edit_response(
        headers::response_kinds(response.status()),
        response.headers_mut(),
    );
    // Only the end of the connection shows such a client where the body ends.
    if version == Version::HTTP_10 && response.body().size_hint().exact().is_none() {
        *response.version_mut() = version;
    }
    if version < Version::HTTP_2
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
        && (connection.closing.is_cancelled()
            || response.status() == StatusCode::MISDIRECTED_REQUEST)
    {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response.body_mut().log_entry =
        log_entry.map(|entry| entry.with_outcome(&progress, response.status()));
    response
}

fn own_response(IngressReply { refusal, headers }: IngressReply) -> Response<ResponseBody> {
    let IngressRefusal(status, text) = refusal;
    let body = if text.is_empty() {
        String::new()
    } else {
        format!("{status}: {text}\n")
    };
    let mut response = Response::new(ResponseBody::of_text(body));
    *response.status_mut() = status;
    response.headers_mut().extend(headers);
    response.headers_mut().insert(
        CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

async fn forward(
    context: &IngressContext,
    request: Request<Incoming>,
    connection: &IngressConnection,
    progress: &mut RequestProgress,
) -> Result<Response<ResponseBody>, IngressReply> {
    let interim = (request.version() == Version::HTTP_11).then_some(&connection.interim);
    let (mut head, body) = request.into_parts();
    let mut client_upgrade = head.extensions.remove::<OnUpgrade>();
    let length = if body.is_end_stream() {
        Some(0)
    } else {
        body.size_hint().exact()
    };
    let sent = head.uri.clone();
    let request = &*progress.request.insert(rewrite(
        &mut head,
        &connection.origin,
        &context.config,
        length.is_some(),
    )?);
    let (main, host) = find_rule(context, &request.host, &sent, &request.target)?;
    let main = &**progress.rule.insert(main);
    let host = &**progress.host.insert(host);
    let settings = &main.origin.settings;
    connection.ensure_namespace(context, main)?;
    let pinned = settings
        .affinity
        .as_ref()
        .and_then(|affinity| policy::pinned_endpoint(affinity, &head.headers));
    let canary = chosen_canary(context, main, &head, pinned);
    let rules = (main, canary);
    let mut cookies = admit(context, host, rules, request, (&mut head, connection)).await?;
    let bytes_max = settings.body_bytes_max.unwrap_or(u64::MAX);
    if length.is_some_and(|bytes| bytes > bytes_max) {
        return Err(TOO_LARGE.into());
    }
    policy::rewrite_for_backend(&mut head, main, request)?;
    if let Some(timeout) = settings.idle_timeout {
        connection.allow_silence(timeout);
    }
    if !head.headers.contains_key(UPGRADE) {
        client_upgrade = None;
    }
    let body = Either::Left(Limited::new(
        body,
        bytes_max.try_into().unwrap_or(usize::MAX),
    ));
    let external = main
        .backend
        .external(&main.origin.namespace, &context.handle.table());
    let (mut response, exchange) = if let Some(backend) = external.filter(|_| canary.is_none()) {
        let options = (request.takes_trailers, interim);
        Box::pin(external_name::send(
            context,
            (main, backend),
            options,
            (head, body),
        ))
        .await?
    } else {
        let target = BackendTarget {
            pinned,
            takes_trailers: request.takes_trailers,
            interim,
            ..target(context, main, canary)?
        };
        send(context, target, head, body).await?
    };
    if let Some((_, lease)) = &exchange.endpoint {
        let cookie = lease.endpoint.cookie();
        progress.endpoint = Some(lease.endpoint.address);
        let affinity = settings
            .affinity
            .as_ref()
            .filter(|_| pinned != Some(cookie));
        cookies.extend(
            affinity.and_then(|affinity| policy::affinity_cookie(affinity, main, request, cookie)),
        );
    }
    progress.edit_response(&[EditedMessage::BackendResponse], response.headers_mut());
    for cookie in cookies {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    Ok(pass_on(context, response, exchange, client_upgrade)?)
}

/// Turns a backend's response into the client's. An upgrade starts the tunnel.
fn pass_on(
    context: &IngressContext,
    mut response: Response<Incoming>,
    mut exchange: Box<BackendExchange>,
    client_upgrade: Option<OnUpgrade>,
) -> Result<Response<ResponseBody>, IngressRefusal> {
    let mut protocol = None;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = client_upgrade.ok_or(BROKEN)?;
        let backend = hyper::upgrade::on(&mut response);
        protocol = response.headers().get(UPGRADE).cloned();
        exchange
            .connection
            .take()
            .into_iter()
            .for_each(|mut it| it.detach(&context.scope));
        context.scope.spawn(tunnel(client, backend));
    }
    strip_hop_by_hop(response.headers_mut(), protocol);
    // A backend that speaks HTTP/1.0 must not end the client's connection.
    *response.version_mut() = Version::HTTP_11;
    Ok(response.map(|body| ResponseBody::of_backend(body, exchange)))
}

async fn tunnel(client: OnUpgrade, backend: OnUpgrade) {
    if let Ok((client, backend)) = tokio::try_join!(client, backend) {
        let mut client = TokioIo::new(client);
        let mut backend = TokioIo::new(backend);
        let _closed = copy_bidirectional(&mut client, &mut backend).await;
    }
}
