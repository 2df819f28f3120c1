//! Authenticates a request: by a password, or by a request to another service.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, SET_COOKIE, TRANSFER_ENCODING, UPGRADE,
    WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use stoa_manifests::ingress::{AccessRules, AuthHost, BasicAuth, EditedMessage, ExternalAuth};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::send::unavailable;
use super::{IngressContext, auth_target};
use crate::edge::ambient::lock;
use crate::ingress::hosts::SecretUse;
use crate::ingress::policy::{self, IngressReply};
use crate::ingress::request::{ClientRequest, IngressRefusal};
use crate::ingress::rules::IngressPathRule;
use crate::ingress::{headers, passwords};

/// How long the other service may take.
const EXTERNAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How many verified passwords of one Secret are remembered.
const VERIFIED_MAX: usize = 1_024;

const UNAUTHORIZED: IngressRefusal = IngressRefusal(
    StatusCode::UNAUTHORIZED,
    "the Ingress requires authentication",
);

const FORBIDDEN: IngressRefusal = IngressRefusal(
    StatusCode::FORBIDDEN,
    "the Ingress's authentication service refuses the request",
);

const NO_VERDICT: IngressRefusal = IngressRefusal(
    StatusCode::INTERNAL_SERVER_ERROR,
    "the Ingress's authentication service gave no verdict; see `stoa why ingress/NAME`",
);

const NO_PASSWORDS: IngressRefusal =
    unavailable("the Ingress's Secret of passwords is not available");

const BUSY: IngressRefusal =
    unavailable("the namespace of this host uses its whole share of the Ingress's password checks");

/// The passwords of one Secret, and the fingerprints of those that clients have sent.
#[derive(Debug)]
pub(super) struct PasswordChecks {
    pub(super) file: passwords::PasswordFile,
    verified: Mutex<BTreeSet<[u8; 20]>>,
    /// Lets the hashes take one CPU at most, whatever clients send.
    turn: Arc<Semaphore>,
}

