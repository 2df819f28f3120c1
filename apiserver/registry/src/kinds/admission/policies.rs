//! Admission policies and their bindings. `mutations.rs` has the fields that only mutating ones have.

use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_manifests::schema::FieldErrorReason;
use stoa_objects::partial;
use stoa_objects::status::StatusCause;

use super::{check_one_of, duplicate, items, matching, not_supported, set_default, str_field};
use crate::admission::expression::{self, Declarations, ExpectedType, Expression, VariableTypes};
use crate::admission::policy::PolicyBindingFields;

const RULES: [&str; 2] = ["resourceRules", "excludeResourceRules"];

const REASONS: [&str; 4] = [
    "Forbidden",
    "Invalid",
    "RequestEntityTooLarge",
    "Unauthorized",
];

/// Maximum number of match conditions of a webhook or policy, as in Kubernetes.
const CONDITIONS_MAX: usize = 64;

/// Maximum number of audit annotations of a policy, as in Kubernetes.
const ANNOTATIONS_MAX: usize = 20;

/// Longest expression for the value of an annotation, as in Kubernetes.
const ANNOTATION_BYTES_MAX: usize = 5 << 10;

/// Fills in the failure policy and the selectors.
pub(super) fn complete(object: &mut Value) {
    if let Some(spec) = object["spec"].as_object_mut() {
        set_default(spec, "failurePolicy", json!("Fail"));
        if let Some(constraints) = spec
            .get_mut("matchConstraints")
            .and_then(Value::as_object_mut)
        {
            matching::complete(constraints, &RULES);
        }
    }
}

/// Fills in the selectors.
pub(super) fn complete_binding(object: &mut Value) {
    if let Some(resources) = object
        .pointer_mut("/spec/matchResources")
        .and_then(Value::as_object_mut)
    {
        matching::complete(resources, &RULES);
    }
}

