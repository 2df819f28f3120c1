//! The `format` library. `format.dns1123Label().validate(x)` returns `optional.none()` for a valid
//! string.

use std::sync::Arc;

use stoa_manifests::{names, url};

use super::FunctionResult;
use crate::kinds::ExtensionValue;
use crate::value::Value;

/// The supported format names.
const NAMES: [&str; 13] = [
    "dns1123Label",
    "dns1123Subdomain",
    "dns1035Label",
    "qualifiedName",
    "dns1123LabelPrefix",
    "dns1123SubdomainPrefix",
    "dns1035LabelPrefix",
    "labelValue",
    "uri",
    "uuid",
    "byte",
    "date",
    "datetime",
];

/// Dispatches the `format.*` functions.
pub(super) fn function<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    let result = |name: &'static str| Value::Extension(Arc::new(ExtensionValue::Format(name)));
    match (name, args) {
        ("format.named", [Value::String(name)]) => {
            let known = NAMES.iter().find(|own| ***own == **name);
            let format = known.map(|name| Arc::new(result(name)));
            Some(Ok(Value::Optional(format)))
        }
        (name, []) => {
            let name = name.strip_prefix("format.")?;
            let known = NAMES.iter().find(|own| **own == name)?;
            Some(Ok(result(known)))
        }
        _ => None,
    }
}

/// Dispatches the `validate` method.
pub(super) fn call<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    if name != "validate" {
        return None;
    }
    let [Value::Extension(special), Value::String(text)] = args else {
        return None;
    };

    let ExtensionValue::Format(format) = &**special else {
        return None;
    };
    let problem = format_error(format, text);
    let list = problem.map(|problem| {
        let problem: Value<'a> = problem.into();
        Arc::new(Value::from(vec![problem]))
    });
    Some(Ok(Value::Optional(list)))
}

fn format_error(format: &str, text: &str) -> Option<String> {
    use stoa_manifests::schema::has_format;
    let other =
        |format: &str, message: &str| (!has_format(format, text)).then(|| message.to_owned());
    match format {
        "dns1123Label" => names::dns_label(text),
        "dns1123Subdomain" => names::dns_subdomain(text),
        "dns1035Label" => names::dns1035_label(text),
        "dns1123LabelPrefix" => names::dns_label(&mask_trailing_dash(text)),
        "dns1123SubdomainPrefix" => names::dns_subdomain(&mask_trailing_dash(text)),
        "dns1035LabelPrefix" => names::dns1035_label(&mask_trailing_dash(text)),
        "qualifiedName" => names::label_key(text),
        "labelValue" => names::label_value(text),
        "uri" => url::validate_request_uri(text).err(),
        "uuid" => other("uuid", "does not match the UUID format"),
        "byte" => other("byte", "invalid base64"),
        "date" => other("date", "invalid date"),
        "datetime" => other("date-time", "invalid datetime"),
        _ => None,
    }
}

/// Replaces a trailing dash, which is valid in a name prefix because a suffix follows.
fn mask_trailing_dash(text: &str) -> String {
    match text.strip_suffix('-') {
        Some(rest) if text.len() > 1 => format!("{rest}a"),
        Some(_) | None => text.to_owned(),
    }
}
