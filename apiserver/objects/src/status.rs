//! API errors, which are returned as a Kubernetes `Status` object.
//!
//! Messages and codes follow `k8s.io/apimachinery/pkg/api/errors`, because clients compare them.

mod cause;

mod failures;

mod admission;

mod response;

use serde_json::{Map, Value, json};
use stoa_store::TxnError;

pub use cause::{GroupResource, StatusCause};

/// The error of a failed request. Boxed to keep the many `Result`s that carry it small.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusError(Box<StatusErrorFields>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StatusErrorFields {
    code: u16,
    reason: &'static str,
    message: String,
    name: String,
    group: String,
    kind: String,
    uid: String,
    causes: Vec<StatusCause>,
    retry_after_seconds: u32,
    continue_token: Option<String>,
    internal: Option<InternalReason>,
}

/// What the server itself needs to know about an error. Clients never see it, and webhooks cannot
/// set it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum InternalReason {
    WebhookPending,
    CrdChanged,
    /// With the description of the unknown and duplicate fields.
    StrictDecoding(String),
}

impl StatusError {
    fn new(code: u16, reason: &'static str, message: impl Into<String>) -> Self {
        Self(Box::new(StatusErrorFields {
            code,
            reason,
            message: message.into(),
            ..StatusErrorFields::default()
        }))
    }

    fn with_object(mut self, gr: &GroupResource, name: &str) -> Self {
        self.0.group.clone_from(&gr.group);
        self.0.kind.clone_from(&gr.resource);
        name.clone_into(&mut self.0.name);
        self
    }

    fn with_internal(mut self, reason: InternalReason) -> Self {
        self.0.internal = Some(reason);
        self
    }

    /// 400 for the unknown and duplicate fields of an object that is decoded strictly.
    #[must_use]
    pub fn strict_decoding(kind: &str, version: &str, problems: &[String]) -> Self {
        let text = format!("strict decoding error: {}", problems.join(", "));
        Self::undecodable(kind, version, &text).with_internal(InternalReason::StrictDecoding(text))
    }

    /// Describes the fields of an error from [`Self::strict_decoding`].
    #[must_use]
    pub fn strict_decoding_problems(&self) -> Option<&str> {
        match self.0.internal.as_ref()? {
            InternalReason::StrictDecoding(text) => Some(text),
            InternalReason::WebhookPending | InternalReason::CrdChanged => None,
        }
    }

    /// 400 for an object that does not have the form of its kind.
    #[must_use]
    pub fn undecodable(kind: &str, version: &str, problem: &str) -> Self {
        Self::bad_request(format!(
            "{kind} in version {version:?} cannot be handled as a {kind}: {problem}"
        ))
    }

    /// Adds causes, for example the failed operation of a transaction.
    #[must_use]
    pub fn with_causes(mut self, causes: Vec<StatusCause>) -> Self {
        self.0.causes = causes;
        self
    }

    /// Sets the time after which the client may retry.
    #[must_use]
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.0.retry_after_seconds = seconds;
        self
    }

    /// Prefixes the message, and the field of every cause, with the path of an operation in a
    /// transaction.
    #[must_use]
    pub fn with_path_prefix(mut self, prefix: &str) -> Self {
        if self.0.causes.is_empty() {
            let message = self.0.message.clone();
            self.0.causes.push(StatusCause {
                reason: self.0.reason,
                message,
                field: String::new(),
            });
        }
        for cause in &mut self.0.causes {
            let dot = if cause.field.is_empty() { "" } else { "." };
            cause.field = format!("{prefix}{dot}{}", cause.field);
        }
        self.0.message = format!("{prefix}: {}", self.0.message);
        self
    }

    /// Rewrites the message and those of the causes, for example to redact a Secret's value.
    #[must_use]
    pub fn map_messages(mut self, reword: impl Fn(&str) -> String) -> Self {
        self.0.message = reword(&self.0.message);
        for cause in &mut self.0.causes {
            cause.message = reword(&cause.message);
        }
        self
    }

    /// Returns the HTTP status code.
    #[must_use]
    pub fn code(&self) -> u16 {
        self.0.code
    }

    /// Returns the `reason` that clients match on.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        self.0.reason
    }

    /// Returns the human-readable message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the seconds for a `Retry-After` header, or 0 for no header.
    #[must_use]
    pub fn retry_after_seconds(&self) -> u32 {
        self.0.retry_after_seconds
    }

    /// Returns the `Status` object.
    #[must_use]
    pub fn to_status(&self) -> Value {
        let parts = &*self.0;
        let mut metadata = Map::new();
        if let Some(token) = &parts.continue_token {
            metadata.insert("continue".into(), token.as_str().into());
        }
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": metadata,
            "status": "Failure", "message": parts.message, "code": parts.code,
        });
        if !parts.reason.is_empty() {
            status["reason"] = parts.reason.into();
        }
        let details = parts.details();
        if !details.is_empty() {
            status["details"] = details.into();
        }
        status
    }
}

