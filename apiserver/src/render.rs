//! Encodes responses as JSON. Stored text is copied, never parsed. Also formats durations for tables.

use bytes::Bytes;
use serde_json::{Map, Value, json};
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::order;
use stoa_objects::registry::ResourceDescriptor;
use stoa_registry::read::ListPage;
use stoa_store::KvItem;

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

/// Applies the current schema of a custom resource that needs no conversion webhook.
pub(crate) fn normalized(resource: &ResourceDescriptor, item: &KvItem) -> KvItem {
    resource.item_with_value(item, &resource.decode_normalized(item))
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
