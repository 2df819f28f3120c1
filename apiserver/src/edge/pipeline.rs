//! The pipeline that every request goes through: request id, audit record, panic recovery,
//! authentication, impersonation, and routing by URL.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use rustls_pki_types::CertificateDer;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::{AGENTS, User};
use tokio::time::Instant;

use super::audit::AuditRecord;
use super::auth::access_grant::{self, Authentication, Credential};
use super::auth::{browser_checks, console_sessions, header_checks, token_auth};
use super::context::ApiContext;
use super::handlers::metrics::RequestLabels;
use super::handlers::{
    aggregation, console, discovery_docs, health, join, metrics, resources, snapshot, token_request,
};
use super::transport::connection_limits::UnauthenticatedSlot;
use super::transport::in_process_client::RateLimitExemption;
use super::transport::request_info::{self, PathTarget};
use super::transport::response;
use crate::pki::CertIdentity;
use crate::{ambient, authn, impersonation};

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// The origin of a request.
#[derive(Debug)]
pub(crate) enum RequestOrigin {
    /// A network connection.
    Network(ClientConnection),
    /// A caller inside this process.
    Local(User),
}

/// What is known about a client connection.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    address: SocketAddr,
    /// The identity in its verified client certificate.
    certificate: Option<Arc<CertIdentity>>,
    /// Without a certificate, the connection counts as unauthenticated until it presents a token.
    slot: UnauthenticatedSlot,
    /// False on the console's loopback listener.
    is_tls: bool,
}

impl RequestOrigin {
    /// A connection with the certificate that its handshake verified.
    pub(crate) fn network(
        address: SocketAddr,
        certificate: Option<CertIdentity>,
        slot: UnauthenticatedSlot,
    ) -> Self {
        if certificate.is_some() {
            slot.release();
        }
        let known = certificate.map(|known| CertIdentity {
            user: known.user.authenticated(),
            ..known
        });
        Self::Network(ClientConnection {
            address,
            certificate: known.map(Arc::new),
            slot,
            is_tls: true,
        })
    }

    /// A connection to the console's loopback listener.
    pub(crate) fn plain_http(address: SocketAddr, slot: UnauthenticatedSlot) -> Self {
        Self::Network(ClientConnection {
            address,
            certificate: None,
            slot,
            is_tls: false,
        })
    }

    fn is_tls(&self) -> bool {
        matches!(self, Self::Network(network) if network.is_tls)
    }

    fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Network(network) => Some(network.address),
            Self::Local(_) => None,
        }
    }
}

/// The whole API as one function from request to response. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct ApiHandler(Arc<ApiContext>);

impl ApiHandler {
    pub(crate) fn new(context: Arc<ApiContext>) -> Self {
        Self(context)
    }

    pub(crate) fn context(&self) -> &ApiContext {
        &self.0
    }

    /// Returns the authorizer for this replica's current state.
    pub(crate) fn authorizer(&self) -> stoa_registry::authorize::Authorizer {
        self.0.engine.authorizer()
    }