impl StatusErrorFields {
    fn details(&self) -> Map<String, Value> {
        let words = [
            ("name", &self.name),
            ("group", &self.group),
            ("kind", &self.kind),
            ("uid", &self.uid),
        ];
        let filled = words.into_iter().filter(|(_, word)| !word.is_empty());
        let mut details: Map<String, Value> = filled
            .map(|(key, word)| (key.to_owned(), word.as_str().into()))
            .collect();
        if !self.causes.is_empty() {
            details.insert(
                "causes".into(),
                self.causes.iter().map(cause_json).collect(),
            );
        }
        if self.retry_after_seconds > 0 {
            details.insert("retryAfterSeconds".into(), self.retry_after_seconds.into());
        }
        details
    }
}

fn cause_json(cause: &StatusCause) -> Value {
    let words = [
        ("reason", cause.reason),
        ("message", cause.message.as_str()),
        ("field", cause.field.as_str()),
    ];
    let filled = words.into_iter().filter(|(_, word)| !word.is_empty());
    filled
        .map(|(key, word)| (key.to_owned(), Value::from(word)))
        .collect()
}

impl std::fmt::Display for StatusError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}: {}", self.0.code, self.0.reason, self.0.message)
    }
}

impl std::error::Error for StatusError {}

impl From<TxnError> for StatusError {
    fn from(error: TxnError) -> Self {
        let text = error.to_string();
        match error {
            TxnError::NoLeader
            | TxnError::Stopped(_)
            | TxnError::DiskFull
            | TxnError::LowSpace
            | TxnError::Diverged(_)
            | TxnError::Left(_)
            | TxnError::Split(_)
            | TxnError::CutOff { .. } => Self::unavailable(text),
            TxnError::Timeout => Self::timeout(text),
            TxnError::TooLarge { .. } => Self::too_large(text),
            TxnError::UnknownMember(_) => Self::new(404, "NotFound", text),
            TxnError::Membership(_) => Self::conflict_text(text),
        }
    }
}

/// Returns the `Status` of a completed delete.
#[must_use]
pub fn deleted(gr: &GroupResource, name: &str, uid: &str) -> Value {
    let mut details = json!({"name": name, "kind": gr.resource, "uid": uid});
    if !gr.group.is_empty() {
        details["group"] = gr.group.clone().into();
    }
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": details,
    })
}

#[cfg(test)]
mod tests {
    use stoa_manifests::schema::FieldErrorReason;

    use super::*;

    #[test]
    fn messages_match_kubernetes() {
        let tasks = GroupResource::new("stoa.dev", "tasks");
        let secrets = GroupResource::new("", "secrets");
        let cause = StatusCause::required("spec.framework", "");
        let two = vec![
            cause.clone(),
            StatusCause::invalid("spec.n", &json!(-1), "must be positive"),
        ];
        for (failure, code, message) in [
            (
                StatusError::not_found(&tasks, "x"),
                404,
                r#"tasks.stoa.dev "x" not found"#,
            ),
            (
                StatusError::not_found(&secrets, "x"),
                404,
                r#"secrets "x" not found"#,
            ),
            (
                StatusError::already_exists(&tasks, "x"),
                409,
                r#"tasks.stoa.dev "x" already exists"#,
            ),
            (
                StatusError::modified(&tasks, "x"),
                409,
                r#"Operation cannot be fulfilled on tasks.stoa.dev "x": the object has been modified; please apply your changes to the latest version and try again"#,
            ),
            (
                StatusError::invalid("stoa.dev", "Task", "x", vec![cause]),
                422,
                r#"Task.stoa.dev "x" is invalid: spec.framework: Required value"#,
            ),
            (
                StatusError::invalid("stoa.dev", "Task", "x", two),
                422,
                r#"Task.stoa.dev "x" is invalid: [spec.framework: Required value, spec.n: Invalid value: -1: must be positive]"#,
            ),
            (
                StatusError::timeout_too_new(9, 3),
                504,
                "Timeout: Too large resource version: 9, current: 3",
            ),
        ] {
            assert_eq!((failure.code(), failure.message()), (code, message));
        }
    }

    #[test]
    fn status_object() {
        let causes = vec![StatusCause::new(
            "spec.a",
            FieldErrorReason::NotSupported,
            "Unsupported value: \"x\"",
        )];
        let failure =
            StatusError::invalid("stoa.dev", "Task", "x", causes).with_path_prefix("operations[3]");
        let status = failure.to_status();
        assert_eq!(
            status["details"]["causes"][0]["field"],
            "operations[3].spec.a"
        );
        assert_eq!(
            status["details"]["causes"][0]["reason"],
            "FieldValueNotSupported"
        );
        assert_eq!(status["details"]["kind"], "Task");
        assert_eq!(status["reason"], "Invalid");
    }
}
