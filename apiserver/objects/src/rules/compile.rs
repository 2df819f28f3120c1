//! Compiles the CEL rules of a schema and reports their errors.

use std::collections::BTreeMap;

use cel::{CelProgram, CelType, entries, flag};
use serde_json::Value as Json;

use crate::status::StatusCause;

/// One `x-kubernetes-validations` entry.
#[derive(Debug)]
pub(super) struct ValidationRule {
    pub(super) program: CelProgram,
    pub(super) rule: String,
    pub(super) message: String,
    pub(super) message_expression: Option<(CelProgram, String)>,
    pub(super) reason: String,
    /// Relative to the node, without a leading dot.
    pub(super) field_path: String,
    pub(super) reads_old: bool,
    pub(super) optional_old: bool,
}

/// The rules of a schema node and its descendants. Nodes without rules are omitted.
#[derive(Debug, Default)]
pub(super) struct RuleNode {
    pub(super) rules: Vec<ValidationRule>,
    pub(super) properties: BTreeMap<String, RuleNode>,
    pub(super) items: Option<Box<RuleNode>>,
    pub(super) additional_properties: Option<Box<RuleNode>>,
}

impl RuleNode {
    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
            && self.properties.is_empty()
            && self.items.is_none()
            && self.additional_properties.is_none()
    }

    /// Reports regular expression literals that do not compile. This is separate from compilation,
    /// so that a stored CRD keeps its other rules.
    pub(super) fn check_patterns(&self, field: &str, causes: &mut Vec<StatusCause>) {
        for (n, rule) in self.rules.iter().enumerate() {
            if let Some(problem) = rule.program.broken_pattern() {
                let place = format!("{field}.x-kubernetes-validations[{n}].rule");
                let text = format!("program instantiation failed: {problem}");
                causes.push(StatusCause::invalid(
                    place,
                    &rule.rule.as_str().into(),
                    &text,
                ));
            }
        }
        for (name, below) in &self.properties {
            below.check_patterns(&format!("{field}.properties[{name}]"), causes);
        }
        let rest = self
            .additional_properties
            .iter()
            .map(|below| (below, "additionalProperties"));
        let below = self.items.iter().map(|below| (below, "items")).chain(rest);
        for (below, name) in below {
            below.check_patterns(&format!("{field}.{name}"), causes);
        }
    }
}

/// Compiles the rules of a schema. `uncorrelatable` is the outermost enclosing list whose old and
/// new items cannot be correlated, if any.
pub(super) fn node(
    schema: &Json,
    root: bool,
    field: &str,
    uncorrelatable: Option<&str>,
    causes: &mut Vec<StatusCause>,
) -> RuleNode {
    let mut made = RuleNode::default();
    let own = schema
        .get("x-kubernetes-validations")
        .and_then(Json::as_array);
    for (n, entry) in own.into_iter().flatten().enumerate() {
        let place = format!("{field}.x-kubernetes-validations[{n}]");
        made.rules
            .extend(rule(schema, root, entry, &place, uncorrelatable, causes));
    }
    let properties = schema.get("properties").and_then(Json::as_object);
    for (name, inner) in properties.into_iter().flatten() {
        let below = node(
            inner,
            false,
            &format!("{field}.properties[{name}]"),
            uncorrelatable,
            causes,
        );
        if !below.is_empty() {
            made.properties.insert(name.clone(), below);
        }
    }
    if let Some(inner) = schema.get("items").filter(|inner| inner.is_object()) {
        let keyed = schema.get("x-kubernetes-list-type") == Some(&Json::from("map"));
        let uncorrelatable = if keyed {
            uncorrelatable
        } else {
            uncorrelatable.or(Some(field))
        };
        let below = node(
            inner,
            false,
            &format!("{field}.items"),
            uncorrelatable,
            causes,
        );
        made.items = Some(Box::new(below)).filter(|below| !below.is_empty());
    }
    if let Some(inner) = entries(schema) {
        let below = node(
            inner,
            false,
            &format!("{field}.additionalProperties"),
            uncorrelatable,
            causes,
        );
        made.additional_properties = Some(Box::new(below)).filter(|below| !below.is_empty());
    }
    made
}

