//! `ObjectText`: a stored object that is split into fields, but not parsed. A write that changes a
//! few fields parses and encodes only those, and copies the text of the others.

use bytes::Bytes;
use k8s_openapi::api::core::v1::PodStatus;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use stoa_manifests::codec::{self, JsonFields};
use stoa_store::KvItem;

use super::sorted::write_sorted;
use super::{HEADER_BYTES, LAYOUT_VERSION, finish, parts, write_json};

/// The name and the text of each field of a JSON object, in sorted order.
type FieldTexts<'a> = Vec<(&'a str, &'a str)>;

/// A stored object with a spec and a status.
#[derive(Debug)]
pub struct ObjectText<'a> {
    /// The text before the fields of the metadata.
    prefix: &'a str,
    metadata: FieldTexts<'a>,
    spec: FieldTexts<'a>,
    status: Option<&'a str>,
    stored_bytes: usize,
}

/// Some fields of the metadata and the spec.
#[derive(Clone, Copy, Debug, Default)]
pub struct FieldNames<'a> {
    /// Fields of the metadata, in sorted order.
    pub metadata: &'a [&'a str],
    /// Fields of the spec, in sorted order.
    pub spec: &'a [&'a str],
}

impl<'a> ObjectText<'a> {
    /// Splits a stored object. Returns `None` if it has no spec, or other top-level fields than
    /// type, metadata, spec and status.
    #[must_use]
    pub fn split(item: &'a KvItem) -> Option<Self> {
        let (json, start, end) = parts(&item.value)?;
        let json = str::from_utf8(json).ok()?;
        let metadata = JsonFields::of(json.get(start.checked_sub(1)?..=end)?).into_vec()?;
        let rest = json.get(end..)?.strip_prefix("},\"spec\":")?;
        let (spec, rest) = JsonFields::of(rest).split_off()?;
        let status = match rest.strip_suffix('}')? {
            "" => None,
            rest => Some(
                rest.strip_prefix(",\"status\":")
                    .filter(|it| codec::is_one_value(it))?,
            ),
        };
        Some(Self {
            prefix: json.get(..start)?,
            metadata,
            spec,
            status,
            stored_bytes: item.value.len(),
        })
    }

    /// Returns the text of a field of the metadata, which is empty if the field is absent.
    #[must_use]
    pub fn metadata_text(&self, field: &str) -> &'a str {
        text_of(&self.metadata, field).unwrap_or_default()
    }

    /// Like [`Self::metadata_text`], for a field of the spec.
    #[must_use]
    pub fn spec_text(&self, field: &str) -> &'a str {
        text_of(&self.spec, field).unwrap_or_default()
    }

    /// Returns the text of the status, which is empty if there is none.
    #[must_use]
    pub fn status_text(&self) -> &'a str {
        self.status.unwrap_or_default()
    }

    /// Deserialises the metadata without `managedFields`. It has no resourceVersion.
    ///
    /// # Errors
    /// The metadata does not match `T`.
    pub fn metadata<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        codec::from_str(&join_fields(&self.metadata, &["managedFields"]))
    }

    /// Deserialises the spec without these fields.
    ///
    /// # Errors
    /// The spec does not match `T`.
    pub fn spec<T: DeserializeOwned>(&self, omitted: &[&str]) -> serde_json::Result<T> {
        codec::from_str(&join_fields(&self.spec, omitted))
    }

    /// Returns true if the spec has this field.
    #[must_use]
    pub fn has_spec_field(&self, field: &str) -> bool {
        text_of(&self.spec, field).is_some()
    }

    /// Deserialises the status, if there is one.
    ///
    /// # Errors
    /// The status does not match `T`.
    pub fn status<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.status.map(codec::from_str).transpose()
    }

    /// Returns an object that has only these fields, the resourceVersion and the status.
    #[must_use]
    pub fn parse(&self, fields: FieldNames<'_>, revision: u64) -> Value {
        let mut metadata = parse_fields(&self.metadata, fields.metadata);
        metadata.insert("resourceVersion".to_owned(), revision.to_string().into());
        let mut object = Map::new();
        object.insert("metadata".to_owned(), metadata.into());
        if !fields.spec.is_empty() {
            object.insert(
                "spec".to_owned(),
                parse_fields(&self.spec, fields.spec).into(),
            );
        }
        let status = self.status().ok().flatten();
        object.extend(status.map(|it| ("status".to_owned(), it)));
        object.into()
    }

    /// Encodes the object for the store, with the status and these fields as `changed` has them. A
    /// field that it lacks is removed.
    #[must_use]
    pub fn encode(&self, changed: &Value, fields: FieldNames<'_>) -> Bytes {
        let status = changed.get("status");
        let status = status.map(|status| |out: &mut _| write_json(out, status));
        self.encode_with(changed, fields, status)
    }

    /// Like [`Self::encode`], but keeps the status.
    #[must_use]
    pub fn encode_fields(&self, changed: &Value, fields: FieldNames<'_>) -> Bytes {
        let status = self
            .status
            .map(|text| |out: &mut Vec<u8>| out.extend_from_slice(text.as_bytes()));
        self.encode_with(changed, fields, status)
    }

    /// Like [`Self::encode`], with the status of a Pod. Its type writes the fields in sorted order itself.
    #[must_use]
    pub fn encode_with_pod_status(
        &self,
        changed: &Value,
        fields: FieldNames<'_>,
        status: Option<&PodStatus>,
    ) -> Bytes {
        let status = status.map(|status| |out: &mut _| write_json(out, status));
        self.encode_with(changed, fields, status)
    }

    /// Like [`Self::encode`], with a typed status.
    #[must_use]
    pub fn encode_with_status(
        &self,
        changed: &Value,
        fields: FieldNames<'_>,
        status: Option<&impl Serialize>,
    ) -> Bytes {
        let status = status.map(|status| |out: &mut _| write_sorted(out, status));
        self.encode_with(changed, fields, status)
    }

    fn encode_with(
        &self,
        changed: &Value,
        fields: FieldNames<'_>,
        write_status: Option<impl FnOnce(&mut Vec<u8>)>,
    ) -> Bytes {
        // A binding or a status report adds a few hundred bytes.
        let mut out = Vec::with_capacity(self.stored_bytes + 512);
        out.resize(HEADER_BYTES, LAYOUT_VERSION);
        out.extend_from_slice(self.prefix.as_bytes());
        let start = out.len();
        write_fields(
            &mut out,
            &self.metadata,
            &changed["metadata"],
            fields.metadata,
        );
        let end = out.len();
        out.extend_from_slice(b"},\"spec\":{");
        write_fields(&mut out, &self.spec, &changed["spec"], fields.spec);
        out.push(b'}');
        if let Some(write_status) = write_status {
            out.extend_from_slice(b",\"status\":");
            write_status(&mut out);
        }
        finish(out, start, end)
    }
}

