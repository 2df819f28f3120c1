//! Corrects the unquoted scalars whose meaning depends on their field or on the caller, and warns of
//! those that are probably mistakes.

use serde_json::Value;
use serde_saphyr::path_map::PathKey;

use super::source::ManifestSource;
use super::yaml::PlainScalars;
use super::{booleans, hint};
use crate::schema::LazyFieldPath;
use crate::value_budget::PROBLEMS_MAX;

/// Scalars below a longer path are left alone, because each lookup copies its path.
const PATH_BYTES_MAX: usize = 1024;

/// What a step of a path counts besides its name.
const STEP_BYTES: usize = 8;

/// A key or a value that is probably a mistake.
pub(super) struct ScalarWarning {
    pub(super) line: Option<usize>,
    pub(super) path: String,
    pub(super) message: String,
}

/// Corrects the scalars of a whole document.
pub(super) fn correct(
    root: &mut Value,
    source: &ManifestSource,
    mode: PlainScalars,
) -> Vec<ScalarWarning> {
    let mut corrector = ScalarCorrector {
        source,
        mode,
        warnings: Vec::new(),
    };
    corrector.visit(root, &LazyFieldPath::Root(""), 0);
    corrector.warnings
}

struct ScalarCorrector<'a> {
    source: &'a ManifestSource,
    mode: PlainScalars,
    warnings: Vec<ScalarWarning>,
}

impl ScalarCorrector<'_> {
    fn visit(&mut self, value: &mut Value, path: &LazyFieldPath<'_>, path_bytes: usize) {
        if path_bytes > PATH_BYTES_MAX {
            return;
        }
        match value {
            Value::Object(fields) => {
                for (key, field) in fields {
                    let path = LazyFieldPath::Field(path, key);
                    if let Some(reason) = hint::suspicious_text_warning(key) {
                        self.warn(&path, &format!("the key {reason}"));
                    }
                    self.visit(field, &path, path_bytes + STEP_BYTES + key.len());
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter_mut().enumerate() {
                    let path = LazyFieldPath::Element(path, index);
                    self.visit(item, &path, path_bytes + STEP_BYTES);
                }
            }
            Value::Bool(_) | Value::Number(_) if self.mode == PlainScalars::Verbatim => {
                let typed = self.source.text_at(&path_key(path));
                if let Some(typed) = typed.filter(|typed| !matches!(*typed, "true" | "false")) {
                    *value = typed.into();
                }
            }
            Value::Number(number) if self.mode == PlainScalars::Resolved && number.is_f64() => {
                // As for kubectl, `1e3` and `2.0` fit an integer field.
                let text = number.as_f64().unwrap_or(f64::NAN).to_string();
                if let Ok(whole) = text.parse::<i64>() {
                    *number = whole.into();
                }
            }
            Value::String(text) if self.mode == PlainScalars::Resolved => {
                if let Some(meant) = self.resolve(text, path) {
                    *value = meant;
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }

    /// Returns the value of a string that is no string to kubectl.
    fn resolve(&mut self, text: &str, path: &LazyFieldPath<'_>) -> Option<Value> {
        let source = self.source;
        let is_unquoted = || source.text_at(&path_key(path)) == Some(text);
        if let Some(boolean) = booleans::resolve(text, path) {
            return is_unquoted().then_some(Value::Bool(boolean));
        }
        if is_false_octal(text) && is_unquoted() {
            let decimal: i64 = text.parse().ok()?;
            self.warn(
                path,
                "starts with 0 but is not octal, so it is read as decimal",
            );
            return Some(decimal.into());
        }
        if let Some(reason) = hint::suspicious_text_warning(text)
            && is_unquoted()
        {
            self.warn(path, reason);
        }
        None
    }

    fn warn(&mut self, path: &LazyFieldPath<'_>, message: &str) {
        if self.warnings.len() <= PROBLEMS_MAX {
            self.warnings.push(ScalarWarning {
                line: self.source.line_at(&path_key(path)),
                path: path.to_string(),
                message: message.to_owned(),
            });
        }
    }
}

fn path_key(path: &LazyFieldPath<'_>) -> PathKey {
    match *path {
        LazyFieldPath::Root(_) => PathKey::new(),
        LazyFieldPath::Field(parent, name) => path_key(parent).join_key(name),
        LazyFieldPath::Element(parent, index) => path_key(parent).join_index(index),
    }
}

/// Whether a number looks octal, but has the digit 8 or 9.
fn is_false_octal(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    digits.starts_with('0')
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && digits.contains(['8', '9'])
}
