//! Finds all invalid objects of a file that one transaction did not apply, before anything is written.
//!
//! The server checks each object in a dry run. A dry run does not see the other objects of the file,
//! so a rejection does not count if one of them may resolve it.

use std::collections::BTreeSet;

use futures::StreamExt;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::Value;
use stoa_apiserver::apply_order::admission_inputs;
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::{codec, schema};

use super::{
    ApplyAction, BATCH_MAX, Options, PreparedObject, RBAC_GROUP, managed_fields, prepare, single,
    transaction,
};
use crate::cluster::{ClusterConnection, REQUESTS_MAX};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, object_meta};
use crate::kinds::Kinds;
use crate::source::{FieldValidationArg, ManifestObject};

const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";

/// The result of one object's dry run.
struct CheckedObject {
    ready: PreparedObject,
    stage: usize,
    exists: bool,
    /// A server-side apply first takes over the fields of a client-side one. Its dry run does not.
    migrates: bool,
    result: Result<ApplyAction, ApiRequestError>,
}

/// Returns an error for each object that is certain to be rejected.
pub(super) async fn failures(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    stages: &[Vec<ManifestObject>],
    options: Options,
) -> Vec<CliError> {
    let definitions: Vec<CustomResourceDefinition> = (stages.iter().flatten())
        .filter(|given| ObjectHeader::of(&given.object).kind == "CustomResourceDefinition")
        .filter_map(|given| codec::from_value(&given.object).ok())
        .collect();
    let mut failures = Vec::new();
    let mut runs = Vec::new();
    for (stage, objects) in stages.iter().enumerate() {
        for given in objects {
            if let Some(schema) = schema_of(&definitions, &given.object) {
                let is_new = kinds.for_object(&given.object).is_none();
                let failure = check_schema(&schema, given, is_new, options).err();
                if is_new || failure.is_some() {
                    failures.extend(failure);
                    continue;
                }
            }
            match prepare(kinds, cluster, given.clone()) {
                Ok(ready) => runs.push((ready, stage)),
                Err(failure) => failures.push(failure),
            }
        }
    }
    let mut checked = Vec::new();
    for batch in runs.chunks(BATCH_MAX) {
        checked.extend(dry_run_batch(cluster, batch.to_vec(), options).await);
    }
    let is_certain: Vec<_> = (checked.iter())
        .map(|one| one.is_certain_failure(&checked))
        .collect();
    for (dry_run, is_certain) in checked.into_iter().zip(is_certain) {
        if is_certain && let Err(error) = dry_run.result {
            let failure = single::with_location(cluster, &dry_run.ready, error, options);
            failures.push(failure);
        }
    }
    failures
}

/// Returns the schema of an object whose kind the file defines. The server may not have it yet.
fn schema_of(definitions: &[CustomResourceDefinition], object: &Value) -> Option<Value> {
    let header = ObjectHeader::of(object);
    let (group, version) = header.api_version.split_once('/')?;
    let mut definitions = definitions.iter();
    let own = definitions.find(|it| it.spec.group == group && it.spec.names.kind == header.kind)?;
    schema::structural(own, version)
}

/// Checks a custom resource against its schema. Only a new kind's values are checked: the server
/// accepts an invalid value that the stored object has too.
fn check_schema(
    schema: &Value,
    given: &ManifestObject,
    is_new: bool,
    options: Options,
) -> CliResult {
    let mut object = given.object.clone();
    let mut problems = Vec::new();
    let unknown = schema::prune(schema, &mut object);
    if options.validation == FieldValidationArg::Strict {
        problems.extend(unknown.iter().map(|path| format!("unknown field {path:?}")));
    }
    if is_new {
        schema::prune_null_values(schema, &mut object);
        schema::apply_defaults(schema, &mut object);
        let errors = schema::validate(schema, &object).into_iter();
        problems.extend(errors.map(|error| format!("{}: {}", error.path, error.message)));
    }
    if problems.is_empty() {
        return Ok(());
    }
    let header = ObjectHeader::of(&given.object);
    let label = header.kind_label();
    let name = header.metadata.name;
    let location = &given.location;
    let problems = problems.join(", ");
    Err(CliError::new(format!(
        "{location}: {label}/{name}: {problems}"
    )))
}

