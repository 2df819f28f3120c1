//! The pools that a restored namespace needs. They belong to the cluster, so no backup has them.

use k8s_openapi::api::rbac::v1::RoleBinding;
use serde_json::{Value, json};
use stoa_apiserver::backup::export::ExportedObject;
use stoa_manifests::kinds::API_VERSION;
use stoa_manifests::kinds::pool::{DEFAULT_POOL, POOLS_ANNOTATION};

use super::directory::BackupIndex;
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment, with_query};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectIdentity, object_meta};
use crate::output;

const POOLS_PATH: &str = "/apis/stoa.dev/v1/resourcepools";

/// Returns the pools to which a Namespace is restricted.
pub(super) fn pools_of(namespace: &Value) -> Vec<String> {
    let annotation = object_meta(namespace)
        .annotations
        .unwrap_or_default()
        .remove(POOLS_ANNOTATION);
    let annotation = annotation.unwrap_or_default();
    let names = annotation
        .split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty());
    names.map(str::to_owned).collect()
}

/// Returns the Namespace of a backup.
pub(super) fn saved_namespace(index: &BackupIndex) -> Option<&Value> {
    let saved = index
        .objects
        .iter()
        .find(|saved| saved.resource() == ("", "namespaces"))?;
    Some(&saved.object)
}

/// Returns the connection's Namespace, if it exists.
pub(super) async fn present_namespace(cluster: &ClusterConnection) -> CliResult<Option<Value>> {
    let name = &cluster.namespace;
    let path = format!("/api/v1/namespaces/{}", path_segment(name));
    match cluster.send(CliRequest::get(path)).await {
        Ok(response) => Ok(Some(response.value)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) if error.code() == Some(403) => Err(cluster.to_cli_error(error).hint(format!(
            "an administrator can create it for you: stoa create tenant {name} --user NAME"
        ))),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

/// Fails if the namespace is restricted to pools of which none exists, because nothing in it would start.
pub(super) async fn check(
    cluster: &ClusterConnection,
    index: &BackupIndex,
    present: Option<&Value>,
) -> CliResult {
    let pools = present
        .or(saved_namespace(index))
        .map(pools_of)
        .unwrap_or_default();
    for pool in &pools {
        match cluster.send(CliRequest::get(pool_path(pool))).await {
            Err(error) if error.is_not_found() && pool != DEFAULT_POOL => {}
            // A tenant may not read pools.
            Ok(_) | Err(_) => return Ok(()),
        }
    }
    let Some(pool) = pools.first() else {
        return Ok(());
    };

    let name = &cluster.namespace;
    let hint = if pool == name {
        let mut command = format!(
            "stoa create tenant {name}{}",
            administrator_flags(&index.objects)
        );
        if present.is_some() {
            command += " --dry-run -o yaml | stoa apply -f -";
        }
        format!("create the tenant first, with its limits: {command}")
    } else {
        format!("create the ResourcePool {pool} first")
    };
    let problem = format!(
        "namespace {name} is a tenant of the pool {pool}, which does not exist; nothing was written"
    );
    Err(CliError::new(problem).hint(hint))
}

/// Returns the `--user` and `--group` flags that made the saved tenant.
fn administrator_flags(objects: &[ExportedObject]) -> String {
    let binding = objects
        .iter()
        .find(|saved| saved.label() == "rolebindings/admin");
    let binding = binding.and_then(|saved| decode::<RoleBinding>(&saved.object).ok());
    let mut flags = String::new();
    for subject in binding
        .and_then(|binding| binding.subjects)
        .unwrap_or_default()
    {
        if matches!(&*subject.kind, "User" | "Group") {
            flags += &format!(
                " --{} {}",
                subject.kind.to_lowercase(),
                crate::quote::quoted(&subject.name)
            );
        }
    }
    if flags.is_empty() {
        " --user NAME".to_owned()
    } else {
        flags
    }
}

/// The pool of a tenant's rehearsal. It has the limits of the original's, but guarantees nothing.
pub(super) struct RehearsalPool {
    pub(super) name: String,
    spec: Value,
}

impl RehearsalPool {
    /// Returns `None` if the namespace exists and has its pool.
    pub(super) async fn plan(
        cluster: &ClusterConnection,
        original: &str,
        has_namespace: bool,
    ) -> CliResult<Option<Self>> {
        let name = cluster.namespace.clone();
        match cluster.send(CliRequest::get(pool_path(&name))).await {
            Err(error) if error.is_not_found() => {}
            // A tenant may not read pools.
            Ok(_) | Err(_) if has_namespace => return Ok(None),
            Ok(_) => {
                let problem =
                    format!("the rehearsal of a tenant needs a new pool, and {name} exists");
                return Err(CliError::new(problem).hint("choose another name for --into"));
            }
            Err(error) => return Err(cluster.to_cli_error(error)),
        }
        let mut spec = json!({"namespaces": [name]});
        if let Some(original) = cluster.find(&pool_path(original)).await?
            && let Some(limits) = original.pointer("/spec/quota/limits")
        {
            spec["quota"] = json!({"limits": limits});
        }
        Ok(Some(Self { name, spec }))
    }

    /// Creates it, so that it is deleted with the namespace.
    pub(super) async fn create(&self, cluster: &ClusterConnection) -> CliResult {
        let namespace = present_namespace(cluster).await?.unwrap_or_default();
        let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": self.name, "uid": ObjectIdentity::of(&namespace).uid});
        let pool = json!({
            "apiVersion": API_VERSION, "kind": "ResourcePool",
            "metadata": {"name": self.name, "ownerReferences": [owner]}, "spec": self.spec,
        });
        let path = with_query(POOLS_PATH, &[("fieldValidation", "Strict")]);
        cluster.write(CliRequest::post(path, &pool)).await?;
        output::line(&format!("resourcepools/{} created", self.name))
    }
}

fn pool_path(name: &str) -> String {
    format!("{POOLS_PATH}/{}", path_segment(name))
}
