//! Finds the Task, TaskGroup or Job that an argument names.

use manifests::dependency::{WorkKind, WorkRef};
use serde_json::Value;

use crate::cluster::{ClusterConnection, path_segment};
use crate::exit::{CliError, CliExitCode, CliResult};

/// Returns the path of the kind's objects in the connection's namespace.
pub(super) fn collection_path(cluster: &ClusterConnection, kind: WorkKind) -> String {
    let (group, plural) = kind.resource();
    let namespace = path_segment(&cluster.namespace);
    format!("/apis/{group}/v1/namespaces/{namespace}/{plural}")
}

pub(super) fn object_path(cluster: &ClusterConnection, work: &WorkRef) -> String {
    format!("{}/{}", collection_path(cluster, work.kind), work.name)
}

/// Reads `KIND/NAME`, or the only Task, TaskGroup or Job that is called `NAME`.
pub(super) async fn find(cluster: &ClusterConnection, text: &str) -> CliResult<(WorkRef, Value)> {
    let mut found = Vec::new();
    for kind in [WorkKind::Task, WorkKind::TaskGroup, WorkKind::Job] {
        let work = WorkRef::parse(text, kind);
        let work = work.map_err(|problem| CliError::usage(format!("{text:?}: {problem}")))?;
        if work.kind == kind
            && let Some(object) = cluster.find(&object_path(cluster, &work)).await?
        {
            found.push((work, object));
        }
    }
    if let [(one, _), (other, _), ..] = found.as_slice() {
        let hint = format!("write {one} or {other}");
        return Err(CliError::usage(format!("{text} is ambiguous")).hint(hint));
    }
    found.pop().ok_or_else(|| {
        let namespace = &cluster.namespace;
        CliError::new(format!(
            "namespace {namespace} has no task, group or Job {text:?}"
        ))
        .with_code(CliExitCode::NotFound)
        .hint("`stoa runs` lists what was submitted")
    })
}
