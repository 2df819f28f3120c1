//! Validates an object against a structural schema, with Kubernetes's error messages.

use std::collections::HashSet;

use serde_json::{Map, Value};

use super::keywords::SchemaKeywords;
use super::{ERRORS_MAX, FieldError, LazyFieldPath, format};

/// Returns the violations of the schema in its order, up to about [`ERRORS_MAX`].
#[must_use]
pub fn validate(schema: &Value, object: &Value) -> Vec<FieldError> {
    validate_at(schema, object, "")
}

/// Like [`validate`], for a value at `path`.
#[must_use]
pub fn validate_at(schema: &Value, value: &Value, path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    validate_node(schema, value, LazyFieldPath::Root(path), &mut errors);
    if errors.len() >= ERRORS_MAX {
        errors.push(FieldError::truncation());
    }
    errors
}

type FieldErrorList = Vec<FieldError>;

fn validate_node(
    schema: &Value,
    value: &Value,
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    let schema = &SchemaKeywords::read(schema);
    if errors.len() >= ERRORS_MAX || value.is_null() && schema.nullable {
        return;
    }
    if let Err(error) = validate_type(schema, value, path) {
        errors.push(error);
        return;
    }
    match value {
        Value::String(text) => validate_string(schema, value, text, path, errors),
        Value::Number(_) => validate_number(schema, value, path, errors),
        Value::Array(items) => validate_array(schema, value, items, path, errors),
        Value::Object(fields) => validate_object(schema, value, fields, path, errors),
        Value::Null | Value::Bool(_) => {}
    }
    if let Some(supported) = schema.enum_
        && !supported.contains(value)
    {
        errors.push(FieldError::unsupported(path, value, supported));
    }
    validate_combinators(schema, value, path, errors);
}

