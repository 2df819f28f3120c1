//! Restores one object: creates or replaces it, and later gives it its owners and field managers.
//!
//! The owner comes later because an operator must find its Secrets when its own object appears. In
//! between, the object has the field manager [`MANAGER`], by which a repeated restore recognises it.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, OwnerReference};
use serde_json::{Value, json};
use stoa_apiserver::backup::export::{self, ExportedObject};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::storage::{self, AWAITS_IMPORT_ANNOTATION, RESTORED_FROM_ANNOTATION};
use stoa_objects::metadata::{self, LAST_APPLIED};
use tokio::time::Instant;

use super::directory::SavedClaim;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity, object_meta};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::name::TargetName;
use crate::output;
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal};

const MANAGER: &str = "stoa-restore";

/// A patch conflicts with each status that a controller writes while a workload starts.
const ATTEMPTS_MAX: usize = 50;

/// How long an object that is created again may take to go. A Pod has its grace period.
const DELETION_TIMEOUT: Duration = Duration::from_mins(5);

/// An object of a backup, and its place in the cluster.
pub(super) struct RestoredObject<'a> {
    cluster: &'a ClusterConnection,
    kinds: &'a Kinds,
    kind: &'a DiscoveredKind,
    pub(super) saved: &'a ExportedObject,
    pub(super) name: TargetName,
    /// What the cluster had under its name, unless the cluster itself had created that.
    pub(super) present: Option<Value>,
    /// How the restore takes that back to the backup. Without it, the object is kept.
    pub(super) replacement: Option<Replacement>,
}

/// How an object that exists gets the content of the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    Update,
    /// A field that differs is immutable.
    Recreate,
}

impl<'a> RestoredObject<'a> {
    /// Fails if the object cannot be restored now.
    pub(super) async fn inspect(
        cluster: &'a ClusterConnection,
        kinds: &'a Kinds,
        saved: &'a ExportedObject,
    ) -> CliResult<Self> {
        let header = ObjectHeader::of(&saved.object);
        let kind = kinds.for_object(&saved.object).ok_or_else(|| {
            CliError::new(format!(
                "the cluster has no kind {} in {}",
                header.kind, header.api_version
            ))
            .hint(format!(
                "install its CustomResourceDefinition, or pass --exclude {}",
                saved.plural
            ))
        })?;
        let is_own_namespace =
            kind.id() == ("", "namespaces") && header.metadata.name == cluster.namespace;
        if !kind.namespaced && !is_own_namespace {
            return Err(CliError::new("it is not an object of the namespace"));
        }
        let name = TargetName::new(header.metadata.name)?;
        let present = cluster
            .find(&kind.object_path(&cluster.namespace, &name))
            .await?;
        if present.as_ref().is_some_and(metadata::is_deleting) {
            return Err(
                CliError::new("it is being deleted").hint("repeat the command when it is gone")
            );
        }
        let present = present.filter(|object| !export::is_derived(kind.id(), object));
        Ok(Self {
            cluster,
            kinds,
            kind,
            saved,
            name,
            present,
            replacement: None,
        })
    }

    /// Decides how to replace it. `is_stopped` means that the restore changes it meanwhile.
    pub(super) async fn plan_replacement(&mut self, is_stopped: bool) -> CliResult {
        let Some(present) = &self.present else {
            return Ok(());
        };
        // A claim cannot shrink, a namespace is the administrator's, and a Job or a Task would run again.
        let is_kept = matches!(
            self.kind.id(),
            ("", "namespaces" | "persistentvolumeclaims")
                | ("batch", "jobs")
                | (GROUP, "tasks" | "taskgroups")
        );
        if is_kept || !is_stopped && self.manifest_of(present) == self.saved.manifest() {
            return Ok(());
        }
        let path = with_query(&self.path(), &[("dryRun", "All")]);
        let mut update = self.update_of(present);
        // Its controller may have written its status since.
        if !is_custom(self.kind) {
            metadata::map_mut(&mut update).remove("resourceVersion");
        }
        self.replacement = match self.cluster.send(CliRequest::put(path, &update)).await {
            Ok(_) => Some(Replacement::Update),
            Err(error) if error.code() == Some(409) => Some(Replacement::Update),
            // The administrator decides a tenant's limits.
            Err(error) if error.code() == Some(403) && self.is_limit() => None,
            // An operator may take the deletion of its resource for an order to delete the data.
            Err(error) if error.code() == Some(422) && !is_custom(self.kind) => {
                Some(Replacement::Recreate)
            }
            Err(error) => {
                let hint = format!("to restore the rest, pass --exclude {}", self.saved.label());
                return Err(self.cluster.to_cli_error(error).hint(hint));
            }
        };
        Ok(())
    }

