//! Applies one object: create, or a three-way merge patch.

use client::ApiRequestError;
use serde_json::Value;

use super::{Applied, ApplyAction, Options, PreparedObject, managed_fields, server};
use crate::cluster::{CliRequest, ClusterConnection, query};
use crate::exit::{CliError, CliResult};
use crate::{merge, output};

/// Maximum attempts when other clients create and delete the object concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Media type of a merge patch.
pub(crate) const MERGE: &str = "application/merge-patch+json";

/// Applies `ready`.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    options: Options,
) -> CliResult<Applied> {
    let place = |e| {
        let failure = cluster.explain(e);
        let code = failure.code();
        let label = ready.kind.label();
        CliError::new(format!(
            "{}: {label}/{}: {}",
            ready.location,
            ready.name,
            failure.text()
        ))
        .with_code(code)
    };
    let mut last = None;
    for _ in 0..ATTEMPTS_MAX {
        match attempt(cluster, ready, options).await {
            Ok(applied) => return Ok(applied),
            Err(e) if e.is_already_exists() || e.is_not_found() => last = Some(e),
            Err(e) => return Err(place(e)),
        }
    }
    Err(last.map_or_else(|| CliError::new("no request was sent"), place))
}

async fn attempt(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let path = ready.kind.object(&ready.namespace, &ready.name);
    let live = match cluster.send(CliRequest::get(&path)).await {
        Ok(response) => Some(response.value),
        Err(e) if e.is_not_found() => None,
        Err(e) => return Err(e),
    };
    if options.server_side {
        return server::apply(cluster, ready, live, options).await;
    }
    let wanted = merge::annotated(&ready.object);
    let is_served = live
        .as_ref()
        .is_some_and(managed_fields::is_server_side_applied);
    if is_served || !merge::annotations_fit(&wanted, live.as_ref()) {
        return server::without_last_applied(cluster, ready, live, options).await;
    }
    let Some(live) = live else {
        return create(cluster, ready, &wanted, options).await;
    };
    let patch = merge::patch(merge::last_applied(&live).as_ref(), &live, &wanted);
    update(cluster, ready, live, patch, options).await
}

/// Creates an object.
pub(super) async fn create(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    object: &Value,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let path = parameters(&ready.kind.path(Some(&ready.namespace)), options);
    let response = cluster.send(CliRequest::post(path, object)).await?;
    output::warn(&response.warnings);
    let mood = options.mood();
    Ok(Applied::new(
        ready,
        None,
        ApplyAction::Created,
        response.value,
        mood,
    ))
}

/// Sends a merge patch, if there is anything to change.
pub(super) async fn update(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Value,
    patch: Option<Value>,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let mood = options.mood();
    let Some(patch) = patch else {
        return Ok(Applied::new(
            ready,
            None,
            ApplyAction::Unchanged,
            live,
            mood,
        ));
    };
    let path = ready.kind.object(&ready.namespace, &ready.name);
    let request = CliRequest::patch(parameters(&path, options), MERGE, &patch);
    let response = cluster.send(request).await?;
    output::warn(&response.warnings);
    let change = change(&live, &response.value, options);
    Ok(Applied::new(
        ready,
        Some(&live),
        change,
        response.value,
        mood,
    ))
}

/// Returns whether a write changed an existing object. A dry run does not bump the resourceVersion.
pub(super) fn change(before: &Value, after: &Value, options: Options) -> ApplyAction {
    let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
    if version(before) == version(after) && !options.dry_run {
        ApplyAction::Unchanged
    } else {
        ApplyAction::Configured
    }
}

/// Adds the query parameters of a write to `path`.
pub(super) fn parameters(path: &str, options: Options) -> String {
    let manager = if options.server_side {
        managed_fields::MANAGER
    } else {
        "stoa-apply"
    };
    let validation = [
        ("fieldManager", manager),
        ("fieldValidation", options.validation.as_str()),
    ];
    let path = query(path, &validation);
    if options.dry_run {
        query(&path, &[("dryRun", "All")])
    } else {
        path
    }
}
