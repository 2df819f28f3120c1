//! Admission webhooks: which ones match a request, and how their responses are applied.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;
use stoa_objects::metadata;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_objects::webhook::WebhookClientConfig;

use super::evaluation;
use super::inputs::{Inputs, RequestData, namespace};
use super::matching::{AdmissionMatcher, AdmissionRequest, exempt_resources, str_field};
use super::policy;
use super::response::AdmissionResponse;
use super::review;
use super::versioned::{PatchApplier, VersionedObjects};
use super::webhook_calls::{WebhookCall, WebhookCalls, WebhookResult};
use super::webhook_config::AdmissionWebhook;
use crate::admission::redact;
use crate::staged_txn::StagedTxn;

impl AdmissionWebhook {
    /// All webhooks of a configuration.
    #[must_use]
    pub fn from_configuration(configuration: &Value, revision: u64) -> Vec<Self> {
        let hooks = configuration.get("webhooks").and_then(Value::as_array);
        let hooks = hooks.into_iter().flatten();
        let one = |hook: &Value| Self {
            configuration: metadata::text(configuration, "name").to_owned(),
            revision,
            name: str_field(hook, "name").to_owned(),
            matcher: AdmissionMatcher::from_json(hook),
            conditions: policy::conditions(hook, false),
            exempt: exempt_resources(configuration),
            fails_open: str_field(hook, "failurePolicy") == "Ignore",
            is_reinvoked: str_field(hook, "reinvocationPolicy") == "IfNeeded",
            timeout_s: hook["timeoutSeconds"].as_u64().unwrap_or(10).clamp(1, 30),
            client: WebhookClientConfig::parse(
                &hook["clientConfig"],
                hook["admissionReviewVersions"]
                    .as_array()
                    .is_none_or(|all| all.contains(&"v1".into())),
            ),
        };
        hooks.map(one).collect()
    }

    /// Returns the objects in the version that this webhook's rules match, or `None` if the
    /// request does not match.
    ///
    /// # Errors
    /// 403 if a match condition cannot be evaluated, unless the webhook fails open.
    fn matched_objects(
        &self,
        request: &AdmissionRequest<'_>,
        registry: &ResourceRegistry,
        staged: &mut StagedTxn,
    ) -> Result<Option<VersionedObjects>, StatusError> {
        let Some(matched) = self.matcher.resource(request, registry) else {
            return Ok(None);
        };
        if !self.matcher.selects_object(request)
            || !self
                .matcher
                .selects_namespace(request, |name| namespace(staged, name))
        {
            return Ok(None);
        }
        let matched = request.in_version(matched)?;
        if self.conditions.is_empty() {
            return Ok(Some(matched));
        }
        let data = RequestData::new(staged, request, &matched);
        match evaluation::conditions_match(&self.conditions, &mut Inputs::new(&data, None)) {
            Ok(true) => Ok(Some(matched)),
            Ok(false) => Ok(None),
            Err(_) if self.fails_open => Ok(None),
            Err(problem) => Err(StatusError::forbidden(
                &request.resource.group_resource(),
                request.name,
                &redact::admission_text(request, &problem),
            )),
        }
    }
}

/// The effect of a webhook call that does not deny the request.
#[derive(Debug, PartialEq)]
enum WebhookOutcome<'a> {
    Allowed(&'a AdmissionResponse),
    Ignored,
}

fn outcome_of<'a>(
    hook: &AdmissionWebhook,
    request: &AdmissionRequest<'_>,
    result: &'a WebhookResult,
) -> Result<WebhookOutcome<'a>, StatusError> {
    match result {
        WebhookResult::Responded(response) if response.allowed => {
            Ok(WebhookOutcome::Allowed(response))
        }
        WebhookResult::Responded(response) => {
            let mut status = response.status.clone();
            for field in ["message", "reason"] {
                if let Some(Value::String(text)) = status.get_mut(field) {
                    *text = redact::admission_text(request, text);
                }
            }
            Err(StatusError::webhook_denied(&hook.name, &status))
        }
        WebhookResult::Failed(_) if hook.fails_open => Ok(WebhookOutcome::Ignored),
        // The reason may quote the body of the response.
        WebhookResult::Failed(reason) => Err(StatusError::webhook_failed(format!(
            "failed calling webhook {:?}: {}",
            hook.name,
            redact::admission_text(request, reason)
        ))),
    }
}

fn redacted_warnings(request: &AdmissionRequest<'_>, response: &AdmissionResponse) -> Vec<String> {
    let warnings = response.warnings.iter();
    warnings
        .map(|warning| redact::admission_text(request, warning))
        .collect()
}

