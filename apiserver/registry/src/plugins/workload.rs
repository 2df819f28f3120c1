//! The admission of workloads, whose controllers create Pods and claims with the server's own identity.
//!
//! The server records an author for each workload, and admits what a controller creates for it as
//! if that user had. The record is stored beside the object, so no client can read, copy or forge it.

mod harmless_change;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde::Deserialize;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::Author;
use stoa_manifests::storage::STATEFUL_SET_ANNOTATION;
use stoa_manifests::workload::{RERUN_ANNOTATION, REVISION_LABEL};
use stoa_objects::body::BodyMediaType;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;
use stoa_objects::{keys, metadata};

use self::harmless_change::WorkloadChange;
use crate::kinds::pod::template;
use crate::plugins::pod::new_task_spec;
use crate::plugins::{AdmissionAttributes, security, submitter, uploads, variables};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// The group, plural and kind of each workload, and the path of its Pod template.
const WORKLOADS: [(&str, &str, &str, &str); 7] = [
    (
        "",
        "replicationcontrollers",
        "ReplicationController",
        "spec.template",
    ),
    ("apps", "daemonsets", "DaemonSet", "spec.template"),
    ("apps", "deployments", "Deployment", "spec.template"),
    ("apps", "replicasets", "ReplicaSet", "spec.template"),
    ("apps", "statefulsets", "StatefulSet", "spec.template"),
    (
        "batch",
        "cronjobs",
        "CronJob",
        "spec.jobTemplate.spec.template",
    ),
    ("batch", "jobs", "Job", "spec.template"),
];

const REVISIONS: (&str, &str) = ("apps", "controllerrevisions");

#[derive(Debug, Deserialize)]
struct AuthorRecord {
    author: Author,
    /// What this author or an earlier one lacked of the permissions that decide a Pod's confinement.
    /// Otherwise an administrator who restarts a tenant's Deployment would run it unconfined.
    withheld: BTreeSet<String>,
    /// The `nodeSelector` that the author gave a Job. A queue may narrow it, and restore it.
    #[serde(rename = "nodeSelector")]
    node_selector: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct OwnedObjectJson {
    #[serde(default)]
    metadata: ObjectMeta,
}

/// If a controller makes this write for a workload, makes the workload's author the requester.
///
/// # Errors
/// 409 if the owner of a new object no longer exists.
pub(crate) fn act_for_author(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
) -> Result<(), StatusError> {
    context.withheld.clear();
    let group = &*write.resource.group;
    let plural = &*write.resource.plural;
    let is_workload = template_path(group, plural).is_some();
    let is_owned_kind = is_workload || write.is_pod() || (group, plural) == REVISIONS;
    let is_claim = write.resource.is::<PersistentVolumeClaim>();
    if !context.user.is_system() || !(is_owned_kind || is_claim) || write.subresource == "status" {
        return Ok(());
    }
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let is_new = match write.action {
        WriteAction::Delete(_) => return Ok(()),
        WriteAction::Create => true,
        WriteAction::Apply | WriteAction::Patch(BodyMediaType::Apply) => {
            staged.view().revision_of(&write.key()).is_none()
        }
        WriteAction::Update | WriteAction::RewriteMember | WriteAction::Patch(_) => false,
    };
    if is_new && write.subresource.is_empty() {
        let new = codec::from_value::<OwnedObjectJson>(&write.input.value);
        let new = new.map_err(|error| StatusError::bad_request(error.to_string()))?;
        return if is_claim {
            act_for_claim_owner(staged, context, &new.metadata)
        } else {
            act_for_owner(staged, context, namespace, &new.metadata)
        };
    }
    if is_workload && let Some(old) = staged.peek::<OwnedObjectJson>(&write.key()) {
        // The garbage collector also updates objects, after their owner has gone.
        act_for_owner(staged, context, namespace, &old.metadata).unwrap_or(());
    }
    Ok(())
}

/// For a controller's write, makes the author of the workload that controls an object the requester.
///
/// # Errors
/// 409 if that workload, or the revision that a StatefulSet's Pod names, does not exist.
pub(crate) fn act_for_owner(
    staged: &StagedTxn,
    context: &mut WriteContext<'_>,
    namespace: &str,
    object: &ObjectMeta,
) -> Result<(), StatusError> {
    context.on_behalf_of = None;
    context.withheld.clear();
    if !context.user.is_system() {
        return Ok(());
    }

    let mut owners = object.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true) && is_workload_owner(owner));
    let Some(owner) = owner else {
        return Ok(());
    };
    let record = staged.peek::<AuthorRecord>(&keys::workload_author(&owner.uid));
    let mut record = record.ok_or_else(|| missing(&owner.kind, &owner.name))?;
    let revision = object
        .labels
        .as_ref()
        .and_then(|all| all.get(REVISION_LABEL));
    if owner.kind == "StatefulSet"
        && let Some(name) = revision
    {
        // A Pod below the partition is made from a revision, which another user may have written.
        let key = keys::object(REVISIONS.0, REVISIONS.1, Some(namespace), name);
        let found = staged
            .peek::<OwnedObjectJson>(&key)
            .and_then(|revision| revision.metadata.uid);
        let uid = found.ok_or_else(|| missing("ControllerRevision", name))?;
        if let Some(own) = staged.peek::<AuthorRecord>(&keys::workload_author(&uid)) {
            record.author = own.author;
            record.withheld.extend(own.withheld);
        }
    }
    act_as(context, record);
    Ok(())
}

