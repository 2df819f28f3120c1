//! Constructors of API errors, each with the same code, reason and message as in Kubernetes.

use stoa_manifests::schema::FieldErrorReason;
use stoa_manifests::value_budget::{PROBLEMS_MAX, TooManyValues};

use super::cause::write_dotted;
use super::{GroupResource, StatusCause, StatusError};

impl StatusError {
    /// The object does not exist.
    #[must_use]
    pub fn not_found(gr: &GroupResource, name: &str) -> Self {
        Self::new(404, "NotFound", format!("{gr} \"{name}\" not found")).with_object(gr, name)
    }

    /// The URL names no served resource.
    #[must_use]
    pub fn no_such_resource() -> Self {
        Self::new(
            404,
            "NotFound",
            "the server could not find the requested resource",
        )
    }

    /// An object with this name already exists.
    #[must_use]
    pub fn already_exists(gr: &GroupResource, name: &str) -> Self {
        Self::new(
            409,
            "AlreadyExists",
            format!("{gr} \"{name}\" already exists"),
        )
        .with_object(gr, name)
    }

    /// An object with this name still exists, but is being deleted.
    #[must_use]
    pub fn being_deleted(gr: &GroupResource, name: &str) -> Self {
        let mut failure = Self::already_exists(gr, name);
        failure.0.message = format!("object is being deleted: {}", failure.0.message);
        failure
    }

    /// A precondition of the request does not hold.
    #[must_use]
    pub fn conflict(gr: &GroupResource, name: &str, message: &str) -> Self {
        let text = format!("Operation cannot be fulfilled on {gr} \"{name}\": {message}");
        Self::new(409, "Conflict", text).with_object(gr, name)
    }

    /// A precondition of a whole transaction does not hold.
    #[must_use]
    pub fn conflict_text(message: impl Into<String>) -> Self {
        Self::new(409, "Conflict", message)
    }

    /// The object changed since the client read it.
    #[must_use]
    pub fn modified(gr: &GroupResource, name: &str) -> Self {
        const TEXT: &str = "the object has been modified; please apply your changes to the latest \
                            version and try again";
        Self::conflict(gr, name, TEXT)
    }

    /// The object fails validation. `kind` is the Kind, not the plural.
    #[must_use]
    pub fn invalid(group: &str, kind: &str, name: &str, mut causes: Vec<StatusCause>) -> Self {
        if causes.len() > PROBLEMS_MAX {
            causes.truncate(PROBLEMS_MAX);
            let text = format!("Too many: only the first {PROBLEMS_MAX} errors are listed");
            causes.push(StatusCause::new("", FieldErrorReason::TooMany, text));
        }
        let mut qualified = String::new();
        // Writing to a String cannot fail.
        let _infallible = write_dotted(&mut qualified, kind, group);
        let lines: Vec<String> = causes.iter().map(StatusCause::to_line).collect();
        let text = match lines.as_slice() {
            [one] => one.clone(),
            many => format!("[{}]", many.join(", ")),
        };
        Self::new(
            422,
            "Invalid",
            format!("{qualified} \"{name}\" is invalid: {text}"),
        )
        .with_object(&GroupResource::new(group, kind), name)
        .with_causes(causes)
    }

    /// 413 for an input that exceeds its budget of values. `what` names it.
    #[must_use]
    pub fn too_many_values(what: &str, error: TooManyValues) -> Self {
        Self::too_large(format!("Request entity too large: {what} {error}"))
    }

    /// A query parameter fails validation.
    #[must_use]
    pub fn invalid_options(kind: &str, cause: StatusCause) -> Self {
        Self::invalid("meta.k8s.io", kind, "", vec![cause])
    }

    /// The request does not parse.
    #[must_use]
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    /// The user lacks the permission. `text` is the part of the message after `is forbidden: `.
    #[must_use]
    pub fn forbidden(gr: &GroupResource, name: &str, text: &str) -> Self {
        let named = if name.is_empty() {
            gr.to_string()
        } else {
            format!("{gr} \"{name}\"")
        };
        Self::new(403, "Forbidden", format!("{named} is forbidden: {text}")).with_object(gr, name)
    }