    fn manifest_of(&self, object: &Value) -> Value {
        let exported = ExportedObject {
            group: self.saved.group.clone(),
            plural: self.saved.plural.clone(),
            object: object.clone(),
        };
        exported.manifest()
    }

    /// Returns the saved object with what the cluster has added to the metadata of the present one.
    fn update_of(&self, present: &Value) -> Value {
        let mut update = manifest(self.saved, None);
        let saved = object_meta(&update);
        let mut merged = object_meta(present);
        let of_users = object_meta(&self.manifest_of(present))
            .annotations
            .unwrap_or_default();
        let annotations = merged.annotations.get_or_insert_default();
        annotations.retain(|key, _| !of_users.contains_key(key) && key != LAST_APPLIED);
        annotations.extend(saved.annotations.unwrap_or_default());
        merged.labels = saved.labels;
        update["metadata"] = json!(merged);
        update
    }

    fn is_limit(&self) -> bool {
        matches!(self.kind.id(), ("", "limitranges" | "resourcequotas"))
    }

    /// Whether the cluster has it with other content. Restored data may not work with another password.
    pub(super) fn differs(&self) -> bool {
        let Some(present) = self.present.as_ref().map(|object| self.manifest_of(object)) else {
            return false;
        };
        let saved = self.saved.manifest();
        ["spec", "data", "binaryData"]
            .iter()
            .any(|field| present[field] != saved[field])
    }

