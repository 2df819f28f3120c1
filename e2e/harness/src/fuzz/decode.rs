//! Fuzzes the decoding of JSON, YAML and protobuf request bodies, and of CLI manifests.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::body::{self, BodyMediaType, ParsedBody, RawBody};
use stoa_objects::object::{self, DEPTH_MAX, depth};
use stoa_objects::params::FieldValidation;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::served;
use stoa_registry::verbs::validation;

/// Returns the resource registry of a new server.
pub(super) fn registry() -> &'static ResourceRegistry {
    static ONE: OnceLock<ResourceRegistry> = OnceLock::new();
    ONE.get_or_init(served::initial)
}

/// Selects a resource from an input's first byte.
pub(super) fn resource(choice: u8) -> &'static Arc<ResourceDescriptor> {
    let all = registry();
    let count = all.iter().count();
    let nth = all.iter().nth(usize::from(choice) % count);
    nth.expect("a server serves at least one kind")
}

/// Parses a JSON or YAML body and decodes it as an object of the selected kind.
pub(super) fn body(data: &[u8]) {
    let [choice, media, text @ ..] = data else {
        return;
    };
    let media = [
        BodyMediaType::Json,
        BodyMediaType::Yaml,
        BodyMediaType::Apply,
    ][usize::from(*media) % 3];
    let body = RawBody {
        bytes: Bytes::copy_from_slice(text),
        media,
    };
    let Ok(input) = body::parse(&body) else {
        return;
    };
    assert!(
        depth(&input.value) <= DEPTH_MAX,
        "nested too deeply to be read back"
    );
    check_decode(resource(*choice), input);
}

/// Checks that decoding is idempotent: its result decodes again unchanged.
fn check_decode(resource: &ResourceDescriptor, input: ParsedBody) {
    let Ok((object, _warnings)) = validation::decode(resource, input, FieldValidation::Warn) else {
        return;
    };
    // Validation may reject the object, but must not panic.
    let _result = validation::check(resource, &object.clone().into(), None);
    let mut again = object.clone();
    again["apiVersion"] = resource.api_version().into();
    let again = validation::decode(
        resource,
        ParsedBody::from_value(again),
        FieldValidation::Strict,
    );
    let (again, _) = again.expect("a decoded object decodes again without unknown fields");
    assert_eq!(again, object, "defaulting and pruning are idempotent");
    check_storage_round_trip(&object);
}

/// Checks that the object survives a storage round trip.
fn check_storage_round_trip(object: &Value) {
    if object["metadata"]
        .as_object()
        .is_none_or(serde_json::Map::is_empty)
    {
        return;
    }
    let item = stoa_store::KvItem {
        key: Bytes::from_static(b"/k"),
        value: object::encode(object),
        create_revision: 1,
        mod_revision: 7,
        version: 1,
    };
    let mut expected = object.clone();
    expected["metadata"]["resourceVersion"] = "7".into();
    assert_eq!(object::decode(&item), expected);
    let mut shown = Vec::new();
    object::append_to(&mut shown, &item);
    let shown: Value = serde_json::from_slice(&shown).expect("the response is valid JSON");
    assert_eq!(shown, expected);
}

/// Decodes a manifest file as `stoa apply` does.
pub(super) fn manifest(data: &[u8]) {
    let _decoded = stoa_manifests::decode::decode(data);
}

/// Decodes a protobuf body as sent by Go's typed clients.
pub(super) fn protobuf(data: &[u8]) {
    if let Ok(value) = stoa_objects::protobuf::decode(data) {
        assert!(depth(&value) <= DEPTH_MAX);
        let (group_version, kind) = (value["apiVersion"].as_str(), value["kind"].as_str());
        let (group, version) = match group_version.unwrap_or_default().split_once('/') {
            Some((group, version)) => (group, version),
            None => ("", group_version.unwrap_or_default()),
        };
        let found = registry().by_kind(group, Some(version), kind.unwrap_or_default());
        if let Some(resource) = found {
            check_decode(&resource, ParsedBody::from_value(value));
        }
    }
}
