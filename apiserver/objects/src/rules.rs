//! `x-kubernetes-validations`: the CEL validation rules of a schema, compiled once and evaluated on
//! each write.

mod compile;
mod evaluate;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value as Json;
use stoa_cel::CostBudget;

use crate::status::StatusCause;

/// The compiled rules of one schema.
#[derive(Debug)]
pub struct ValidationRules {
    root: compile::RuleNode,
    schema: Arc<Json>,
    /// The top-level fields that the rules read, or `None` if they may read any field.
    fields_read: Option<BTreeSet<String>>,
}

impl ValidationRules {
    /// Compiles the rules of a schema, or returns `None` if it has none. `field` is the schema's
    /// path in its CRD.
    ///
    /// # Errors
    /// All errors in the rules.
    pub fn compile(schema: &Json, field: &str) -> Result<Option<Self>, Vec<StatusCause>> {
        if has_rules(schema) {
            Self::compile_shared(&Arc::new(schema.clone()), field)
        } else {
            Ok(None)
        }
    }

    /// Like `compile`, without a copy of the schema.
    pub(crate) fn compile_shared(
        schema: &Arc<Json>,
        field: &str,
    ) -> Result<Option<Self>, Vec<StatusCause>> {
        if !has_rules(schema) {
            return Ok(None);
        }
        let mut causes = Vec::new();
        let root = compile::node(schema, true, field, None, &mut causes);
        if !causes.is_empty() {
            return Err(causes);
        }
        Ok(Some(Self {
            root,
            fields_read: fields_read(schema),
            schema: Arc::clone(schema),
        }))
    }

    /// Returns the errors in regular expression literals in the rules. `field` is the schema's path
    /// in its CRD.
    #[must_use]
    pub(crate) fn pattern_errors(&self, field: &str) -> Vec<StatusCause> {
        let mut causes = Vec::new();
        self.root.check_patterns(field, &mut causes);
        causes
    }

    /// Returns false if no field that the rules read has changed.
    #[must_use]
    pub fn reads_change(&self, object: &Json, old: &Json) -> bool {
        let read = self.fields_read.as_ref();
        read.is_none_or(|read| read.iter().any(|f| old.get(f) != object.get(f)))
    }

    /// Evaluates all rules, including transition rules if there is an old object.
    #[must_use]
    pub fn check(&self, object: &Json, old: Option<&Json>) -> Vec<StatusCause> {
        let mut causes = Vec::new();
        let subject = evaluate::RuleSubject {
            schema: &self.schema,
            root: true,
            value: object,
            old,
            nearest_correlated: old.map(|old| (object, old)),
        };
        evaluate::evaluate(
            &self.root,
            subject,
            "",
            &mut CostBudget::default(),
            &mut causes,
        );
        causes
    }

    /// Validates a value that is not a whole object, such as a default: first as an unchanged
    /// value, then as a new one.
    #[must_use]
    pub(crate) fn check_at(&self, value: &Json, path: &str) -> Vec<StatusCause> {
        let mut causes = Vec::new();
        for old in [Some(value), None] {
            let subject = evaluate::RuleSubject {
                schema: &self.schema,
                root: false,
                value,
                old,
                nearest_correlated: None,
            };
            if causes.is_empty() {
                evaluate::evaluate(
                    &self.root,
                    subject,
                    path,
                    &mut CostBudget::default(),
                    &mut causes,
                );
            }
        }
        causes
    }
}

/// Returns true if any node of the schema has rules.
fn has_rules(schema: &Json) -> bool {
    match schema {
        Json::Object(map) => {
            map.get("x-kubernetes-validations")
                .is_some_and(Json::is_array)
                || map.values().any(has_rules)
        }
        Json::Array(list) => list.iter().any(has_rules),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => false,
    }
}

/// Returns the top-level fields that a schema's rules read, or `None` if their source does not
/// reveal that.
fn fields_read(schema: &Json) -> Option<BTreeSet<String>> {
    let mut read = BTreeSet::new();
    for (name, child) in schema
        .get("properties")
        .and_then(Json::as_object)
        .into_iter()
        .flatten()
    {
        if has_rules(child) {
            read.insert(name.clone());
        }
    }
    let mut logic = ["allOf", "anyOf", "oneOf", "not"]
        .into_iter()
        .filter_map(|word| schema.get(word));
    if logic.any(has_rules) {
        return None;
    }
    let own = schema
        .get("x-kubernetes-validations")
        .and_then(Json::as_array);
    for rule in own.into_iter().flatten() {
        for part in ["rule", "messageExpression"] {
            let text = rule.get(part).and_then(Json::as_str).unwrap_or_default();
            read.extend(fields_in_rule(text)?);
        }
    }
    Some(read)
}

