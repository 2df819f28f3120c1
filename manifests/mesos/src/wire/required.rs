//! Reports the required fields that are missing from a message.

use serde_json::{Map, Value};
use stoa_proto_codec::table::{ProtoCardinality, ProtoField, ProtoFieldType, ProtoMessageLayout};

use super::{MalformedMesosMessage, table};

/// Maximum number of fields named in an error.
const NAMED_MAX: usize = 8;

/// Checks a message recursively.
///
/// # Errors
/// Required fields are missing.
pub(super) fn check(
    layout: &ProtoMessageLayout,
    object: &Map<String, Value>,
) -> Result<(), MalformedMesosMessage> {
    let mut search = MissingFieldSearch::default();
    search.message(layout, object);
    if search.missing.is_empty() {
        return Ok(());
    }
    let missing = search.missing.join(", ");
    Err(MalformedMesosMessage(format!(
        "{missing}: required, but missing"
    )))
}

#[derive(Default)]
struct MissingFieldSearch {
    /// The current path, such as `.accept.operations[0]`.
    path: String,
    missing: Vec<String>,
}

impl MissingFieldSearch {
    fn message(&mut self, layout: &ProtoMessageLayout, object: &Map<String, Value>) {
        for field in &layout.fields {
            match object.get(field.name) {
                Some(value) => self.within(&format!(".{}", field.name), |search| {
                    search.value(field, value);
                }),
                None if field.required && self.missing.len() < NAMED_MAX => {
                    let path = format!("{}.{}", self.path, field.name);
                    self.missing.push(path.trim_start_matches('.').to_owned());
                }
                None => {}
            }
        }
    }

    fn value(&mut self, field: &ProtoField, value: &Value) {
        let ProtoFieldType::Message(at) = field.type_ else {
            return;
        };
        let layout = table().layout(at);
        match (field.cardinality, value) {
            (ProtoCardinality::Repeated, Value::Array(list)) => {
                let entries = list.iter().enumerate();
                entries.for_each(|(index, entry)| self.entry(&format!("[{index}]"), layout, entry));
            }
            (ProtoCardinality::Map, Value::Object(map)) => {
                let entries = map.iter();
                entries.for_each(|(key, entry)| self.entry(&format!(".{key}"), layout, entry));
            }
            _one => self.entry("", layout, value),
        }
    }

    fn entry(&mut self, step: &str, layout: &ProtoMessageLayout, value: &Value) {
        if let Value::Object(object) = value {
            self.within(step, |search| search.message(layout, object));
        }
    }

    fn within(&mut self, step: &str, visit: impl FnOnce(&mut Self)) {
        let end = self.path.len();
        self.path.push_str(step);
        visit(self);
        self.path.truncate(end);
    }
}
