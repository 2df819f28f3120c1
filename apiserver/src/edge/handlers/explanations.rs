//! The subresources `why` of every object, `whatif` of a pool and those of a [`WorkQuery`], the list of
//! `problems` and the `queue`. Another crate computes them through a client that acts as the caller, so they
//! show nothing that the caller may not read. Only the queue's timelines add anonymous amounts of other work.

use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use http::Uri;
use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_objects::params::Params;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;

use crate::edge::context::ApiContext;
use crate::edge::explanations::{ExplanationRequest, ExplanationRoutes, WorkQuery};
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::problem_counts::ProblemCount;
use crate::edge::transport::in_process_client::{ApiService, InProcessClient};
use crate::edge::transport::response;
use crate::flow_control::flow_name;

/// Time limit for an explanation, from when it has its permit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The reads that count towards the user's rate limit, of a request that reads every kind or many chunks
/// of rows. All of them would exceed a modest burst. With none, a throttle would hardly slow its caller.
const LIMITED_READS: u64 = 10;

/// Handles a request that was authorised as one for the object itself.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    uri: Uri,
) -> Result<Response, StatusError> {
    let routes = context.explanations.as_ref();
    let routes = routes.ok_or_else(StatusError::no_such_resource)?;
    let request = parse(&context, &info, &uri)?;
    let (limiter, advice) = match &request {
        ExplanationRequest::Work(query) if query.reads_all_rows() => {
            (&routes.all_rows, "use `stoa runs` instead")
        }
        ExplanationRequest::Why { .. }
        | ExplanationRequest::ProblemCounts
        | ExplanationRequest::Work(_) => (&routes.why, "try again"),
        ExplanationRequest::Problems { .. } | ExplanationRequest::Queue { .. } => {
            (&routes.why, "choose one namespace")
        }
        ExplanationRequest::WhatIf { .. } => (
            &routes.what_if,
            "run `stoa simulate --weight` on your own host instead",
        ),
    };
    let permit = limiter.acquire(flow_name(&info.user)).await?;
    let api = api(&context)?;
    let client = if matches!(
        request,
        ExplanationRequest::Problems { .. } | ExplanationRequest::Work(_)
    ) {
        InProcessClient::exempt_after(api, info.user, LIMITED_READS)
    } else {
        InProcessClient::client(api, info.user)
    };
    match run(&context, routes, client, request, permit).await {
        Ok(Ok(body)) => Ok(response::value(200, &body)),
        Ok(Err(failure)) => Ok(failure_response(&failure)),
        Err(ExplanationError::Late) => {
            let seconds = TIMEOUT.as_secs();
            Err(StatusError::timeout(format!(
                "the explanation took longer than {seconds} s; {advice}"
            )))
        }
        Err(ExplanationError::Failed(failure)) => Err(failure),
    }
}

/// Counts the problems of the whole cluster, with the server's own permissions.
pub(super) async fn problem_counts(context: &Arc<ApiContext>) -> Vec<ProblemCount> {
    let own = Arc::clone(context);
    let count = async move { count_problems(&own).await };
    context.problem_counts.current(count).await
}

async fn count_problems(context: &Arc<ApiContext>) -> Option<Value> {
    let routes = context.explanations.as_ref()?;
    let api = api(context).ok()?;
    let client = InProcessClient::exempt_after(api, User::controllers(), 0);
    run(
        context,
        routes,
        client,
        ExplanationRequest::ProblemCounts,
        (),
    )
    .await
    .ok()?
    .ok()
}

fn api(context: &ApiContext) -> Result<Arc<ApiService>, StatusError> {
    let api = context.api.get().and_then(Weak::upgrade);
    api.ok_or_else(shutting_down)
}

fn shutting_down() -> StatusError {
    StatusError::unavailable("the server is shutting down")
}

enum ExplanationError {
    Late,
    Failed(StatusError),
}

/// Computes an explanation, and holds the `permit` until that has ended.
async fn run(
    context: &Arc<ApiContext>,
    routes: &ExplanationRoutes,
    client: kube::Client,
    request: ExplanationRequest,
    permit: impl Send + 'static,
) -> Result<Result<Value, FailureStatus>, ExplanationError> {
    let api = api(context).map_err(ExplanationError::Failed)?;
    let server = InProcessClient::client(api, User::controllers());
    let source = Arc::clone(&routes.source);
    let cancelled = context.shutdown.child_token();
    // Ends the work when the caller disconnects or the time is over.
    let _cancel_on_drop = cancelled.clone().drop_guard();
    // Decoding thousands of objects on an async worker would delay other requests.
    let work = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let explanation = source.explain(client, server, request, cancelled.clone());
        tokio::runtime::Handle::current().block_on(cancelled.run_until_cancelled(explanation))
    });
    let failure = match tokio::time::timeout(TIMEOUT, work).await {
        Ok(Ok(Some(outcome))) => return Ok(outcome),
        Ok(Ok(None)) => shutting_down(),
        Ok(Err(panicked)) => StatusError::internal(panicked),
        Err(_elapsed) => return Err(ExplanationError::Late),
    };
    Err(ExplanationError::Failed(failure))
}

