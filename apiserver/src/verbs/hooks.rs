//! Runs admission on a write, in Kubernetes' order. The mutating steps come first: LimitRange
//! defaults, mutating webhooks, then the confinement of tasks. The validating steps follow on the
//! final object: permissions and Pod Security levels, LimitRange, policies, validating webhooks,
//! and quotas last.

use std::sync::Arc;

use objects::body::BodyMediaType;
use objects::registry::SpecialKind;
use objects::registry::builtin::admission::{GROUP, POLICIES, QUOTAS};
use objects::status::StatusError;
use objects::task_subresources::SESSION_SUBRESOURCES;
use objects::user::{AGENTS, User};
use objects::{metadata, object};
use serde_json::{Value, json};

use super::readmit;
use crate::admission::matching::{AdmissionRequest, name_of};
use crate::admission::snapshot::AdmissionSnapshot;
use crate::admission::webhook_calls::WebhookCalls;
use crate::admission::webhooks::{self, AdmissionWebhook, WebhookDispatch};
use crate::admission::{limits, policy, quota, type_checking};
use crate::special::author::{self, is_rewritten_member};
use crate::special::task::security;
use crate::special::{agent, dangling, naming, pod, pool_access, workload};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Runs the mutating steps on a new object, or on one that replaces `old`. Returns warnings.
///
/// # Errors
/// Admission rejects the write.
pub(crate) fn mutate(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    if write.is_task() && (old.is_none() || is_rewritten_member(write, context.user)) {
        let items = limits::items_of(staged.view(), namespace(write), limits::TASK);
        limits::apply_defaults(&items, object);
    }
    fill_status(staged, write, context, object, old)?;
    if old.is_none() {
        crate::special::service::default_ingress_class(staged, write, object)?;
    }
    let is_new_pod = write.is_pod() && old.is_none();
    if is_new_pod {
        pod::admission::mutate(staged, write, object)?;
    }
    let (changed, warnings) = match sources_for(write, context) {
        Some(sources) => run_mutating(staged, write, context, sources, Some(object), old)?,
        None => (None, Vec::new()),
    };
    if let Some(changed) = changed {
        *object = changed;
        fill_status(staged, write, context, object, old)?;
        if is_new_pod {
            pod::admission::mutate(staged, write, object)?;
        }
    }
    if sets_processes(write, context, old) {
        let before = before_rewrite(staged, write, context, old);
        security::confine(staged, write, context, object, before.as_ref().or(old));
    }
    author::record(write, context.user, object, old);
    if old.is_none() {
        crate::special::task::progress::start_group(&write.resource, object);
    }
    Ok(warnings)
}

/// Runs the validating steps on the final object. Returns warnings.
///
/// # Errors
/// Admission rejects the write.
pub(crate) fn validate(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    pool_access::check(staged, write, context, object, old)?;
    pod::check_task_write(write, context.user, object, old)?;
    let before = before_rewrite(staged, write, context, old);
    let old = before.as_ref().or(old);
    agent::check(write, context.user, object, old)?;
    let mut warnings = spec_warnings(staged, write, context, object, old);
    if sets_processes(write, context, old) {
        warnings.extend(security::check(staged, write, context, object, old)?);
    }
    warnings.extend(workload::admit(staged, write, context, object, old)?);
    let pod_tasks = match write.is_pod() {
        true => pod::admission::validate(staged, write, context, object, old, &mut warnings)?,
        false => None,
    };
    let changed =
        |field: &str| old.is_none_or(|old| old["spec"].get(field) != object["spec"].get(field));
    if write.is_task()
        && is_enforced(write, context, old)
        && (changed("resources") || changed("limits"))
    {
        let items = limits::items_of(staged.view(), namespace(write), limits::TASK);
        let problems = limits::violations(&items, object);
        if !problems.is_empty() {
            return Err(forbidden(write, object, &limits::aggregate(&problems)));
        }
    }
    if let Some(admission) = sources_for(write, context) {
        warnings.extend(run_validating(
            staged,
            write,
            context,
            admission,
            Some(object),
            old,
        )?);
    }
    charge(staged, write, context, object, old)?;
    if let Some((new, old)) = &pod_tasks {
        let change = quota::QuotaChange {
            group: manifests::kinds::GROUP,
            plural: "tasks",
            namespace: namespace(write),
            old: old.as_ref(),
            new,
            priority_class: quota::priority_class(object),
        };
        quota::charge(staged, &change).map_err(|text| forbidden(write, object, &text))?;
    }
    Ok(warnings)
}