fn validate_type(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    path: LazyFieldPath<'_>,
) -> Result<(), FieldError> {
    let wrong = |wanted: &str| Err(FieldError::type_invalid(path, wanted, type_of(value)));
    if schema.int_or_string {
        let fits = value.is_string() || format::as_integer(value).is_some();
        return if fits {
            Ok(())
        } else {
            wrong("integer,string")
        };
    }
    let Some(wanted) = schema.type_ else {
        return Ok(());
    };
    let fits = match wanted {
        "integer" => format::as_integer(value).is_some(),
        "number" => value.is_number(),
        other => type_of(value) == other,
    };
    if fits { Ok(()) } else { wrong(wanted) }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn validate_string(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    text: &str,
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    let length = text.chars().count();
    if let Some(max) = exceeded_max(schema.max_length, length) {
        errors.push(FieldError::too_long(path, max));
    }
    if let Some(min) = unmet_min(schema.min_length, length) {
        let rule = format!("should be at least {min} chars long");
        errors.push(FieldError::violates(path, value, &rule));
    }
    if let Some(pattern) = schema.pattern
        && !format::matches(pattern, text)
    {
        errors.push(FieldError::violates(
            path,
            value,
            &format!("should match '{pattern}'"),
        ));
    }
    if let Some(name) = schema.format
        && !format::string_has_format(name, text)
    {
        let examples = match name {
            "date-time" => "; write for example 2027-01-05T08:00:00Z or 2027-01-05T08:00:00+01:00",
            _ => "",
        };
        let rule = format!("must be of type {name}: {value}{examples}");
        errors.push(FieldError::violates(path, value, &rule));
    }
}

fn validate_number(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    if let Some(name) = schema.format
        && !format::number_has_format(name, value)
    {
        let rule = format!("must be of type {name}: {value}");
        errors.push(FieldError::violates(path, value, &rule));
    }
    let Some(number) = value.as_f64() else { return };

    let mut refuse = |rule: &str, bound: f64| {
        errors.push(FieldError::violates(
            path,
            value,
            &format!("should be {rule} {bound}"),
        ));
    };
    if let Some(min) = schema.minimum {
        if schema.exclusive_minimum && number <= min {
            refuse("greater than", min);
        } else if number < min {
            refuse("greater than or equal to", min);
        }
    }
    if let Some(max) = schema.maximum {
        if schema.exclusive_maximum && number >= max {
            refuse("less than", max);
        } else if number > max {
            refuse("less than or equal to", max);
        }
    }
    if let Some(step) = schema.multiple_of.filter(|step| *step > 0.0)
        && (number / step).fract() != 0.0
    {
        refuse("a multiple of", step);
    }
}

fn validate_array(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    items: &[Value],
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    if let Some(max) = exceeded_max(schema.max_items, items.len()) {
        errors.push(FieldError::too_many(path, items.len(), max));
    }
    if let Some(min) = unmet_min(schema.min_items, items.len()) {
        let rule = format!("should have at least {min} items");
        errors.push(FieldError::violates(path, value, &rule));
    }
    if let Some(schema) = schema.items {
        for (index, item) in items.iter().enumerate() {
            validate_node(schema, item, LazyFieldPath::Element(&path, index), errors);
        }
    }
    validate_unique(schema, items, path, errors);
}

/// Reports duplicate items in a `set` list and duplicate keys in a `map` list.
fn validate_unique(
    schema: &SchemaKeywords<'_>,
    items: &[Value],
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    let keys: Vec<Value> = match schema.list_type {
        Some("set") => items.to_vec(),
        Some("map") => items.iter().map(|item| map_key(schema, item)).collect(),
        Some(_) | None => return,
    };
    let mut seen = HashSet::new();
    for (index, key) in keys.iter().enumerate() {
        if !seen.insert(key) && errors.len() < ERRORS_MAX {
            errors.push(FieldError::duplicate(
                LazyFieldPath::Element(&path, index),
                key,
            ));
        }
    }
}

fn map_key(schema: &SchemaKeywords<'_>, item: &Value) -> Value {
    let names = schema
        .list_map_keys
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    names
        .filter_map(|name| Some((name.to_owned(), item.get(name)?.clone())))
        .collect()
}

fn validate_object(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    fields: &Map<String, Value>,
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    if let Some(max) = exceeded_max(schema.max_properties, fields.len()) {
        errors.push(FieldError::too_many(path, fields.len(), max));
    }
    if let Some(min) = unmet_min(schema.min_properties, fields.len()) {
        let rule = format!("should have at least {min} properties");
        errors.push(FieldError::violates(path, value, &rule));
    }

    let extra: &[&str] = if schema.embedded_resource {
        &["apiVersion", "kind"]
    } else {
        &[]
    };
    let required = schema
        .required
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    for name in required.chain(extra.iter().copied()) {
        if !fields.contains_key(name) {
            errors.push(FieldError::required(LazyFieldPath::Field(&path, name), ""));
        }
    }

    let rest = schema.additional_properties.filter(|rest| rest.is_object());
    for (name, value) in fields {
        let declared = schema.properties.and_then(|all| all.get(name)).or(rest);
        if let Some(schema) = declared {
            validate_node(schema, value, LazyFieldPath::Field(&path, name), errors);
        }
    }
}

/// Validates `allOf`, `anyOf`, `oneOf` and `not`, which in a structural schema only add
/// constraints.
fn validate_combinators(
    schema: &SchemaKeywords<'_>,
    value: &Value,
    path: LazyFieldPath<'_>,
    errors: &mut FieldErrorList,
) {
    let holds = |branch: &Value| {
        let mut inner = Vec::new();
        validate_node(branch, value, path, &mut inner);
        inner.is_empty()
    };
    for branch in schema.all_of.into_iter().flatten() {
        validate_node(branch, value, path, errors);
    }
    if let Some(any) = schema.any_of
        && !any.iter().any(holds)
    {
        errors.push(FieldError::violates(
            path,
            value,
            "must validate at least one schema (anyOf)",
        ));
    }
    if let Some(one) = schema.one_of {
        let found = one.iter().filter(|branch| holds(branch)).count();
        if found != 1 {
            let found = if found == 0 {
                "none valid".to_owned()
            } else {
                format!("{found} valid alternatives")
            };
            let rule = format!("must validate one and only one schema (oneOf). Found {found}");
            errors.push(FieldError::violates(path, value, &rule));
        }
    }
    if schema.not.is_some_and(holds) {
        errors.push(FieldError::violates(
            path,
            value,
            "must not validate the schema (not)",
        ));
    }
}

fn exceeded_max(max: Option<u64>, count: usize) -> Option<u64> {
    max.filter(|max| count as u64 > *max)
}

fn unmet_min(min: Option<u64>, count: usize) -> Option<u64> {
    min.filter(|min| (count as u64) < *min)
}

#[cfg(test)]
mod tests;
