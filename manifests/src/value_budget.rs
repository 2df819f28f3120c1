//! The budget of values that a server decodes from one input (decision 074). Seven bytes of JSON can
//! decode to a map of 700 bytes, so a limit on bytes does not bound memory.

use serde_json::Value;

/// Maximum values in a body or an object: up to 40 MB when decoded. KServe's largest CRD, 2.7 MB of
/// YAML, has about half as many.
pub const VALUES_MAX: usize = 300_000;

/// Maximum values in most Mesos calls: enough for 10,000 small tasks.
pub const BATCH_VALUES_MAX: usize = 2 * VALUES_MAX;

/// Maximum values in a transaction: 100 for each of its 10,000 operations. One that creates a Task
/// with a few labels, arguments and variables has about 60.
pub const TRANSACTION_VALUES_MAX: usize = 1_000_000;

/// Maximum values in a call of a Mesos scheduler, which does not split its calls. It is
/// enough to reconcile 170,000 tasks, whose ids are two maps and a string each.
pub const SCHEDULER_CALL_VALUES_MAX: usize = 2_000_000;

/// What a map counts, without its entries. It allocates space for eleven of them.
pub const MAP_VALUES: usize = 5;

/// What a container, a volume or a task counts besides its content. Even an empty one decodes to a
/// struct of kilobytes.
const STRUCT_VALUES: usize = 25;

/// What aliases or copies may add to the smallest input.
pub const FREE_VALUES: usize = 20_000;

/// Maximum size of all data of a ConfigMap or a Secret, as in Kubernetes.
pub const DATA_BYTES_MAX: usize = 1 << 20;

/// Maximum problems that one response lists.
pub const PROBLEMS_MAX: usize = 100;

/// A string of this length takes about as much memory as a value.
pub(crate) const VALUE_BYTES: usize = 64;

/// An input has exceeded its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("has more than {0} values (a map counts as {MAP_VALUES}); split it into smaller ones")]
pub struct TooManyValues(pub usize);

/// Counts the values of one input. The default has no limit, for a user's own files.
#[derive(Clone, Copy, Debug)]
pub struct ValueBudget {
    max: usize,
    used: usize,
}

impl Default for ValueBudget {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl ValueBudget {
    /// Returns a budget of `max` values.
    #[must_use]
    pub const fn new(max: usize) -> Self {
        Self { max, used: 0 }
    }

    /// Returns the budget of YAML. A server queues requests by their length, so aliases must not
    /// make a short text expensive.
    #[must_use]
    pub fn for_yaml(text: &[u8], max: usize) -> Self {
        Self::new(max.min(FREE_VALUES + MAP_VALUES * text.len()))
    }

    /// Counts more values.
    ///
    /// # Errors
    /// The budget is exceeded, now or since an earlier call.
    pub const fn charge(&mut self, values: usize) -> Result<(), TooManyValues> {
        self.used = self.used.saturating_add(values);
        if self.is_exceeded() {
            Err(TooManyValues(self.max))
        } else {
            Ok(())
        }
    }

    /// Whether a charge has failed.
    #[must_use]
    pub const fn is_exceeded(&self) -> bool {
        self.used > self.max
    }

    pub(crate) const fn left(&self) -> usize {
        self.max.saturating_sub(self.used)
    }
}

/// Checks JSON text before it is decoded. Text that is too short to fail is not read.
///
/// # Errors
/// It has more than `max` values.
pub fn check_json(text: &[u8], max: usize) -> Result<(), TooManyValues> {
    if text.len() < max / MAP_VALUES {
        return Ok(());
    }
    ValueBudget::new(max).charge(count_json(text))
}

/// Counts the values of JSON text, without allocating or validating.
#[must_use]
pub fn count_json(text: &[u8]) -> usize {
    let mut values = 1;
    let mut previous = b' ';
    let mut bytes = text.iter();
    while let Some(&byte) = bytes.next() {
        match byte {
            b' ' | b'\n' | b'\r' | b'\t' => continue,
            b'"' => skip_string(&mut bytes),
            // The first entry has no comma, so it is counted with the bracket.
            b',' | b'[' => values += 1,
            b'{' => values += MAP_VALUES,
            b']' | b'}' if matches!(previous, b'[' | b'{') => values -= 1,
            _ => {}
        }
        previous = byte;
    }
    values
}

fn skip_string(bytes: &mut std::slice::Iter<'_, u8>) {
    while bytes.find(|byte| matches!(**byte, b'"' | b'\\')) == Some(&b'\\') {
        bytes.next();
    }
}

/// Counts the values of a tree. A long string counts as several, because it may be a copy that no
/// limit on bytes has seen.
#[must_use]
pub fn count(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 1,
        Value::String(text) => 1 + text.len() / VALUE_BYTES,
        Value::Array(items) => 1 + items.iter().map(count).sum::<usize>(),
        Value::Object(fields) => fields.iter().fold(MAP_VALUES, |sum, (key, value)| {
            sum + key.len() / VALUE_BYTES + count(value) + STRUCT_VALUES * large_structs(key, value)
        }),
    }
}

fn large_structs(key: &str, value: &Value) -> usize {
    const LISTS: [&str; 8] = [
        "containers",
        "initContainers",
        "ephemeralContainers",
        "volumes",
        "sources",
        "volumeClaimTemplates",
        "metrics",
        "tasks",
    ];
    if !LISTS.contains(&key) {
        return 0;
    }
    value.as_array().map_or(0, Vec::len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decode::{decode_within, parse_within};

    #[test]
    fn text_tree_and_yaml_count_alike() {
        for (text, values) in [
            ("1", 1),
            ("[ ]", 1),
            ("{}", 5),
            (r#"["{[,\"", "\\", []]"#, 4),
            (r#"{"a": {"b": [1, {}]}, "c": null}"#, 18),
        ] {
            assert_eq!(count_json(text.as_bytes()), values, "{text}");
            let parse = |max| parse_within(text.as_bytes(), &mut ValueBudget::new(max));
            assert_eq!(count(&parse(values).unwrap()), values, "{text}");
            assert!(parse(values - 1).is_err(), "{text}");
        }
    }

    #[test]
    fn aliases_anchors_and_documents_count() {
        let list = format!("[{}]", "1,".repeat(100));
        for text in [
            format!("a: &a {list}\nb: [{}]", "*a ,".repeat(10)),
            format!("{}{list}{}", "&a [".repeat(10), "]".repeat(10)),
            "1\n---\n".repeat(1_000),
            "{}".repeat(1_000),
        ] {
            let decode = |max| decode_within(text.as_bytes(), ValueBudget::new(max));
            assert_eq!(decode(1_000), Err(TooManyValues(1_000)), "{text}");
            assert!(decode(VALUES_MAX).unwrap().problems.len() <= PROBLEMS_MAX + 1);
        }
    }
}
