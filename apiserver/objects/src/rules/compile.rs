//! Compiles the CEL rules of a schema and reports their errors.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use stoa_cel::{CelProgram, CelType, flag, map_value_schema};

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
            if let Some(problem) = rule.program.pattern_error() {
                let field_path = format!("{field}.x-kubernetes-validations[{n}].rule");
                let text = format!("program instantiation failed: {problem}");
                causes.push(StatusCause::invalid(
                    field_path,
                    &rule.rule.as_str().into(),
                    &text,
                ));
            }
        }
        for (name, child) in &self.properties {
            child.check_patterns(&format!("{field}.properties[{name}]"), causes);
        }
        let rest = self
            .additional_properties
            .iter()
            .map(|child| (child, "additionalProperties"));
        let child = self.items.iter().map(|child| (child, "items")).chain(rest);
        for (child, name) in child {
            child.check_patterns(&format!("{field}.{name}"), causes);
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
    let mut compiled = RuleNode::default();
    let own = schema
        .get("x-kubernetes-validations")
        .and_then(Json::as_array);
    for (n, entry) in own.into_iter().flatten().enumerate() {
        let field_path = format!("{field}.x-kubernetes-validations[{n}]");
        compiled.rules.extend(compile_rule(
            schema,
            root,
            entry,
            &field_path,
            uncorrelatable,
            causes,
        ));
    }
    let properties = schema.get("properties").and_then(Json::as_object);
    for (name, inner) in properties.into_iter().flatten() {
        let child = node(
            inner,
            false,
            &format!("{field}.properties[{name}]"),
            uncorrelatable,
            causes,
        );
        if !child.is_empty() {
            compiled.properties.insert(name.clone(), child);
        }
    }
    if let Some(inner) = schema.get("items").filter(|inner| inner.is_object()) {
        let keyed = schema.get("x-kubernetes-list-type") == Some(&Json::from("map"));
        let uncorrelatable = if keyed {
            uncorrelatable
        } else {
            uncorrelatable.or(Some(field))
        };
        let child = node(
            inner,
            false,
            &format!("{field}.items"),
            uncorrelatable,
            causes,
        );
        compiled.items = Some(Box::new(child)).filter(|child| !child.is_empty());
    }
    if let Some(inner) = map_value_schema(schema) {
        let child = node(
            inner,
            false,
            &format!("{field}.additionalProperties"),
            uncorrelatable,
            causes,
        );
        compiled.additional_properties = Some(Box::new(child)).filter(|child| !child.is_empty());
    }
    compiled
}

fn compile_rule(
    schema: &Json,
    root: bool,
    entry: &Json,
    field_path: &str,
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
            format!("{field_path}.rule"),
            "rule is not specified",
        ));
        return None;
    }
    let optional_old = flag(entry, "optionalOldSelf");
    let of_self = CelType::from_schema(schema, root).unwrap_or(CelType::Dyn);
    let old = if optional_old {
        CelType::optional(of_self.clone())
    } else {
        of_self.clone()
    };
    let variables = [("self", of_self), ("oldSelf", old)];
    let mut refuse = |part: &str, text: String| {
        let text = format!("{}: {text}", format_rule(entry));
        causes.push(StatusCause::invalid_because(
            format!("{field_path}.{part}"),
            text,
        ));
    };
    let program = match CelProgram::compile_typed(&rule, &variables) {
        Ok((program, result_type)) if result_type.name == "bool" => program,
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
    let message_expression = match CelProgram::compile_typed(&expression, &variables) {
        _ if expression.is_empty() => None,
        Ok((program, result_type)) if result_type.name == "string" => Some((program, expression)),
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
    check_old_self(entry, &rule, reads_old, field_path, uncorrelatable, causes);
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

fn check_old_self(
    entry: &Json,
    rule: &str,
    reads_old: bool,
    field_path: &str,
    uncorrelatable: Option<&str>,
    causes: &mut Vec<StatusCause>,
) {
    if reads_old && let Some(uncorrelatable) = uncorrelatable {
        let text = format!(
            "oldSelf cannot be used on the uncorrelatable portion of the schema within {uncorrelatable}"
        );
        causes.push(StatusCause::invalid(
            format!("{field_path}.rule"),
            &rule.into(),
            &text,
        ));
    }
    if !reads_old && let Some(flag) = entry.get("optionalOldSelf") {
        let text = "may not be set if oldSelf is not used in rule";
        causes.push(StatusCause::invalid(
            format!("{field_path}.optionalOldSelf"),
            flag,
            text,
        ));
    }
}

/// Formats the rule as Kubernetes does: all fields, named as in its Go type.
fn format_rule(entry: &Json) -> String {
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
