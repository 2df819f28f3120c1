//! Applies one object: create, or a three-way merge patch.

use client::ApiRequestError;
use serde_json::Value;

use super::{Applied, ApplyAction, Options, PreparedObject, managed_fields, server};
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::{merge, output};

/// Maximum attempts when other clients create and delete the object concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Media type of a merge patch.
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";

/// Reads the stored object, or returns `None` if there is none.
pub(super) async fn read_live(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
) -> Result<Option<Value>, ApiRequestError> {
    let path = ready.kind.object_path(&ready.namespace, &ready.name);
    match cluster.send(CliRequest::get(&path)).await {
        Ok(response) => Ok(Some(response.value)),
        Err(e) if e.is_not_found() => Ok(None),
        Err(e) => Err(e),
    }
}

/// Applies `ready`. `live` is the result of [`read_live`].
pub(super) async fn apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Result<Option<Value>, ApiRequestError>,
    options: Options,
) -> CliResult<Applied> {
    let with_location = |e| {
        let failure = cluster.to_cli_error(e);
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
    let mut result = try_apply(cluster, ready, live, options).await;
    for _ in 1..ATTEMPTS_MAX {
        if !matches!(&result, Err(e) if e.is_already_exists() || e.is_not_found()) {
            break;
        }
        let live = read_live(cluster, ready).await;
        result = try_apply(cluster, ready, live, options).await;
    }
    result.map_err(with_location)
}

async fn try_apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Result<Option<Value>, ApiRequestError>,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let live = live?;
    if options.server_side {
        return server::apply(cluster, ready, live, options).await;
    }
    let wanted = merge::with_last_applied(&ready.object);
    let is_server_side = live
        .as_ref()
        .is_some_and(managed_fields::is_server_side_applied);
    if is_server_side || !merge::annotations_fit(&wanted, live.as_ref()) {
        return server::apply_without_last_applied(cluster, ready, live, options).await;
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
    let path = with_write_params(&ready.kind.collection_path(Some(&ready.namespace)), options);
    let response = cluster.send(CliRequest::post(path, object)).await?;
    output::warn(&response.warnings);
    let mode = options.write_mode();
    Ok(Applied::new(
        ready,
        None,
        ApplyAction::Created,
        response.value,
        mode,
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
    let mode = options.write_mode();
    let Some(patch) = patch else {
        return Ok(Applied::new(
            ready,
            None,
            ApplyAction::Unchanged,
            live,
            mode,
        ));
    };
    let path = ready.kind.object_path(&ready.namespace, &ready.name);
    let request = CliRequest::patch(with_write_params(&path, options), MERGE_PATCH, &patch);
    let response = cluster.send(request).await?;
    output::warn(&response.warnings);
    let change = action_taken(&live, &response.value, options);
    Ok(Applied::new(
        ready,
        Some(&live),
        change,
        response.value,
        mode,
    ))
}

/// Returns whether a write changed an existing object. A dry run does not bump the resourceVersion.
pub(super) fn action_taken(before: &Value, after: &Value, options: Options) -> ApplyAction {
    let version = |object: &Value| object["metadata"]["resourceVersion"].clone();
    if version(before) == version(after) && !options.dry_run {
        ApplyAction::Unchanged
    } else {
        ApplyAction::Configured
    }
}

/// Adds the query parameters of a write to `path`.
pub(super) fn with_write_params(path: &str, options: Options) -> String {
    let manager = if options.server_side {
        managed_fields::MANAGER
    } else {
        "stoa-apply"
    };
    let validation = [
        ("fieldManager", manager),
        ("fieldValidation", options.validation.as_str()),
    ];
    let path = with_query(path, &validation);
    if options.dry_run {
        with_query(&path, &[("dryRun", "All")])
    } else {
        path
    }
}
