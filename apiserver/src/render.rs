//! Encodes responses as JSON. Stored text is copied, never parsed. Also formats durations for tables.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use objects::object::{self, ResponseObject};
use objects::order;
use objects::registry::ResourceDescriptor;
use registry::read::ListPage;
use serde_json::{Map, Value, json};
use store::KvItem;

/// Encodes one object as JSON, with a trailing newline like Go's encoder.
#[must_use]
pub(crate) fn object(resource: &ResourceDescriptor, response_object: &ResponseObject) -> Bytes {
    let mut out = Vec::new();
    append(&mut out, resource, response_object);
    out.push(b'\n');
    out.into()
}

/// Appends one object as JSON, in the requested version.
pub(crate) fn append(
    out: &mut Vec<u8>,
    resource: &ResourceDescriptor,
    response_object: &ResponseObject,
) {
    match response_object {
        ResponseObject::Stored(item) if is_plain(resource, item) => object::append_to(out, item),
        ResponseObject::Stored(item) if resource.view.is_some() => {
            let mut value = object::decode(item);
            resource.to_view(&mut value);
            object::append_value(out, &value);
        }
        ResponseObject::Stored(item) => {
            object::append_as(out, item, &resource.kind, &resource.api_version());
        }
        ResponseObject::Value(value) if resource.view.is_some() => {
            let mut value = value.clone();
            resource.to_view(&mut value);
            object::append_value(out, &value);
        }
        ResponseObject::Value(value) => object::append_value(out, value),
    }
}

/// True if the stored text can be sent unchanged. `ResourceDescriptor::can_serve_unchanged` was
/// checked before.
fn is_plain(resource: &ResourceDescriptor, item: &KvItem) -> bool {
    match &resource.crd_versions {
        None => resource.is_as_stored(),
        Some(_) => object::has_type(item, &resource.kind, &resource.group, &resource.version),
    }
}

/// Bytes per chunk of a list.
const CHUNK_BYTES: usize = 64 << 10;

/// A list encoded as JSON chunk by chunk while it is sent, so that a large one is never in memory
/// as a whole.
#[derive(Debug)]
pub(crate) struct ListChunks {
    resource: Arc<ResourceDescriptor>,
    items: std::vec::IntoIter<KvItem>,
    /// The start of the next chunk.
    chunk: Vec<u8>,
    is_finished: bool,
}

impl ListChunks {
    /// Starts encoding a list.
    #[must_use]
    pub(crate) fn new(resource: &Arc<ResourceDescriptor>, list: ListPage) -> Self {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES.min(256 + 2 * size(&list)));
        open_list(
            &mut chunk,
            &resource.list_kind,
            &resource.api_version(),
            &list,
        );
        Self {
            resource: Arc::clone(resource),
            items: list.items.into_iter(),
            chunk,
            is_finished: false,
        }
    }
}

impl Iterator for ListChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.is_finished {
            return None;
        }
        let mut chunk = mem::take(&mut self.chunk);
        while chunk.len() < CHUNK_BYTES {
            let Some(item) = self.items.next() else {
                chunk.extend_from_slice(b"]}\n");
                self.is_finished = true;
                return Some(chunk.into());
            };
            append(&mut chunk, &self.resource, &ResponseObject::Stored(item));
            if self.items.len() > 0 {
                chunk.push(b',');
            }
        }
        self.chunk.reserve(CHUNK_BYTES + CHUNK_BYTES / 8);
        Some(chunk.into())
    }
}

/// The approximate size of a list's objects in bytes.
#[must_use]
pub(crate) fn size(list: &ListPage) -> usize {
    list.items.iter().map(|item| item.value.len() + 48).sum()
}

/// Encodes a list as JSON in one buffer.
#[must_use]
pub(crate) fn list(resource: &ResourceDescriptor, list: &ListPage) -> Bytes {
    let mut out = Vec::with_capacity(size(list) + 256);
    open_list(&mut out, &resource.list_kind, &resource.api_version(), list);
    for (n, item) in list.items.iter().enumerate() {
        if n > 0 {
            out.push(b',');
        }
        append(&mut out, resource, &ResponseObject::Stored(item.clone()));
    }
    out.extend_from_slice(b"]}\n");
    out.into()
}

/// A list as a PartialObjectMetadataList.
#[must_use]
pub(crate) fn partial_list(list: &ListPage) -> Bytes {
    let mut out = Vec::new();
    open_list(
        &mut out,
        "PartialObjectMetadataList",
        "meta.k8s.io/v1",
        list,
    );
    for (n, item) in list.items.iter().enumerate() {
        if n > 0 {
            out.push(b',');
        }
        object::append_partial(&mut out, item);
    }
    out.extend_from_slice(b"]}\n");
    out.into()
}

/// One object as PartialObjectMetadata.
#[must_use]
pub(crate) fn partial(response_object: &ResponseObject) -> Bytes {
    match response_object {
        ResponseObject::Stored(item) => {
            let mut out = Vec::new();
            object::append_partial(&mut out, item);
            out.push(b'\n');
            out.into()
        }
        ResponseObject::Value(value) => order::to_json_line(&partial_value(value)),
    }
}

pub(crate) fn partial_value(object: &Value) -> Value {
    json!({
        "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1",
        "metadata": object.get("metadata"),
    })
}

fn open_list(out: &mut Vec<u8>, kind: &str, api_version: &str, list: &ListPage) {
    let metadata = list_metadata(list);
    let head = format!(
        "{{\"kind\":{},\"apiVersion\":{},\"metadata\":{},\"items\":[",
        Value::from(kind),
        Value::from(api_version),
        Value::from(metadata)
    );
    out.extend_from_slice(head.as_bytes());
}

pub(crate) fn list_metadata(list: &ListPage) -> Map<String, Value> {
    let mut metadata = Map::new();
    metadata.insert("resourceVersion".into(), list.revision.to_string().into());
    if let Some(token) = &list.continue_ {
        metadata.insert("continue".into(), token.as_str().into());
    }
    if let Some(remaining) = list.remaining {
        metadata.insert("remainingItemCount".into(), remaining.into());
    }
    metadata
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_concatenate_to_the_whole_list() {
        let resource = Arc::new(ResourceDescriptor::default());
        for count in [0, 1, 63, 64, 65, 500] {
            let item = |n: usize| {
                let object =
                    json!({"metadata": {"name": format!("x{n}")}, "data": "d".repeat(1_000)});
                KvItem {
                    key: Bytes::from(n.to_string()),
                    value: object::encode(&object),
                    create_revision: 1,
                    mod_revision: 1 + n as u64,
                    version: 1,
                }
            };
            let found = ListPage {
                items: (0..count).map(item).collect(),
                revision: 9,
                ..ListPage::default()
            };
            let whole = list(&resource, &found);
            let chunks: Vec<Bytes> = ListChunks::new(&resource, found).collect();
            assert!(chunks.concat() == whole, "{count}");
            assert!(chunks.iter().all(|chunk| chunk.len() < 2 * CHUNK_BYTES));
            assert!(serde_json::from_slice::<Value>(&whole).is_ok());
        }
    }
}