/// Checks objects, each with its stage. A valid batch needs only one transaction.
async fn dry_run_batch(
    cluster: &ClusterConnection,
    batch: Vec<(PreparedObject, usize)>,
    options: Options,
) -> Vec<CheckedObject> {
    let options = Options {
        dry_run: true,
        quiet: true,
        ..options
    };
    let objects = Vec::from_iter(batch.iter().map(|(ready, _)| ready.clone()));
    if let Ok(applied) = transaction::apply(cluster, &objects, options).await {
        let results = batch.into_iter().zip(applied);
        let checked = results.map(|((ready, stage), one)| CheckedObject {
            ready,
            stage,
            exists: one.action != ApplyAction::Created,
            migrates: false,
            result: Ok(one.action),
        });
        return checked.collect();
    }
    let runs =
        futures::stream::iter(batch).map(|(ready, stage)| dry_run(cluster, ready, stage, options));
    runs.buffered(REQUESTS_MAX).collect().await
}

async fn dry_run(
    cluster: &ClusterConnection,
    ready: PreparedObject,
    stage: usize,
    options: Options,
) -> CheckedObject {
    let live = single::read_live(cluster, &ready).await;
    let stored = live.as_ref().ok().and_then(Option::as_ref);
    let owners = stored.and_then(|stored| object_meta(stored).managed_fields);
    CheckedObject {
        stage,
        exists: stored.is_some(),
        migrates: options.server_side && managed_fields::migrated(owners).is_some(),
        result: (single::try_apply(cluster, &ready, live, options).await).map(|one| one.action),
        ready,
    }
}

impl CheckedObject {
    fn is_certain_failure(&self, all: &[Self]) -> bool {
        let status = match &self.result {
            Ok(_) => return false,
            Err(ApiRequestError::NoResponse(_)) => return true,
            Err(ApiRequestError::Status(status)) => status,
        };
        // Another client created or deleted the object after it was read. The write retries that.
        let is_race = status.reason == "AlreadyExists" || (self.exists && status.code == 404);
        // Webhooks and policies may read any object.
        let is_external = status.is_dynamic_admission;
        let inputs = admission_inputs(self.ready.kind.id());
        let mut earlier_writes = all.iter().filter(|other| {
            !std::ptr::eq(*other, self)
                && other.stage <= self.stage
                && !matches!(other.result, Ok(ApplyAction::Unchanged))
        });
        !(is_race
            || (self.migrates && matches!(status.code, 409 | 422))
            || earlier_writes
                .any(|other| is_external || other.may_resolve(&self.ready, &inputs, status)))
    }

    /// Returns true if the server may accept `rejected` once this object is written. `inputs` is what
    /// admission reads for `rejected`.
    fn may_resolve(
        &self,
        rejected: &PreparedObject,
        inputs: &BTreeSet<(&str, &str)>,
        status: &FailureStatus,
    ) -> bool {
        let group = &*self.ready.kind.group;
        let kind = &*self.ready.kind.kind;
        // Another task or Service helps only as a parent or by an update. Both have an arm below.
        let is_input =
            inputs.contains(&self.ready.kind.id()) && !matches!(kind, "Task" | "Service");
        // An update may release a port or some quota.
        let may_release = self.exists && self.ready.kind == rejected.kind;
        match (status.code, &*rejected.kind.kind) {
            _ if self.ready.defines(rejected) => true,
            (404, "RoleBinding" | "ClusterRoleBinding") if group == RBAC_GROUP => true,
            (404, _) => kind == "Namespace" && *self.ready.name == rejected.namespace,
            (403, _) | (422, "Service") if may_release => true,
            (403, _) => is_input,
            (422, _) if group == ADMISSION_GROUP => true,
            (422, "Service" | "Endpoints" | "EndpointSlice") => group == RBAC_GROUP,
            (422, "Task") if status.fields == ["spec.mesos.parent"] => true,
            (422, "Pod") => is_input && (group == GROUP || kind == "LimitRange"),
            (422, _) => is_input && rejected.kind.group == GROUP,
            _ => false,
        }
    }
}
