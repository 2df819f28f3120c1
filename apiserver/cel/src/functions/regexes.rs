//! Regular expression methods: `matches`, `find` and `findAll`.

use std::cell::RefCell;
use std::collections::BTreeMap;

use regex::Regex;
use stoa_manifests::pattern;

use super::{FunctionResult, string_value};
use crate::cost::CostMeter;
use crate::error::Error;
use crate::value::Value;

/// Size of the per-thread cache of compiled patterns. Compiling costs about a hundred times as much
/// as matching.
const PATTERNS_MAX: usize = 64;

/// Maximum compiled size of a rule's pattern, in bytes. A short pattern with repetitions can
/// compile to a huge program, and rules can build patterns at run time.
const COMPILED_BYTES_MAX: usize = 1 << 20;

thread_local! {
    static PATTERNS: RefCell<BTreeMap<String, Regex>> = const { RefCell::new(BTreeMap::new()) };
}

/// Dispatches the regular expression methods.
pub(super) fn call<'a>(
    name: &str,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> Option<FunctionResult<'a>> {
    let [Value::String(text), Value::String(pattern), rest @ ..] = args else {
        return None;
    };
    let text: &str = text;
    Some(match (name, rest) {
        ("matches", []) => with_compiled(pattern, meter, |regex| Value::Bool(regex.is_match(text))),
        ("find", []) => with_compiled(pattern, meter, |regex| {
            string_value(regex.find(text).map_or("", |found| found.as_str()))
        }),
        ("findAll", []) => with_compiled(pattern, meter, |regex| find_all(regex, text, -1)),
        ("findAll", [Value::Int(limit)]) => {
            with_compiled(pattern, meter, |regex| find_all(regex, text, *limit))
        }
        _ => return None,
    })
}

fn find_all<'a>(regex: &Regex, text: &str, limit: i64) -> Value<'a> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let found = regex.find_iter(text).take(limit);
    found
        .map(|one| string_value(one.as_str()))
        .collect::<Vec<_>>()
        .into()
}

/// Validates a schema's `pattern`.
///
/// # Errors
/// The pattern is invalid. The message uses Go's wording.
pub fn validate_schema_pattern(pattern: &str) -> Result<(), String> {
    // Schemas repeat a pattern, such as that of a duration, many times.
    thread_local!(static LAST_VALID: RefCell<String> = const { RefCell::new(String::new()) });
    if LAST_VALID.with_borrow(|last| last != pattern) {
        pattern::compile(pattern, pattern::BYTES_MAX).map_err(|error| error.to_string())?;
        LAST_VALID.set(pattern.to_owned());
    }
    Ok(())
}

/// Validates a literal pattern in a rule.
pub(crate) fn validate_rule_pattern(pattern: &str) -> Result<(), String> {
    let compiled = pattern::compile(pattern, COMPILED_BYTES_MAX);
    compiled.map(|_| ()).map_err(|error| error.to_string())
}

fn with_compiled<'a>(
    pattern: &str,
    meter: &CostMeter,
    run: impl FnOnce(&Regex) -> Value<'a>,
) -> FunctionResult<'a> {
    PATTERNS.with_borrow_mut(|patterns| {
        if let Some(regex) = patterns.get(pattern) {
            return Ok(run(regex));
        }
        // An expression can build patterns dynamically. Charging for each one bounds the compile
        // time.
        meter.charge(1_000 + 100 * pattern.len())?;
        let compiled = pattern::compile_stored(pattern, COMPILED_BYTES_MAX);
        let regex = compiled.map_err(|error| Error::other(error.to_string()))?;
        if patterns.len() >= PATTERNS_MAX {
            patterns.clear();
        }
        let regex = patterns.entry(pattern.to_owned()).or_insert(regex);
        Ok(run(regex))
    })
}
