//! Records each guard and operation of a transaction as a request of its own, in the detail that the policy wants for
//! its resource. The record of the transaction itself has no bodies, because they hold objects of any kind.

use bytes::Bytes;
use manifests::bundle::{Transaction, TransactionResult};
use objects::body::{self, Body};
use objects::metadata;
use objects::registry::Registry;
use objects::user::Attributes;
use serde_json::Value;

use super::Record;
use crate::audit::policy::{Asked, Decision, Stage};
use crate::audit::{Level, Noted};
use crate::call::{Annotations, Reply};
use crate::verbs::transaction::{self, OPERATIONS_MAX, Part};

/// Annotation that says which part of the transaction a record is about, such as `operations[2]`.
const PART: &str = "stoa.dev/transaction";

/// A guard or operation that the policy wants recorded.
#[derive(Debug)]
pub(super) struct Operation {
    part: Part,
    attributes: Attributes,
    decision: Decision,
    sent: Option<Bytes>,
    result: Option<Bytes>,
}

impl Record {
    /// Notes the body of a transaction. One that is malformed or too long is refused whole, and has no parts.
    pub(crate) fn transaction(&self, body: &Body, registry: &Registry) {
        let user = {
            let mut noted = self.lock();
            if let Some(decision) = &mut noted.decision {
                decision.level = decision.level.min(Level::Metadata);
            }
            noted.user.clone()
        };
        let policy = &self.audit.policy;
        if policy.ignores(user.as_ref()) {
            return;
        }
        let parsed = body::parse(body).and_then(|input| body::shaped(input.value, "a transaction"));
        let fits = |one: &Transaction| one.operations.len().max(one.guards.len()) <= OPERATIONS_MAX;
        let Some(parsed) = parsed.ok().filter(fits) else {
            return;
        };
        let requests = transaction::requests(parsed, registry).into_iter();
        let operations = requests.filter_map(|(part, attributes, body)| {
            let decision = policy.decide(user.as_ref(), Asked::Resource(&attributes));
            let is_recorded = decision.level > Level::None && !decision.omits_end;
            is_recorded.then(|| Operation {
                part,
                attributes,
                decision,
                sent: encode(&body, decision.level >= Level::Request),
                result: None,
            })
        });
        *self.operations() = operations.collect();
    }

    /// Notes the results of a transaction that has succeeded: generated names, and bodies.
    pub(crate) fn results(&self, reply: &Reply) {
        let mut operations = self.operations();
        let is_needed = |one: &Operation| {
            one.attributes.name.is_empty() || one.decision.level >= Level::RequestResponse
        };
        let (Reply::Encoded { json, .. }, true) = (reply, operations.iter().any(is_needed)) else {
            return;
        };
        let outcome: TransactionResult = serde_json::from_slice(json).unwrap_or_default();
        for operation in operations.iter_mut() {
            let Part::Operation(n) = operation.part else {
                continue;
            };
            let result = outcome.results.get(n).unwrap_or(&Value::Null);
            if operation.attributes.name.is_empty() {
                metadata::text(result, "name").clone_into(&mut operation.attributes.name);
            }
            operation.result = encode(result, operation.decision.level >= Level::RequestResponse);
        }
    }

    /// Writes the records of the parts. They share the id and the response code of the transaction.
    pub(super) async fn finish_operations(&self, code: u16) {
        let operations = std::mem::take(&mut *self.operations());
        if operations.is_empty() {
            return;
        }
        let whole = self.lock().clone();
        for operation in operations {
            let part = match operation.part {
                Part::Guard(n) => format!("guards[{n}]"),
                Part::Operation(n) => format!("operations[{n}]"),
            };
            let annotations = Annotations::default();
            annotations.set([(PART.to_owned(), part)].into());
            let noted = Noted {
                decision: Some(operation.decision),
                attributes: Some(operation.attributes),
                sent: operation.sent,
                answered: operation.result,
                annotations,
                ..whole.clone()
            };
            self.send(self.line_of(&noted, Stage::ResponseComplete, code))
                .await;
        }
    }
}

fn encode(body: &Value, is_wanted: bool) -> Option<Bytes> {
    (is_wanted && !body.is_null()).then(|| body.to_string().into())
}
