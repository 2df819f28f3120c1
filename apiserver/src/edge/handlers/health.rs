//! `/version`, `/healthz`, `/livez`, `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{MatchedPath, Path, Query, State};
use axum::response::Response;
use serde_json::json;
use stoa_objects::keys;

use super::explanations;
use crate::edge::auth::expiries;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, Caller};
use crate::edge::transport::response;

/// How long a readiness check waits for a linearizable read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The Kubernetes minor version that the server reports. kubectl warns if its own differs by more
/// than one. This value suits current clients and 1.36, whose behaviour this server implements.
const MINOR: &str = "35";

/// `GET /version`.
pub(crate) async fn version() -> Response {
    let git = format!("v1.{MINOR}.0+stoa-{}", env!("CARGO_PKG_VERSION"));
    let value = json!({
        "major": "1", "minor": MINOR, "gitVersion": git, "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z", "goVersion": "none", "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    });
    response::value(200, &value)
}

/// One line of the verbose response.
struct HealthzCheck {
    name: &'static str,
    failure: Option<String>,
}

impl HealthzCheck {
    fn passed(name: &'static str) -> Self {
        let failure = None;
        Self { name, failure }
    }

    fn new(name: &'static str, passed: bool, reason: &str) -> Self {
        let failure = (!passed).then(|| reason.to_owned());
        Self { name, failure }
    }
}

/// `GET /healthz`, `/livez` and `/readyz`. `check` selects one check; `query` may exclude some.
/// Only users who may read metrics see why a check fails.
pub(crate) async fn health(
    State(context): ApiState,
    Extension(caller): Extension<Caller>,
    route: MatchedPath,
    check: Option<Path<String>>,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    let kind = route.as_str().split('/').nth(1).unwrap_or_default();
    let mut checks = match kind {
        "readyz" => readiness_checks(&context).await,
        "livez" => liveness_checks(&context),
        _ => vec![HealthzCheck::passed("ping")],
    };
    let mut warnings = Vec::new();
    if context
        .engine
        .authorizer()
        .authorize_path(caller.user.as_ref(), "get", "/metrics")
        .is_ok()
    {
        // A probe must stay cheap, so the list of problems is counted only on request.
        let wants_list = kind == "readyz" && check.is_none() && is_verbose(&query);
        warnings = problem_lines(&context, wants_list).await;
    } else {
        for failure in checks.iter_mut().filter_map(|one| one.failure.as_mut()) {
            "reason withheld".clone_into(failure);
        }
    }
    match check {
        Some(Path(name)) => single_check_response(&checks, &name),
        None => all_checks_response(&checks, kind, &query, &warnings),
    }
}

/// `GET /metrics/slis`: the checks as Kubernetes' metric, which kube-prometheus scrapes.
pub(crate) async fn metrics(State(context): ApiState) -> Response {
    const NAME: &str = "kubernetes_healthcheck";
    let mut text = format!("# HELP {NAME} 1 if this check passes.\n# TYPE {NAME} gauge\n");
    for (kind, checks) in [
        ("livez", liveness_checks(&context)),
        ("readyz", readiness_checks(&context).await),
    ] {
        for HealthzCheck { name, failure } in checks {
            let value = u8::from(failure.is_none());
            text += &format!("{NAME}{{name=\"{name}\",type=\"{kind}\"}} {value}\n");
        }
    }
    response::text(200, text)
}

/// Returns this server's own warnings, and then the counts of the cluster's other problems.
async fn problem_lines(context: &Arc<ApiContext>, wants_list: bool) -> Vec<String> {
    let own = expiries::warnings(&context.authenticator);
    let mut lines = Vec::from_iter(
        own.iter()
            .map(|warning| format!("{}; {}", warning.message, warning.advice)),
    );
    if !wants_list {
        return lines;
    }
    for problem in explanations::problem_counts(context).await {
        let shown = own
            .iter()
            .filter(|warning| warning.reason == problem.reason);
        if problem.count > shown.count() as u64 {
            lines.push(format!(
                "{}: {}; see `stoa why -A`",
                problem.reason, problem.count
            ));
        }
    }
    lines
}

fn is_verbose(query: &[(String, String)]) -> bool {
    query.iter().any(|(key, _)| key == "verbose")
}

fn single_check_response(checks: &[HealthzCheck], name: &str) -> Response {
    match checks.iter().find(|one| one.name == name) {
        None => response::unknown_path(),
        Some(HealthzCheck { failure: None, .. }) => response::text(200, "ok"),
        Some(HealthzCheck {
            name,
            failure: Some(reason),
        }) => response::text(
            500,
            format!("internal server error: {name} failed: {reason}\n"),
        ),
    }
}

/// `warnings` are listed after the checks and do not affect the result.
fn all_checks_response(
    checks: &[HealthzCheck],
    kind: &str,
    query: &[(String, String)],
    warnings: &[String],
) -> Response {
    let excluded = |name: &str| {
        query
            .iter()
            .any(|(key, value)| key == "exclude" && value == name)
    };
    let fails = |one: &HealthzCheck| one.failure.is_some() && !excluded(one.name);
    let failed = checks.iter().any(fails);
    if !failed && !is_verbose(query) {
        return response::text(200, "ok");
    }
    let mut text = String::new();
    for one in checks {
        text += &match (excluded(one.name), &one.failure) {
            (true, _) => format!("[+]{} excluded: ok\n", one.name),
            (false, None) => format!("[+]{} ok\n", one.name),
            (false, Some(reason)) => format!("[-]{} failed: {reason}\n", one.name),
        };
    }
    for warning in warnings {
        text += &format!("[!]{warning}\n");
    }
    let outcome = if failed { "failed" } else { "passed" };
    text += &format!("{kind} check {outcome}\n");
    response::text(if failed { 500 } else { 200 }, text)
}

/// Liveness checks, which a restart could fix: the server responds and its store has not stopped.
fn liveness_checks(context: &ApiContext) -> Vec<HealthzCheck> {
    let health = context.store().health();
    let vital = health
        .checks
        .into_iter()
        .filter(|check| check.fails_liveness);
    std::iter::once(HealthzCheck::passed("ping"))
        .chain(vital.map(from_store_check))
        .collect()
}

/// Returns the first reason why `/readyz` fails.
pub(crate) async fn readiness_failure(context: &ApiContext) -> Option<String> {
    let checks = readiness_checks(context).await;
    checks.into_iter().find_map(|check| check.failure)
}

/// Checks whether clients should use this server: the store is healthy, a linearizable read works,
/// the cluster's initial objects exist, and a leader's controllers run.
async fn readiness_checks(context: &ApiContext) -> Vec<HealthzCheck> {
    let store = context.store();
    let barrier = tokio::time::timeout(READ_TIMEOUT, store.barrier()).await;
    let caught_up = match barrier {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_elapsed) => Some(format!("no linearizable read within {READ_TIMEOUT:?}")),
    };
    let mut checks = vec![HealthzCheck::passed("ping")];
    checks.extend(store.health().checks.into_iter().map(from_store_check));
    checks.push(HealthzCheck {
        name: "store-caught-up",
        failure: caught_up,
    });
    // The first leader creates it. Until then every create in a namespace would fail.
    let default = keys::object("", "namespaces", None, "default");
    let made = store.view().revision_of(&default).is_some();
    checks.push(HealthzCheck::new(
        "system-objects",
        made,
        "the first leader has not created the system objects yet",
    ));
    checks.push(HealthzCheck {
        name: "controllers",
        failure: context
            .controllers
            .failure(context.limits.controller_timeout),
    });
    let stays = !context.shutdown.is_cancelled();
    checks.push(HealthzCheck::new(
        "shutdown",
        stays,
        "the server is stopping",
    ));
    checks
}

fn from_store_check(check: stoa_store::StoreHealthCheck) -> HealthzCheck {
    HealthzCheck {
        name: check.name,
        failure: check.failure,
    }
}
