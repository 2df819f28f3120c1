//! Gives a request its id and its span, writes its audit record, counts it, and turns a panic into a 500.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use stoa_objects::status::StatusError;
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument, Span};

use crate::ambient;
use crate::edge::extract::ApiState;
use crate::edge::metrics::RequestLabels;
use crate::edge::transport::request_info;
use crate::edge::transport::request_origin::RequestOrigin;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Where the later layers name a request's user. Only a request that is logged has this extension.
#[derive(Clone, Debug)]
pub(super) struct RequestTrace {
    pub(super) span: Span,
    user: Arc<OnceLock<String>>,
}

impl RequestTrace {
    pub(super) fn set_user(&self, name: &str) {
        self.span.record("user", name);
        self.user.get_or_init(|| name.to_owned());
    }
}

/// The first layer. It also parses the path, since a request that fails authentication is counted by
/// its resource too.
pub(super) async fn layer(State(context): ApiState, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let id = audit_id(&head.headers);
    let path = request_info::resource_path(head.uri.path());
    let query = head.uri.query().unwrap_or_default();
    let labels = RequestLabels::from_request(&head.method, path.as_ref(), query);
    let (verb, resource) = labels.route();
    let span = tracing::debug_span!(
        "request",
        id = id.to_str().ok(),
        user = Empty,
        verb,
        resource
    );
    let log = RequestLog::start(&mut head, &span);
    let record = context.audit.as_ref().map(|audit| {
        let origin = head.extensions.get::<Arc<RequestOrigin>>();
        let record = audit.start_record(&id, &head, origin.and_then(|origin| origin.address()));
        head.extensions.insert(record.clone());
        record
    });
    head.extensions.insert(labels.clone());
    if let Some(path) = path {
        head.extensions.insert(path);
    }

    let handled = next.run(Request::from_parts(head, body)).instrument(span);
    let handled = AssertUnwindSafe(handled).catch_unwind().await;
    let is_panic = handled.is_err();
    let mut response = handled.unwrap_or_else(|_panic| {
        let RequestLog { method, uri, .. } = &log;
        tracing::error!(%method, %uri, "a request handler panicked; see the preceding log line");
        StatusError::internal("the server failed while handling this request").into_response()
    });

    log.finish(&id, &response);
    let requests = &context.metrics.requests;
    requests.observe(&labels, response.status(), log.started.elapsed(), || {
        context.engine.registry()
    });
    if let Some(record) = record {
        response = Box::pin(record.finish(response, is_panic)).await;
    }
    if log.method == Method::HEAD {
        *response.body_mut() = Body::empty();
    }
    let headers = response.headers_mut();
    headers.insert(AUDIT_ID, id);
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-cache, private"));
    response
}

/// The client's request id, or a new one.
fn audit_id(headers: &HeaderMap) -> HeaderValue {
    let given = headers.get(AUDIT_ID).filter(|id| id.len() <= 64).cloned();
    given.unwrap_or_else(|| {
        let id = uuid::Builder::from_random_bytes(ambient::seed().to_be_bytes()).into_uuid();
        let mut text = uuid::Uuid::encode_buffer();
        let text = id.hyphenated().encode_lower(&mut text);
        HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static("-"))
    })
}

/// The data for a request's log line.
struct RequestLog {
    method: Method,
    uri: Uri,
    started: Instant,
    trace: Option<RequestTrace>,
}

impl RequestLog {
    fn start(head: &mut Parts, span: &Span) -> Self {
        let mut trace = None;
        if !span.is_disabled() || tracing::enabled!(target: "audit", tracing::Level::DEBUG) {
            let new = RequestTrace {
                span: span.clone(),
                user: Arc::default(),
            };
            head.extensions.insert(new.clone());
            trace = Some(new);
        }
        Self {
            method: head.method.clone(),
            uri: head.uri.clone(),
            started: Instant::now(),
            trace,
        }
    }

    fn finish(&self, id: &HeaderValue, response: &Response) {
        let Self {
            method,
            uri,
            started,
            trace,
        } = self;
        let id = id.to_str().unwrap_or("-");
        let code = response.status().as_u16();
        let user = trace.as_ref().and_then(|trace| trace.user.get());
        let user = user.map_or("-", String::as_str);
        let ms = started.elapsed().as_millis();
        if matches!(*method, Method::GET | Method::HEAD) {
            tracing::trace!(target: "audit", id, user, %method, %uri, code, ms);
        } else {
            tracing::debug!(target: "audit", id, user, %method, %uri, code, ms);
        }
    }
}
