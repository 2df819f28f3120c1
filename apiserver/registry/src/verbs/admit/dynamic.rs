//! The steps of admission that administrators configure: policies and webhooks. They see the request
//! that Kubernetes would show them, and not the write that it causes.

use std::borrow::Cow;
use std::sync::Arc;

use serde_json::{Value, json};
use stoa_objects::body::BodyMediaType;
use stoa_objects::status::StatusError;
use stoa_objects::user::{AGENTS, User};

use crate::admission::matching::{AdmissionRequest, name_of};
use crate::admission::mutation::PolicyMutator;
use crate::admission::snapshot::AdmissionSnapshot;
use crate::admission::versioned::{PatchApplier, VersionedObjects};
use crate::admission::webhook_calls::WebhookCalls;
use crate::admission::webhook_config::AdmissionWebhook;
use crate::admission::webhooks::{self, WebhookDispatch};
use crate::admission::{cel_authorizer, policy};
use crate::kinds;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::verbs::{patch_formats, readmit};
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// The policies and webhooks on their way through one write.
struct DynamicAdmission<'a> {
    write: &'a ObjectWrite,
    context: &'a WriteContext<'a>,
    snapshot: &'a AdmissionSnapshot,
    calls: &'a WebhookCalls,
    user: Cow<'a, User>,
    old: Option<&'a Value>,
    operation: &'static str,
    options: Value,
}

/// Runs the mutating policies and webhooks. Returns the object if they have changed it.
pub(super) fn mutate(request: &mut AdmissionAttributes<'_>) -> Result<Option<Value>, StatusError> {
    let Some(admission) = DynamicAdmission::of_object(request) else {
        return Ok(None);
    };
    let DynamicAdmission {
        write,
        context,
        old,
        ..
    } = admission;
    let review = AdmissionRequest {
        generated_name: if old.is_none() {
            context.generated_name.as_deref()
        } else {
            None
        },
        ..admission.request(Some(&request.object))
    };
    let apply = |present: &Value, seen: &VersionedObjects, patch: &Value| {
        let object = review.convert_back(&seen.resource, patched(write, seen, patch)?)?;
        readmit::decode_mutated(write, context, present, old, object)
    };
    let (changed, warnings) = admission.mutate(request.staged, &review, &apply)?;
    request.warnings.extend(warnings);
    Ok(changed)
}

/// Runs the validating policies and webhooks.
pub(super) fn validate(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if let Some(admission) = DynamicAdmission::of_object(request) {
        let warnings = admission.validate(request.staged, Some(&request.object))?;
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
    let Some(admission) = DynamicAdmission::new(write, context, Some(old)) else {
        return Ok(Vec::new());
    };
    admission.run(staged, None).map(|(_, warnings)| warnings)
}

/// Runs admission on the body of a subresource that has a kind of its own, such as a Scale. Returns the
/// final body, and warnings.
///
/// # Errors
/// 400 if the body is no object. Admission rejects it.
pub fn subresource(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    (api_version, kind): (&str, &str),
    mut body: Value,
    old: Option<&Value>,
) -> Result<(Value, Vec<String>), StatusError> {
    let Some(admission) = DynamicAdmission::new(write, context, old) else {
        return Ok((body, Vec::new()));
    };
    if !body.is_object() && !body.is_null() {
        return Err(StatusError::bad_request(format!(
            "the body must be an object of the kind {kind}"
        )));
    }
    let metadata = json!({"name": write.name, "namespace": write.namespace});
    json_patch::merge(
        &mut body,
        &json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}),
    );
    let (changed, warnings) = admission.run(staged, Some(&body))?;
    Ok((changed.unwrap_or(body), warnings))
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
    let Some(admission) = DynamicAdmission::new(write, context, None) else {
        return Ok(());
    };
    let admission = DynamicAdmission {
        operation: "CONNECT",
        options: Value::Null,
        ..admission
    };
    match admission.run(staged, Some(&write.input.value))? {
        (Some(_), _) => Err(StatusError::forbidden_text(
            "a webhook may not change the options of a connection",
        )),
        (None, _) => Ok(()),
    }
}

