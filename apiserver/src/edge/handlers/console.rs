//! `/console/`: the web console's files, `/console/session`, where its pages sign in and out, and
//! `/console/oidc`, which names the provider.

use std::net::SocketAddr;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, header};
use serde::{Deserialize, Serialize};
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::RequestAttributes;

use super::resources::header_text;
use crate::ambient;
use crate::authn::TOKEN_BYTES_MAX;
use crate::authn::session::{ConsoleSession, ParentCredential, SessionParent, SessionStage};
use crate::edge::audit::AuditRecord;
use crate::edge::auth::access_grant::Authentication;
use crate::edge::auth::oidc::{AuthorizationCode, ProviderTokens};
use crate::edge::auth::{browser_checks, console_sessions, token_auth};
use crate::edge::context::ApiContext;
use crate::edge::transport::{negotiate, response};
use crate::flow_control::current;

const ROOT: &str = "/console/";

/// Returns the response for a path below `/console/`, given the request's headers and whether it
/// accepts gzip.
pub type ConsoleFileFn = fn(&str, &HeaderMap, bool) -> Option<http::Response<Bytes>>;

/// The configuration of the web console.
#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// Its files; `None` serves none.
    pub files: Option<ConsoleFileFn>,
    /// A loopback address at which it is also served over plain HTTP; port 0 picks a free port.
    pub listen: Option<SocketAddr>,
    /// The name in its header and title.
    pub cluster_name: Option<String>,
}

/// Response to `GET /console/session`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SessionResponse<'a> {
    #[serde(flatten)]
    session: &'a ConsoleSession,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_name: Option<&'a str>,
    /// Whether requests renew its token, so that the page must keep sending some.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_renewable: bool,
}

/// Body of `POST /console/session`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum SignInRequest {
    Code(String),
    Token(String),
    Oidc(AuthorizationCode),
}

/// Returns true for a browser's request for a page.
pub(crate) fn is_page_request(request: &Request) -> bool {
    let accept = header_text(request.headers(), header::ACCEPT);
    request.method() == Method::GET && accept.is_some_and(|types| types.starts_with("text/html"))
}

