//! Fuzzes the CEL expressions of CRD validation rules and admission policies with arbitrary
//! objects.

use serde_json::{Value, json};
use stoa_objects::registry::definition;
use stoa_objects::user::User;
use stoa_registry::admission::expression::{Declarations, ExpectedType, Expression};
use stoa_registry::admission::inputs::{Inputs, RequestData};
use stoa_registry::authorize::Authorizer;
use stoa_registry::verbs::validation;

use super::split_input;

/// Input: an expression, `\xff`, an object, `\xff`, the old object.
pub(super) fn feed(data: &[u8]) {
    let Some([rule, object, old]) = split_input(data) else {
        return;
    };
    let Ok(rule) = std::str::from_utf8(rule) else {
        return;
    };
    let (Ok(object), Ok(old)) = (
        serde_json::from_slice::<Value>(object),
        serde_json::from_slice::<Value>(old),
    ) else {
        return;
    };
    evaluate_policy(rule, &object, &old);
    evaluate_crd_rule(rule, &object, &old);
}

fn evaluate_policy(rule: &str, object: &Value, old: &Value) {
    let all = Declarations {
        params: true,
        authorizer: true,
        variables: None,
        ..Declarations::default()
    };
    if let Ok(expression) = Expression::compile(rule, all, ExpectedType::Any) {
        let (user, authorizer) = (User::new("fuzz", "people"), Authorizer::default());
        let request = RequestData::from_objects(object.clone(), old.clone(), user, authorizer);
        let _response = Inputs::new(&request, Some(old)).evaluate_json(&expression);
    }
}

fn evaluate_crd_rule(rule: &str, spec: &Value, old: &Value) {
    let schema = json!({
        "type": "object",
        "properties": {"spec": {
            "type": "object", "x-kubernetes-preserve-unknown-fields": true,
            "properties": {
                "n": {"type": "integer"}, "s": {"type": "string", "maxLength": 64},
                "l": {"type": "array", "maxItems": 16, "items": {"type": "string", "maxLength": 16}},
            },
            "x-kubernetes-validations": [{"rule": rule, "messageExpression": rule}],
        }},
    });
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "fuzzes.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "fuzzes", "kind": "Fuzz", "singular": "fuzz", "listKind": "FuzzList"},
            "versions": [{
                "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
            }],
        },
    });
    let object = |spec: &Value| {
        json!({
            "apiVersion": "example.com/v1", "kind": "Fuzz", "metadata": {"name": "x"}, "spec": spec,
        })
    };
    for resource in definition::descriptors(&crd, None) {
        let _created = validation::check(&resource, &object(spec).into(), None);
        let _updated = validation::check(&resource, &object(spec).into(), Some(&object(old)));
    }
}