/// The webhooks and policies for this write.
pub(super) fn sources_for<'a>(
    write: &ObjectWrite,
    context: &'a WriteContext<'_>,
) -> Option<(&'a AdmissionSnapshot, &'a WebhookCalls)> {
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
    // Finalizers, retries, evictions and drains.
    let is_lifecycle = match write.action {
        WriteAction::Create
        | WriteAction::RewriteMember
        | WriteAction::Apply
        | WriteAction::Patch(BodyMediaType::Apply) => false,
        WriteAction::Update | WriteAction::Patch(_) => true,
        WriteAction::Delete(ref options) => options.controller.is_none(),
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

/// Applies a mutation's patch to the object that it has seen. The kind cannot change.
fn patched(
    write: &ObjectWrite,
    seen: &VersionedObjects,
    patch: &Value,
) -> Result<Value, StatusError> {
    let mut object = seen.object.clone();
    patch_formats::json_patch(write, patch, &mut object)
        .map_err(|error| StatusError::internal(error.message()))?;
    if !object.is_object() {
        return Err(StatusError::internal(
            "the result of a mutation's patch is no object",
        ));
    }
    for field in ["apiVersion", "kind"] {
        object[field] = seen.object[field].clone();
    }
    Ok(object)
}

/// Returns the operation of a write, and its options.
fn operation(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    is_new: bool,
) -> (&'static str, Value) {
    let manager = context.field_manager;
    let named = json!({"fieldManager": manager.tracked.then_some(manager.name)});
    let (operation, kind, given) = if let WriteAction::Delete(options) = &write.action {
        let mut options = options.clone();
        options
            .propagation_policy
            .take_if(|policy| policy.is_empty());
        ("DELETE", "DeleteOptions", json!(options))
    } else if is_new {
        ("CREATE", "CreateOptions", named)
    } else {
        ("UPDATE", "UpdateOptions", named)
    };
    let mut options = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
    // A merge leaves out what is null.
    json_patch::merge(&mut options, &given);
    if context.admission.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    (operation, options)
}

impl<'a> DynamicAdmission<'a> {
    /// Returns `None` if no policy or webhook applies.
    fn new(
        write: &'a ObjectWrite,
        context: &'a WriteContext<'a>,
        old: Option<&'a Value>,
    ) -> Option<Self> {
        let (snapshot, calls) = sources_for(write, context)?;
        let mut user = Cow::Borrowed(context.requester());
        if let WriteAction::Delete(options) = &write.action
            && context.user.is_system()
            && let Some(name) = options.controller.as_ref()
        {
            user = Cow::Owned(cel_authorizer::service_account("kube-system", name).authenticated());
        }
        let (operation, options) = operation(write, context, old.is_none());
        Some(Self {
            write,
            context,
            snapshot,
            calls,
            user,
            old,
            operation,
            options,
        })
    }

    /// A write of `scale` was admitted as a Scale.
    fn of_object(request: &AdmissionAttributes<'a>) -> Option<Self> {
        if request.write.subresource == "scale" {
            return None;
        }
        Self::new(request.write, request.context, request.old)
    }

    fn request<'b>(&'b self, object: Option<&'b Value>) -> AdmissionRequest<'b> {
        let write = self.write;
        AdmissionRequest {
            operation: self.operation,
            resource: &write.resource,
            subresource: &write.subresource,
            namespace: write
                .resource
                .effective_namespace(write.namespace.as_deref()),
            name: if write.name.is_empty() {
                name_of(object, self.old)
            } else {
                &write.name
            },
            user: &self.user,
            authorizer: &self.context.authorizer,
            dry_run: self.context.admission.dry_run,
            options: &self.options,
            generated_name: None,
            calls: Some(self.calls),
            object,
            old: self.old,
        }
    }

    fn dispatch<'b>(
        &'b self,
        staged: &'b mut StagedTxn,
        hooks: &'b [Arc<AdmissionWebhook>],
    ) -> WebhookDispatch<'b> {
        WebhookDispatch {
            hooks,
            calls: self.calls,
            registry: self.context.registry,
            staged,
        }
    }

    /// Runs both phases on an object that is not stored. Returns it if it has changed, and warnings.
    fn run(
        &self,
        staged: &mut StagedTxn,
        object: Option<&Value>,
    ) -> Result<(Option<Value>, Vec<String>), StatusError> {
        let apply =
            |_: &Value, seen: &VersionedObjects, patch: &Value| patched(self.write, seen, patch);
        let (changed, mut warnings) = self.mutate(staged, &self.request(object), &apply)?;
        warnings.extend(self.validate(staged, changed.as_ref().or(object))?);
        Ok((changed, warnings))
    }

    fn mutate(
        &self,
        staged: &mut StagedTxn,
        request: &AdmissionRequest<'_>,
        apply: PatchApplier<'_>,
    ) -> Result<(Option<Value>, Vec<String>), StatusError> {
        let refused = |failure| forbidden_for_controllers(self.context, failure);
        let call_webhooks = |staged: &mut StagedTxn, object: Option<&Value>| {
            let request = AdmissionRequest { object, ..*request };
            webhooks::mutate(
                &mut self.dispatch(staged, &self.snapshot.mutating),
                &request,
                apply,
            )
            .map_err(refused)
        };
        let policies = &self.snapshot.mutating_policies;
        if policies.is_empty() || self.operation == "CONNECT" {
            return call_webhooks(staged, request.object);
        }
        let Some(given) = request.object else {
            return call_webhooks(staged, None);
        };

        let mutator = PolicyMutator {
            policies,
            registry: self.context.registry,
            request: *request,
            apply,
        };
        let mut present = given.clone();
        let again = mutator.invoke(staged, &mut present).map_err(refused)?;
        let (changed, warnings) = call_webhooks(staged, Some(&present))?;
        let mut present = changed.unwrap_or(present);
        mutator
            .reinvoke(staged, &again, &mut present)
            .map_err(refused)?;
        Ok((Some(present).filter(|present| present != given), warnings))
    }

    fn validate(
        &self,
        staged: &mut StagedTxn,
        object: Option<&Value>,
    ) -> Result<Vec<String>, StatusError> {
        let request = self.request(object);
        let refused = |failure| forbidden_for_controllers(self.context, failure);
        let of_policies = self.calls.with_annotations(|annotations| {
            policy::validate(
                staged,
                &self.snapshot.policies,
                self.context.registry,
                &request,
                annotations,
            )
        });
        let mut warnings = of_policies.map_err(refused)?;
        let mut dispatch = self.dispatch(staged, &self.snapshot.validating);
        warnings.extend(webhooks::validate(&mut dispatch, &request).map_err(refused)?);
        Ok(warnings)
    }
}
