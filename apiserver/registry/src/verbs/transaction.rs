//! `POST /apis/stoa.dev/v1/transactions`: many writes in one log entry, all or nothing.

use std::sync::Arc;

use serde_json::Value;
use stoa_manifests::bundle::{
    Transaction, TransactionGuard, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::group::MEMBER_SUBRESOURCE;
use stoa_manifests::value_budget::{BATCH_VALUES_MAX, ValueBudget};
use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::params::{FieldValidation, Params};
use stoa_objects::registry::builtin::admission;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::user::{RequestAttributes, User};
use stoa_objects::{keys, metadata};

use super::{PlannedResult, ResultBody, run as run_write};
use crate::admission::snapshot::AdmissionSnapshot;
use crate::authorize::Authorizer;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, Options, WriteAction, WriteContext};

pub use stoa_manifests::bundle::OPERATIONS_MAX;

/// What each operation adds to the budget of the stored objects: an ordinary Task with its status
/// and managedFields.
const OPERATION_VALUES: usize = 250;

/// A transaction whose resources have been resolved.
#[derive(Clone, Debug)]
pub struct ResolvedTransaction {
    /// Its guards.
    pub guards: Vec<ResolvedGuard>,
    /// Its writes, in order.
    pub writes: Vec<ObjectWrite>,
}

/// A guard whose resource has been resolved.
#[derive(Clone, Debug)]
pub enum ResolvedGuard {
    /// The object exists, at this version if one is given.
    Exists(Arc<ResourceDescriptor>, TransactionTarget, Option<String>),
    /// The object does not exist.
    Absent(Arc<ResourceDescriptor>, TransactionTarget),
    /// The leader has this epoch.
    Epoch(u64),
}

/// A guard or an operation of a transaction, by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionPart {
    /// `guards[n]`.
    Guard(usize),
    /// `operations[n]`.
    Operation(usize),
}

/// Decodes a transaction. The bodies are moved, because serde would rebuild each of them twice.
///
/// # Errors
/// 400 with the invalid field.
pub fn decode(mut value: Value) -> Result<Transaction, StatusError> {
    let operations = value.get_mut("operations").and_then(Value::as_array_mut);
    let take_body = |operation: &mut Value| operation.get_mut("body").map(Value::take);
    let bodies: Vec<_> = operations.into_iter().flatten().map(take_body).collect();
    let mut transaction: Transaction = stoa_objects::body::deserialize(&value, "a transaction")?;
    for (operation, body) in transaction.operations.iter_mut().zip(bodies) {
        operation.body = body.unwrap_or_default();
    }
    Ok(transaction)
}

/// Finds the resources of a transaction and checks the permission for each operation.
///
/// # Errors
/// 400, 403, 404, 413, with the operation in `details.causes[].field`.
pub fn plan(
    transaction: Transaction,
    registry: &ResourceRegistry,
    validation: FieldValidation,
    user: &User,
    authorizer: &Authorizer,
) -> Result<ResolvedTransaction, StatusError> {
    check_envelope(&transaction)?;
    let mut guards = Vec::with_capacity(transaction.guards.len());
    for (n, guard) in transaction.guards.into_iter().enumerate() {
        let check = resolve_guard(guard, registry, user, authorizer);
        guards.push(check.map_err(|failure| failure.with_path_prefix(&format!("guards[{n}]")))?);
    }
    let mut writes = Vec::with_capacity(transaction.operations.len());
    for (n, operation) in transaction.operations.into_iter().enumerate() {
        let write = resolve_write(operation, registry, validation, user, authorizer);
        writes
            .push(write.map_err(|failure| failure.with_path_prefix(&format!("operations[{n}]")))?);
    }
    Ok(ResolvedTransaction { guards, writes })
}

/// Returns each guard and operation as the equivalent request: its position in the transaction, its
/// authorization attributes, and its body. Parts that name an unknown resource are left out.
#[must_use]
pub fn requests<'a>(
    transaction: &'a Transaction,
    registry: &ResourceRegistry,
) -> Vec<(TransactionPart, RequestAttributes, &'a Value)> {
    let guards = transaction.guards.iter().enumerate();
    let guards = guards.filter_map(|(n, guard)| {
        let (TransactionGuard::Exists(target, _) | TransactionGuard::Absent(target)) = guard else {
            return None;
        };
        let resource = resolve(target, registry).ok()?;
        let attrs = attributes("get", &resource, target, "");
        Some((TransactionPart::Guard(n), attrs, &Value::Null))
    });
    let operations = transaction.operations.iter().enumerate();
    let operations = operations.filter_map(|(n, operation)| {
        let target = with_default_name(operation.target.clone(), &operation.body);
        let resource = resolve(&target, registry).ok()?;
        let subresource = operation.subresource.as_deref().unwrap_or_default();
        let verb = verbs(operation.verb).last()?;
        let attrs = attributes(verb, &resource, &target, subresource);
        Some((TransactionPart::Operation(n), attrs, &operation.body))
    });
    guards.chain(operations).collect()
}

