//! Transaction outcomes and retry classification.
//!
//! A lost response is not a rejection: the write may have been committed. The client resends the
//! same request id until a server reports the outcome, and the server applies it at most once. This
//! file classifies failed attempts; `edge/submit.rs` sends them.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use stoa_manifests::bundle::TransactionResult;
use stoa_manifests::codec::{self, JsonFields, JsonItems};

use crate::error::{ApiRequestError, FailureStatus};

/// Path of the transactions endpoint.
pub const PATH: &str = "/apis/stoa.dev/v1/transactions";

/// The query parameter that lets the server store new objects without `managedFields`, if the
/// transaction is too large otherwise.
pub const OMIT_MANAGED_FIELDS: &str = "mayOmitManagedFields";

/// The query parameter with which a controller has its transaction rejected instead of waiting for a
/// slow webhook. The server ignores it for other users.
#[doc(hidden)]
pub const AVOID_SLOW_WEBHOOKS: &str = "avoidSlowWebhooks";

/// The status code of that rejection: Failed Dependency.
#[doc(hidden)]
pub const SLOW_WEBHOOK_CODE: u16 = 424;

/// Returns [`PATH`], with or without [`AVOID_SLOW_WEBHOOKS`].
#[doc(hidden)]
#[must_use]
pub fn controller_path(avoids_slow_webhooks: bool) -> Cow<'static, str> {
    if avoids_slow_webhooks {
        format!("{PATH}?{AVOID_SLOW_WEBHOOKS}=true").into()
    } else {
        PATH.into()
    }
}

/// The outcome of a transaction.
#[derive(Debug)]
pub enum TransactionOutcome<R = TransactionResult> {
    /// All operations were written.
    Applied(R),
    /// A server rejected it. Nothing was written.
    Rejected(FailureStatus),
    /// The client gave up before it learned the outcome.
    Unknown(UnresolvedTransaction),
}

/// A `TransactionResult` of which only the identity of each object is decoded.
#[derive(Debug)]
#[doc(hidden)]
pub struct WrittenObjects(Vec<WrittenObject>);

/// What a client takes from the response to a transaction.
#[doc(hidden)]
pub trait TransactionResponseBody: Sized {
    /// Decodes the body.
    ///
    /// # Errors
    /// It is not a `TransactionResult`.
    fn decode(json: &str) -> serde_json::Result<Self>;
}

impl<T: DeserializeOwned> TransactionResponseBody for T {
    fn decode(json: &str) -> serde_json::Result<Self> {
        codec::from_str(json)
    }
}

impl TransactionResponseBody for WrittenObjects {
    fn decode(json: &str) -> serde_json::Result<Self> {
        let results = JsonFields::of(json).value_of("results");
        let mut items = JsonItems::of(results.unwrap_or_default());
        let all: serde_json::Result<_> = items.by_ref().map(WrittenObject::decode).collect();
        if items.is_complete() {
            all.map(Self)
        } else {
            Err(serde::de::Error::custom(
                "the response has no list of results",
            ))
        }
    }
}

/// The result of one operation. Fields that it lacks are empty, such as the name in the Status of a
/// delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct WrittenObject {
    /// The object's kind.
    pub kind: String,
    /// The object's identity.
    pub metadata: WrittenMetadata,
}

/// The fields of the metadata that identify a version of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[doc(hidden)]
pub struct WrittenMetadata {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: String,
    /// The resourceVersion after the write.
    pub resource_version: String,
}

impl WrittenObjects {
    /// Returns the results in the order of the operations.
    #[must_use]
    pub fn into_vec(self) -> Vec<WrittenObject> {
        self.0
    }
}

impl WrittenObject {
    /// Reads no further than it needs. The kind and the metadata come before the large fields.
    fn decode(json: &str) -> serde_json::Result<Self> {
        let mut object = Self::default();
        let wanted = JsonFields::of(json).filter(|(name, _)| matches!(*name, "kind" | "metadata"));
        for (name, text) in wanted.take(2) {
            match name {
                "kind" => object.kind = codec::from_str(text)?,
                _ => object.metadata = codec::from_str(text)?,
            }
        }
        Ok(object)
    }

    /// Returns the resourceVersion after the write, if the result has one.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        self.metadata.resource_version.parse().ok()
    }
}

/// The retry state of a transaction whose outcome is unknown.
#[derive(Debug)]
pub struct UnresolvedTransaction {
    /// The error from the last attempt.
    pub last_error: ApiRequestError,
    /// False if it is certain that nothing was written.
    pub may_be_written: bool,
    /// Number of attempts that got a response but no definite outcome.
    pub responses: u32,
    /// Time since the first attempt started.
    pub elapsed: Duration,
}