    /// Extracts the identity from a new connection's certificate chain.
    pub(crate) fn certificate_identity(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Option<CertIdentity> {
        self.0.cas.identify(chain, ambient::now_s())
    }

    /// Handles a request: assigns it an id, writes its audit record, and turns a panic into a 500.
    pub(crate) async fn handle(self, origin: Arc<RequestOrigin>, request: Request) -> Response {
        let context = &self.0;
        let (mut head, body) = request.into_parts();
        let id = audit_id(&head.headers);
        let record = context.audit.as_ref();
        let record = record.map(|audit| audit.start_record(&id, &head, origin.address()));
        if let Some(record) = &record {
            head.extensions.insert(record.clone());
        }
        let log = RequestLog::start(&head);
        let mut summary = RequestSummary::default();
        let handled = authenticate_and_dispatch(context, &origin, head, body, &mut summary);
        let handled = AssertUnwindSafe(handled).catch_unwind().await;
        let is_panic = handled.is_err();
        let mut response = handled.unwrap_or_else(|_panic| {
            let RequestLog { method, uri, .. } = &log;
            tracing::error!(%method, %uri, "a request handler panicked; see the preceding log line");
            response::failure(&StatusError::internal("the server failed while handling this request"))
        });
        log.finish(&id, summary.user.as_deref(), &response);
        context.metrics.requests.observe(
            &summary.labels,
            response.status(),
            log.started.elapsed(),
            || context.engine.registry(),
        );
        if let Some(record) = record {
            response = record.finish(response, is_panic).await;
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

/// What the handlers found out about a request, for the log and the metrics.
#[derive(Default)]
struct RequestSummary {
    /// The user's name, if request logging is enabled.
    user: Option<String>,
    /// The request's metric labels.
    labels: RequestLabels,
}

/// The data for a request's log line.
struct RequestLog {
    method: Method,
    uri: Uri,
    started: Instant,
}

impl RequestLog {
    fn start(head: &Parts) -> Self {
        Self {
            method: head.method.clone(),
            uri: head.uri.clone(),
            started: Instant::now(),
        }
    }

    fn finish(&self, id: &HeaderValue, user: Option<&str>, response: &Response) {
        let Self {
            method,
            uri,
            started,
        } = self;
        let id = id.to_str().unwrap_or("-");
        let code = response.status().as_u16();
        let user = user.unwrap_or("-");
        let ms = started.elapsed().as_millis();
        if matches!(*method, Method::GET | Method::HEAD) {
            tracing::trace!(target: "audit", id, user, %method, %uri, code, ms);
        } else {
            tracing::debug!(target: "audit", id, user, %method, %uri, code, ms);
        }
    }
}

/// Authenticates the user and handles the request. Fills in `summary` for the log and the metrics.
async fn authenticate_and_dispatch(
    context: &Arc<ApiContext>,
    origin: &RequestOrigin,
    head: Parts,
    body: Body,
    summary: &mut RequestSummary,
) -> Response {
    let target = request_info::target(head.uri.path());
    summary.labels =
        RequestLabels::from_request(&head.method, &target, head.uri.query().unwrap_or_default());
    let (user, authentication) = match identify(context, origin, &head).await {
        Ok(known) => known,
        Err(failure) => return response::failure(&failure),
    };
    if tracing::enabled!(target: "audit", tracing::Level::DEBUG) {
        summary.user = user.as_ref().map(|user| user.name.clone());
    }
    // An agent would stop the runs that this side of a split does not know, and could report nothing.
    if let Some(refusal) = context.store().split_refusal()
        && user.as_ref().is_some_and(|user| user.is_in(AGENTS))
    {
        return response::failure(&refusal.into());
    }
    let request = Request::from_parts(head, body);
    let is_exempt = request.extensions().get::<RateLimitExemption>().is_some();
    let work = user.as_ref().map(|user| {
        if is_exempt {
            context.flows.admit(user, summary.labels.route(), None)
        } else {
            context.admit(user, summary.labels.route())
        }
    });
    let caller = (user, authentication);
    let handler = dispatch(
        Arc::clone(context),
        origin.is_tls(),
        caller,
        target,
        request,
    )
    .boxed();
    let result = match work {
        Some(Ok(work)) => work.run(handler).await,
        Some(Err(failure)) => Err(failure),
        None => handler.await,
    };
    result.unwrap_or_else(|failure| response::failure(&failure))
}

/// The effective user; none for an anonymous client.
async fn identify(
    context: &ApiContext,
    origin: &RequestOrigin,
    // The body need not be `Sync`, so only the head is passed on.
    request: &Parts,
) -> Result<(Option<User>, Authentication), StatusError> {
    let shown = match origin {
        RequestOrigin::Local(user) => (Some(user.clone()), Credential::InProcess),
        RequestOrigin::Network(network) => {
            header_checks::check_host(request.version, &request.headers)?;
            let token = header_checks::credentials(&request.headers)?;
            if !network.is_tls {
                check_plain_http(request, token)?;
            }
            if request.headers.contains_key(console_sessions::KEY_HEADER) {
                let session = Box::pin(console_sessions::authenticate(context, request));
                let (user, authentication) = session.await?;
                network.slot.release();
                return Ok((Some(user), authentication));
            }
            let shown = authenticate(context, network.certificate.as_ref(), token).await?;
            if shown.0.is_some() {
                network.slot.release();
            }
            shown
        }
    };
    impersonate(context, shown, request)
}

/// The console's loopback listener takes no credential but a session, so that no client is
/// configured to send its token without TLS.
fn check_plain_http(request: &Parts, token: Option<&str>) -> Result<(), StatusError> {
    browser_checks::check_loopback_host(request)?;
    match token {
        None => Ok(()),
        Some(_) => Err(StatusError::unauthorized_text(
            "this port accepts only console sessions; send tokens to the API's HTTPS port",
        )),
    }
}

/// The effective user: the authenticated one, or one that they may impersonate.
fn impersonate(
    context: &ApiContext,
    (user, credential): (Option<User>, Credential),
    request: &Parts,
) -> Result<(Option<User>, Authentication), StatusError> {
    let record = request.extensions.get::<AuditRecord>();
    if let Some(record) = record {
        record.set_user(user.as_ref(), None);
    }
    let Some(wanted) = impersonation::parse(&request.headers)? else {
        return Ok((user, Authentication::plain(credential)));
    };
    let user = user.ok_or_else(StatusError::unauthorized)?;
    let authorizer = context.engine.authorizer();
    for need in &wanted.required_permissions {
        authorizer.authorize(&user, need)?;
    }
    if let Some(record) = record {
        record.set_user(Some(&user), Some(&wanted.user));
    }
    tracing::debug!(target: "audit", user = user.name, acting_as = wanted.user.name);
    let authentication = Authentication::impersonating(credential, wanted.clone());
    Ok((Some(wanted.user), authentication))
}

/// Authenticates a request by its bearer token or client certificate.
async fn authenticate(
    context: &ApiContext,
    certificate: Option<&Arc<CertIdentity>>,
    header: Option<&str>,
) -> Result<(Option<User>, Credential), StatusError> {
    // A bearer token takes precedence over the certificate, because the client chose to send it.
    // This lets an agent that has lost its name join again.
    if let Some(header) = header {
        let token = authn::bearer(header).ok_or_else(StatusError::unauthorized)?;
        let verified = token_auth::verify(context, token, &[]).await?;
        context.expiries.observe_token(&verified);
        token_auth::record_for_rotation(context, token, &verified);
        let credential = Credential::Token(token.into(), verified.expires_s);
        return Ok((Some(verified.user.authenticated()), credential));
    }
    let Some(certificate) = certificate else {
        return Ok((None, Credential::Anonymous));
    };
    context.expiries.observe_certificate(certificate);
    let checked = match access_grant::check_certificate(context, certificate, ambient::now_s()) {
        Ok(()) => join::check_name(context, certificate).await,
        Err(failure) => Err(failure),
    };
    checked.inspect_err(|failure| {
        context
            .authenticator
            .refusals
            .add_response(certificate, failure)
    })?;
    super::handlers::ca_rotation::agents::record(context, certificate).await;
    let credential = Credential::Certificate(Arc::clone(certificate));
    Ok((Some(certificate.user.clone()), credential))
}

async fn dispatch(
    context: Arc<ApiContext>,
    is_tls: bool,
    (user, authentication): (Option<User>, Authentication),
    target: PathTarget,
    request: Request,
) -> Result<Response, StatusError> {
    let context = &context;
    if let PathTarget::Resource(path) = target {
        resources::handle(context, (user, authentication), path, request).await
    } else if let PathTarget::Console(path) = target {
        let client = (authentication, is_tls);
        Box::pin(console::handle(context, client, &path, request)).await
    } else if target == PathTarget::Root && console::is_page_request(&request) {
        Ok(console::redirect())
    } else {
        let (head, _body) = request.into_parts();
        Box::pin(handle_non_resource(context, user.as_ref(), target, &head)).await
    }
}

/// Handles non-resource paths. Only GET and HEAD are allowed.
async fn handle_non_resource(
    context: &Arc<ApiContext>,
    user: Option<&User>,
    target: PathTarget,
    head: &http::request::Parts,
) -> Result<Response, StatusError> {
    let verb = match head.method {
        Method::HEAD => "get".to_owned(),
        _ => head.method.as_str().to_ascii_lowercase(),
    };
    // The unescaped path is both authorised and served, so that an escape cannot bypass a rule.
    let path = request_info::normalize(head.uri.path());
    let path = path.as_deref().unwrap_or(head.uri.path());
    let authorizer = context.engine.authorizer();
    authorizer.authorize_path(user, &verb, path)?;
    if target != PathTarget::Unknown && !matches!(head.method, Method::GET | Method::HEAD) {
        let verb = head.method.as_str();
        return Err(StatusError::method_not_allowed(
            &GroupResource::new("", head.uri.path()),
            verb,
        ));
    }
    let headers = &head.headers;
    let query = head.uri.query().unwrap_or_default();
    Ok(match target {
        PathTarget::Root => discovery_docs::root(context),
        PathTarget::Version => health::version(),
        PathTarget::Health(kind, check) => {
            health::health(context, user, &kind, check.as_deref(), query).await
        }
        PathTarget::Snapshot => snapshot::snapshot(context, &head.method, query).await?,
        PathTarget::Metrics => metrics::metrics(context, headers).await,
        PathTarget::HealthMetrics => health::metrics(context).await,
        PathTarget::OpenId => token_request::discovery(context),
        PathTarget::OpenIdKeys => token_request::key_set(context),
        PathTarget::CoreVersions => discovery_docs::groups(context, (true, &[]), headers)?,
        PathTarget::Groups => discovery_docs::groups(
            context,
            (false, &aggregation::versions(context, user).await),
            headers,
        )?,
        PathTarget::Group(name) => {
            discovery_docs::group(context, &name, &aggregation::versions(context, user).await)
        }
        PathTarget::Resources(group, version) => {
            match context.engine.extension_server(&group, &version).zip(user) {
                Some((server, user)) => {
                    let request = Request::from_parts(head.clone(), Body::empty());
                    Box::pin(aggregation::forward(
                        context,
                        &server,
                        (user, None),
                        request,
                    ))
                    .await?
                }
                None => discovery_docs::resources(context, &group, &version),
            }
        }
        PathTarget::OpenApiV2 => discovery_docs::openapi_v2(context, headers).await?,
        PathTarget::OpenApi => discovery_docs::openapi_index(context, headers).await?,
        PathTarget::OpenApiDocument(group, version) => {
            discovery_docs::openapi(context, &group, &version, query).await?
        }
        PathTarget::Resource(_) | PathTarget::Console(_) | PathTarget::Unknown => {
            response::unknown_path()
        }
    })
}