/// Makes the author of the Pod or StatefulSet for which a claim is created the requester. The claim
/// of a StatefulSet has no owner unless it is to be deleted with the set.
fn act_for_claim_owner(
    staged: &StagedTxn,
    context: &mut WriteContext<'_>,
    claim: &ObjectMeta,
) -> Result<(), StatusError> {
    let mut owners = claim.owner_references.iter().flatten();
    let annotations = claim.annotations.as_ref();
    let set = annotations.and_then(|all| all.get(STATEFUL_SET_ANNOTATION));
    // The Pod comes first, because its author chooses the annotations of its claims.
    let (kind, uid) = match (owners.find(|owner| owner.kind == "Pod"), set) {
        (Some(pod), _) => ("Pod", &pod.uid),
        (None, Some(uid)) => ("StatefulSet", uid),
        (None, None) => return Ok(()),
    };
    let record = staged.peek::<AuthorRecord>(&keys::workload_author(uid));
    act_as(context, record.ok_or_else(|| missing(kind, uid))?);
    Ok(())
}

fn missing(kind: &str, name: &str) -> StatusError {
    StatusError::conflict_text(format!(
        "{kind} {name:?}, for which it is created, does not exist"
    ))
}

fn act_as(context: &mut WriteContext<'_>, record: AuthorRecord) {
    context.withheld = record.withheld;
    context.on_behalf_of = Some(User {
        name: record.author.username,
        groups: record.author.groups,
        ..User::default()
    });
}

/// If a write changes what the Pods of a workload may do, checks the template as the requester's Pod and
/// records the requester as the author.
///
/// # Errors
/// 403 if the template needs a host permission that the requester lacks.
pub(crate) fn admit(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let write = request.write;
    let context = request.context;
    let namespace = request.namespace();
    let staged = &mut *request.staged;
    let object = &*request.object;
    let old = request.old;
    let is_revision = write.resource.is::<ControllerRevision>();
    let needs_author =
        is_revision && !context.user.is_system() || write.is_pod() && has_ephemeral_volume(object);
    if old.is_none() && needs_author {
        record_author(staged, context, namespace, object);
    }
    let Some(path) = template_path(&write.resource.group, &write.resource.plural) else {
        return Ok(());
    };
    let is_own = context.user.is_system() && context.on_behalf_of.is_none();
    // Anyone can make a Deployment adopt an idle ReplicaSet, so its controller starts none unchecked.
    let is_started = |old: &Value| context.on_behalf_of.is_some() && old["spec"]["replicas"] == 0;
    let is_same = |old: &Value| {
        let record =
            || staged.peek::<AuthorRecord>(&keys::workload_author(metadata::text(old, "uid")));
        let change = WorkloadChange {
            context,
            path,
            old,
            new: object,
        };
        old["spec"] == object["spec"]
            || !is_started(old)
                && change.is_harmless(record().and_then(|record| record.node_selector))
    };
    // A Job's author has requested one run. Whoever requests another must be allowed to.
    let is_rerun = |old: &Value| {
        let [before, now] =
            [old, object].map(|workload| &workload["metadata"]["annotations"][RERUN_ANNOTATION]);
        object["kind"] == "Job" && before != now
    };
    if old.is_some_and(|old| is_own || is_same(old) && !is_rerun(old)) {
        return Ok(());
    }
    let before = staged.peek::<AuthorRecord>(&keys::workload_author(metadata::text(object, "uid")));
    if let Some(before) = before.map(|record| record.author.username)
        && let Some(now) = submitter::of_request(staged, namespace, context)
        && before != now
    {
        request
            .warnings
            .push(submitter::change_warning(&before, &now));
    }
    record_author(staged, context, namespace, object);
    let found = path.split('.').fold(object, |outer, field| &outer[field]);
    let mut pod = template::to_pod(codec::from_value(found).unwrap_or_default());
    pod.metadata.namespace = Some(namespace.to_owned());
    let spec = new_task_spec(staged, context, &pod);
    variables::check_template(request, &spec)?;
    uploads::check_template(request, &spec)?;
    security::check_template(request, (&format!("{path}.spec"), &spec))
}

