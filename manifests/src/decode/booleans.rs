//! Reads `yes`, `on`, `no` and `off` as booleans in boolean fields, as kubectl does. Elsewhere they
//! stay strings.
//!
//! A field is recognised by its name, because a patch has no kind whose schema could be consulted.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde_json::Value;

use super::check::kind_schema;
use crate::kinds::KINDS;
use crate::schema::LazyFieldPath;

/// The boolean fields in the specs of Kubernetes' kinds.
const KUBERNETES_BOOLEANS: &str = "allocateLoadBalancerNodePorts allowPrivilegeEscalation automountServiceAccountToken \
     blockOwnerDeletion controller deprecated enableServiceLinks exclusiveMaximum \
     exclusiveMinimum globalDefault hostIPC hostNetwork hostPID hostProcess hostUsers immutable \
     manualSelector nullable optional optionalOldSelf orphanDependents paused \
     preserveUnknownFields privileged publishNotReadyAddresses readOnly readOnlyRootFilesystem \
     runAsNonRoot served setHostnameAsFQDN shareProcessNamespace stdin stdinOnce storage \
     suspend tty uniqueItems unschedulable x-kubernetes-embedded-resource \
     x-kubernetes-int-or-string x-kubernetes-preserve-unknown-fields";

/// The fields of Kubernetes' kinds that are maps of strings, whose keys the user chooses.
const KUBERNETES_MAPS: &str =
    "annotations binaryData data labels matchLabels nodeSelector selector stringData";

/// Field names by type.
#[derive(Default)]
struct TypedFieldNames {
    booleans: BTreeSet<&'static str>,
    maps: BTreeSet<&'static str>,
    strings: BTreeSet<&'static str>,
}

/// The fields of Stoa's kinds. Most documents never need them.
static STOA_FIELDS: LazyLock<TypedFieldNames> = LazyLock::new(|| {
    let mut names = TypedFieldNames::default();
    for schema in KINDS.iter().filter_map(|row| kind_schema(row.kind)) {
        names.add(&schema["properties"]["spec"]);
    }
    names
});

impl TypedFieldNames {
    fn add(&mut self, schema: &'static Value) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            match field["type"].as_str() {
                Some("boolean") => _ = self.booleans.insert(name),
                Some("string") => _ = self.strings.insert(name),
                _ if field["additionalProperties"].is_object() => _ = self.maps.insert(name),
                _ => self.add(field),
            }
        }
        if let Some(items) = schema.get("items") {
            self.add(items);
        }
    }
}

/// Returns the boolean that a word stands for in this field, if it is unquoted.
pub(super) fn resolve(text: &str, path: &LazyFieldPath<'_>) -> Option<bool> {
    let value = match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => true,
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => false,
        _ => return None,
    };
    let LazyFieldPath::Field(parent, field) = *path else {
        return None;
    };
    let parent = match *parent {
        LazyFieldPath::Field(_, name) => Some(name),
        LazyFieldPath::Root(_) | LazyFieldPath::Element(..) => None,
    };
    let is_in = |names: &str, name: &str| names.split(' ').any(|listed| listed == name);
    let is_map = |name| is_in(KUBERNETES_MAPS, name) || STOA_FIELDS.maps.contains(name);
    let is_boolean = |name| is_in(KUBERNETES_BOOLEANS, name) || STOA_FIELDS.booleans.contains(name);
    let is_string = |name| STOA_FIELDS.strings.contains(name);
    (!parent.is_some_and(is_map) && is_boolean(field) && !is_string(field)).then_some(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::decode::parse_value;

    #[test]
    fn only_boolean_fields_read_words_as_booleans() {
        for (text, expected) in [
            ("spec: {killed: yes}", json!({"spec": {"killed": true}})),
            ("a: [{readOnly: Off}]", json!({"a": [{"readOnly": false}]})),
            ("hostNetwork: on", json!({"hostNetwork": true})),
            ("immutable: n", json!({"immutable": false})),
            ("a: &a yes\ntty: *a", json!({"a": "yes", "tty": true})),
            ("readOnly: 'yes'", json!({"readOnly": "yes"})),
            ("name: no", json!({"name": "no"})),
            ("command: [yes]", json!({"command": ["yes"]})),
            ("labels: {tty: no}", json!({"labels": {"tty": "no"}})),
            ("env: {tty: no}", json!({"env": {"tty": "no"}})),
            ("defaultMode: 0400", json!({"defaultMode": 256})),
        ] {
            assert_eq!(parse_value(text.as_bytes()), Ok(expected), "{text}");
        }
    }

    #[test]
    fn no_field_name_is_both_a_boolean_and_a_string() {
        let booleans = KUBERNETES_BOOLEANS
            .split(' ')
            .chain(STOA_FIELDS.booleans.iter().copied());
        let both: Vec<_> = booleans
            .filter(|name| STOA_FIELDS.strings.contains(name))
            .collect();
        assert_eq!(both, [""; 0]);
    }
}