    /// The user lacks the permission for a non-resource URL.
    #[must_use]
    pub fn forbidden_text(message: impl Into<String>) -> Self {
        Self::new(403, "Forbidden", message)
    }

    /// The credential is missing or invalid.
    #[must_use]
    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    /// The credential is no longer valid, for the reason in `message`.
    #[must_use]
    pub fn unauthorized_text(message: impl Into<String>) -> Self {
        Self::new(401, "Unauthorized", message)
    }

    /// The resource does not support the verb.
    #[must_use]
    pub fn method_not_allowed(gr: &GroupResource, verb: &str) -> Self {
        let text = format!("{verb} is not supported on resources of kind \"{gr}\"");
        Self::new(405, "MethodNotAllowed", text).with_object(gr, "")
    }

    /// None of the client's accepted media types is served.
    #[must_use]
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        let text = format!(
            "only the following media types are accepted: {}",
            accepted.join(", ")
        );
        Self::new(406, "NotAcceptable", text)
    }

    /// The body's media type is not supported.
    #[must_use]
    pub fn unsupported_media(accepted: &[&str]) -> Self {
        let text = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        );
        Self::new(415, "UnsupportedMediaType", text)
    }

    /// The body is too large.
    #[must_use]
    pub fn too_large(message: impl Into<String>) -> Self {
        Self::new(413, "RequestEntityTooLarge", message)
    }

    /// The requested revision was compacted.
    #[must_use]
    pub fn expired(requested: u64, oldest: u64) -> Self {
        Self::new(
            410,
            "Expired",
            format!("too old resource version: {requested} ({oldest})"),
        )
    }

    /// The continue token is too old. `resume` is a token that continues at the latest revision.
    #[must_use]
    pub fn expired_continue(resume: String) -> Self {
        const TEXT: &str = "The provided continue parameter is too old to display a consistent list \
            result. You can start a new list without the continue parameter, or use the continue token \
            in this response to retrieve the remainder of the results. Continuing with the provided \
            token results in an inconsistent list - objects that were created, modified, or deleted \
            between the time the first chunk was returned and now may show up in the list.";
        let mut failure = Self::new(410, "Expired", TEXT);
        failure.0.continue_token = Some(resume);
        failure
    }

    /// This replica did not reach the requested revision in time.
    #[must_use]
    pub fn timeout_too_new(requested: u64, current: u64) -> Self {
        let text = format!("Too large resource version: {requested}, current: {current}");
        let cause = StatusCause {
            reason: "ResourceVersionTooLarge",
            message: "Too large resource version".to_owned(),
            field: String::new(),
        };
        Self::new(504, "Timeout", format!("Timeout: {text}"))
            .with_causes(vec![cause])
            .retry_after(1)
    }

    /// The request took too long, and its outcome is unknown.
    #[must_use]
    pub fn timeout(message: impl Into<String>) -> Self {
        Self::new(504, "Timeout", message).retry_after(1)
    }

    /// An internal error.
    #[must_use]
    pub fn internal(message: impl std::fmt::Display) -> Self {
        let text = format!("Internal error occurred: {message}");
        Self::new(500, "InternalError", text)
    }

    /// A 500 without a reason, which Kubernetes returns for some client errors.
    #[must_use]
    pub fn bare_500(message: &str) -> Self {
        Self::new(500, "", message)
    }

    /// The server is temporarily unavailable.
    #[must_use]
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "ServiceUnavailable", message).retry_after(1)
    }

    /// A controller's write needs a slow webhook, and the controller has asked not to wait for it.
    #[must_use]
    pub fn slow_webhook() -> Self {
        let text = "the write needs a webhook that is slow, so nothing was written";
        Self::new(424, "SlowWebhook", text)
    }

    /// The client sends too many requests.
    #[must_use]
    pub fn too_many_requests(message: impl Into<String>) -> Self {
        Self::new(429, "TooManyRequests", message).retry_after(1)
    }
}
