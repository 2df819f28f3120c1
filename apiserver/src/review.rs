//! Evaluates access reviews (SubjectAccessReview and its variants) with the same authorizer as
//! requests.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::{RequestAttributes, User};
use stoa_objects::{body, metadata};
use stoa_registry::authorize::Authorizer;
use stoa_registry::rbac::PolicyRule;

/// An access review, and the authorizer that evaluates it.
#[derive(Debug)]
pub(crate) struct AccessReview<'a> {
    /// The authorizer.
    pub authorizer: &'a Authorizer,
    /// The user who sent the review.
    pub user: &'a User,
    /// The kind of the review.
    pub resource: &'a ResourceDescriptor,
    /// The review, valid by its schema.
    pub object: &'a Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AccessReviewSpec {
    user: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
    resource_attributes: Option<ReviewResourceAttributes>,
    non_resource_attributes: Option<ReviewNonResourceAttributes>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ReviewResourceAttributes {
    namespace: String,
    verb: String,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    name: String,
    field_selector: Option<ReviewFieldSelector>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ReviewFieldSelector {
    raw_selector: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReviewNonResourceAttributes {
    path: String,
    verb: String,
}

/// Returns the status of a SubjectAccessReview, about any user.
///
/// # Errors
/// 422 for an invalid review.
pub(crate) fn access(review: &AccessReview<'_>) -> Result<Value, StatusError> {
    let spec = spec(review)?;
    let mut causes: Vec<StatusCause> = check_one_target(&spec, review.object).into_iter().collect();
    causes.extend(check_subject(&spec));
    causes.extend(check_no_metadata(review.object, false));
    reject_if_invalid(review, causes)?;
    let user = subject(&spec);
    Ok(evaluate(review.authorizer, &user, spec))
}

/// Returns the status of a SelfSubjectAccessReview, about the caller.
///
/// # Errors
/// 422 for an invalid review.
pub(crate) fn self_access(review: &AccessReview<'_>) -> Result<Value, StatusError> {
    let spec = spec(review)?;
    let mut causes: Vec<StatusCause> = check_one_target(&spec, review.object).into_iter().collect();
    causes.extend(check_no_metadata(review.object, false));
    reject_if_invalid(review, causes)?;
    Ok(evaluate(review.authorizer, review.user, spec))
}

/// Returns the status of a LocalSubjectAccessReview, about any user, in the namespace of the URL.
///
/// # Errors
/// 422 for an invalid review, or one about another namespace.
pub(crate) fn local_access(review: &AccessReview<'_>) -> Result<Value, StatusError> {
    let spec = spec(review)?;
    let mut causes: Vec<StatusCause> = check_one_target(&spec, review.object).into_iter().collect();
    causes.extend(check_subject(&spec));
    causes.extend(check_no_metadata(review.object, true));
    causes.extend(check_local(review, &spec));
    reject_if_invalid(review, causes)?;
    let user = subject(&spec);
    Ok(evaluate(review.authorizer, &user, spec))
}

/// Returns the status of a SelfSubjectRulesReview: the permissions that roles grant the caller in a
/// namespace.
///
/// # Errors
/// 400 without a namespace.
pub(crate) fn self_rules(review: &AccessReview<'_>) -> Result<Value, StatusError> {
    let namespace = review.object.pointer("/spec/namespace");
    let namespace = namespace.and_then(Value::as_str).unwrap_or_default();
    if namespace.is_empty() {
        return Err(StatusError::bad_request("no namespace on request"));
    }
    let held = review.authorizer.rules(review.user, namespace);
    let rules = || held.iter().flat_map(|rules| rules.iter());
    let on_resources = rules()
        .filter(|rule| !rule.resources.is_empty())
        .map(|rule| {
            let rule = PolicyRule {
                non_resource_urls: Vec::new(),
                ..rule.clone()
            };
            json!(rule)
        });
    let on_paths = rules().filter(|rule| !rule.non_resource_urls.is_empty());
    let on_paths = on_paths
        .map(|rule| json!({"nonResourceURLs": rule.non_resource_urls, "verbs": rule.verbs}));
    Ok(json!({
        "resourceRules": on_resources.collect::<Vec<_>>(),
        "nonResourceRules": on_paths.collect::<Vec<_>>(),
        "incomplete": Authorizer::is_hard_wired(review.user),
    }))
}

fn spec(review: &AccessReview<'_>) -> Result<AccessReviewSpec, StatusError> {
    let spec = &review.object["spec"];
    if spec.is_null() {
        return Ok(AccessReviewSpec::default());
    }
    body::deserialize(spec, "spec")
}

fn reject_if_invalid(
    review: &AccessReview<'_>,
    causes: Vec<StatusCause>,
) -> Result<(), StatusError> {
    if causes.is_empty() {
        return Ok(());
    }
    let ResourceDescriptor { group, kind, .. } = review.resource;
    Err(StatusError::invalid(group, kind, "", causes))
}

/// Checks that the review is about either a resource or a path.
fn check_one_target(spec: &AccessReviewSpec, object: &Value) -> Option<StatusCause> {
    let value = &object["spec"]["nonResourceAttributes"];
    match (&spec.resource_attributes, &spec.non_resource_attributes) {
        (Some(_), Some(_)) => Some(StatusCause::invalid(
            "spec.nonResourceAttributes",
            value,
            "cannot be specified in combination with resourceAttributes",
        )),
        (None, None) => Some(StatusCause::invalid(
            "spec.resourceAttributes",
            value,
            "exactly one of nonResourceAttributes or resourceAttributes must be specified",
        )),
        (Some(_), None) | (None, Some(_)) => None,
    }
}

fn check_subject(spec: &AccessReviewSpec) -> Option<StatusCause> {
    (spec.user.is_empty() && spec.groups.is_empty()).then(|| {
        let text = "at least one of user or group must be specified";
        StatusCause::invalid("spec.user", &"".into(), text)
    })
}

/// Checks that the review has no metadata, because it is not stored.
fn check_no_metadata(object: &Value, local: bool) -> Option<StatusCause> {
    let (skipped, text) = if local {
        ("namespace", "must be empty except for namespace")
    } else {
        ("", "must be empty")
    };
    let metadata = object.get("metadata").and_then(Value::as_object);
    let mut fields = metadata.into_iter().flatten();
    fields
        .any(|(field, _)| field != skipped)
        .then(|| StatusCause::invalid("metadata", &object["metadata"], text))
}

fn check_local(review: &AccessReview<'_>, spec: &AccessReviewSpec) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let namespace = metadata::text(review.object, "namespace");
    if let Some(attrs) = &spec.resource_attributes
        && attrs.namespace != namespace
    {
        let field = "spec.resourceAttributes.namespace";
        let value = &attrs.namespace;
        let text = "must match metadata.namespace";
        causes.push(StatusCause::invalid(field, &value.as_str().into(), text));
    }
    if spec.non_resource_attributes.is_some() {
        let value = &review.object["spec"]["nonResourceAttributes"];
        let text = "disallowed on this kind of request";
        causes.push(StatusCause::invalid(
            "spec.nonResourceAttributes",
            value,
            text,
        ));
    }
    causes
}

fn subject(spec: &AccessReviewSpec) -> User {
    User {
        name: spec.user.clone(),
        groups: spec.groups.clone(),
        uid: spec.uid.clone(),
        extra: spec.extra.clone(),
    }
}

fn evaluate(authorizer: &Authorizer, user: &User, spec: AccessReviewSpec) -> Value {
    let namespace = spec.resource_attributes.as_ref();
    let namespace = namespace.map_or(String::new(), |attrs| attrs.namespace.clone());
    let allow_reason = match (spec.resource_attributes, spec.non_resource_attributes) {
        (Some(attrs), _) => authorizer.allow_reason(user, &attributes(attrs)),
        (None, Some(attrs)) => authorizer.path_allow_reason(user, &attrs.verb, &attrs.path),
        (None, None) => None,
    };
    let mut status = Map::new();
    status.insert("allowed".into(), allow_reason.is_some().into());
    let reason = allow_reason.unwrap_or_else(|| authorizer.missing_roles_note(user, &namespace));
    if !reason.is_empty() {
        status.insert("reason".into(), reason.into());
    }
    status.into()
}

fn attributes(attrs: ReviewResourceAttributes) -> RequestAttributes {
    RequestAttributes {
        verb: attrs.verb,
        group: attrs.group,
        version: attrs.version,
        resource: attrs.resource,
        subresource: attrs.subresource,
        namespace: attrs.namespace,
        name: attrs.name,
        field_selector: attrs.field_selector.unwrap_or_default().raw_selector,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_objects::registry::builtin;
    use stoa_objects::user::{AGENTS, MASTERS};

    fn run_review(kind: &str, object: &Value) -> Result<Value, StatusError> {
        let all = builtin::descriptors();
        let resource = all.iter().find(|one| one.kind == kind).unwrap();
        let judge = match kind {
            "SubjectAccessReview" => access,
            "SelfSubjectAccessReview" => self_access,
            _ => local_access,
        };
        judge(&AccessReview {
            authorizer: &Authorizer::default(),
            user: &User::new("admin", MASTERS),
            resource,
            object,
        })
    }

    #[test]
    fn review_results() {
        let delete = json!({"verb": "delete", "resource": "secrets", "namespace": "a"});
        let own = json!({"group": "stoa.dev", "verb": "get", "resource": "agents", "name": "a1"});
        for (kind, spec, allowed) in [
            (
                "SelfSubjectAccessReview",
                json!({"resourceAttributes": delete}),
                true,
            ),
            (
                "SelfSubjectAccessReview",
                json!({"nonResourceAttributes": {"verb": "get", "path": "/metrics"}}),
                true,
            ),
            (
                "SubjectAccessReview",
                json!({"user": "stoa:agent:a1", "groups": [AGENTS], "resourceAttributes": own}),
                true,
            ),
            (
                "SubjectAccessReview",
                json!({"user": "stoa:agent:a2", "groups": [AGENTS], "resourceAttributes": own}),
                false,
            ),
            (
                "LocalSubjectAccessReview",
                json!({"user": "x", "resourceAttributes": delete}),
                false,
            ),
        ] {
            let metadata = match kind {
                "LocalSubjectAccessReview" => json!({"namespace": "a"}),
                _ => json!({}),
            };
            let status = run_review(kind, &json!({"metadata": metadata, "spec": spec})).unwrap();
            assert_eq!(status, json!({"allowed": allowed}), "{kind} {spec}");
        }
    }

    #[test]
    fn invalid_reviews() {
        let both = json!({"spec": {"resourceAttributes": {}, "nonResourceAttributes": {}}});
        let elsewhere = json!({
            "metadata": {"namespace": "a"},
            "spec": {"user": "x", "resourceAttributes": {"namespace": "b"}},
        });
        for (kind, object, message) in [
            (
                "SelfSubjectAccessReview",
                both,
                "cannot be specified in combination with resourceAttributes",
            ),
            (
                "SelfSubjectAccessReview",
                json!({"spec": {}}),
                "exactly one of nonResourceAttributes or resourceAttributes must be specified",
            ),
            (
                "SelfSubjectAccessReview",
                json!({"metadata": {"name": "x"}, "spec": {"resourceAttributes": {}}}),
                "metadata: Invalid value: {\"name\":\"x\"}: must be empty",
            ),
            (
                "SubjectAccessReview",
                json!({"spec": {"resourceAttributes": {}}}),
                "at least one of user or group must be specified",
            ),
            (
                "LocalSubjectAccessReview",
                elsewhere,
                "must match metadata.namespace",
            ),
        ] {
            let failure = run_review(kind, &object).unwrap_err();
            assert_eq!(failure.code(), 422);
            let found = failure.message();
            assert!(found.contains(message), "{found}");
        }
    }
}
