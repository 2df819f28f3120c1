//! Reads the input as leniently as people write it: `null` for an absent field, `"2"` for a number.
//!
//! A wrong value is recorded and reads as absent, so that one pass finds every problem. A field that
//! the conversion never reads is reported as unknown.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use stoa_manifests::decode::closest_name;

/// An error or warning about one field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConversionProblem {
    /// The path of the field, e.g. `healthChecks[0].path`.
    pub path: String,
    /// What is wrong and what to do.
    pub message: String,
    /// True if the field was converted, but behaves differently.
    pub warning: bool,
    /// True for a field that the converter does not know.
    pub is_unknown_field: bool,
}

/// The problems of one document, and the fields that were read.
#[derive(Debug, Default)]
pub(crate) struct ProblemLog {
    problems: RefCell<BTreeSet<ConversionProblem>>,
    objects: RefCell<BTreeMap<String, ObjectKeys>>,
}

#[derive(Debug, Default)]
struct ObjectKeys {
    set: Vec<String>,
    read: BTreeSet<&'static str>,
}

impl ProblemLog {
    /// Returns all problems, including the unknown fields.
    pub(crate) fn finish(&self) -> Vec<ConversionProblem> {
        let mut problems = self.problems.take();
        for (path, keys) in self.objects.take() {
            for key in keys
                .set
                .iter()
                .filter(|key| !keys.read.contains(key.as_str()))
            {
                let advice = match closest_name(keys.read.iter().copied(), key) {
                    Some(meant) => format!("did you mean {meant:?}?"),
                    None => "remove it, or pass --validate=warn".to_owned(),
                };
                problems.insert(ConversionProblem {
                    path: join(&path, key),
                    message: format!("unknown field {key:?}; {advice}"),
                    warning: false,
                    is_unknown_field: true,
                });
            }
        }
        problems.into_iter().collect()
    }
}