/// Returns `a` and `b` for `self.a.x == oldSelf.b`, or `None` if `self` occurs without a field.
fn fields_in_rule(rule: &str) -> Option<BTreeSet<String>> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut fields = BTreeSet::new();
    let mut rest = rule;
    while let Some(start) = rest.find(is_word) {
        let word = &rest[start..];
        let (word, after) = word.split_at(word.find(|c| !is_word(c)).unwrap_or(word.len()));
        rest = after;
        // A field that happens to be called `self` only adds fields to the result.
        if matches!(word, "self" | "oldSelf") {
            let name = after.strip_prefix('.')?;
            let name = &name[..name.find(|c| !is_word(c)).unwrap_or(name.len())];
            // Escaped names are rare, so they are treated as unknown.
            (!name.is_empty() && !name.contains("__")).then(|| fields.insert(name.to_owned()))?;
        }
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fields() {
        for (rule, fields) in [
            ("self.spec.a == oldSelf.spec.a", Some(vec!["spec"])),
            (
                "has(self.status) || self.spec.x > 1",
                Some(vec!["spec", "status"]),
            ),
            ("self == oldSelf", None),
            ("self['spec']", None),
            ("self.x__dash__y", None),
            ("true", Some(vec![])),
        ] {
            let found = fields_in_rule(rule);
            let found = found
                .as_ref()
                .map(|f| f.iter().map(String::as_str).collect::<Vec<_>>());
            assert_eq!(found, fields, "{rule}");
        }
    }

    #[test]
    fn rules_know_whether_their_fields_changed() {
        let rule = json!([{"rule": "self.spec.n > 1", "message": "too small"}]);
        let schema = json!({"type": "object", "x-kubernetes-validations": rule, "properties": {
            "spec": {"type": "object", "properties": {"n": {"type": "integer"}}},
            "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        }});
        let rules = ValidationRules::compile(&schema, "s").unwrap().unwrap();
        let object = |n: i64, state: &str| json!({"spec": {"n": n}, "status": {"state": state}});
        assert_eq!(rules.check(&object(1, "a"), None).len(), 1);
        assert!(!rules.reads_change(&object(1, "b"), &object(1, "a")));
        assert!(rules.reads_change(&object(0, "a"), &object(1, "a")));
        assert_eq!(
            rules.check(&object(0, "a"), Some(&object(1, "a")))[0].field,
            "<root>"
        );
        assert_eq!(rules.check(&object(2, "a"), Some(&object(1, "a"))), []);
    }

    #[test]
    fn a_rule_without_a_field_path_is_reported_at_the_root() {
        let schema = json!({
            "type": "object",
            "properties": {"spec": {"type": "object", "properties": {"pool": {"type": "string"}}}},
            "x-kubernetes-validations": [{"rule": "self.spec.pool == oldSelf.spec.pool"}],
        });
        let rules = ValidationRules::compile(&schema, "schema")
            .unwrap()
            .unwrap();
        let old = json!({"spec": {"pool": "a"}});
        // The first violates the rule. For the second, it cannot be evaluated.
        for new in [json!({"spec": {"pool": "b"}}), json!({"spec": {}})] {
            assert_eq!(rules.check(&new, Some(&old))[0].field, "<root>");
        }
    }

    #[test]
    fn invalid_patterns_are_reported_with_their_path() {
        let rule = |pattern: &str| json!([{"rule": format!("self.matches('{pattern}')")}]);
        let item = |pattern| json!({"type": "string", "x-kubernetes-validations": rule(pattern)});
        let schema = json!({"type": "object", "properties": {
            "a": {"type": "array", "items": item("(")}, "b": item("^b$"),
        }});
        let rules = ValidationRules::compile(&schema, "s").unwrap().unwrap();
        let found = rules.pattern_errors("s");
        assert_eq!(found.len(), 1, "{found:?}");
        let cause = found[0].to_line();
        let subject = "s.properties[a].items.x-kubernetes-validations[0].rule: Invalid value: ";
        assert!(cause.starts_with(subject), "{cause}");
        assert!(
            cause.ends_with("error parsing regexp: missing closing ): `(`"),
            "{cause}"
        );
    }

    #[test]
    fn unusual_rules_do_not_panic() {
        for rule in [
            "",
            "self.(",
            "1/0 == 1",
            "self.a.b.c",
            "\u{0}",
            "((((((((((",
            "self.all(x, x)",
        ] {
            let schema = json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]});
            if let Ok(Some(rules)) = ValidationRules::compile(&schema, "s") {
                assert!(!rules.check(&json!({"spec": 1}), None).is_empty(), "{rule}");
            }
        }
    }
}