/// Takes the name from the body if the operation has none.
fn with_default_name(mut target: TransactionTarget, body: &Value) -> TransactionTarget {
    if target.name.is_empty() {
        metadata::text(body, "name").clone_into(&mut target.name);
    }
    target
}

fn check_envelope(transaction: &Transaction) -> Result<(), StatusError> {
    if transaction.api_version != stoa_manifests::kinds::API_VERSION
        || transaction.kind != "Transaction"
    {
        return Err(StatusError::bad_request(
            "the body must be a Transaction of stoa.dev/v1",
        ));
    }
    let count = transaction.operations.len().max(transaction.guards.len());
    if count > OPERATIONS_MAX {
        let text = format!(
            "a transaction may have at most {OPERATIONS_MAX} operations, but this one has {count}"
        );
        return Err(StatusError::too_large(text));
    }
    Ok(())
}

fn resolve(
    target: &TransactionTarget,
    registry: &ResourceRegistry,
) -> Result<Arc<ResourceDescriptor>, StatusError> {
    let (group, version) = target
        .api_version
        .split_once('/')
        .unwrap_or(("", &target.api_version));
    let found = registry.lookup(group, version, &target.resource);
    let resource = found.ok_or_else(|| {
        let text = format!(
            "no resource {:?} in version {:?}",
            target.resource, target.api_version
        );
        StatusError::bad_request(text)
    })?;
    if resource.namespaced && target.namespace.as_deref().unwrap_or_default().is_empty() {
        return Err(StatusError::bad_request(format!(
            "{} are namespaced: specify a namespace",
            target.resource
        )));
    }
    Ok(resource)
}

fn resolve_guard(
    guard: TransactionGuard,
    registry: &ResourceRegistry,
    user: &User,
    authorizer: &Authorizer,
) -> Result<ResolvedGuard, StatusError> {
    match guard {
        TransactionGuard::Epoch(epoch) => Ok(ResolvedGuard::Epoch(epoch)),
        TransactionGuard::Exists(target, version) => {
            let resource = resolve(&target, registry)?;
            authorizer.authorize(user, &attributes("get", &resource, &target, ""))?;
            Ok(ResolvedGuard::Exists(resource, target, version))
        }
        TransactionGuard::Absent(target) => {
            let resource = resolve(&target, registry)?;
            authorizer.authorize(user, &attributes("get", &resource, &target, ""))?;
            Ok(ResolvedGuard::Absent(resource, target))
        }
    }
}

fn attributes(
    verb: &str,
    resource: &ResourceDescriptor,
    target: &TransactionTarget,
    subresource: &str,
) -> RequestAttributes {
    RequestAttributes {
        verb: verb.to_owned(),
        group: resource.group.clone(),
        version: resource.version.clone(),
        resource: resource.plural.clone(),
        subresource: subresource.to_owned(),
        // A namespace in the request gives no permission for a cluster-scoped object.
        namespace: resource
            .effective_namespace(target.namespace.clone())
            .unwrap_or_default(),
        name: target.name.clone(),
        field_selector: String::new(),
    }
    .with_own_namespace()
}

fn resolve_write(
    operation: TransactionOperation,
    registry: &ResourceRegistry,
    validation: FieldValidation,
    user: &User,
    authorizer: &Authorizer,
) -> Result<ObjectWrite, StatusError> {
    let resource = resolve(&operation.target, registry)?;
    let is_rewrite = operation.subresource.as_deref() == Some(MEMBER_SUBRESOURCE)
        && operation.verb == TransactionVerb::Patch
        && resource.id() == (GROUP, "tasks")
        && user.is_system();
    // For authorization and admission, a rewrite is a write of the task itself.
    let subresource = if is_rewrite {
        String::new()
    } else {
        operation.subresource.unwrap_or_default()
    };
    let target = with_default_name(operation.target, &operation.body);
    for verb in verbs(operation.verb) {
        authorizer.authorize(user, &attributes(verb, &resource, &target, &subresource))?;
    }
    if target.name.is_empty() && operation.verb != TransactionVerb::Create {
        return Err(StatusError::bad_request("a name is required"));
    }
    let takes_manifest = matches!(
        operation.verb,
        TransactionVerb::ThreeWayMerge | TransactionVerb::ServerSideApply
    );
    if takes_manifest && !subresource.is_empty() {
        return Err(StatusError::bad_request("this verb takes no subresource"));
    }
    let action = if is_rewrite {
        WriteAction::RewriteMember
    } else {
        action(operation.verb, &operation.body)?
    };
    let input = match action {
        WriteAction::Delete(_) => ParsedBody::default(),
        WriteAction::Create
        | WriteAction::Update
        | WriteAction::RewriteMember
        | WriteAction::Patch(_)
        | WriteAction::Apply => ParsedBody::from_value(operation.body),
    };
    let namespace = resource.effective_namespace(target.namespace);
    Ok(ObjectWrite {
        action,
        resource,
        namespace,
        name: target.name,
        subresource,
        input,
        validation,
    })
}

