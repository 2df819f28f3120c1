//! Fuzzes server-side apply with a live object, its field managers and an applied configuration.

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::body::{self, BodyMediaType, RawBody};
use stoa_objects::managed::apply::Applier;
use stoa_objects::managed::managers::{ManagedFields, ManagerWrite};
use stoa_objects::managed::{fields, validate};
use stoa_objects::object::{DEPTH_MAX, depth};

use super::decode::resource;
use super::split_input;

/// Input: a JSON object with managedFields, `\xff`, and a YAML configuration. The first two bytes
/// select the kind and whether to force.
pub(super) fn feed(data: &[u8]) {
    let [choice, force, rest @ ..] = data else {
        return;
    };
    let Some([live, config]) = split_input(rest) else {
        return;
    };
    let (Some(mut live), Some(config)) = (
        parse_body(live, BodyMediaType::Json),
        parse_body(config, BodyMediaType::Apply),
    ) else {
        return;
    };
    let resource = resource(*choice);
    let type_ = resource.merge_type();
    let own = live.get_mut("metadata").and_then(Value::as_object_mut);
    let owners = own.and_then(|metadata| metadata.remove("managedFields"));
    let Ok(managed) = ManagedFields::decode(owners.as_ref()) else {
        return;
    };
    if let Some(encoded) = managed.encode() {
        let again =
            ManagedFields::decode(Some(&encoded)).expect("encoded managedFields can be decoded");
        assert!(
            again.has_same_ownership(&managed),
            "managedFields changed in an encoding round trip"
        );
    }
    if !config.is_object() || !live.is_object() || !validate::problems(type_, &config).is_empty() {
        return;
    }
    let applier = Applier {
        type_,
        scope: resource.write_scope(""),
        writer: ManagerWrite {
            manager: "fuzz",
            api_version: "v1",
            subresource: "",
            now: "2026-01-01T00:00:00Z",
        },
    };
    let size = live.to_string().len() + config.to_string().len();
    let forced = force % 2 == 1;
    match applier.apply(&live, &config, managed, forced) {
        Ok((object, managed)) => {
            assert!(
                object.to_string().len() <= size,
                "the merged object is larger than its inputs"
            );
            check_idempotent(&applier, &object, &config, managed);
        }
        Err(conflicts) => {
            assert!(
                !forced && !conflicts.is_empty(),
                "a forced apply has no conflicts"
            );
        }
    }
}

/// Checks idempotence: a second apply succeeds, and a third changes nothing. (The second may
/// restore a list or map that the first emptied and the configuration names.)
fn check_idempotent(applier: &Applier<'_>, object: &Value, config: &Value, managed: ManagedFields) {
    for entry in managed.entries() {
        let encoded = fields::encode(&entry.fields);
        let decoded = fields::decode(&encoded).expect("encoded fields can be decoded");
        assert_eq!(decoded, entry.fields);
    }
    let expectation = "a manager that owns all its applied fields has no conflicts";
    let second = applier.apply(object, config, managed, false);
    let (object, managed) = second.expect(expectation);
    let before = managed.clone();
    let (same, after) = applier
        .apply(&object, config, managed, false)
        .expect(expectation);
    assert_eq!(same, object, "the third apply changes the object");
    assert!(
        after.has_same_ownership(&before),
        "the third apply changes the owners"
    );
}

fn parse_body(text: &[u8], media: BodyMediaType) -> Option<Value> {
    let body = RawBody {
        bytes: Bytes::copy_from_slice(text),
        media,
    };
    let value = body::parse(&body).ok()?.value;
    (depth(&value) <= DEPTH_MAX).then_some(value)
}