/// Runs admission on a deletion. Returns warnings.
///
/// # Errors
/// Admission rejects the deletion.
pub(crate) fn delete(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    old: &Value,
) -> Result<Vec<String>, StatusError> {
    let Some(admission) = sources_for(write, context) else {
        return Ok(Vec::new());
    };
    let (_, mut warnings) = run_mutating(staged, write, context, admission, None, Some(old))?;
    warnings.extend(run_validating(
        staged,
        write,
        context,
        admission,
        None,
        Some(old),
    )?);
    Ok(warnings)
}

/// Runs the webhooks and policies on a connection, whose options are the body of `write`.
///
/// # Errors
/// Admission rejects the connection, or a webhook tries to change the options.
pub(crate) fn connect(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let Some(admission) = sources_for(write, context) else {
        return Ok(());
    };
    let options = Some(&write.input.value);
    run_mutating(staged, write, context, admission, options, None)?;
    run_validating(staged, write, context, admission, options, None).map(|_warnings| ())
}

/// Returns warnings about values in this write that are valid but probably unintended.
fn spec_warnings(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Vec<String> {
    let resource = &write.resource;
    let is_new = old.is_none_or(|old| old["spec"] != object["spec"]);
    if resource.group != manifests::kinds::GROUP || !write.subresource.is_empty() || !is_new {
        return Vec::new();
    }
    let mut warnings = manifests::validate::warnings(&resource.kind, object);
    if !context.user.is_system() {
        warnings.extend(dangling::warnings(staged, context, &resource.kind, object));
    }
    warnings
}

type AdmissionSources<'a> = (&'a AdmissionSnapshot, &'a WebhookCalls);

/// The webhooks and policies for this write.
fn sources_for<'a>(
    write: &ObjectWrite,
    context: &WriteContext<'a>,
) -> Option<AdmissionSources<'a>> {
    let snapshot = context.admission.snapshot?;
    let applies = snapshot.applies_to(&write.resource) && !is_exempt(write, context.user);
    applies.then_some((snapshot, context.admission.webhook_calls?))
}

/// Returns true for the operations with which the cluster's own components keep it running: a
/// failing webhook must not stop tasks from ending or leaders from leading. Anything else that they
/// create goes through admission as usual.
fn is_exempt(write: &ObjectWrite, user: &User) -> bool {
    let resource = &write.resource;
    let is_record = matches!(
        resource.special,
        SpecialKind::Event | SpecialKind::Lease | SpecialKind::Offer
    );
    // Status, bindings and offers.
    let is_report = is_record || !write.subresource.is_empty();
    if user.is_in(AGENTS) {
        // All that an agent may write to a Volume itself is the removal of its finalizer.
        return is_report || resource.kind == "Volume";
    }
    // Finalizers, retries, evictions, drains and garbage collection.
    let is_lifecycle = match write.action {
        WriteAction::Create | WriteAction::Apply | WriteAction::Patch(BodyMediaType::Apply) => {
            false
        }
        WriteAction::Update | WriteAction::Patch(_) | WriteAction::Delete(_) => {
            !is_rewritten_member(write, user)
        }
    };
    user.is_system() && (is_report || is_lifecycle)
}

/// Turns any webhook rejection of a controller's write into 403. After a 500 the controller would
/// retry the transaction until the webhook is back, and its other writes would wait.
fn forbidden_for_controllers(context: &WriteContext<'_>, failure: StatusError) -> StatusError {
    if !context.user.is_system() || failure.is_webhook_pending() || failure.code() == 403 {
        return failure;
    }
    StatusError::forbidden_text(failure.message())
}

fn admission_request<'a>(
    write: &'a ObjectWrite,
    context: &'a WriteContext<'_>,
    object: Option<&'a Value>,
    old: Option<&'a Value>,
) -> AdmissionRequest<'a> {
    let is_connect =
        write.subresource == "proxy" || SESSION_SUBRESOURCES.contains(&&*write.subresource);
    AdmissionRequest {
        operation: match (object, old) {
            _ if is_connect => "CONNECT",
            (None, _) => "DELETE",
            (Some(_), None) => "CREATE",
            (Some(_), Some(_)) => "UPDATE",
        },
        resource: &write.resource,
        subresource: &write.subresource,
        namespace: write
            .namespace
            .as_deref()
            .filter(|_| write.resource.namespaced),
        name: if is_connect {
            &write.name
        } else {
            name_of(object, old)
        },
        user: context.requester(),
        authorizer: &context.authorizer,
        dry_run: context.admission.dry_run,
        object,
        old,
    }
}