fn join(path: &str, key: &str) -> String {
    match path {
        "" => key.to_owned(),
        path => format!("{path}.{key}"),
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::Bool(true) | Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// A value of the input, with its path.
#[derive(Clone, Debug)]
pub(crate) struct SourceField<'a> {
    value: &'a Value,
    path: String,
    log: &'a ProblemLog,
}

impl<'a> SourceField<'a> {
    pub(crate) const fn root(value: &'a Value, log: &'a ProblemLog) -> Self {
        let path = String::new();
        Self { value, path, log }
    }

    fn child(&self, value: &'a Value, path: String) -> Self {
        let log = self.log;
        Self { value, path, log }
    }

    /// Returns a field of an object, and records that it is known.
    pub(crate) fn get(&self, key: &'static str) -> Self {
        if let Value::Object(fields) = self.value {
            let mut objects = self.log.objects.borrow_mut();
            let keys = objects.entry(self.path.clone()).or_insert_with(|| {
                let set = fields.iter().filter(|(_, value)| is_set(value));
                let set = set.map(|(key, _)| key.clone()).collect();
                ObjectKeys {
                    set,
                    ..ObjectKeys::default()
                }
            });
            keys.read.insert(key);
        } else if self.is_set() {
            self.error("must be an object");
        }
        self.child(&self.value[key], join(&self.path, key))
    }

    /// Accepts fields that say nothing about how the workload runs.
    pub(crate) fn skip(&self, keys: &[&'static str]) {
        keys.iter().for_each(|key| drop(self.get(key)));
    }

    /// Returns true if an object has this field, without recording it as known.
    pub(crate) fn has(&self, key: &str) -> bool {
        !self.value[key].is_null()
    }

    /// Returns true unless the value is absent, `false` or empty.
    pub(crate) fn is_set(&self) -> bool {
        is_set(self.value)
    }

    /// Returns true if the field exists, even if it is empty.
    pub(crate) fn is_present(&self) -> bool {
        !self.value.is_null()
    }

    pub(crate) fn is_object(&self) -> bool {
        self.value.is_object()
    }

    pub(crate) fn is_list(&self) -> bool {
        self.value.is_array()
    }

    pub(crate) fn items(&self) -> Vec<Self> {
        if !self.value.is_array() && self.is_set() {
            self.error("must be a list");
        }
        let items = self.value.as_array().into_iter().flatten().enumerate();
        let items = items.map(|(index, item)| self.child(item, format!("{}[{index}]", self.path)));
        items.collect()
    }

    /// Returns the entries of a map whose keys the user chooses.
    pub(crate) fn entries(&self) -> Vec<(&'a str, Self)> {
        if !self.is_object() && self.is_set() {
            self.error("must be an object");
        }
        let entries = self.value.as_object().into_iter().flatten();
        let entry =
            |(key, value): (&'a String, _)| (&**key, self.child(value, join(&self.path, key)));
        entries.map(entry).collect()
    }

    /// Returns a string, or the text of a number or boolean. An empty string is absent.
    pub(crate) fn text(&self) -> Option<String> {
        match self.value {
            Value::Null => None,
            Value::String(text) => Some(text.clone()).filter(|text| !text.is_empty()),
            Value::Bool(_) | Value::Number(_) => Some(self.value.to_string()),
            Value::Array(_) | Value::Object(_) => self.invalid("must be a string"),
        }
    }

    pub(crate) fn required_text(&self) -> Option<String> {
        if !self.is_set() {
            return self.invalid("is required");
        }
        self.text()
    }

    /// Returns a list of strings.
    pub(crate) fn texts(&self) -> Vec<String> {
        let items = self.items().into_iter();
        items.map(|item| item.text().unwrap_or_default()).collect()
    }

    /// Returns the one of `choices` that the value is, in any case.
    pub(crate) fn choice(&self, choices: &[&'static str]) -> Option<&'static str> {
        let text = self.text()?;
        let found = choices
            .iter()
            .find(|one| one.eq_ignore_ascii_case(text.trim()));
        let wrong = || self.invalid(format!("{text:?} is not one of {}", choices.join(", ")));
        found.copied().or_else(wrong)
    }

    pub(crate) fn flag(&self) -> Option<bool> {
        self.choice(&["true", "false"]).map(|text| text == "true")
    }

    /// Returns a number from 0 to `max`.
    pub(crate) fn number(&self, max: i32) -> Option<f64> {
        let text = self.text()?;
        let number = text.trim().parse().ok();
        let number = number.filter(|number| (0.0..=f64::from(max)).contains(number));
        number.or_else(|| self.invalid(format!("{text:?} is not a number from 0 to {max}")))
    }

    /// Returns a whole number from 0 to `max`.
    pub(crate) fn whole(&self, max: i32) -> Option<i32> {
        let number = self.number(max)?;
        if number.fract() != 0.0 {
            return self.invalid(format!("{number} is not a whole number"));
        }
        Some(number as i32)
    }

    /// Returns a count or a number of seconds.
    pub(crate) fn count(&self) -> Option<i32> {
        self.whole(i32::MAX)
    }

    pub(crate) fn port(&self) -> Option<i32> {
        self.whole(u16::MAX.into())
    }

    /// Rejects the field if it is set.
    pub(crate) fn unsupported(&self, advice: &str) {
        if self.is_set() {
            self.error(format!("has no counterpart in Stoa; {advice}"));
        }
    }

    /// Records an error, and returns no value.
    pub(crate) fn invalid<T>(&self, message: impl Into<String>) -> Option<T> {
        self.error(message);
        None
    }

    pub(crate) fn error(&self, message: impl Into<String>) {
        self.report(message.into(), false);
    }

    pub(crate) fn warn(&self, message: impl Into<String>) {
        self.report(message.into(), true);
    }

    fn report(&self, message: String, warning: bool) {
        let path = self.path.clone();
        let problem = ConversionProblem {
            path,
            message,
            warning,
            is_unknown_field: false,
        };
        self.log.problems.borrow_mut().insert(problem);
    }
}