    /// Whether this claim has files that must be kept.
    pub(super) async fn has_data(&self) -> CliResult<bool> {
        let Some(claim) = self.present.as_ref().map(decode).transpose()? else {
            return Ok(false);
        };
        if !storage::is_bound(&claim) || storage::awaits_import(&claim) {
            return Ok(false);
        }
        // The phase becomes Lost only a moment after the deletion of its agent.
        let dry_run = CliRequest::get(format!("{}/import?dryRun=All", self.path()));
        match self.cluster.send(dry_run).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(409) => Ok(false),
            // It is not a local claim.
            Err(error) if error.code() == Some(400) => Ok(true),
            Err(error) => Err(self.cluster.to_cli_error(error).hint(format!(
                "to restore the rest, pass --exclude {}",
                self.saved.label()
            ))),
        }
    }

    /// Whether another claim has taken its name, and no restore has created that.
    pub(super) fn is_replaced(&self) -> bool {
        self.present
            .as_ref()
            .map(object_meta)
            .is_some_and(|present| {
                present.uid.as_deref() != ObjectIdentity::of(&self.saved.object).uid
                    && !present
                        .annotations
                        .unwrap_or_default()
                        .contains_key(RESTORED_FROM_ANNOTATION)
            })
    }

    /// Whether this restore writes it, or an interrupted one has.
    pub(super) fn is_new(&self) -> bool {
        self.replacement.is_some() || self.present.as_ref().is_none_or(is_unfinished)
    }

    /// Creates it if it is missing, or replaces it as planned. `data` is given for a claim that had data.
    pub(super) async fn ensure(&self, data: Option<&SavedClaim>) -> CliResult {
        let Some(present) = &self.present else {
            return self.create(data).await;
        };
        match self.replacement {
            Some(Replacement::Update) => return self.update().await,
            Some(Replacement::Recreate) => {
                self.delete().await?;
                return self.create(data).await;
            }
            None => {}
        }
        // Otherwise the first Pod of a claim that is still Pending would start before the import.
        if data.is_some() && storage::volume_name(&decode(present)?).is_none() {
            let patch = json!({"metadata": {"annotations": {AWAITS_IMPORT_ANNOTATION: "true"}}});
            self.cluster
                .write(CliRequest::patch(self.path(), MERGE_PATCH, &patch))
                .await?;
        }
        Ok(())
    }

    async fn update(&self) -> CliResult {
        let path = with_query(&self.path(), &[("fieldManager", MANAGER)]);
        for _ in 0..ATTEMPTS_MAX {
            let present = self.cluster.fetch(CliRequest::get(self.path())).await?;
            match self
                .cluster
                .send(CliRequest::put(&path, &self.update_of(&present)))
                .await
            {
                Ok(response) => {
                    output::warn(&response.warnings);
                    return output::line(&format!("{} replaced", self.saved.label()));
                }
                Err(error) if error.code() == Some(409) => {}
                Err(error) => return Err(self.cluster.to_cli_error(error)),
            }
        }
        Err(CliError::new(
            "cannot replace it, because something keeps changing it",
        ))
    }

    /// Deletes it, and waits until it is gone.
    async fn delete(&self) -> CliResult {
        // A StatefulSet may own its claims.
        let policy = if self.kind.id() == ("apps", "statefulsets") {
            "Orphan"
        } else {
            "Background"
        };
        let options = json!({"propagationPolicy": policy});
        self.cluster
            .write(CliRequest::delete(self.path(), &options))
            .await?;
        let target = TargetObject {
            kind: self.kind.clone(),
            namespace: self.cluster.namespace.clone(),
            name: self.name.clone(),
        };
        let gone = WaitGoal::Deleted { uid: None };
        Box::pin(wait::until(
            self.cluster,
            &target,
            &gone,
            Instant::now() + DELETION_TIMEOUT,
        ))
        .await
    }

    async fn create(&self, data: Option<&SavedClaim>) -> CliResult {
        let cluster = self.cluster;
        let manifest = manifest(self.saved, data);
        let collection = self.kind.collection_path(Some(&cluster.namespace));
        let path = with_query(&collection, &[("fieldManager", MANAGER)]);
        match cluster.send(CliRequest::post(path, &manifest)).await {
            Ok(response) => output::warn(&response.warnings),
            // The administrator decides a tenant's limits.
            Err(error) if error.code() == Some(403) && self.is_limit() => {
                output::warn(&[format!("{} is not restored: {error}", self.saved.label())]);
                return Ok(());
            }
            Err(error) => match cluster.find(&self.path()).await? {
                // Every new namespace gets a default service account, which lacks the saved settings.
                Some(found) if export::is_derived(self.kind.id(), &found) => {
                    cluster.write(self.patch(&manifest)).await?;
                }
                Some(_) | None => return Err(cluster.to_cli_error(error)),
            },
        }
        output::line(&format!("{} created", self.saved.label()))
    }

    /// Returns the saved owners that exist, with their new uids, and the names of the others.
    pub(super) async fn find_owners(&self) -> CliResult<(Vec<OwnerReference>, Vec<String>)> {
        let mut found = Vec::new();
        let mut missing = Vec::new();
        for owner in object_meta(&self.saved.object)
            .owner_references
            .into_iter()
            .flatten()
        {
            match self.current_uid(&owner).await? {
                Some(uid) => found.push(OwnerReference { uid, ..owner }),
                None => missing.push(format!("{} {}", owner.kind, owner.name)),
            }
        }
        Ok((found, missing))
    }

    async fn current_uid(&self, owner: &OwnerReference) -> CliResult<Option<String>> {
        let Some(kind) = self.kinds.for_object(&json!(owner)) else {
            return Ok(None);
        };
        let path = kind.object_path(&self.cluster.namespace, &TargetName::new(&owner.name)?);
        match self.cluster.send(CliRequest::get(path)).await {
            // The garbage collector would delete the restored object with it.
            Ok(response) if metadata::is_deleting(&response.value) => Ok(None),
            Ok(response) => Ok(ObjectIdentity::of(&response.value).uid.map(str::to_owned)),
            Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
            Err(error) => Err(self.cluster.to_cli_error(error)),
        }
    }

    /// Adds the owners, and then replaces [`MANAGER`] by the saved field managers.
    pub(super) async fn finish(&self, owners: &[OwnerReference]) -> CliResult {
        for _ in 0..ATTEMPTS_MAX {
            let Some(present) = self.cluster.find(&self.path()).await?.filter(is_unfinished) else {
                return Ok(());
            };
            let patch = json!({"metadata": next_change(&self.saved.object, &present, owners)});
            match self.cluster.send(self.patch(&patch)).await {
                Ok(response) if !is_unfinished(&response.value) => return Ok(()),
                Err(error) if error.code() != Some(409) => {
                    return Err(self.cluster.to_cli_error(error));
                }
                Ok(_) | Err(_) => {}
            }
        }
        Err(CliError::new(
            "cannot restore its owners and field managers, because something keeps changing it",
        ))
    }

    fn path(&self) -> String {
        self.kind.object_path(&self.cluster.namespace, &self.name)
    }

    fn patch(&self, patch: &Value) -> CliRequest {
        CliRequest::patch(
            with_query(&self.path(), &[("fieldManager", MANAGER)]),
            MERGE_PATCH,
            patch,
        )
    }
}

