//! What a MutatingAdmissionPolicy has beyond the fields that it shares with a validating one.

use serde_json::Value;
use stoa_objects::status::StatusCause;

use super::policies::check_expression;
use super::{check_one_of, items, not_supported, str_field};
use crate::admission::expression::{Declarations, ExpectedType};

/// Each `patchType`, and the field that holds its expression.
const PATCH_TYPES: [(&str, &str); 2] = [
    ("ApplyConfiguration", "applyConfiguration"),
    ("JSONPatch", "jsonPatch"),
];

pub(super) fn check(policy: &Value, known: Declarations<'_>, causes: &mut Vec<StatusCause>) {
    let spec = &policy["spec"];
    if str_field(spec, "reinvocationPolicy").is_empty() {
        causes.push(StatusCause::required("spec.reinvocationPolicy", ""));
    }
    check_one_of(
        spec,
        "reinvocationPolicy",
        &["IfNeeded", "Never"],
        "spec",
        causes,
    );
    for (n, rule) in items(&spec["matchConstraints"], "resourceRules")
        .iter()
        .enumerate()
    {
        if items(rule, "operations")
            .iter()
            .any(|one| one == "DELETE" || one == "CONNECT")
        {
            let path = format!("spec.matchConstraints.resourceRules[{n}].operations");
            causes.push(StatusCause::forbidden(
                path,
                "only CREATE and UPDATE can be mutated",
            ));
        }
    }
    let mutations = items(spec, "mutations");
    if mutations.is_empty() {
        causes.push(StatusCause::required(
            "spec.mutations",
            "mutations must contain at least one item",
        ));
    }
    for (n, mutation) in mutations.iter().enumerate() {
        check_mutation(mutation, &format!("spec.mutations[{n}]"), known, causes);
    }
}

fn check_mutation(
    mutation: &Value,
    path: &str,
    known: Declarations<'_>,
    causes: &mut Vec<StatusCause>,
) {
    let given = str_field(mutation, "patchType");
    let types = PATCH_TYPES.map(|row| row.0);
    if !types.contains(&given) {
        return causes.push(not_supported(&format!("{path}.patchType"), given, &types));
    }
    for (type_, field) in PATCH_TYPES {
        let at = format!("{path}.{field}");
        if type_ == given {
            let wanted = ("expression", ExpectedType::Any);
            check_expression(&mutation[field], wanted, "", known, &at, causes);
        } else if !mutation[field].is_null() {
            let text = format!("must not be specified when patchType is {given}");
            causes.push(StatusCause::forbidden(at, &text));
        }
    }
}