fn parse(
    context: &ApiContext,
    info: &RequestInfo,
    uri: &Uri,
) -> Result<ExplanationRequest, StatusError> {
    let RequestInfo { path, verb, .. } = info;
    if *verb != if path.name.is_some() { "get" } else { "list" } {
        return Err(info.not_allowed());
    }
    if path.name.is_none() && path.resource == "queue" {
        return parse_queue(&info.params);
    }
    if matches!(
        info.subresource(),
        "plan" | "indexes" | "items" | "statistics"
    ) {
        return Ok(ExplanationRequest::Work(work_query(info)));
    }
    let mut params = info.params.clone();
    let others = std::mem::take(&mut params.others);
    let is_plain = params == Params::default();
    if path.name.is_none() {
        let is_known = |(key, _): &(String, String)| key == "namespace" || key == "resource";
        if !is_plain || !others.iter().all(is_known) {
            return Err(StatusError::bad_request(
                "problems takes only the parameters namespace and resource",
            ));
        }
        return Ok(ExplanationRequest::Problems {
            namespace: parse_namespace(&info.params)?,
            resource: non_empty(&info.params, "resource"),
        });
    }
    if path.subresource.as_deref() == Some("whatif") {
        return match others.as_slice() {
            [(key, weight)] if is_plain && key == "weight" => Ok(ExplanationRequest::WhatIf {
                pool: path.name.clone().unwrap_or_default(),
                weight: weight.clone(),
            }),
            _ => Err(StatusError::bad_request(
                "whatif takes one parameter, such as ?weight=2",
            )),
        };
    }
    if !is_plain || !others.is_empty() {
        return Err(StatusError::bad_request("why takes no parameters"));
    }
    let own = uri.path().trim_end_matches('/').rsplit_once('/');
    let registry = context.engine.registry();
    let resource = registry.lookup(&path.group, &path.version, &path.resource);
    Ok(ExplanationRequest::Why {
        path: own.unwrap_or_default().0.to_owned(),
        singular: resource.map(|resource| resource.singular.clone()),
    })
}

fn work_query(info: &RequestInfo) -> WorkQuery {
    let params = info.params.others.iter();
    WorkQuery {
        namespace: info.path.namespace.clone().unwrap_or_default(),
        resource: info.path.resource.clone(),
        name: info.path.name.clone().unwrap_or_default(),
        subresource: info.subresource().to_owned(),
        limit: usize::try_from(info.params.limit).unwrap_or(usize::MAX),
        params: params.cloned().collect(),
    }
}

fn parse_queue(params: &Params) -> Result<ExplanationRequest, StatusError> {
    let mut supported = Params {
        limit: params.limit,
        others: params.others.clone(),
        ..Params::default()
    };
    let known = ["namespace", "pool", "timeline", "agent"];
    supported
        .others
        .retain(|(key, _)| known.contains(&key.as_str()));
    let timeline = params.other("timeline");
    if supported != *params || timeline.is_some_and(|value| value != "true") {
        return Err(StatusError::bad_request(
            "the queue takes only the parameters namespace, pool, limit, timeline=true and agent",
        ));
    }
    Ok(ExplanationRequest::Queue {
        namespace: parse_namespace(params)?,
        pool: non_empty(params, "pool"),
        limit: usize::try_from(params.limit).unwrap_or(usize::MAX),
        timeline: timeline.map(|_| non_empty(params, "agent").unwrap_or_default()),
    })
}

fn parse_namespace(params: &Params) -> Result<Option<String>, StatusError> {
    let namespace = non_empty(params, "namespace");
    match namespace
        .as_deref()
        .and_then(stoa_manifests::names::dns_label)
    {
        Some(problem) => Err(StatusError::bad_request(format!("namespace: {problem}"))),
        None => Ok(namespace),
    }
}

fn non_empty(params: &Params, key: &str) -> Option<String> {
    let value = params.other(key);
    value.filter(|it| !it.is_empty()).map(str::to_owned)
}

fn failure_response(failure: &FailureStatus) -> Response {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": failure.message, "reason": failure.reason, "code": failure.code,
    });
    response::value(failure.code, &status)
}
