//! Reads the objects of a namespace, and finds out what its user may not read.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stoa_apiserver::backup::export::{self, NamespaceExport};
use stoa_client::ApiRequestError;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::wire::BackupReview;

use super::exclusions::Exclusions;
use super::{CLAIMS, images};
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::kinds::{DiscoveredKind, Kinds};

#[derive(Default)]
pub(super) struct NamespaceContents {
    pub(super) export: NamespaceExport,
    /// The full names of the images that any of its objects names.
    pub(super) images: BTreeSet<String>,
}

pub(super) async fn read(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    exclusions: &Exclusions<'_>,
) -> CliResult<NamespaceContents> {
    let name = &cluster.namespace;
    let path = format!("/api/v1/namespaces/{}", path_segment(name));
    let namespace = cluster.fetch(CliRequest::get(path)).await?;
    if stoa_objects::metadata::is_deleting(&namespace) {
        return Err(CliError::new(format!("namespace {name} is being deleted")));
    }
    let mut contents = NamespaceContents::default();
    contents.export.add(("", "namespaces"), name, namespace);

    let mut forbidden = BackupReview::default();
    let mut seen = BTreeSet::new();
    for kind in &kinds.0 {
        // The first version of a resource is the preferred one.
        if !is_saved(kind) || !seen.insert(kind.id()) {
            continue;
        }
        let add = |object: Value| {
            // Also those of Pods that are left out, since an operator may choose its images.
            images::collect_names(&object["spec"], &mut contents.images);
            let name = ObjectIdentity::of(&object).name.to_owned();
            contents.export.add(kind.id(), &name, object);
        };
        let Err(error) = for_each_object(cluster, kind, add).await else {
            continue;
        };
        let plural = kind.plural.clone();
        // Without these two, a restore would start the workloads on empty volumes, or with new passwords.
        if [CLAIMS, ("", "secrets")].contains(&kind.id()) && !exclusions.covers(&plural) {
            return Err(cluster.to_cli_error(error).at(&plural));
        }
        if error.code() == Some(403) {
            forbidden.resources.push((kind.group.clone(), plural));
        } else {
            // As when the conversion webhook of a custom resource is down.
            let cause = cluster.to_cli_error(error).text();
            contents.export.omitted.insert(plural, cause);
        }
    }

    let found = existing(cluster, &forbidden).await?;
    for (_, plural) in found.unwrap_or(forbidden).resources {
        let cause = "the backup's user may not list them".to_owned();
        contents.export.omitted.insert(plural, cause);
    }
    Ok(contents)
}

/// Returns the part of what the user may not read that exists, or `None` if the servers do not say.
pub(super) async fn existing(
    cluster: &ClusterConnection,
    forbidden: &BackupReview,
) -> CliResult<Option<BackupReview>> {
    if *forbidden == BackupReview::default() {
        return Ok(Some(BackupReview::default()));
    }
    let path = BackupReview::path(&path_segment(&cluster.namespace).to_string());
    match cluster
        .send(CliRequest::post(path, &json!(forbidden)))
        .await
    {
        Ok(response) => decode(&response.value).map(Some),
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

/// `results.rs` reads the histories, which can be large.
fn is_saved(kind: &DiscoveredKind) -> bool {
    let has = |verb: &str| kind.verbs.iter().any(|own| own == verb);
    kind.namespaced
        && has("list")
        && has("create")
        && kind.id() != (GROUP, "runhistories")
        && !export::is_derived(kind.id(), &Value::Null)
}

async fn for_each_object(
    cluster: &ClusterConnection,
    kind: &DiscoveredKind,
    mut add: impl FnMut(Value),
) -> Result<(), ApiRequestError> {
    let path = kind.collection_path(Some(&cluster.namespace));
    let listed = cluster.for_each_item(&path, |mut object: Value| {
        // The items of a list may lack their type.
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind.clone().into();
        add(object);
    });
    listed.await
}
