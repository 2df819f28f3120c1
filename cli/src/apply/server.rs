//! Server-side apply: the server merges the object and tracks field ownership.

use serde_json::{Value, json};
use stoa_client::ApiRequestError;
use stoa_objects::strategic::three_way;

use super::single::{self, with_write_params};
use super::{Applied, Options, PreparedObject, managed_fields};
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::header::object_meta;

/// Media type of a server-side apply.
const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// Media type of a JSON patch.
pub(crate) const JSON_PATCH: &str = "application/json-patch+json";

/// Maximum attempts to migrate field ownership when other clients write the object concurrently.
const ATTEMPTS_MAX: usize = 5;

/// Applies `ready`. `live` is the current object, if any.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Option<Value>,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    let path = ready.kind.object_path(&ready.namespace, &ready.name);
    let live = match live {
        Some(live) if !options.dry_run => Some(migrate_ownership(cluster, &path, live).await?),
        live => live,
    };
    let mut path = with_write_params(&path, options);
    if options.force_conflicts {
        path = with_query(&path, &[("force", "true")]);
    }
    let response = cluster
        .send(CliRequest::patch(path, APPLY_PATCH, &ready.object))
        .await?;
    options.warn(&response.warnings);
    Ok(Applied::new(ready, live.as_ref(), response.value, options))
}

/// Transfers the fields set by client-side apply to the server-side field manager, as kubectl does.
/// Otherwise they would remain after being removed from the manifest.
async fn migrate_ownership(
    cluster: &ClusterConnection,
    path: &str,
    mut live: Value,
) -> Result<Value, ApiRequestError> {
    for _ in 0..ATTEMPTS_MAX {
        let metadata = object_meta(&live);
        let Some(owners) = managed_fields::migrated(metadata.managed_fields) else {
            break;
        };
        let patch = json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": owners},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": metadata.resource_version},
        ]);
        let manager = with_query(path, &[("fieldManager", managed_fields::MANAGER)]);
        match cluster
            .send(CliRequest::patch(manager, JSON_PATCH, &patch))
            .await
        {
            Ok(response) => return Ok(response.value),
            Err(e) if e.is_conflict() => live = cluster.send(CliRequest::get(path)).await?.value,
            Err(e) => return Err(e),
        }
    }
    Ok(live)
}

/// Applies an object that is too large for the last-applied annotation. `managedFields` serves the
/// same purpose, so nothing is lost.
pub(super) async fn apply_without_last_applied(
    cluster: &ClusterConnection,
    ready: &PreparedObject,
    live: Option<Value>,
    options: Options,
) -> Result<Applied, ApiRequestError> {
    match live {
        // A dry run does not migrate ownership, so a server-side one would still show fields that
        // will be removed.
        Some(live) if options.dry_run && !managed_fields::is_server_side_applied(&live) => {
            let wanted = three_way::record(&ready.merged(Some(&live)));
            if wanted == three_way::record(&live) {
                return Ok(single::unchanged(ready, &live, options));
            }
            let patch = Value::from(three_way::merge_patch(&live, &wanted));
            single::update(
                cluster,
                ready,
                &live,
                (single::MERGE_PATCH, &patch),
                options,
            )
            .await
        }
        live => {
            let options = Options {
                server_side: true,
                // Client-side apply ignores conflicts too.
                force_conflicts: true,
                ..options
            };
            apply(cluster, ready, live, options).await
        }
    }
}
