//! Webhook calls of one request, and their cached results. Verbs cannot do network I/O, so a verb
//! that needs a webhook's response queues the call here and returns without a decision. The engine
//! then calls the webhooks, records the responses and runs the verb again. Results are keyed by the
//! content of the call, so the second run does not call a webhook twice.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::Value;
use sha2::{Digest, Sha256};
use stoa_objects::conversion::{self, PendingConversion};
use stoa_objects::status::StatusError;

use super::audit_annotations::AuditAnnotations;
use super::response::AdmissionResponse;
use super::webhook_config::AdmissionWebhook;

/// Identifies a webhook call and its result.
pub type WebhookCallKey = [u8; 32];

/// A pending call to a webhook.
#[derive(Clone, Debug)]
pub struct WebhookCall {
    /// A hash of the webhook and the request.
    pub key: WebhookCallKey,
    /// The webhook.
    pub hook: Arc<AdmissionWebhook>,
    /// `request` of the AdmissionReview. It gets its uid when it is sent.
    pub request: Value,
    /// True if the response may patch the object.
    pub mutating: bool,
}

impl WebhookCall {
    /// Creates a call and computes its key.
    #[must_use]
    pub fn new(hook: &Arc<AdmissionWebhook>, request: Value, mutating: bool) -> Self {
        let hash = Sha256::new()
            .chain_update(hook.revision.to_be_bytes())
            .chain_update(hook.configuration.len().to_be_bytes())
            .chain_update(&hook.configuration)
            .chain_update(hook.name.len().to_be_bytes())
            .chain_update(&hook.name)
            .chain_update([u8::from(mutating)])
            .chain_update(request.to_string());
        Self {
            key: hash.finalize().into(),
            hook: Arc::clone(hook),
            request,
            mutating,
        }
    }
}

/// The result of a webhook call.
#[derive(Clone, Debug, PartialEq)]
pub enum WebhookResult {
    /// The webhook's response.
    Responded(AdmissionResponse),
    /// The call failed or the response was invalid. Holds the error message.
    Failed(String),
}

/// The completed and pending webhook calls of one request.
#[derive(Debug, Default)]
pub struct WebhookCalls(Mutex<WebhookCallsState>);

#[derive(Debug, Default)]
struct WebhookCallsState {
    results: BTreeMap<WebhookCallKey, Arc<WebhookResult>>,
    pending: BTreeMap<WebhookCallKey, WebhookCall>,
    converted: BTreeMap<conversion::ConversionKey, Result<Value, StatusError>>,
    pending_conversions: BTreeMap<conversion::ConversionKey, PendingConversion>,
    annotations: AuditAnnotations,
}

impl WebhookCalls {
    /// Returns the cached result, or queues the call and returns `None`.
    pub(crate) fn get_or_queue(&self, call: WebhookCall) -> Option<Arc<WebhookResult>> {
        let mut state = self.state();
        let known = state.results.get(&call.key).cloned();
        if known.is_none() {
            state.pending.insert(call.key, call);
        }
        known
    }

    /// Takes the pending calls.
    #[must_use]
    pub fn take_pending(&self) -> Vec<WebhookCall> {
        std::mem::take(&mut self.state().pending)
            .into_values()
            .collect()
    }

    /// Records the result of a call.
    pub fn record(&self, key: WebhookCallKey, result: WebhookResult) {
        self.state().results.insert(key, Arc::new(result));
    }

    /// Returns the cached result of a conversion, or queues the conversion and returns `None`.
    pub fn get_or_queue_conversion(
        &self,
        conversion: PendingConversion,
    ) -> Option<Result<Value, StatusError>> {
        let mut state = self.state();
        let known = state.converted.get(&conversion.key).cloned();
        if known.is_none() {
            state.pending_conversions.insert(conversion.key, conversion);
        }
        known
    }

    /// Takes the pending conversions.
    #[must_use]
    pub fn take_conversions(&self) -> Vec<PendingConversion> {
        std::mem::take(&mut self.state().pending_conversions)
            .into_values()
            .collect()
    }

    /// Starts a new run of the verb by dropping the previous run's audit annotations.
    pub fn start_run(&self) {
        self.state().annotations = AuditAnnotations::default();
    }

    /// Runs `find` with the request's audit annotations.
    pub fn with_annotations<T>(&self, find: impl FnOnce(&mut AuditAnnotations) -> T) -> T {
        let mut notes = std::mem::take(&mut self.state().annotations);
        let found = find(&mut notes);
        self.state().annotations = notes;
        found
    }

    /// Records the result of a conversion.
    pub fn record_conversion(
        &self,
        key: conversion::ConversionKey,
        outcome: Result<Value, StatusError>,
    ) {
        self.state().converted.insert(key, outcome);
    }

    fn state(&self) -> MutexGuard<'_, WebhookCallsState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
