//! Passes the requests for an APIService's group version to its extension server, and adds it to discovery.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::future::join_all;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_body_util::Full;
use stoa_objects::discovery::extensions::ExtensionVersion;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use tokio::time::{Instant, timeout};

use crate::edge::auth::access_grant::AccessGrant;
use crate::edge::context::ApiContext;
use crate::edge::extension_states::ExtensionState;
use crate::edge::extract::RequestInfo;
use crate::engine::aggregation::ExtensionServer;

/// The only headers that pass, so that neither side gets the other's credentials, and no client can name a user.
const REQUEST_HEADERS: [HeaderName; 4] = [
    header::ACCEPT,
    header::CONTENT_TYPE,
    header::IF_NONE_MATCH,
    header::USER_AGENT,
];
const RESPONSE_HEADERS: [HeaderName; 4] = [
    header::CONTENT_TYPE,
    header::ETAG,
    header::RETRY_AFTER,
    header::WARNING,
];

/// How long a list of resources is used, and how long discovery waits for the first one.
const RESOURCES_AGE_MAX: Duration = Duration::from_secs(10);
const FIRST_LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Forwards a request for a resource that this server does not have. Returns `failure` if no other has it.
pub(super) async fn forward_or(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    request: Request,
    failure: StatusError,
) -> Result<Response, StatusError> {
    let server = context
        .engine
        .extension_server(&info.path.group, &info.path.version);
    forward(
        context,
        &server.ok_or(failure)?,
        (&info.user, Some(info.grant)),
        request,
    )
    .await
}

/// Forwards an authorised request. With a grant, its response ends when that is withdrawn.
pub(crate) async fn forward(
    context: &Arc<ApiContext>,
    server: &ExtensionServer,
    (user, grant): (&User, Option<AccessGrant>),
    request: Request,
) -> Result<Response, StatusError> {
    let name = format!("{}.{}", server.version, server.group);
    // With `Retry-After`, clients would try ten times before they report it.
    let unavailable = |problem: &str| {
        StatusError::unavailable(format!("the APIService {name} is not available: {problem}"))
            .retry_after(0)
    };
    server
        .problem
        .as_deref()
        .map(unavailable)
        .map_or(Ok(()), Err)?;
    let (head, body) = request.into_parts();
    // The other server could resolve these to a path that was not authorised.
    let path = percent_encoding::percent_decode_str(head.uri.path()).decode_utf8_lossy();
    if head.headers.contains_key(header::UPGRADE) || path.split('/').any(|part| part == "..") {
        return Err(StatusError::bad_request(
            "an APIService gets neither upgrades nor paths with `..`",
        ));
    }
    let state = context.extensions.of(server);
    let busy = |_full| {
        StatusError::too_many_requests(format!("too many requests wait for the APIService {name}"))
    };
    let _permit = state.waiting.try_acquire().map_err(busy)?;
    let mut request = http::Request::new(Full::new(
        context
            .body_reader
            .receive(body, context.limits.body_bytes)
            .await?,
    ));
    (*request.method_mut(), *request.headers_mut()) =
        (head.method, only(&head.headers, &REQUEST_HEADERS));
    *request.uri_mut() = head
        .uri
        .path_and_query()
        .cloned()
        .map(Into::into)
        .unwrap_or_default();
    let sent = context
        .engine
        .send_to_extension((server, &context.cas), user, request);
    let response = timeout(context.limits.request_timeout, Box::pin(sent))
        .await
        .map_err(|_late| unavailable("no response in time"))?;
    let (head, body) = response
        .map_err(|problem| unavailable(&problem))?
        .into_parts();
    let mut response = Response::new(match grant {
        Some(grant) => Body::new(
            context
                .reauthorizer
                .register(grant)
                .wrap(body, |_| Bytes::new()),
        ),
        None => Body::new(body),
    });
    (*response.status_mut(), *response.headers_mut()) =
        (head.status, only(&head.headers, &RESPONSE_HEADERS));
    response.headers_mut().insert(
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("sandbox"),
    );
    Ok(response)
}

fn only(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let kept = headers.iter().filter(|(name, _)| names.contains(name));
    kept.map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Returns the group versions for discovery, the preferred ones first. The controllers get none: collecting
/// garbage and deleting a namespace must not wait for another server.
pub(crate) async fn versions(
    context: &Arc<ApiContext>,
    user: Option<&User>,
) -> Vec<ExtensionVersion> {
    if user.is_some_and(User::is_system) {
        return Vec::new();
    }
    let mut servers = context.engine.extension_servers();
    servers.sort_by_key(|server| -server.priority);
    join_all(
        servers
            .into_iter()
            .map(|server| version(Arc::clone(context), server)),
    )
    .await
}

async fn version(context: Arc<ApiContext>, server: ExtensionServer) -> ExtensionVersion {
    let state = context.extensions.of(&server);
    let group = server.group.clone();
    let version = server.version.clone();
    if server.problem.is_some() {
        return ExtensionVersion {
            group,
            version,
            resources: None,
        };
    }
    let lock = |state: &ExtensionState| {
        state
            .resources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    };
    let (requested, known) = lock(&state);
    if requested.is_none_or(|at| at.elapsed() > RESOURCES_AGE_MAX) {
        let own = Arc::clone(&state);
        own.resources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .0 = Some(Instant::now());
        let refresh = tokio::spawn(async move {
            if let Ok(list) = context
                .engine
                .discover_extension(&server, &context.cas)
                .await
            {
                own.resources
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .1 = Some(list);
            }
        });
        if known.is_none() {
            let _is_stale = timeout(FIRST_LIST_TIMEOUT, refresh).await;
        }
    }
    ExtensionVersion {
        group,
        version,
        resources: known.or_else(|| lock(&state).1),
    }
}