fn rule(
    schema: &Json,
    root: bool,
    entry: &Json,
    place: &str,
    uncorrelatable: Option<&str>,
    causes: &mut Vec<StatusCause>,
) -> Option<ValidationRule> {
    let word = |name: &str| {
        let word = entry.get(name).and_then(Json::as_str);
        word.unwrap_or_default().to_owned()
    };
    let rule = word("rule");
    if rule.trim().is_empty() {
        causes.push(StatusCause::required(
            format!("{place}.rule"),
            "rule is not specified",
        ));
        return None;
    }
    let optional_old = flag(entry, "optionalOldSelf");
    let of_self = CelType::of(schema, root).unwrap_or(CelType::Dyn);
    let old = if optional_old {
        CelType::optional(of_self.clone())
    } else {
        of_self.clone()
    };
    let variables = [("self", of_self), ("oldSelf", old)];
    let mut refuse = |part: &str, text: String| {
        let text = format!("Invalid value: {}: {text}", shown(entry));
        causes.push(StatusCause::of(format!("{place}.{part}"), text));
    };
    let program = match CelProgram::typed(&rule, &variables) {
        Ok((program, gives)) if gives.shown == "bool" => program,
        Ok(_) => {
            refuse("rule", "cel expression must evaluate to a bool".to_owned());
            return None;
        }
        Err(text) => {
            refuse("rule", format!("compilation failed: {text}"));
            return None;
        }
    };
    let expression = word("messageExpression");
    let message_expression = match CelProgram::typed(&expression, &variables) {
        _ if expression.is_empty() => None,
        Ok((program, gives)) if gives.shown == "string" => Some((program, expression)),
        Ok(_) => {
            refuse(
                "messageExpression",
                "messageExpression must evaluate to a string".to_owned(),
            );
            None
        }
        Err(text) => {
            refuse(
                "messageExpression",
                format!("messageExpression compilation failed: {text}"),
            );
            None
        }
    };
    let reads_old = program.mentions("oldSelf");
    check_old(entry, &rule, reads_old, place, uncorrelatable, causes);
    Some(ValidationRule {
        program,
        message: word("message").trim().to_owned(),
        message_expression,
        reason: word("reason"),
        field_path: word("fieldPath").trim_start_matches('.').to_owned(),
        reads_old,
        optional_old,
        rule,
    })
}

fn check_old(
    entry: &Json,
    rule: &str,
    reads_old: bool,
    place: &str,
    uncorrelatable: Option<&str>,
    causes: &mut Vec<StatusCause>,
) {
    if let (true, Some(uncorrelatable)) = (reads_old, uncorrelatable) {
        let text = format!(
            "oldSelf cannot be used on the uncorrelatable portion of the schema within {uncorrelatable}"
        );
        causes.push(StatusCause::invalid(
            format!("{place}.rule"),
            &rule.into(),
            &text,
        ));
    }
    if let (false, Some(flag)) = (reads_old, entry.get("optionalOldSelf")) {
        let text = "may not be set if oldSelf is not used in rule";
        causes.push(StatusCause::invalid(
            format!("{place}.optionalOldSelf"),
            flag,
            text,
        ));
    }
}

/// Formats the rule as Kubernetes does: all fields, named as in its Go type.
fn shown(entry: &Json) -> String {
    let text = |name: &str| entry.get(name).cloned().unwrap_or_else(|| "".into());
    let other = |name: &str| entry.get(name).cloned().unwrap_or_default();
    format!(
        r#"{{"Rule":{},"Message":{},"MessageExpression":{},"Reason":{},"FieldPath":{},"OptionalOldSelf":{}}}"#,
        text("rule"),
        text("message"),
        text("messageExpression"),
        other("reason"),
        text("fieldPath"),
        other("optionalOldSelf"),
    )
}