/// Calls `run` with a dispatch over these webhooks.
fn with_dispatch<T>(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    calls: &WebhookCalls,
    hooks: &[Arc<AdmissionWebhook>],
    run: impl FnOnce(&mut WebhookDispatch<'_>) -> Result<T, StatusError>,
) -> Result<T, StatusError> {
    run(&mut WebhookDispatch {
        hooks,
        calls,
        registry: context.registry,
        staged,
    })
}

fn run_mutating(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    (snapshot, webhook_calls): AdmissionSources<'_>,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<(Option<Value>, Vec<String>), StatusError> {
    let attrs = admission_request(write, context, object, old);
    let apply = |present: &Value, patch: &Value| match attrs.operation {
        "CONNECT" => Err(StatusError::internal(
            "a webhook may not change the options of a connection",
        )),
        _ => readmit::patched(write, context, present, old, patch),
    };
    with_dispatch(
        staged,
        context,
        webhook_calls,
        &snapshot.mutating,
        |dispatch| webhooks::mutate(dispatch, &attrs, &apply),
    )
    .map_err(|failure| forbidden_for_controllers(context, failure))
}

fn run_validating(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    (snapshot, webhook_calls): AdmissionSources<'_>,
    object: Option<&Value>,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    let attrs = admission_request(write, context, object, old);
    let policies = &snapshot.policies;
    let refused = |failure| forbidden_for_controllers(context, failure);
    let mut warnings = webhook_calls
        .with_annotations(|annotations| {
            policy::validate(staged, policies, context.registry, &attrs, annotations)
        })
        .map_err(refused)?;
    let webhook_warnings = with_dispatch(
        staged,
        context,
        webhook_calls,
        &snapshot.validating,
        |dispatch| webhooks::validate(dispatch, &attrs),
    );
    warnings.extend(webhook_warnings.map_err(refused)?);
    Ok(warnings)
}

/// Charges quotas for a new namespaced object, including tasks that controllers create for users.
/// Status reports are never rejected.
fn charge(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    if !write.resource.namespaced || !is_enforced(write, context, old) {
        return Ok(());
    }
    let change = quota::QuotaChange {
        group: &write.resource.group,
        plural: &write.resource.plural,
        namespace: namespace(write),
        old,
        new: object,
        priority_class: None,
    };
    quota::charge(staged, &change).map_err(|text| forbidden(write, object, &text))
}

/// Returns true if quotas and limits apply to this write.
fn is_enforced(write: &ObjectWrite, context: &WriteContext<'_>, old: Option<&Value>) -> bool {
    let made_by_controllers = old.is_none() && (write.is_task() || context.on_behalf_of.is_some())
        || is_rewritten_member(write, context.user);
    write.subresource.is_empty()
        && !context.user.is_in(AGENTS)
        && (!context.user.is_system() || made_by_controllers)
}

/// True if a user's write, or a controller's for a user, may change what a task or the members of a group run.
fn sets_processes(write: &ObjectWrite, context: &WriteContext<'_>, old: Option<&Value>) -> bool {
    let resource = &write.resource;
    resource.group == manifests::kinds::GROUP
        && matches!(resource.kind.as_str(), "Task" | "TaskGroup")
        && is_enforced(write, context, old)
}

/// For a task that is being rewritten, returns it as it was before this transaction, whose first
/// step cleared the fields that the second one sets.
fn before_rewrite(
    staged: &StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    old: Option<&Value>,
) -> Option<Value> {
    old.filter(|_| is_rewritten_member(write, context.user))?;
    let item = staged.view().get(&write.key())?;
    Some(object::decode(&staged.vault().open(item)))
}

fn namespace(write: &ObjectWrite) -> &str {
    write.namespace.as_deref().unwrap_or_default()
}

fn forbidden(write: &ObjectWrite, object: &Value, text: &str) -> StatusError {
    StatusError::forbidden(
        &write.resource.group_resource(),
        metadata::text(object, "name"),
        text,
    )
}

/// Fills the status of definitions, quotas and policies as they are written.
fn fill_status(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    let resource = &write.resource;
    if resource.special == SpecialKind::Definition && write.subresource.is_empty() {
        naming::resolve_names(staged, context, object, old);
    }
    if resource.group.is_empty() && resource.plural == QUOTAS && write.subresource.is_empty() {
        let mut cache = quota::QuotaUsageCache::default();
        object["status"] = quota::status(staged.view(), object, namespace(write), &mut cache);
    }
    if resource.group == GROUP && resource.plural == POLICIES && write.subresource.is_empty() {
        let generation = object["metadata"]["generation"].clone();
        let checked = match type_checking::warnings(&object["spec"], context.registry) {
            warnings if warnings.is_empty() => json!({}),
            warnings => json!({"expressionWarnings": warnings}),
        };
        object["status"] = json!({"observedGeneration": generation, "typeChecking": checked});
    }
    Ok(())
}