fn text_of<'a>(texts: &FieldTexts<'a>, name: &str) -> Option<&'a str> {
    let found = texts.iter().find(|(own, _)| *own == name);
    found.map(|(_, text)| *text)
}

/// Returns the JSON of an object that has the fields that are not omitted.
fn join_fields(texts: &FieldTexts<'_>, omitted: &[&str]) -> String {
    let kept = texts.iter().filter(|(name, _)| !omitted.contains(name));
    codec::join_fields(kept.copied())
}

fn parse_fields(texts: &FieldTexts<'_>, names: &[&str]) -> Map<String, Value> {
    let parse = |name: &&str| {
        let value = codec::from_str(text_of(texts, name)?).ok()?;
        Some(((*name).to_owned(), value))
    };
    names.iter().filter_map(parse).collect()
}

/// Writes the fields of an object in sorted order: `names` from `changed`, the others from `texts`.
fn write_fields(out: &mut Vec<u8>, texts: &FieldTexts<'_>, changed: &Value, names: &[&str]) {
    debug_assert!(names.is_sorted());
    let start = out.len();
    let write_name = |out: &mut Vec<u8>, name: &str| {
        if out.len() > start {
            out.push(b',');
        }
        out.push(b'"');
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(b"\":");
    };
    let kept = texts.iter().filter(|(name, _)| !names.contains(name));
    let mut kept = kept.peekable();
    for next in names.iter().map(Some).chain([None]) {
        while let Some((name, text)) = kept.next_if(|(it, _)| next.is_none_or(|next| it < next)) {
            write_name(out, name);
            out.extend_from_slice(text.as_bytes());
        }
        if let Some((name, value)) = next.and_then(|name| Some((name, changed.get(name)?))) {
            write_name(out, name);
            write_json(out, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::object::encode;

    const CHANGED: FieldNames<'_> = FieldNames {
        metadata: &["b", "d"],
        spec: &["a", "c", "e"],
    };

    fn fields() -> impl Strategy<Value = Map<String, Value>> {
        let value = prop_oneof![
            any::<String>().prop_map(Value::from),
            any::<f64>().prop_map(|number| json!([number, null])),
            any::<(String, i64)>().prop_map(|(name, number)| json!({name: number})),
        ];
        prop::collection::btree_map("[a-f]", value, 0..6).prop_map(Map::from_iter)
    }

    proptest! {
        #[test]
        fn replacing_fields_gives_the_bytes_of_the_whole_object(
            stored in [fields(), fields(), fields()],
            given in [fields(), fields(), fields()],
        ) {
            let object = |[metadata, spec, status]: [Map<String, Value>; 3]| {
                json!({"kind": "K", "apiVersion": "g/v", "metadata": metadata, "spec": spec, "status": status})
            };
            let (mut whole, given) = (object(stored), object(given));
            let item = KvItem {
                key: Bytes::new(),
                value: encode(&whole),
                create_revision: 1,
                mod_revision: 1,
                version: 1,
            };
            let text = ObjectText::split(&item).unwrap();
            prop_assert_eq!(&text.spec::<Value>(&[]).unwrap(), &whole["spec"]);
            let taken = text.parse(CHANGED, 1);
            prop_assert_eq!(&text.encode(&taken, CHANGED), &item.value);

            for (part, names) in [("metadata", CHANGED.metadata), ("spec", CHANGED.spec)] {
                let fields = whole[part].as_object_mut().unwrap();
                fields.retain(|name, _| !names.contains(&name.as_str()));
                fields.extend(names.iter().filter_map(|name| Some(((*name).to_owned(), given[part].get(name)?.clone()))));
            }
            whole["status"] = given["status"].clone();
            prop_assert_eq!(text.encode(&given, CHANGED), encode(&whole));
        }
    }
}