fn verbs(verb: TransactionVerb) -> &'static [&'static str] {
    match verb {
        TransactionVerb::Create => &["create"],
        TransactionVerb::Update => &["update"],
        // A server-side apply checks the permission to create once it finds no object.
        TransactionVerb::Patch
        | TransactionVerb::ThreeWayMerge
        | TransactionVerb::ServerSideApply => &["patch"],
        TransactionVerb::Apply => &["create", "patch"],
        TransactionVerb::Delete => &["delete"],
    }
}

fn action(verb: TransactionVerb, body: &Value) -> Result<WriteAction, StatusError> {
    Ok(match verb {
        TransactionVerb::Create => WriteAction::Create,
        TransactionVerb::Update => WriteAction::Update,
        TransactionVerb::Patch if body.is_array() => WriteAction::Patch(BodyMediaType::JsonPatch),
        TransactionVerb::Patch => WriteAction::Patch(BodyMediaType::MergePatch),
        TransactionVerb::Apply => WriteAction::Apply,
        TransactionVerb::ThreeWayMerge => WriteAction::Patch(BodyMediaType::ThreeWayMerge),
        TransactionVerb::ServerSideApply => WriteAction::Patch(BodyMediaType::Apply),
        TransactionVerb::Delete => WriteAction::Delete(Options::parse(body, &Params::default())?),
    })
}

/// Plans the whole transaction. Later operations see the earlier ones.
///
/// # Errors
/// The first failure, with its operation.
pub fn run(
    staged: &mut StagedTxn,
    plan: &ResolvedTransaction,
    context: &mut WriteContext<'_>,
) -> Result<Vec<PlannedResult>, StatusError> {
    // A short operation can name a large object, and all of them stay decoded until the commit.
    let parts = plan.writes.len().max(plan.guards.len());
    let mut budget = ValueBudget::new(BATCH_VALUES_MAX + OPERATION_VALUES * parts);
    let is_limited = parts > 1 && !context.user.is_component();
    let mut charge = |values| {
        budget.charge(values).map_err(|error| {
            StatusError::too_many_values("the transaction, with the objects that it names,", error)
        })
    };
    for (n, check) in plan.guards.iter().enumerate() {
        check_guard(staged, check, context)
            .map_err(|failure| failure.with_path_prefix(&format!("guards[{n}]")))?;
        if is_limited && let ResolvedGuard::Exists(resource, target, _) = check {
            charge(staged.decoded_values(&key(resource, target)))?;
        }
    }
    context.is_batch = plan.writes.len() > 1;
    let mut undecided = None;
    let mut results = Vec::with_capacity(plan.writes.len());
    let mut follows_configuration = false;
    for (n, write) in plan.writes.iter().enumerate() {
        // Policies do not apply to each other, so consecutive ones are compiled once.
        let is_configuration = write.resource.group == admission::GROUP;
        if follows_configuration && !is_configuration {
            context.staged_admission = Some(AdmissionSnapshot::with_staged_policies(staged));
        }
        follows_configuration = is_configuration;
        context.operation = Some(n);
        let result = run_write(staged, write, context);
        if is_limited {
            charge(match result.as_ref().map(|result| &result.body) {
                Ok(ResultBody::Stored(key)) => staged.decoded_values(key),
                Ok(_) | Err(_) => staged.decoded_values(&write.key()),
            })?;
        }
        match result {
            Ok(result) => results.push(result),
            // Continue, so that the webhooks for all operations are called concurrently.
            Err(failure) if failure.is_webhook_pending() => undecided = Some(failure),
            Err(failure) => {
                let within = failure.with_path_prefix(&format!("operations[{n}]"));
                return Err(undecided.unwrap_or(within));
            }
        }
    }
    undecided.map_or(Ok(results), Err)
}

fn check_guard(
    staged: &mut StagedTxn,
    check: &ResolvedGuard,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    match check {
        ResolvedGuard::Epoch(epoch) => {
            staged.require_epoch(*epoch);
            Ok(())
        }
        ResolvedGuard::Exists(resource, target, version) => {
            let found = staged.read(&key(resource, target));
            let gr = resource.group_resource();
            let found = found
                .ok_or_else(|| StatusError::conflict(&gr, &target.name, "it does not exist"))?;
            context.check_owner(staged, resource, &found)?;
            match version {
                Some(version) if version != metadata::text(&found, "resourceVersion") => {
                    Err(StatusError::modified(&gr, &target.name))
                }
                Some(_) | None => Ok(()),
            }
        }
        ResolvedGuard::Absent(resource, target) => match staged.read(&key(resource, target)) {
            Some(_) => Err(StatusError::conflict(
                &resource.group_resource(),
                &target.name,
                "it exists",
            )),
            None => Ok(()),
        },
    }
}

fn key(resource: &ResourceDescriptor, target: &TransactionTarget) -> bytes::Bytes {
    keys::for_object(resource, target.namespace.as_deref(), &target.name)
}
