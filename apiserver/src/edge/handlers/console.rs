//! `/console/`: the web console's files, `/console/session`, where its pages sign in and out, and
//! `/console/oidc`, which names the provider.

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use serde::{Deserialize, Serialize};
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::{GROUP, VERSION};
use stoa_objects::status::StatusError;
use stoa_objects::user::RequestAttributes;

use crate::ambient;
use crate::authn::session::{
    ConsoleSession, PARENT_BYTES_MAX, ParentCredential, SessionParent, SessionStage,
};
use crate::edge::audit::AuditRecord;
use crate::edge::auth::access_grant::{Authentication, ended_session};
use crate::edge::auth::console_sessions::{KEY_HEADER, REPLACED_KEY_HEADER};
use crate::edge::auth::oidc::{AuthorizationCode, ProviderTokens};
use crate::edge::auth::{browser_checks, console_sessions, session_renewal, token_auth};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, Caller};
use crate::edge::transport::negotiate::{self, header_text};
use crate::edge::transport::{request_info, response};
use crate::flow_control::current;

const ROOT: &str = "/console/";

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
pub(crate) fn is_page_request(method: &Method, headers: &HeaderMap) -> bool {
    let accept = header_text(headers, header::ACCEPT);
    method == Method::GET && accept.is_some_and(|types| types.starts_with("text/html"))
}

/// Leads a browser to the console.
pub(crate) fn redirect() -> Response {
    let mut response = response::text(302, "");
    let location = HeaderValue::from_static(ROOT);
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// `GET /console/FILE`.
pub(crate) async fn file(State(context): ApiState, uri: Uri, headers: HeaderMap) -> Response {
    let path = request_info::normalize(uri.path()).unwrap_or_default();
    let path = path.strip_prefix(ROOT).unwrap_or_default();
    // The page's relative URLs need the trailing slash.
    if path.is_empty() && uri.path() != ROOT {
        return redirect();
    }
    let gzip = negotiate::accepts_gzip(header_text(&headers, header::ACCEPT_ENCODING));
    let file = context
        .console
        .files
        .and_then(|files| files(path, &headers, gzip));
    file.map_or_else(response::unknown_path, |file| file.map(Body::from))
}

/// `GET /console/oidc`.
pub(crate) async fn provider(State(context): ApiState) -> Result<Response, StatusError> {
    let request = match &context.authenticator.oidc {
        Some(oidc) => oidc.authorization_request(&context.engine).await?,
        None => None,
    };
    response::object(200, &request)
}

/// `GET /console/session`.
pub(crate) async fn session(
    State(context): ApiState,
    Extension(caller): Extension<Caller>,
) -> Result<Response, StatusError> {
    let found = SessionResponse {
        session: caller.authentication.session().ok_or_else(ended_session)?,
        cluster_name: context.console.cluster_name.as_deref(),
        is_renewable: caller.authentication.is_renewable(),
    };
    response::object(200, &found)
}

/// `DELETE /console/session`.
pub(crate) async fn sign_out(
    State(context): ApiState,
    Extension(caller): Extension<Caller>,
    head: Parts,
) -> Result<Response, StatusError> {
    let name = &caller
        .authentication
        .session()
        .ok_or_else(ended_session)?
        .name;
    audit(&head, &attributes("delete", "consolesessions", name));
    if let Some(credential) = console_sessions::end(context.store(), &head, &KEY_HEADER).await? {
        session_renewal::revoke(&context.authenticator, credential);
    }
    let cluster_id = context.store().cluster_id();
    let cookie = browser_checks::set_cookie(&head, (cluster_id, caller.is_tls), "", 0);
    with_cookie(response::value(200, &json!({})), cookie)
}

/// `POST /console/session`.
pub(crate) async fn sign_in(
    State(context): ApiState,
    Extension(caller): Extension<Caller>,
    head: Parts,
    body: Body,
) -> Result<Response, StatusError> {
    browser_checks::check_same_origin(&head)?;
    let body = context.body_reader.read(body, PARENT_BYTES_MAX).await?;
    let body = codec::from_slice(&body).map_err(|_malformed| {
        StatusError::bad_request(r#"the body must be {"code": "..."} or {"token": "..."}"#)
    })?;
    let (user, authentication) = match body {
        SignInRequest::Code(code) => {
            console_sessions::authenticate_code(&context.authenticator, &code, &head).await?
        }
        SignInRequest::Token(token) => {
            let parent = SessionParent {
                credential: ParentCredential::Token(token),
                impersonation: None,
            };
            let found =
                console_sessions::authenticate_parent(&context.authenticator, parent, None, &head)
                    .await;
            found.map_err(|failure| match failure.code() {
                401 => StatusError::unauthorized_text("this token is invalid, expired or revoked"),
                _ => failure,
            })?
        }
        SignInRequest::Oidc(code) => {
            let parent = Box::pin(redeem(&context, &code)).await?;
            console_sessions::authenticate_parent(&context.authenticator, parent, None, &head)
                .await?
        }
    };
    audit(&head, &attributes("create", "consolesessions", ""));
    // A token may start a session if it may create a link. A join token may not.
    let authorizer = context.engine.authorizer();
    authorizer.authorize(&user, &attributes("create", "consolelinks", ""))?;
    // The pipeline did not know the user yet.
    let work = context.admit(&user, ("create", "consolesessions"))?;
    let _permit = work.run(Box::pin(current::acquire_permit())).await?;
    let [cookie, half] = std::array::from_fn(|_| console_sessions::new_secret());
    let secret = format!("{cookie}.{half}");
    let session = console_sessions::create(
        &context.authenticator,
        SessionStage::Session,
        &authentication,
        &secret,
    )
    .await?;
    Box::pin(end_replaced_session(&context, &head, &authentication)).await;
    let max_age_s = session.expires_s().saturating_sub(ambient::now_s());
    let cluster_id = context.store().cluster_id();
    let cookie = browser_checks::set_cookie(&head, (cluster_id, caller.is_tls), &cookie, max_age_s);
    let created = response::value(201, &json!({"key": format!("{}.{half}", session.name)}));
    with_cookie(response::confidential(created), cookie)
}

/// Ends the browser's previous session, from which it could no longer sign out.
async fn end_replaced_session(context: &ApiContext, head: &Parts, successor: &Authentication) {
    match console_sessions::end(context.store(), head, &REPLACED_KEY_HEADER).await {
        // Two sign-ins of one browser may share a grant at the provider. Revoking the old refresh token
        // would then revoke the new one.
        Ok(Some(credential)) if !successor.is_renewable() => {
            session_renewal::revoke(&context.authenticator, credential);
        }
        Ok(_) => {}
        // The link or the code is used up, so the sign-in must succeed.
        Err(failure) => tracing::warn!(%failure, "cannot end a replaced console session"),
    }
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
    let expires_s = token_auth::verify(&context.authenticator, &id_token, &[])
        .await?
        .expires_s;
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
