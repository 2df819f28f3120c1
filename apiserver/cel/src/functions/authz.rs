//! Methods of `authorizer`, which build and run an authorization check.

use std::sync::Arc;

use stoa_manifests::names;

use super::{FunctionResult, string_value};
use crate::cost::CostMeter;
use crate::error::Error;
use crate::kinds::ExtensionValue;
use crate::kinds::authz::{AuthzValue, CelAuthorizer, CelAuthzDecision, CelResourceAttributes};
use crate::value::Value;

/// The cost of one check, as in Kubernetes. It allows two checks per expression.
const CHECK_COST: usize = 350_000;

/// Dispatches the authorizer methods.
pub(super) fn method<'a>(
    name: &str,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> Option<FunctionResult<'a>> {
    let [Value::Extension(own), rest @ ..] = args else {
        return None;
    };
    let ExtensionValue::Authz(own) = &**own else {
        return None;
    };
    match (own, rest) {
        (AuthzValue::Authorizer(subject), [Value::String(word)]) => {
            authorizer_method(name, subject, word)
        }
        (AuthzValue::Authorizer(subject), [Value::String(namespace), Value::String(account)]) => {
            (name == "serviceAccount").then(|| service_account(&**subject, namespace, account))
        }
        (AuthzValue::GroupCheck(subject, group), [Value::String(word)]) => {
            (name == "resource").then(|| resource(subject, group, word))
        }
        (AuthzValue::ResourceCheck(subject, attributes), [Value::String(word)]) => match name {
            "check" => Some(run_check(meter, || subject.check(attributes, word))),
            _ => with_attribute(name, attributes, word).map(|attributes| {
                Ok(AuthzValue::ResourceCheck(Arc::clone(subject), Arc::new(attributes)).into())
            }),
        },
        (AuthzValue::PathCheck(subject, path), [Value::String(verb)]) => {
            (name == "check").then(|| run_check(meter, || subject.check_path(path, verb)))
        }
        (AuthzValue::Decision(decision), []) => decision_method(name, decision).map(Ok),
        _ => None,
    }
}

fn authorizer_method<'a>(
    name: &str,
    subject: &Arc<dyn CelAuthorizer>,
    word: &str,
) -> Option<FunctionResult<'a>> {
    let subject = Arc::clone(subject);
    Some(match name {
        "path" if word.trim().is_empty() => Err(Error::other("path must not be empty")),
        "path" => Ok(AuthzValue::PathCheck(subject, word.into()).into()),
        "group" => Ok(AuthzValue::GroupCheck(subject, word.into()).into()),
        _ => return None,
    })
}

fn service_account<'a>(
    subject: &dyn CelAuthorizer,
    namespace: &str,
    name: &str,
) -> FunctionResult<'a> {
    if names::dns_subdomain(name).is_some() {
        return Err(Error::other("Invalid service account name"));
    }
    if names::dns_label(namespace).is_some() {
        return Err(Error::other("Invalid service account namespace"));
    }
    let account = subject.service_account(namespace, name);
    Ok(AuthzValue::Authorizer(account).into())
}

fn resource<'a>(subject: &Arc<dyn CelAuthorizer>, group: &str, plural: &str) -> FunctionResult<'a> {
    if plural.trim().is_empty() {
        return Err(Error::other("resource must not be empty"));
    }
    let attributes = CelResourceAttributes {
        group: group.to_owned(),
        resource: plural.to_owned(),
        ..CelResourceAttributes::default()
    };
    Ok(AuthzValue::ResourceCheck(Arc::clone(subject), Arc::new(attributes)).into())
}

/// Returns the attributes with one more field set, or `None` for an unknown method.
fn with_attribute(
    name: &str,
    attributes: &CelResourceAttributes,
    word: &str,
) -> Option<CelResourceAttributes> {
    let mut attributes = attributes.clone();
    match name {
        "subresource" => word.clone_into(&mut attributes.subresource),
        "namespace" => word.clone_into(&mut attributes.namespace),
        "name" => word.clone_into(&mut attributes.name),
        // RBAC roles do not depend on field or label selectors.
        "fieldSelector" | "labelSelector" => {}
        _ => return None,
    }
    Some(attributes)
}

fn run_check<'a>(
    meter: &CostMeter,
    decide: impl FnOnce() -> CelAuthzDecision,
) -> FunctionResult<'a> {
    meter.charge(CHECK_COST)?;
    Ok(AuthzValue::Decision(decide()).into())
}

fn decision_method<'a>(name: &str, decision: &CelAuthzDecision) -> Option<Value<'a>> {
    Some(match name {
        "allowed" => Value::Bool(decision.allowed),
        "reason" => string_value(&decision.reason),
        "errored" => Value::Bool(false),
        "error" => string_value(""),
        _ => return None,
    })
}