impl PasswordChecks {
    pub(super) fn new(file: passwords::PasswordFile) -> Self {
        Self {
            file,
            verified: Mutex::default(),
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Removes the headers in which the backend expects what the authentication service has said.
pub(super) fn remove_identity_headers(access: &AccessRules, head: &mut Parts) {
    let Some(external) = &access.external else {
        return;
    };
    let is_identity = |name: &str| {
        external
            .response_headers
            .iter()
            .any(|own| headers::is_same_name(own, name))
    };
    // The service must still see the client's credentials. Its response replaces them.
    headers::remove_if(&mut head.headers, |name| {
        name != AUTHORIZATION.as_str() && is_identity(name)
    });
}

/// What the checks of a rule and of its canary have found.
#[derive(Default)]
pub(super) struct IngressAuthentication {
    cookies: Vec<HeaderValue>,
    has_password: bool,
}

impl IngressAuthentication {
    pub(super) async fn check(
        &mut self,
        context: &IngressContext,
        rule: &IngressPathRule,
        request: &ClientRequest,
        head: &mut Parts,
    ) -> Result<(), IngressReply> {
        let access = &rule.origin.settings.access;
        let by_password = match &access.basic {
            Some(basic) => Some(
                check_password(
                    context,
                    rule,
                    basic,
                    head.headers.get(AUTHORIZATION).cloned(),
                )
                .await,
            ),
            None => None,
        };
        let is_verified = matches!(by_password, Some(Ok(())));
        if !access.needs_only_one || access.external.is_none() {
            by_password.transpose()?;
        }
        let is_satisfied = access.needs_only_one && is_verified;
        if !is_satisfied && let Some(external) = &access.external {
            let checked = Box::pin(check_with_service(context, rule, external, (request, head)));
            self.cookies.extend(checked.await?);
        }
        self.has_password |= is_verified;
        Ok(())
    }

    /// Returns the cookies that the authentication service has for the client.
    pub(super) fn finish(self, head: &mut Parts) -> Vec<HeaderValue> {
        // As in ingress-nginx, the backend does not get the password.
        if self.has_password
            && head
                .headers
                .get(AUTHORIZATION)
                .is_some_and(|it| passwords::credentials(it.as_bytes()).is_some())
        {
            head.headers.remove(AUTHORIZATION);
        }
        self.cookies
    }
}

async fn check_password(
    context: &IngressContext,
    rule: &IngressPathRule,
    basic: &BasicAuth,
    header: Option<HeaderValue>,
) -> Result<(), IngressReply> {
    let namespace = &rule.origin.namespace;
    let checks = context
        .secrets
        .passwords(&SecretUse::passwords(namespace, basic))
        .ok_or(NO_PASSWORDS)?;
    let challenge = || {
        IngressReply::from(UNAUTHORIZED).with_header(
            WWW_AUTHENTICATE,
            &format!("Basic realm=\"{}\"", basic.realm.replace(['"', '\\'], "")),
        )
    };
    let (user, password) = header
        .and_then(|it| passwords::credentials(it.as_bytes()))
        .ok_or_else(challenge)?;
    let hash = checks.file.hash_of(&user).ok_or_else(challenge)?.to_owned();
    let fingerprint = passwords::fingerprint(&hash, &password);
    let is_known = || lock(&checks.verified).contains(&fingerprint);
    if is_known() {
        return Ok(());
    }
    let permit = context.permit(&context.password_checks, rule).ok_or(BUSY)?;
    let turn = Arc::clone(&checks.turn).acquire_owned().await;
    // The permits must outlast the hashing, even if the client does not wait for it.
    let verify = move || (passwords::verify(&hash, &password), permit, turn).0;
    if !is_known() && !spawn_blocking(verify).await.unwrap_or(false) {
        return Err(challenge());
    }
    let mut verified = lock(&checks.verified);
    if verified.len() >= VERIFIED_MAX {
        verified.clear();
    }
    verified.insert(fingerprint);
    Ok(())
}

async fn check_with_service(
    context: &IngressContext,
    rule: &IngressPathRule,
    auth: &ExternalAuth,
    (request, head): (&ClientRequest, &mut Parts),
) -> Result<Vec<HeaderValue>, IngressReply> {
    let fail = |cause: &str| {
        let message = format!("requests get 500, because the auth-url gives no verdict: {cause}");
        context
            .events
            .report(rule.origin.warning("AuthenticationUnavailable", message));
        IngressReply::from(NO_VERDICT)
    };
    let question =
        question(rule, auth, request, head).ok_or_else(|| fail("it is not a valid URL"))?;
    let response = timeout(
        EXTERNAL_TIMEOUT,
        Box::pin(auth_target::send_request(
            context,
            rule,
            (&auth.url, request),
            question,
        )),
    )
    .await;
    let response = response
        .unwrap_or(Err("it does not respond"))
        .map_err(fail)?;
    let values = |name: &str| Vec::from_iter(response.headers.get_all(name).iter().cloned());
    let mut refusal = match response.status {
        StatusCode::UNAUTHORIZED => {
            policy::sign_in_redirect(auth, rule, request).unwrap_or_else(|| UNAUTHORIZED.into())
        }
        StatusCode::FORBIDDEN => return Err(FORBIDDEN.into()),
        status if status.is_success() => {
            for name in auth
                .response_headers
                .iter()
                .filter_map(|name| name.parse::<HeaderName>().ok())
            {
                head.headers.remove(&name);
                values(name.as_str())
                    .into_iter()
                    .for_each(|value| _ = head.headers.append(&name, value));
            }
            return Ok(values(SET_COOKIE.as_str()));
        }
        status => {
            return Err(fail(&format!(
                "its status is {}, not 2xx, 401 or 403",
                status.as_u16()
            )));
        }
    };
    for name in [WWW_AUTHENTICATE, SET_COOKIE] {
        refusal.headers.extend(
            values(name.as_str())
                .into_iter()
                .map(|value| (name.clone(), value)),
        );
    }
    Err(refusal)
}

/// Returns the request for the service: the client's headers, and those of ingress-nginx that describe
/// the original request.
fn question(
    rule: &IngressPathRule,
    auth: &ExternalAuth,
    request: &ClientRequest,
    original: &Parts,
) -> Option<Parts> {
    let mut head = original.clone();
    head.method = auth.method.parse().unwrap_or(Method::GET);
    head.uri = policy::expand(&auth.url.target, rule, request)
        .parse()
        .ok()?;
    for name in [CONTENT_LENGTH, TRANSFER_ENCODING, CONNECTION, UPGRADE] {
        head.headers.remove(name);
    }
    if let AuthHost::Named(host) = &auth.url.host {
        let is_default = auth.url.port == if auth.url.is_tls { 443 } else { 80 };
        let text = if is_default {
            host.clone()
        } else {
            format!("{host}:{}", auth.url.port)
        };
        head.headers.insert(HOST, text.try_into().ok()?);
    }
    let url = policy::original_url(request);
    let target = request.target.to_string();
    for (name, value) in [
        ("x-original-url", url.as_str()),
        ("x-original-uri", &target),
        ("x-original-method", original.method.as_str()),
        ("x-auth-request-redirect", &target),
    ] {
        head.headers.insert(name, value.try_into().ok()?);
    }
    headers::edit(
        &mut head.headers,
        &[EditedMessage::Request],
        &auth.request_headers,
        rule,
        request,
    );
    Some(head)
}