/// Returns all validation errors of a policy. `check_own` checks the fields of its kind.
pub(super) fn check(
    object: &Value,
    check_own: fn(&Value, Declarations<'_>, &mut Vec<StatusCause>),
) -> Vec<StatusCause> {
    let spec = &object["spec"];
    let mut causes = Vec::new();
    check_one_of(
        spec,
        "failurePolicy",
        &["Fail", "Ignore"],
        "spec",
        &mut causes,
    );
    let params = spec.get("paramKind").filter(|kind| !kind.is_null());
    if let Some(kind) = params {
        check_param_kind(kind, &mut causes);
    }
    match spec
        .get("matchConstraints")
        .filter(|value| value.is_object())
    {
        None => causes.push(StatusCause::required("spec.matchConstraints", "")),
        Some(constraints) => {
            matching::check(constraints, &RULES, "spec.matchConstraints", &mut causes);
            if items(constraints, "resourceRules").is_empty() {
                causes.push(StatusCause::required(
                    "spec.matchConstraints.resourceRules",
                    "",
                ));
            }
        }
    }
    check_conditions(spec, "spec", params.is_some(), &mut causes);
    let composed = check_variables(spec, params.is_some(), &mut causes);
    let known = Declarations {
        params: params.is_some(),
        authorizer: true,
        variables: Some(&composed),
        ..Declarations::default()
    };
    check_own(object, known, &mut causes);
    causes
}

/// Checks the fields that only a validating policy has.
pub(super) fn check_verdicts(
    object: &Value,
    known: Declarations<'_>,
    causes: &mut Vec<StatusCause>,
) {
    check_validations(&object["spec"], known, causes);
    check_annotations(object, known, causes);
}

fn check_param_kind(param: &Value, causes: &mut Vec<StatusCause>) {
    const API_VERSION: &str = "spec.paramKind.apiVersion";
    const KIND: &str = "spec.paramKind.kind";
    let mut wrong = |path: &str, found: &str, problem: &str| {
        causes.push(StatusCause::invalid(path, &found.into(), problem));
    };
    let whole = str_field(param, "apiVersion");
    let kind = str_field(param, "kind");
    let (group, version) = whole.split_once('/').unwrap_or(("", whole));
    if version.contains('/') {
        let problem = format!("unexpected GroupVersion string: {whole}");
        wrong(API_VERSION, whole, &problem);
    } else if !whole.is_empty() {
        if !group.is_empty()
            && let Some(problem) = names::dns_subdomain(group)
        {
            wrong(API_VERSION, group, &problem);
        }
        match names::dns1035_label(version) {
            _ if version.is_empty() => wrong(API_VERSION, whole, "version must be specified"),
            Some(problem) => wrong(API_VERSION, version, &problem),
            None => {}
        }
    }
    if !kind.is_empty()
        && let Some(problem) = names::dns1035_label(&kind.to_lowercase())
    {
        let text = format!("may have mixed case, but should otherwise match: {problem}");
        wrong(KIND, kind, &text);
    }
    for (path, _) in [(API_VERSION, whole), (KIND, kind)]
        .into_iter()
        .filter(|(_, found)| found.is_empty())
    {
        causes.push(StatusCause::required(path, ""));
    }
}

/// Checks the `matchConditions` of a webhook or policy.
pub(super) fn check_conditions(
    value: &Value,
    path: &str,
    params: bool,
    causes: &mut Vec<StatusCause>,
) {
    let all = items(value, "matchConditions");
    let path = format!("{path}.matchConditions");
    if all.len() > CONDITIONS_MAX {
        let text = format!(
            "Too many: {}: must have at most {CONDITIONS_MAX} items",
            all.len()
        );
        causes.push(StatusCause::new(
            path.clone(),
            FieldErrorReason::TooMany,
            text,
        ));
    }
    let mut names = Vec::new();
    for (n, condition) in all.iter().enumerate() {
        let at = format!("{path}[{n}]");
        let known = Declarations {
            params,
            authorizer: true,
            variables: None,
            ..Declarations::default()
        };
        let wanted = ("expression", ExpectedType::Bool);
        check_expression(condition, wanted, "", known, &at, causes);
        let name = str_field(condition, "name");
        if name.is_empty() {
            causes.push(StatusCause::required(format!("{at}.name"), ""));
        } else if names.contains(&name) {
            causes.push(duplicate(format!("{at}.name"), name));
        } else if let Some(problem) = names::label_key(name) {
            causes.push(StatusCause::invalid(
                format!("{at}.name"),
                &name.into(),
                &problem,
            ));
        }
        names.push(name);
    }
}

/// Checks that an expression exists, compiles, and has the wanted type.
pub(super) fn check_expression(
    value: &Value,
    (field, wanted): (&str, ExpectedType),
    missing: &str,
    known: Declarations<'_>,
    path: &str,
    causes: &mut Vec<StatusCause>,
) -> Option<Expression> {
    let text = str_field(value, field);
    let at = format!("{path}.{field}");
    if text.trim().is_empty() {
        causes.push(StatusCause::required(at, missing));
        return None;
    }
    let made = Expression::compile(text, known, wanted);
    let made = made.and_then(|made| match made.regex_error() {
        Some(problem) => Err(problem),
        None => Ok(made),
    });
    made.map_err(|problem| causes.push(StatusCause::invalid(at, &text.into(), &problem)))
        .ok()
}

/// Validates the variables and returns their types. Each can read those before it.
fn check_variables(spec: &Value, params: bool, causes: &mut Vec<StatusCause>) -> VariableTypes {
    let mut composed = VariableTypes::default();
    for (n, variable) in items(spec, "variables").iter().enumerate() {
        let path = format!("spec.variables[{n}]");
        let name = str_field(variable, "name");
        if name.trim().is_empty() {
            causes.push(StatusCause::required(
                format!("{path}.name"),
                "name is not specified",
            ));
        } else if !expression::is_identifier(name) {
            const TEXT: &str = "name is not a valid CEL identifier";
            causes.push(StatusCause::invalid(
                format!("{path}.name"),
                &name.into(),
                TEXT,
            ));
        }
        let known = Declarations {
            params,
            authorizer: true,
            variables: Some(&composed),
            ..Declarations::default()
        };
        const MISSING: &str = "expression is not specified";
        let wanted = ("expression", ExpectedType::Any);
        let made = check_expression(variable, wanted, MISSING, known, &path, causes);
        composed.add(name, made.as_ref());
    }
    composed
}

fn check_validations(spec: &Value, known: Declarations<'_>, causes: &mut Vec<StatusCause>) {
    const NONE: &str = "validations or auditAnnotations must contain at least one item";
    let all = items(spec, "validations");
    if all.is_empty() && items(spec, "auditAnnotations").is_empty() {
        causes.push(StatusCause::required("spec.validations", NONE));
        causes.push(StatusCause::required("spec.auditAnnotations", NONE));
    }
    // Messages cannot use the authorizer.
    let for_message = Declarations {
        authorizer: false,
        ..known
    };
    for (n, validation) in all.iter().enumerate() {
        let path = format!("spec.validations[{n}]");
        const MISSING: &str = "expression is not specified";
        let wanted = ("expression", ExpectedType::Bool);
        check_expression(validation, wanted, MISSING, known, &path, causes);
        let message = str_field(validation, "message");
        let at = format!("{path}.message");
        if !message.is_empty() && message.trim().is_empty() {
            const TEXT: &str = "message must be non-empty if specified";
            causes.push(StatusCause::invalid(at, &message.into(), TEXT));
        } else if message.trim().contains(['\n', '\r']) {
            const TEXT: &str = "message must not contain line breaks";
            causes.push(StatusCause::invalid(at, &message.into(), TEXT));
        }
        let words = str_field(validation, "messageExpression");
        if !words.is_empty() && words.trim().is_empty() {
            const TEXT: &str = "must be non-empty if specified";
            causes.push(StatusCause::invalid(
                format!("{path}.messageExpression"),
                &words.into(),
                TEXT,
            ));
        } else if !words.is_empty() {
            let wanted = ("messageExpression", ExpectedType::String);
            check_expression(validation, wanted, "", for_message, &path, causes);
        }
        check_one_of(validation, "reason", &REASONS, &path, causes);
    }
}

fn check_annotations(object: &Value, known: Declarations<'_>, causes: &mut Vec<StatusCause>) {
    let all = items(&object["spec"], "auditAnnotations");
    if all.len() > ANNOTATIONS_MAX {
        let text = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        causes.push(StatusCause::invalid(
            "spec.auditAnnotations",
            &json!("..."),
            &text,
        ));
    }
    let policy = stoa_objects::metadata::text(object, "name");
    let mut keys = Vec::new();
    for (n, annotation) in all.iter().enumerate() {
        let path = format!("spec.auditAnnotations[{n}]");
        let key = str_field(annotation, "key");
        let whole = format!("{policy}/{key}");
        let problem = match policy {
            "" => Some((key, "requires metadata.name be non-empty".to_owned())),
            _ => names::label_key(&whole).map(|problem| (&*whole, problem)),
        };
        if let Some((found, problem)) = problem {
            causes.push(StatusCause::invalid(
                format!("{path}.key"),
                &found.into(),
                &problem,
            ));
        }
        let at = format!("{path}.valueExpression");
        if str_field(annotation, "valueExpression").trim().len() > ANNOTATION_BYTES_MAX {
            let text = format!("must not exceed {ANNOTATION_BYTES_MAX} bytes in length");
            causes.push(StatusCause::required(at, &text));
        } else {
            const MISSING: &str = "valueExpression is not specified";
            let wanted = ("valueExpression", ExpectedType::StringOrNull);
            check_expression(annotation, wanted, MISSING, known, &path, causes);
        }
        if keys.contains(&key) {
            causes.push(duplicate(format!("{path}.key"), key));
        }
        keys.push(key);
    }
}

/// Returns all validation errors of a binding.
pub(super) fn check_binding(object: &Value) -> Vec<StatusCause> {
    let PolicyBindingFields { spec } = partial::read(object);
    let mut causes = Vec::new();
    let policy = spec.policy_name;
    if policy.is_empty() {
        causes.push(StatusCause::required("spec.policyName", ""));
    } else if let Some(problem) = names::dns_subdomain(policy) {
        causes.push(StatusCause::invalid(
            "spec.policyName",
            &policy.into(),
            &problem,
        ));
    }
    if spec.param_ref.is_object() {
        check_reference(&spec.param_ref, &mut causes);
    }
    if spec.match_resources.is_object() {
        // Kubernetes misspells this path too, and clients compare texts.
        matching::check(
            &spec.match_resources,
            &RULES,
            "spec.matchResouces",
            &mut causes,
        );
    }
    causes
}

fn check_reference(reference: &Value, causes: &mut Vec<StatusCause>) {
    let name = str_field(reference, "name");
    let selector = reference.get("selector").filter(|value| !value.is_null());
    matching::check_selector(selector, "spec.paramRef.selector", causes);
    match (name.is_empty(), selector) {
        (true, None) => {
            const TEXT: &str = "one of name or selector must be specified";
            causes.push(StatusCause::required("spec.paramRef", TEXT));
        }
        (false, Some(_)) => {
            const TEXT: &str = "name and selector are mutually exclusive";
            for field in ["name", "selector"] {
                causes.push(StatusCause::forbidden(
                    format!("spec.paramRef.{field}"),
                    TEXT,
                ));
            }
        }
        (true, Some(_)) | (false, None) => {}
    }
    if str_field(reference, "parameterNotFoundAction").is_empty() {
        causes.push(StatusCause::required(
            "spec.paramRef.parameterNotFoundAction",
            "",
        ));
    }
    let words = ["Deny", "Allow"];
    check_one_of(
        reference,
        "parameterNotFoundAction",
        &words,
        "spec.paramRef",
        causes,
    );
}

/// Checks the actions of a validating binding.
pub(super) fn check_actions(binding: &Value) -> Vec<StatusCause> {
    const PATH: &str = "spec.validationActions";
    const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];
    let mut causes = Vec::new();
    let PolicyBindingFields { spec } = partial::read(binding);
    let words: Vec<&str> = spec.validation_actions.iter().map(String::as_str).collect();
    for (n, action) in words.iter().enumerate() {
        if !ACTIONS.contains(action) {
            causes.push(not_supported(&format!("{PATH}[{n}]"), action, &ACTIONS));
        }
        if words[..n].contains(action) {
            causes.push(duplicate(format!("{PATH}[{n}]"), action));
        }
    }
    if words.contains(&"Deny") && words.contains(&"Warn") {
        const TEXT: &str = "must not contain both Deny and Warn (repeating the same validation failure \
                            information in the API response and headers serves no purpose)";
        causes.push(StatusCause::invalid(PATH, &json!(words), TEXT));
    }
    if words.is_empty() {
        causes.push(StatusCause::required(
            PATH,
            "at least one validation action is required",
        ));
    }
    causes
}
