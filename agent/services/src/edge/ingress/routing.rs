//! Finds the rule of a request, its canary, and the Service port behind them.

use std::sync::Arc;

use http::request::Parts;
use http::{StatusCode, Uri};

use super::IngressContext;
use super::send::{BackendTarget, unavailable};
use crate::edge::ambient::lock;
use crate::ingress::host_settings::VirtualHostSettings;
use crate::ingress::policy;
use crate::ingress::request::IngressRefusal;
use crate::ingress::rules::{IngressPathRule, IngressTarget};
use crate::route::EndpointScope;

const STARTING: IngressRefusal = unavailable("the agent has not read the Ingresses yet");

const NO_RULE: IngressRefusal = IngressRefusal(
    StatusCode::NOT_FOUND,
    "no Ingress has a rule for this host and path",
);

const AMBIGUOUS_PATH: IngressRefusal = IngressRefusal(
    StatusCode::BAD_REQUEST,
    "the path has an invalid escape, or an ambiguous `..`",
);

/// Returns the rule and its host's settings, as of the same moment.
pub(super) fn find_rule(
    context: &IngressContext,
    host: &str,
    sent: &Uri,
    normal: &Uri,
) -> Result<(Arc<IngressPathRule>, Arc<VirtualHostSettings>), IngressRefusal> {
    let ingresses = lock(&context.table);
    if !ingresses.is_usable() {
        return Err(STARTING);
    }
    if ingresses.is_ambiguous(host, sent.path(), normal.path()) {
        return Err(AMBIGUOUS_PATH);
    }
    let rule = ingresses.rule(host, normal.path()).ok_or(NO_RULE)?;
    let (_, settings) = ingresses.settings_of(host).ok_or(NO_RULE)?;
    Ok((Arc::clone(rule), Arc::clone(settings)))
}

/// Returns the rule of the canary, if it gets the request. A client stays where its cookie leads.
pub(super) fn chosen_canary<'a>(
    context: &IngressContext,
    main: &'a IngressPathRule,
    head: &Parts,
    pinned: Option<u64>,
) -> Option<&'a IngressPathRule> {
    let rule = main.canary.as_deref()?;
    let canary = rule.origin.settings.canary.as_ref()?;
    let endpoints = |rule: &IngressPathRule| {
        let (route, _) = rule
            .backend
            .resolve(&rule.origin.namespace, &context.handle.table())
            .ok()?;
        Some(Vec::from_iter(
            route
                .selected(EndpointScope::Cluster)
                .iter()
                .map(|it| it.cookie()),
        ))
    };
    let own = endpoints(rule).filter(|all| !all.is_empty())?;
    let by_cookie = pinned.and_then(|cookie| {
        (own.contains(&cookie) || endpoints(main)?.contains(&cookie)).then(|| own.contains(&cookie))
    });
    let by_chance = || rand::random_range(..canary.total) < canary.weight;
    policy::wants_canary(canary, &head.headers)
        .or(by_cookie)
        .unwrap_or_else(by_chance)
        .then_some(rule)
}

/// Returns the Service port of the rule, or of its canary.
pub(super) fn target<'a>(
    context: &IngressContext,
    main: &'a IngressPathRule,
    canary: Option<&IngressPathRule>,
) -> Result<BackendTarget<'a>, IngressRefusal> {
    if main.backend == IngressTarget::None {
        return Err(NO_RULE);
    }
    let services = context.handle.table();
    let settings = &main.origin.settings;
    if !services.is_usable() {
        return Err(STARTING);
    }
    let resolved = canary
        .unwrap_or(main)
        .backend
        .resolve(&main.origin.namespace, &services);
    let (route, of_port) = resolved.map_err(|problem| unavailable(problem.text()))?;
    Ok(BackendTarget {
        route,
        protocol: settings.protocol.unwrap_or(of_port),
        settings,
        pinned: None,
        takes_trailers: false,
        interim: None,
    })
}