fn is_custom(kind: &DiscoveredKind) -> bool {
    kind.group.contains('.') && !kind.group.ends_with(".k8s.io") && kind.group != GROUP
}

fn manifest(saved: &ExportedObject, data: Option<&SavedClaim>) -> Value {
    let mut manifest = saved.manifest();
    // Without it, the next client-side apply would remove no field.
    if let Some(applied) = saved.object["metadata"]["annotations"].get(LAST_APPLIED) {
        manifest["metadata"]["annotations"][LAST_APPLIED] = applied.clone();
    }
    if let Some(data) = data {
        manifest["metadata"]["annotations"][AWAITS_IMPORT_ANNOTATION] = "true".into();
        // Its data is in that volume alone, and another one of its class may have other data.
        if data.archive.is_none()
            && let Some(volume) = saved.chosen_volume()
        {
            manifest["spec"]["volumeName"] = volume.into();
        }
    }
    manifest
}

fn is_own(entry: &ManagedFieldsEntry) -> bool {
    entry.manager.as_deref() == Some(MANAGER)
}

fn is_unfinished(object: &Value) -> bool {
    object_meta(object)
        .managed_fields
        .iter()
        .flatten()
        .any(is_own)
}

/// Returns the next patch of the metadata. One patch for both would make [`MANAGER`] own the owners.
fn next_change(saved: &Value, present: &Value, owners: &[OwnerReference]) -> Value {
    let present = object_meta(present);
    let version = present.resource_version;
    let mut references = present.owner_references.unwrap_or_default();
    let has_controller = references.iter().any(|it| it.controller == Some(true));
    let mut added = owners.to_vec();
    // Its controller may have adopted it already.
    added.retain(|owner| references.iter().all(|it| it.uid != owner.uid));
    added.retain(|owner| !has_controller || owner.controller != Some(true));
    if !added.is_empty() {
        references.extend(added);
        return json!({"resourceVersion": version, "ownerReferences": references});
    }
    let mut managers = present.managed_fields.unwrap_or_default();
    for entry in object_meta(saved).managed_fields.into_iter().flatten() {
        // The status is not restored.
        if entry.subresource.as_deref() != Some("status") {
            let identity = (&entry.manager, &entry.operation, &entry.subresource);
            managers.retain(|it| (&it.manager, &it.operation, &it.subresource) != identity);
            managers.push(entry);
        }
    }
    managers.retain(|entry| !is_own(entry));
    json!({"resourceVersion": version, "managedFields": managers})
}
