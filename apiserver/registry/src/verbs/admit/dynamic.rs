//! The steps of admission that administrators configure: policies and webhooks.

use std::sync::Arc;

use objects::body::BodyMediaType;
use objects::status::StatusError;
use objects::user::{AGENTS, User};
use serde_json::Value;

use crate::admission::matching::{AdmissionRequest, name_of};
use crate::admission::mutation::PolicyMutator;
use crate::admission::policy;
use crate::admission::snapshot::AdmissionSnapshot;
use crate::admission::webhook_calls::WebhookCalls;
use crate::admission::webhooks::{self, AdmissionWebhook, WebhookDispatch};
use crate::kinds;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::verbs::readmit;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Runs the mutating policies and webhooks. Returns the object if they have changed it.
pub(super) fn mutate(request: &mut AdmissionAttributes<'_>) -> Result<Option<Value>, StatusError> {
    let (write, context, object) = (request.write, request.context, Some(&*request.object));
    let Some(sources) = sources_for(write, context) else {
        return Ok(None);
    };
    let (changed, warnings) =
        run_mutating(request.staged, write, context, sources, object, request.old)?;
    request.warnings.extend(warnings);
    Ok(changed)
}

/// Runs the validating policies and webhooks.
pub(super) fn validate(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let (write, context) = (request.write, request.context);
    if let Some(sources) = sources_for(write, context) {
        let review = admission_request(write, context, Some(&request.object), request.old);
        let warnings = run_validating(request.staged, context, sources, &review)?;
        request.warnings.extend(warnings);
    }
    Ok(())
}

/// Runs admission on a deletion. Returns warnings.
///
/// # Errors
/// Admission rejects the deletion.
pub fn delete(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    old: &Value,
) -> Result<Vec<String>, StatusError> {
    let Some(admission) = sources_for(write, context) else {
        return Ok(Vec::new());
    };
    let (_, mut warnings) = run_mutating(staged, write, context, admission, None, Some(old))?;
    let request = admission_request(write, context, None, Some(old));
    warnings.extend(run_validating(staged, context, admission, &request)?);
    Ok(warnings)
}

/// Runs admission on a connection, whose options are the body of `write`.
///
/// # Errors
/// Admission rejects the connection.
pub fn connect(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let Some((snapshot, calls)) = sources_for(write, context) else {
        return Ok(());
    };
    let request = AdmissionRequest {
        operation: "CONNECT",
        name: &write.name,
        ..admission_request(write, context, Some(&write.input.value), None)
    };
    let refuse = |_: &Value, _: &Value| {
        Err(StatusError::forbidden_text(
            "a webhook may not change the options of a connection",
        ))
    };
    with_dispatch(staged, context, calls, &snapshot.mutating, |dispatch| {
        webhooks::mutate(dispatch, &request, &refuse)
    })?;
    run_validating(staged, context, (snapshot, calls), &request).map(drop)
}

type AdmissionSources<'a> = (&'a AdmissionSnapshot, &'a WebhookCalls);

/// The webhooks and policies for this write.
pub(super) fn sources_for<'a>(
    write: &ObjectWrite,
    context: &'a WriteContext<'_>,
) -> Option<AdmissionSources<'a>> {
    let stored = context.admission.snapshot?;
    let snapshot = context.staged_admission.as_ref().unwrap_or(stored);
    let applies = snapshot.applies_to(&write.resource) && !is_exempt(write, context.user);
    applies.then_some((snapshot, context.admission.webhook_calls?))
}

/// Returns true for the operations with which the cluster's own components keep it running: a
/// failing webhook must not stop tasks from ending or leaders from leading. Anything else that they
/// create goes through admission as usual.
fn is_exempt(write: &ObjectWrite, user: &User) -> bool {
    let resource = &write.resource;
    let is_record = kinds::strategy(resource.id()).is_operational;
    // Status, bindings, offers and endpoints.
    let is_report = is_record || !write.subresource.is_empty();
    if user.is_in(AGENTS) {
        // All that an agent may write to a Volume itself is the removal of its finalizer.
        return is_report || resource.kind == "Volume";
    }
    // Finalizers, retries, evictions, drains and garbage collection.
    let is_lifecycle = match write.action {
        WriteAction::Create
        | WriteAction::RewriteMember
        | WriteAction::Apply
        | WriteAction::Patch(BodyMediaType::Apply) => false,
        WriteAction::Update | WriteAction::Patch(_) | WriteAction::Delete(_) => true,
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
    AdmissionRequest {
        operation: match (object, old) {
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
        name: name_of(object, old),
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
    let apply =
        |present: &Value, patch: &Value| readmit::patched(write, context, present, old, patch);
    let refused = |failure| forbidden_for_controllers(context, failure);
    let call_webhooks = |staged: &mut StagedTxn, object: Option<&Value>| {
        let request = AdmissionRequest { object, ..attrs };
        with_dispatch(
            staged,
            context,
            webhook_calls,
            &snapshot.mutating,
            |dispatch| webhooks::mutate(dispatch, &request, &apply),
        )
    };
    let policies = &snapshot.mutating_policies;
    let Some(given) = object.filter(|_| !policies.is_empty()) else {
        return call_webhooks(staged, object).map_err(refused);
    };
    let mutator = PolicyMutator {
        policies,
        registry: context.registry,
        request: attrs,
        apply: &apply,
    };
    let mut present = given.clone();
    let again = mutator.invoke(staged, &mut present).map_err(refused)?;
    let (changed, warnings) = call_webhooks(staged, Some(&present)).map_err(refused)?;
    let mut present = changed.unwrap_or(present);
    mutator
        .reinvoke(staged, &again, &mut present)
        .map_err(refused)?;
    Ok((Some(present).filter(|present| present != given), warnings))
}

fn run_validating(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    (snapshot, webhook_calls): AdmissionSources<'_>,
    attrs: &AdmissionRequest<'_>,
) -> Result<Vec<String>, StatusError> {
    let policies = &snapshot.policies;
    let refused = |failure| forbidden_for_controllers(context, failure);
    let mut warnings = webhook_calls
        .with_annotations(|annotations| {
            policy::validate(staged, policies, context.registry, attrs, annotations)
        })
        .map_err(refused)?;
    let webhook_warnings = with_dispatch(
        staged,
        context,
        webhook_calls,
        &snapshot.validating,
        |dispatch| webhooks::validate(dispatch, attrs),
    );
    warnings.extend(webhook_warnings.map_err(refused)?);
    Ok(warnings)
}