/// Removes the author of the object with this key, which is about to be removed.
pub(crate) fn remove_author(staged: &mut StagedTxn, key: &Bytes) {
    let Some(resource) = keys::parse(key).map(|key| (key.group, key.plural)) else {
        return;
    };
    // Most Pods need not be parsed.
    let is_pod = resource == ("", "pods")
        && staged.read_encoded(key).is_some_and(|pod| {
            str::from_utf8(stoa_objects::object::stored_json(&pod))
                .is_ok_and(|json| json.contains("\"ephemeral\":"))
        });
    if (is_pod || resource == REVISIONS || template_path(resource.0, resource.1).is_some())
        && let Some(object) = staged.read(key)
        && (!is_pod || has_ephemeral_volume(&object))
    {
        staged.remove(&keys::workload_author(metadata::text(&object, "uid")));
    }
}

/// Only such a Pod has an author, because a controller creates claims for it.
fn has_ephemeral_volume(pod: &Value) -> bool {
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    volumes.any(|volume| volume["ephemeral"].is_object())
}

fn record_author(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    namespace: &str,
    object: &Value,
) {
    let key = keys::workload_author(metadata::text(object, "uid"));
    let before = staged.read(&key);
    let before = before.and_then(|record| codec::from_value::<AuthorRecord>(&record).ok());
    let mut withheld = security::withheld_permissions(namespace, context);
    withheld.extend(before.into_iter().flat_map(|record| record.withheld));
    let User { name, groups, .. } = context.requester().clone();
    let author = Author {
        username: name,
        groups,
    };
    // The store's encoding expects the header of an object.
    let mut record = json!({
        "kind": "Author", "apiVersion": "internal", "metadata": {"name": metadata::text(object, "name")},
        "author": author, "withheld": withheld,
    });
    if object["kind"] == "Job" {
        let given = object["spec"]["template"]["spec"]["nodeSelector"].as_object();
        record["nodeSelector"] = given.cloned().unwrap_or_default().into();
    }
    staged.put(&key, record);
}

/// Returns true for the group and plural of a kind whose controller creates Pods.
#[must_use]
pub fn is_workload((group, plural): (&str, &str)) -> bool {
    template_path(group, plural).is_some()
}

/// Returns the group and plural of each such kind.
pub(crate) fn resources() -> impl Iterator<Item = (&'static str, &'static str)> {
    WORKLOADS.into_iter().map(|row| (row.0, row.1))
}

/// Returns the path of a workload's Pod template.
pub(super) fn template_path(group: &str, plural: &str) -> Option<&'static str> {
    let found = WORKLOADS
        .iter()
        .find(|row| (row.0, row.1) == (group, plural));
    found.map(|row| row.3)
}

fn is_workload_owner(owner: &OwnerReference) -> bool {
    let group = owner
        .api_version
        .split_once('/')
        .map_or("", |(group, _)| group);
    WORKLOADS
        .iter()
        .any(|row| (row.0, row.2) == (group, &*owner.kind))
}