/// The failed attempts of one transaction.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct TransactionAttempts {
    may_be_written: bool,
    responses: u32,
}

impl TransactionAttempts {
    /// Records a failed attempt.
    ///
    /// # Errors
    /// Returns the server's status if the rejection is final. The transaction must not be resent.
    pub fn record_failure(
        &mut self,
        last_error: ApiRequestError,
        elapsed: Duration,
    ) -> Result<UnresolvedTransaction, FailureStatus> {
        self.may_be_written |= match last_error {
            ApiRequestError::Status(failure) if failure.is_final_rejection() => {
                return Err(*failure);
            }
            // Overloaded, no leader, or a certificate that is not known yet: the server did not
            // start the write.
            ApiRequestError::Status(ref failure) => !matches!(failure.code, 401 | 408 | 429 | 503),
            ApiRequestError::NoResponse(_) => last_error.was_sent(),
        };
        self.responses += u32::from(last_error.code().is_some());
        Ok(UnresolvedTransaction {
            last_error,
            may_be_written: self.may_be_written,
            responses: self.responses,
            elapsed,
        })
    }
}

/// Interprets the error status of a transaction.
impl FailureStatus {
    /// Returns true if the server rejected the transaction itself, as opposed to failing to process
    /// it. A 500 that names an operation, for example after a webhook timeout, is also final:
    /// nothing was written.
    #[must_use]
    pub(crate) fn is_final_rejection(&self) -> bool {
        match self.code {
            401 | 408 | 429 => false,
            500 => self.operation_index().is_some() || self.is_guard_failure(),
            code => (400..500).contains(&code),
        }
    }

    /// Returns the index of the first operation that the status names.
    #[must_use]
    pub fn operation_index(&self) -> Option<usize> {
        self.fields.iter().find_map(|field| {
            let (index, _) = field.strip_prefix("operations[")?.split_once(']')?;
            index.parse().ok()
        })
    }

    /// Returns true if a guard failed.
    #[must_use]
    pub fn is_guard_failure(&self) -> bool {
        self.fields.iter().any(|field| field.starts_with("guards["))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(code: u16, field: &str) -> FailureStatus {
        FailureStatus {
            code,
            fields: vec![field.to_owned()],
            ..FailureStatus::default()
        }
    }

    fn connection_error() -> ApiRequestError {
        kube::Error::ReadEvents(std::io::Error::other("broken")).into()
    }

    #[test]
    fn rejection_names_a_guard_or_an_operation() {
        for (field, operation, guarded) in [
            ("operations[3].spec.x", Some(3), false),
            ("operations[12]", Some(12), false),
            ("operations[x]", None, false),
            ("spec.x", None, false),
            ("guards[1]", None, true),
        ] {
            let rejection = failure(409, field);
            assert_eq!(rejection.operation_index(), operation, "{field}");
            assert_eq!(rejection.is_guard_failure(), guarded, "{field}");
        }
    }

    #[test]
    fn only_a_final_rejection_stops_retries() {
        for (code, field, judged, may_be_written) in [
            (400, "", true, false),
            (401, "", false, false),
            (403, "", true, false),
            (404, "", true, false),
            (408, "", false, false),
            (409, "guards[0]", true, false),
            (422, "operations[0].spec", true, false),
            (429, "", false, false),
            (500, "", false, true),
            (500, "operations[1]", true, false),
            (502, "", false, true),
            (503, "", false, false),
            (504, "", false, true),
        ] {
            let mut attempts = TransactionAttempts::default();
            match attempts.record_failure(failure(code, field).into(), Duration::ZERO) {
                Ok(unresolved) => {
                    assert!(!judged, "{code} {field}");
                    assert_eq!(unresolved.may_be_written, may_be_written, "{code}");
                    assert_eq!(unresolved.responses, 1);
                }
                Err(failure) => assert!(judged, "{} {field}", failure.code),
            }
        }
    }

    #[test]
    fn outcome_stays_unknown_until_a_server_decides() {
        let mut attempts = TransactionAttempts::default();
        let second = Duration::from_secs(1);
        let unresolved = attempts.record_failure(connection_error(), second).unwrap();
        assert_eq!((unresolved.may_be_written, unresolved.responses), (true, 0));
        let unresolved = attempts
            .record_failure(failure(503, "").into(), second * 2)
            .unwrap();
        assert_eq!((unresolved.may_be_written, unresolved.responses), (true, 1));
        assert_eq!(unresolved.elapsed, second * 2);
        assert!(
            attempts
                .record_failure(failure(409, "").into(), second * 3)
                .is_err()
        );
    }
}
