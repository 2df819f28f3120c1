//! Applies one object: create, or a three-way merge.

use serde_json::Value;
use stoa_client::ApiRequestError;
use stoa_objects::strategic::three_way;

use super::{Applied, Options, PreparedObject, managed_fields, server};
use crate::cluster::{CliRequest, ClusterConnection, with_query, without_hint};
use crate::exit::{CliError, CliResult};

/// Maximum attempts when other clients create and delete the object concurrently.
const ATTEMPTS_MAX: usize = 5;

const FIELD_CONFLICT_HINT: &str = "remove those fields from the manifest, set them to their current \
    values, or take ownership with --force-conflicts";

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

/// Applies `ready`.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    options: Options,
) -> CliResult<Applied> {
    let live = read_live(cluster, ready).await;
    let mut result = try_apply(cluster, ready, live, options).await;
    for _ in 1..ATTEMPTS_MAX {
        if !matches!(&result, Err(e) if e.is_already_exists() || e.is_not_found()) {
            break;
        }
        let live = read_live(cluster, ready).await;
        result = try_apply(cluster, ready, live, options).await;
    }
    result.map_err(|e| with_location(cluster, ready, e, options))
}

/// Converts the error of an object's request into one that names the object and its document.
pub(super) fn with_location(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    error: ApiRequestError,
    options: Options,
) -> CliError {
    let failure = match error {
        // Only a conflict between field managers has fields as its causes.
        ApiRequestError::Status(status)
            if options.server_side && status.code == 409 && !status.fields.is_empty() =>
        {
            without_hint(&status).hint(FIELD_CONFLICT_HINT)
        }
        ApiRequestError::Status(_) | ApiRequestError::NoResponse(_) => cluster.to_cli_error(error),
    };
    let location = &ready.location;
    let label = ready.label();
    CliError::new(format!("{location}: {label}: {}", failure.text())).with_code(failure.code())
}

/// Applies `ready` in one attempt.
pub(super) async fn try_apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Result<Option<Value>, ApiRequestError>,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let live = live?;
    if options.server_side {
        return server::apply(cluster, ready, live, options).await;
    }
    let wanted = ready.merged(live.as_ref());
    let is_server_side = live
        .as_ref()
        .is_some_and(managed_fields::is_server_side_applied);
    if is_server_side || !three_way::annotations_fit(&wanted) {
        return server::apply_without_last_applied(cluster, ready, live, options).await;
    }
    let Some(live) = live else {
        return create(cluster, ready, &wanted, options).await;
    };
    if wanted == live {
        return Ok(unchanged(ready, &live, options));
    }
    // The server merges again, so that a concurrent change to the same list is not lost.
    let patch = (three_way::MEDIA_TYPE, &ready.object);
    update(cluster, ready, &live, patch, options).await
}

/// Creates an object.
async fn create(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    object: &Value,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let path = with_write_params(&ready.kind.collection_path(Some(&ready.namespace)), options);
    let response = cluster.send(CliRequest::post(path, object)).await?;
    options.warn(&response.warnings);
    Ok(Applied::new(ready, None, response.value, options))
}

/// Returns the result for an object that needs no write.
pub(super) fn unchanged(ready: &PreparedObject, live: &Value, options: Options) -> Applied {
    Applied::new(ready, Some(live), live.clone(), options)
}

/// Sends a patch of this media type.
pub(super) async fn update(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: &Value,
    (media, patch): (&'static str, &Value),
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let path = ready.kind.object_path(&ready.namespace, &ready.name);
    let request = CliRequest::patch(with_write_params(&path, options), media, patch);
    let response = cluster.send(request).await?;
    options.warn(&response.warnings);
    Ok(Applied::new(ready, Some(live), response.value, options))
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
