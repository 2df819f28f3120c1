//! Decides whether a request may reach a backend: the access rules and redirects, in their order.

use http::header::ORIGIN;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};

use super::client::IngressConnection;
use super::send::unavailable;
use super::{IngressContext, auth, client_certificates};
use crate::edge::ambient::{lock, now};
use crate::ingress::client_certificates::HEADER_PREFIX;
use crate::ingress::headers::remove_if;
use crate::ingress::host_settings::VirtualHostSettings;
use crate::ingress::policy::{self, IngressReply, SourceVerdict};
use crate::ingress::request::{ClientRequest, IngressRefusal};
use crate::ingress::rules::IngressPathRule;

const CLOSED: IngressRefusal = unavailable(
    "the Ingress has an access rule that Stoa does not enforce; see `stoa why ingress/NAME`",
);

const FORBIDDEN_SOURCE: IngressRefusal = IngressRefusal(
    StatusCode::FORBIDDEN,
    "the Ingress does not allow this client's address",
);

const OTHER_SCHEME: IngressRefusal = IngressRefusal(
    StatusCode::NOT_FOUND,
    "the Ingress is served on only one of HTTP and HTTPS, and this is the other",
);

const OVER_RATE: IngressRefusal =
    unavailable("this client is above the Ingress's limit-rps or limit-rpm");

const PREFLIGHT: IngressRefusal = IngressRefusal(StatusCode::NO_CONTENT, "");

const ONLY_PASSTHROUGH: IngressRefusal = IngressRefusal(
    StatusCode::MISDIRECTED_REQUEST,
    "the Ingress has ssl-passthrough, and serves only TLS connections with this host as their server name",
);

/// Applies the access rules and the redirects, and returns the cookies for the client.
pub(super) async fn admit(
    context: &IngressContext,
    host: &VirtualHostSettings,
    (main, canary): (&IngressPathRule, Option<&IngressPathRule>),
    request: &ClientRequest,
    (head, connection): (&mut Parts, &IngressConnection),
) -> Result<Vec<HeaderValue>, IngressReply> {
    let has_own_rules = |canary: &&IngressPathRule| {
        canary.origin.is_closed() || canary.origin.settings.access != main.origin.settings.access
    };
    // A host that verifies certificates itself does not pass on what a trusted proxy says about them.
    if !host.client_certificates.is_empty() {
        remove_if(&mut head.headers, |name| name.starts_with(HEADER_PREFIX));
    }
    let mut outcome = auth::IngressAuthentication::default();
    for rule in [Some(main), canary.filter(has_own_rules)]
        .into_iter()
        .flatten()
    {
        let verdict = check(context, host, rule, request, (&mut *head, connection))?;
        auth::remove_identity_headers(&rule.origin.settings.access, head);
        if verdict == SourceVerdict::NeedsAuthentication {
            Box::pin(outcome.check(context, rule, request, head)).await?;
        }
    }
    Ok(outcome.finish(head))
}

/// Applies the annotations that need no other party.
fn check(
    context: &IngressContext,
    host: &VirtualHostSettings,
    rule: &IngressPathRule,
    request: &ClientRequest,
    (head, connection): (&mut Parts, &IngressConnection),
) -> Result<SourceVerdict, IngressReply> {
    let settings = &rule.origin.settings;
    if rule.origin.is_closed() {
        return Err(CLOSED.into());
    }
    let has_certificate =
        || settings.is_passthrough || lock(&context.table).has_certificate(&request.host);
    let class_redirects = || {
        lock(&context.table)
            .classes
            .redirects_to_https(&rule.origin.class)
    };
    let ports = (connection.origin.port, context.https_port);
    policy::https_redirect(
        &settings.redirects,
        request,
        ports,
        class_redirects,
        has_certificate,
    )
    .map_or(Ok(()), Err)?;
    let is_acme = || {
        request.target.path().starts_with(policy::ACME_PATH)
            && rule.path.starts_with(policy::ACME_PATH)
    };
    if settings.only_https == Some(!request.is_https) && !is_acme() {
        return Err(OTHER_SCHEME.into());
    }
    // The backend may rely on its own handshake with each client.
    if settings.is_passthrough && !is_acme() {
        return Err(ONLY_PASSTHROUGH.into());
    }
    for auth in &host.client_certificates {
        if is_acme() {
            break;
        }
        client_certificates::check(
            context,
            auth,
            (rule, request),
            connection,
            &mut head.headers,
        )?;
    }
    let verdict = match policy::check_source(&settings.access, request.client) {
        SourceVerdict::Denied => return Err(FORBIDDEN_SOURCE.into()),
        // cert-manager adds a rule for a challenge to the Ingress itself.
        SourceVerdict::NeedsAuthentication if !is_acme() => SourceVerdict::NeedsAuthentication,
        SourceVerdict::NeedsAuthentication | SourceVerdict::Allowed => SourceVerdict::Allowed,
    };
    if let Some(limit) = &settings.rate_limit
        && !lock(&rule.origin.state.rates).admit(limit, request.client, now())
    {
        return Err(OVER_RATE.into());
    }
    // A browser sends a preflight request without credentials.
    if settings.cors.is_some()
        && head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
    {
        return Err(PREFLIGHT.into());
    }
    policy::other_redirect(rule, request).map_or(Ok(verdict), Err)
}
