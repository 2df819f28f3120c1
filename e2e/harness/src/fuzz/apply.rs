//! Fuzzes server-side apply with a live object, its field managers and an applied configuration.

use bytes::Bytes;
use objects::body::{self, Media, RawBody};
use objects::managed::apply::Applier;
use objects::managed::managers::{ManagedFields, ManagerWrite};
use objects::managed::{fields, validate};
use objects::object::{DEPTH_MAX, depth};
use serde_json::Value;

use super::decode::resource;
use super::parts;

/// Input: a JSON object with managedFields, `\xff`, and a YAML configuration. The first two bytes
/// select the kind and whether to force.
pub(super) fn feed(data: &[u8]) {
    let [choice, force, rest @ ..] = data else {
        return;
    };
    let Some([live, config]) = parts(rest) else {
        return;
    };
    let (Some(mut live), Some(config)) = (read(live, Media::Json), read(config, Media::Apply))
    else {
        return;
    };
    let resource = resource(*choice);
    let type_ = resource.type_();
    let own = live.get_mut("metadata").and_then(Value::as_object_mut);
    let owners = own.and_then(|metadata| metadata.remove("managedFields"));
    let Ok(ledger) = ManagedFields::decode(owners.as_ref()) else {
        return;
    };
    if let Some(encoded) = ledger.encode() {
        let again =
            ManagedFields::decode(Some(&encoded)).expect("encoded managedFields can be decoded");
        assert!(
            again.agrees(&ledger),
            "managedFields changed in an encoding round trip"
        );
    }
    if !config.is_object() || !live.is_object() || !validate::problems(type_, &config).is_empty() {
        return;
    }
    let applier = Applier {
        type_,
        scope: resource.scope(""),
        claim: ManagerWrite {
            manager: "fuzz",
            api_version: "v1",
            subresource: "",
            now: "2026-01-01T00:00:00Z",
        },
    };
    let size = live.to_string().len() + config.to_string().len();
    let forced = force % 2 == 1;
    match applier.apply(&live, &config, ledger, forced) {
        Ok((object, ledger)) => {
            assert!(
                object.to_string().len() <= size,
                "the merged object is larger than its inputs"
            );
            again(&applier, &object, &config, ledger);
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
fn again(applier: &Applier<'_>, object: &Value, config: &Value, ledger: ManagedFields) {
    for entry in ledger.entries() {
        let encoded = fields::encode(&entry.fields);
        let decoded = fields::decode(&encoded).expect("encoded fields can be decoded");
        assert_eq!(decoded, entry.fields);
    }
    let own = "a manager that owns all its applied fields has no conflicts";
    let second = applier.apply(object, config, ledger, false);
    let (object, ledger) = second.expect(own);
    let before = ledger.clone();
    let (same, after) = applier.apply(&object, config, ledger, false).expect(own);
    assert_eq!(same, object, "the third apply changes the object");
    assert!(after.agrees(&before), "the third apply changes the owners");
}

fn read(text: &[u8], media: Media) -> Option<Value> {
    let body = RawBody {
        bytes: Bytes::copy_from_slice(text),
        media,
    };
    let value = body::parse(&body).ok()?.value;
    (depth(&value) <= DEPTH_MAX).then_some(value)
}
