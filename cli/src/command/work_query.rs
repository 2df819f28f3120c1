//! Serves the subresources `plan`, `indexes`, `items` and `statistics`. A server computes them with the
//! code of `cancel`, `rerun` and `runs`, so that the console needs no copy of their rules.

use serde_json::{Value, json};
use stoa_apiserver::WorkQuery;
use stoa_client::FailureStatus;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::workload::IndexSet;

use super::runs::array_view::{ArrayView, IndexFilter, IndexState};
use super::write_plan::WritePlan;
use super::{cancel, rerun, work};
use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliResult};

const PAGE_INDEXES_DEFAULT: usize = 50;

const PAGE_INDEXES_MAX: usize = 1_000;

/// Returns the body of the response. `client` acts as the caller.
pub(crate) async fn respond(
    client: kube::Client,
    query: &WorkQuery,
) -> Result<Value, FailureStatus> {
    let cluster = ClusterConnection::in_process(client, &query.namespace);
    let body = Box::pin(compute(&cluster, query)).await;
    body.map_err(|error| {
        let code = error.http_code();
        let reason = match code {
            400 => "BadRequest",
            403 => "Forbidden",
            404 => "NotFound",
            422 => "Invalid",
            _ => "",
        };
        FailureStatus {
            code,
            reason: reason.to_owned(),
            message: error.text(),
            ..FailureStatus::default()
        }
    })
}

async fn compute(cluster: &ClusterConnection, query: &WorkQuery) -> CliResult<Value> {
    check_parameter_names(query)?;
    let work = work_of(query)?;
    let filter = parse_filter(query)?;
    if query.subresource == "plan" {
        return Ok(json!(Box::pin(plan(cluster, query, &work, filter)).await?));
    }

    let array = Box::pin(ArrayView::read(cluster, &work)).await?;
    match query.subresource.as_str() {
        "statistics" => Ok(json!(Box::pin(array.statistics()).await?)),
        "items" => Ok(json!(
            Box::pin(array.items(&filter.indexes.unwrap_or_default())).await?
        )),
        _ => {
            let limit = match query.limit {
                0 => PAGE_INDEXES_DEFAULT,
                limit => limit.min(PAGE_INDEXES_MAX),
            };
            Ok(json!(
                Box::pin(array.page(&filter, parse_offset(query)?, limit)).await?
            ))
        }
    }
}

async fn plan(
    cluster: &ClusterConnection,
    query: &WorkQuery,
    work: &WorkRef,
    filter: IndexFilter,
) -> CliResult<WritePlan> {
    let mut indexes = filter.indexes.clone();
    // A plain list must have only indexes of the array, as on the command line.
    let is_filter = query
        .params
        .get("matching")
        .is_some_and(|value| value == "true");
    if is_filter || filter.state.is_some() || filter.is_about_failures() {
        let array = Box::pin(ArrayView::read(cluster, work)).await?;
        indexes = Some(Box::pin(array.select(&filter)).await?);
    }
    if indexes.as_ref().is_some_and(IndexSet::is_empty) {
        return Err(CliError::new(format!(
            "no index of {work} matches the filter"
        )));
    }

    let name = work.with_indexes(indexes.as_ref());
    match query.params.get("action").map(String::as_str) {
        Some("cancel") => Box::pin(cancel::write_plan(cluster, &name)).await,
        Some("rerun") => Box::pin(rerun::write_plan(cluster, &name)).await,
        Some(_) | None => Err(CliError::usage("action: expected cancel or rerun")),
    }
}

/// A plan that ignored a mistyped filter would apply to the whole array.
fn check_parameter_names(query: &WorkQuery) -> CliResult {
    let subresource = query.subresource.as_str();
    let known: &[&str] = match subresource {
        "plan" => &["action", "matching", "indexes", "state", "reason", "host"],
        "indexes" => &["offset", "indexes", "state", "reason", "host"],
        "items" => &["indexes"],
        _ => &[],
    };
    let mut names = query.params.keys();
    match names.find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(CliError::usage(format!(
            "{subresource} has no parameter {name:?}"
        ))),
        None => Ok(()),
    }
}

/// A name such as `a_7` must not select indexes, because the caller was authorised for that name.
fn work_of(query: &WorkQuery) -> CliResult<WorkRef> {
    let kind = match query.resource.as_str() {
        "tasks" => WorkKind::Task,
        "taskgroups" => WorkKind::TaskGroup,
        _ => WorkKind::Job,
    };
    let name = &query.name;
    WorkRef::parse(name, kind).map_err(|problem| CliError::usage(format!("{name:?}: {problem}")))
}

fn parse_filter(query: &WorkQuery) -> CliResult<IndexFilter> {
    let mut filter = IndexFilter {
        reason: query.params.get("reason").cloned(),
        host: query.params.get("host").cloned(),
        ..IndexFilter::default()
    };
    if let Some(list) = query.params.get("indexes") {
        let invalid = |_| CliError::usage(format!("indexes: {list:?} is no list such as 1,5-9"));
        filter.indexes = work::split_indexes(&format!("_{list}")).map_err(invalid)?.1;
    }
    if let Some(state) = query.params.get("state") {
        let parsed = serde_json::from_value::<IndexState>(json!(state));
        filter.state = Some(parsed.map_err(|error| CliError::usage(format!("state: {error}")))?);
    }
    Ok(filter)
}

fn parse_offset(query: &WorkQuery) -> CliResult<usize> {
    let text = query.params.get("offset").map_or("0", String::as_str);
    let invalid = |_| CliError::usage(format!("offset: {text:?} is not a number"));
    text.parse().map_err(invalid)
}