/// The state needed to call webhooks.
pub(crate) struct WebhookDispatch<'a> {
    /// The webhooks.
    pub hooks: &'a [Arc<AdmissionWebhook>],
    /// The request's completed and pending calls.
    pub calls: &'a WebhookCalls,
    /// Used to find equivalent versions of a resource.
    pub registry: &'a ResourceRegistry,
    /// Used to read namespaces.
    pub staged: &'a mut StagedTxn,
}

impl std::fmt::Debug for WebhookDispatch<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebhookDispatch")
            .field("hooks", &self.hooks)
            .finish_non_exhaustive()
    }
}

/// Calls all validating webhooks in parallel and returns their warnings.
///
/// # Errors
/// The first denial, or an "undecided" failure if a response is still pending.
pub(crate) fn validate(
    dispatch: &mut WebhookDispatch<'_>,
    attrs: &AdmissionRequest<'_>,
) -> Result<Vec<String>, StatusError> {
    let mut results = Vec::new();
    let mut decided = true;
    for hook in dispatch.hooks {
        if let Some(matched) = hook.matched_objects(attrs, dispatch.registry, dispatch.staged)? {
            let request = review::request(attrs, &matched);
            let known = dispatch
                .calls
                .get_or_queue(WebhookCall::new(hook, request, false));
            decided &= known.is_some();
            results.extend(known.map(|result| (hook, result)));
        }
    }
    if !decided {
        return Err(StatusError::webhook_pending());
    }
    let mut warnings = Vec::new();
    for (hook, result) in &results {
        match outcome_of(hook, attrs, result)? {
            WebhookOutcome::Allowed(verdict) => warnings.extend(redacted_warnings(attrs, verdict)),
            WebhookOutcome::Ignored => {}
        }
    }
    Ok(warnings)
}

/// Calls the mutating webhooks in order, and reinvokes those with `IfNeeded` after a later change.
/// `apply` applies a patch to the object. Returns the object if it changed, and the warnings.
///
/// # Errors
/// The first denial, or an "undecided" failure at the first response that is still pending.
pub(crate) fn mutate(
    dispatch: &mut WebhookDispatch<'_>,
    request: &AdmissionRequest<'_>,
    apply: PatchApplier<'_>,
) -> Result<(Option<Value>, Vec<String>), StatusError> {
    let mut changed: Option<Value> = None;
    let mut warnings: Vec<String> = Vec::new();
    let mut invoked = BTreeSet::new();
    let mut again = BTreeSet::new();
    let hooks = dispatch.hooks;
    for round in 0..2 {
        for (n, hook) in hooks.iter().enumerate() {
            if round == 1 && !again.contains(&n) {
                continue;
            }
            let present = changed.as_ref().or(request.object);
            let step = call_mutating(
                dispatch,
                hook,
                &AdmissionRequest {
                    object: present,
                    ..*request
                },
            )?;
            let MutationStep::Allowed(seen, patch, hook_warnings) = step else {
                continue;
            };
            warnings.extend(hook_warnings);
            if let Some(patch) = patch {
                let present = present.ok_or_else(|| not_modifiable(hook))?;
                let patched = apply(present, &seen, &patch).map_err(|failure| {
                    // The error quotes the webhook's patch.
                    failure.map_messages(|text| redact::admission_text(request, text))
                })?;
                if patched != *present {
                    again.extend(std::mem::take(&mut invoked));
                    changed = Some(patched);
                }
            }
            if hook.is_reinvoked {
                invoked.insert(n);
            }
        }
    }
    Ok((changed, warnings))
}

fn not_modifiable(hook: &AdmissionWebhook) -> StatusError {
    StatusError::webhook_failed(format!(
        "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
        hook.name
    ))
}

/// The result of calling one mutating webhook.
#[derive(Debug)]
enum MutationStep {
    /// The request does not match, or the call failed and the webhook fails open.
    Skipped,
    /// The webhook allows these objects, with this patch and these warnings.
    Allowed(Box<VersionedObjects>, Option<Value>, Vec<String>),
}

fn call_mutating(
    dispatch: &mut WebhookDispatch<'_>,
    hook: &Arc<AdmissionWebhook>,
    attrs: &AdmissionRequest<'_>,
) -> Result<MutationStep, StatusError> {
    let Some(matched) = hook.matched_objects(attrs, dispatch.registry, dispatch.staged)? else {
        return Ok(MutationStep::Skipped);
    };
    let request = review::request(attrs, &matched);
    let result = dispatch
        .calls
        .get_or_queue(WebhookCall::new(hook, request, true));
    let result = result.ok_or_else(StatusError::webhook_pending)?;
    Ok(match outcome_of(hook, attrs, &result)? {
        WebhookOutcome::Allowed(verdict) => MutationStep::Allowed(
            Box::new(matched),
            verdict.patch.clone(),
            redacted_warnings(attrs, verdict),
        ),
        WebhookOutcome::Ignored => MutationStep::Skipped,
    })
}
