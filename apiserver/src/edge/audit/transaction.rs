//! Audits each guard and operation of a transaction as a separate request, at the level that the
//! policy sets for its resource. The record of the transaction itself omits the bodies, because
//! they may contain objects of any kind.

use bytes::Bytes;
use serde_json::Value;
use stoa_manifests::bundle::{Transaction, TransactionResult};
use stoa_manifests::codec;
use stoa_objects::metadata;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::user::RequestAttributes;
use stoa_registry::verbs::transaction::{self, OPERATIONS_MAX, TransactionPart};

use super::AuditRecord;
use crate::audit::policy::{AuditDecision, AuditStage, AuditedRequest};
use crate::audit::{AuditData, AuditLevel};
use crate::call::{Annotations, EngineReply};

/// Annotation that says which part of the transaction a record is about, such as `operations[2]`.
const PART_ANNOTATION: &str = "stoa.dev/transaction";

/// A guard or operation that the policy wants recorded.
#[derive(Debug)]
pub(super) struct AuditedOperation {
    part: TransactionPart,
    attributes: RequestAttributes,
    decision: AuditDecision,
    request_body: Option<Bytes>,
    response_body: Option<Bytes>,
}

impl AuditRecord {
    /// Limits the record of a transaction to its metadata.
    pub(crate) fn omit_bodies(&self) {
        if let Some(decision) = &mut self.lock().decision {
            decision.level = decision.level.min(AuditLevel::Metadata);
        }
    }

    /// Records the parts of a transaction. An oversized one is rejected as a whole, so it has no parts.
    pub(crate) fn record_transaction(&self, parsed: &Transaction, registry: &ResourceRegistry) {
        let user = self.lock().user.clone();
        let policy = &self.audit.policy;
        if policy.ignores(user.as_ref())
            || parsed.operations.len().max(parsed.guards.len()) > OPERATIONS_MAX
        {
            return;
        }
        let requests = transaction::requests(parsed, registry).into_iter();
        let operations = requests.filter_map(|(part, attributes, body)| {
            let decision = policy.decide(user.as_ref(), AuditedRequest::Resource(&attributes));
            let is_recorded = decision.level > AuditLevel::None && !decision.omits_end;
            is_recorded.then(|| AuditedOperation {
                part,
                attributes,
                decision,
                request_body: encode(body, decision.level >= AuditLevel::Request),
                response_body: None,
            })
        });
        *self.operations() = operations.collect();
    }

    /// Records the results of a successful transaction: generated names and response bodies.
    pub(crate) fn record_results(&self, reply: &EngineReply) {
        let mut operations = self.operations();
        let is_needed = |operation: &AuditedOperation| {
            operation.attributes.name.is_empty()
                || operation.decision.level >= AuditLevel::RequestResponse
        };
        if !operations.iter().any(is_needed) {
            return;
        }
        let EngineReply::Encoded { json, .. } = reply else {
            return;
        };

        let outcome: TransactionResult = codec::from_slice(json).unwrap_or_default();
        for operation in operations.iter_mut() {
            let TransactionPart::Operation(n) = operation.part else {
                continue;
            };
            let result = outcome.results.get(n).unwrap_or(&Value::Null);
            if operation.attributes.name.is_empty() {
                metadata::text(result, "name").clone_into(&mut operation.attributes.name);
            }
            operation.response_body = encode(
                result,
                operation.decision.level >= AuditLevel::RequestResponse,
            );
        }
    }

    /// Writes the records of the parts. They share the id and the response code of the transaction.
    pub(super) async fn finish_operations(&self, code: u16) {
        let operations = std::mem::take(&mut *self.operations());
        if operations.is_empty() {
            return;
        }
        let parent = self.lock().clone();
        for operation in operations {
            let part = match operation.part {
                TransactionPart::Guard(n) => format!("guards[{n}]"),
                TransactionPart::Operation(n) => format!("operations[{n}]"),
            };
            let annotations = Annotations::default();
            annotations.set([(PART_ANNOTATION.to_owned(), part)].into());
            let data = AuditData {
                decision: Some(operation.decision),
                attributes: Some(operation.attributes),
                request_body: operation.request_body,
                response_body: operation.response_body,
                annotations,
                ..parent.clone()
            };
            self.send(self.line_for(&data, AuditStage::ResponseComplete, code))
                .await;
        }
    }
}

fn encode(body: &Value, is_wanted: bool) -> Option<Bytes> {
    (is_wanted && !body.is_null()).then(|| body.to_string().into())
}
