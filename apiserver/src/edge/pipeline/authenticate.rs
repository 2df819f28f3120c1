//! Finds out who sends a request, and whom they impersonate.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::request::Parts;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, User};

use super::observe::RequestTrace;
use crate::edge::audit::AuditRecord;
use crate::edge::auth::access_grant::{self, Authentication, Credential};
use crate::edge::auth::{
    agent_cas, agent_names, browser_checks, console_sessions, header_checks, token_auth,
};
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, Caller};
use crate::edge::transport::request_origin::RequestOrigin;
use crate::pki::CertIdentity;
use crate::{ambient, authn, impersonation};

/// Adds the [`Caller`] to the request. A client without a credential passes as anonymous.
pub(super) async fn layer(
    State(context): ApiState,
    request: Request,
    next: Next,
) -> Result<Response, StatusError> {
    let (mut head, body) = request.into_parts();
    let origin = head.extensions.remove::<Arc<RequestOrigin>>();
    let origin = origin.ok_or_else(|| StatusError::internal("the request has no origin"))?;
    let (user, authentication) = identify(&context, &origin, &head).await?;

    if let Some(user) = &user {
        if let Some(trace) = head.extensions.get::<RequestTrace>() {
            trace.set_user(&user.name);
        }
        // An agent would stop the runs that this side of a split does not know, and could report nothing.
        if user.is_in(AGENTS)
            && let Some(refusal) = context.store().split_refusal()
        {
            return Err(refusal.into());
        }
    }
    head.extensions.insert(Caller {
        user,
        authentication,
        is_tls: origin.is_tls(),
    });
    Ok(next.run(Request::from_parts(head, body)).await)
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
                let session = Box::pin(console_sessions::authenticate(
                    &context.authenticator,
                    request,
                ));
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
        let verified = token_auth::verify(&context.authenticator, token, &[]).await?;
        context.authenticator.expiries.observe_token(&verified);
        token_auth::record_for_rotation(&context.authenticator, token, &verified);
        let credential = Credential::Token(token.into(), verified.expires_s);
        return Ok((Some(verified.user.authenticated()), credential));
    }
    let Some(certificate) = certificate else {
        return Ok((None, Credential::Anonymous));
    };
    context
        .authenticator
        .expiries
        .observe_certificate(certificate);
    let checked = match access_grant::check_certificate(
        &context.authenticator,
        certificate,
        ambient::now_s(),
    ) {
        Ok(()) => agent_names::check_name(&context.authenticator, certificate).await,
        Err(failure) => Err(failure),
    };
    checked.inspect_err(|failure| {
        context
            .authenticator
            .refusals
            .add_response(certificate, failure)
    })?;
    agent_cas::record(&context.authenticator, certificate).await;
    let credential = Credential::Certificate(Arc::clone(certificate));
    Ok((Some(certificate.user.clone()), credential))
}