/// Leads a browser to the console.
pub(crate) fn redirect() -> Response {
    let mut response = response::text(302, "");
    let location = HeaderValue::from_static(ROOT);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Handles a request for a path below `/console/`. It needs no permission.
pub(crate) async fn handle(
    context: &ApiContext,
    (authentication, is_tls): (Authentication, bool),
    path: &str,
    request: Request,
) -> Result<Response, StatusError> {
    let (head, body) = request.into_parts();
    let session = || {
        let session = authentication.session();
        session.ok_or_else(console_sessions::ended_session)
    };
    match (head.method.as_str(), path) {
        ("POST", "session") => sign_in(context, &head, body, is_tls).await,
        ("GET", "oidc") => {
            let request = match &context.authenticator.oidc {
                Some(oidc) => Box::pin(oidc.authorization_request(&context.engine)).await?,
                None => None,
            };
            response::object(200, &request)
        }
        ("GET", "session") => {
            let found = SessionResponse {
                session: session()?,
                cluster_name: context.console.cluster_name.as_deref(),
                is_renewable: authentication.is_renewable(),
            };
            response::object(200, &found)
        }
        ("DELETE", "session") => {
            let name = &session()?.name;
            audit(&head, &attributes("delete", "consolesessions", name));
            let key = SessionStage::Session.key(name);
            console_sessions::remove(context.store(), vec![key]).await?;
            let cluster_id = context.store().cluster_id();
            let cookie = browser_checks::set_cookie(&head, (cluster_id, is_tls), "", 0);
            with_cookie(response::value(200, &json!({})), cookie)
        }
        // The page's relative URLs need the trailing slash.
        ("GET" | "HEAD", "") if head.uri.path() != ROOT => Ok(redirect()),
        ("GET" | "HEAD", _) => {
            let gzip = negotiate::accepts_gzip(header_text(&head.headers, header::ACCEPT_ENCODING));
            let files = context.console.files;
            let file = files.and_then(|files| files(path, &head.headers, gzip));
            Ok(file.map_or_else(response::unknown_path, |file| file.map(Body::from)))
        }
        (method, _) => Err(StatusError::method_not_allowed(
            &GroupResource::new("", head.uri.path()),
            method,
        )),
    }
}

async fn sign_in(
    context: &ApiContext,
    head: &Parts,
    body: Body,
    is_tls: bool,
) -> Result<Response, StatusError> {
    browser_checks::check_same_origin(head)?;
    let body = context.body_reader.read(body, TOKEN_BYTES_MAX).await?;
    let body = codec::from_slice(&body).map_err(|_malformed| {
        StatusError::bad_request(r#"the body must be {"code": "..."} or {"token": "..."}"#)
    })?;
    let (user, authentication) = match body {
        SignInRequest::Code(code) => {
            console_sessions::authenticate_code(context, &code, head).await?
        }
        SignInRequest::Token(token) => {
            let parent = SessionParent {
                credential: ParentCredential::Token(token),
                impersonation: None,
            };
            let found = console_sessions::authenticate_parent(context, parent, None, head).await;
            found.map_err(|failure| match failure.code() {
                401 => StatusError::unauthorized_text("this token is invalid, expired or revoked"),
                _ => failure,
            })?
        }
        SignInRequest::Oidc(code) => {
            let parent = Box::pin(redeem(context, &code)).await?;
            console_sessions::authenticate_parent(context, parent, None, head).await?
        }
    };
    audit(head, &attributes("create", "consolesessions", ""));
    // A token may start a session if it may create a link. A join token may not.
    let authorizer = context.engine.authorizer();
    authorizer.authorize(&user, &attributes("create", "consolelinks", ""))?;
    // The pipeline did not know the user yet.
    let work = context.admit(&user, ("create", "consolesessions"))?;
    let _permit = work.run(Box::pin(current::acquire_permit())).await?;
    let [cookie, half] = std::array::from_fn(|_| console_sessions::new_secret());
    let secret = format!("{cookie}.{half}");
    let session =
        console_sessions::create(context, SessionStage::Session, &authentication, &secret).await?;
    let max_age_s = session.expires_s().saturating_sub(ambient::now_s());
    let cluster_id = context.store().cluster_id();
    let cookie = browser_checks::set_cookie(head, (cluster_id, is_tls), &cookie, max_age_s);
    let created = response::value(201, &json!({"key": format!("{}.{half}", session.name)}));
    with_cookie(response::confidential(created), cookie)
}

async fn redeem(
    context: &ApiContext,
    code: &AuthorizationCode,
) -> Result<SessionParent, StatusError> {
    let oidc = context.authenticator.oidc.as_ref();
    let oidc =
        oidc.ok_or_else(|| StatusError::bad_request("this server has no --oidc-issuer-url"))?;
    let ProviderTokens {
        id_token,
        refresh_token,
    } = oidc.redeem(&context.engine, code).await?;
    let expires_s = token_auth::verify(context, &id_token, &[]).await?.expires_s;
    let tokens = (id_token, refresh_token);
    Ok(SessionParent {
        credential: ParentCredential::of_provider(tokens, expires_s, ambient::now_s()),
        impersonation: None,
    })
}

fn with_cookie(mut response: Response, cookie: String) -> Result<Response, StatusError> {
    let cookie = HeaderValue::try_from(cookie).map_err(StatusError::internal)?;
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    Ok(response)
}

/// The attributes of a request for a cluster-scoped resource of `stoa.dev`.
pub(super) fn attributes(verb: &str, resource: &str, name: &str) -> RequestAttributes {
    RequestAttributes {
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        version: VERSION.to_owned(),
        resource: resource.to_owned(),
        name: name.to_owned(),
        ..RequestAttributes::default()
    }
}

fn audit(head: &Parts, attributes: &RequestAttributes) {
    if let Some(record) = head.extensions.get::<AuditRecord>() {
        record.set_resource(attributes);
    }
}
