//! Validates the environment of a container, and references to the downward API.

use k8s_openapi::api::core::v1::{
    Container, EnvVarSource, ObjectFieldSelector, ResourceFieldSelector,
};

use super::SpecKind;
use crate::names;
use crate::resources::{CPUS, DISK, GPUS, MEM};
use crate::validate::causes::{FieldCauses, indexed};

/// The fields that a variable can have, besides single labels and annotations.
const VARIABLE_FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

const RESOURCE_FIELDS: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

const BYTE_DIVISORS: [&str; 12] = [
    "0", "1", "1k", "1M", "1G", "1T", "1P", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi",
];

pub(super) fn validate(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    kind: SpecKind,
) {
    for (path, variable) in indexed(&format!("{path}.env"), container.env.as_ref()) {
        causes.required_name(format!("{path}.name"), &variable.name, variable_name);
        if let Some(source) = &variable.value_from {
            value_from(
                causes,
                &format!("{path}.valueFrom"),
                source,
                variable.value.is_some(),
                kind,
            );
        }
    }
    let list = format!("{path}.envFrom");
    for (path, source) in indexed(&list, container.env_from.as_ref()) {
        causes.name(
            format!("{path}.prefix"),
            source.prefix.as_deref(),
            variable_name,
        );
        let map = source
            .config_map_ref
            .as_ref()
            .map(|map| ("configMapRef", &map.name));
        let secret = source
            .secret_ref
            .as_ref()
            .map(|secret| ("secretRef", &secret.name));
        for (field, name) in map.into_iter().chain(secret) {
            causes.required_name(format!("{path}.{field}.name"), name, names::dns_subdomain);
        }
        if map.is_some() == secret.is_some() {
            causes.invalid(
                &list,
                "",
                "must specify exactly one of: `configMapRef` or `secretRef`",
            );
        }
    }
}

pub(super) fn variable_name(name: &str) -> Option<String> {
    let is_valid = name
        .bytes()
        .all(|byte| (b' '..=b'~').contains(&byte) && byte != b'=');
    (!is_valid).then(|| "must consist of printable ASCII characters other than '='".to_owned())
}

fn value_from(
    causes: &mut FieldCauses,
    path: &str,
    source: &EnvVarSource,
    has_value: bool,
    kind: SpecKind,
) {
    if let Some(field) = &source.field_ref {
        field_ref(causes, &format!("{path}.fieldRef"), field, &VARIABLE_FIELDS);
    }
    if let Some(resource) = &source.resource_field_ref {
        resource_field_ref(causes, &format!("{path}.resourceFieldRef"), resource, kind);
    }
    let map = source
        .config_map_key_ref
        .as_ref()
        .map(|map| ("configMapKeyRef", &map.name, &map.key));
    let secret = source
        .secret_key_ref
        .as_ref()
        .map(|secret| ("secretKeyRef", &secret.name, &secret.key));
    for (field, name, key) in map.into_iter().chain(secret) {
        causes.name(
            format!("{path}.{field}.name"),
            Some(name),
            names::dns_subdomain,
        );
        causes.required_name(format!("{path}.{field}.key"), key, names::data_key);
    }
    causes.unsupported(
        format!("{path}.fileKeyRef"),
        source.file_key_ref.is_some(),
        "use a ConfigMap",
    );
    let given = [
        source.field_ref.is_some(),
        source.resource_field_ref.is_some(),
        map.is_some(),
        secret.is_some(),
        source.file_key_ref.is_some(),
    ];
    if given.into_iter().filter(|is_set| *is_set).count() != 1 {
        causes.invalid(path, "", "must specify exactly one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef` or `secretKeyRef`");
    } else if has_value {
        causes.invalid(path, "", "may not be specified when `value` is not empty");
    }
}

/// Validates a reference to one of the `allowed` fields of the Pod, or to one label or annotation.
pub(super) fn field_ref(
    causes: &mut FieldCauses,
    path: &str,
    field: &ObjectFieldSelector,
    allowed: &[&str],
) {
    let own = format!("{path}.fieldPath");
    let mut maps = ["metadata.labels['", "metadata.annotations['"].into_iter();
    let key = maps.find_map(|map| field.field_path.strip_prefix(map)?.strip_suffix("']"));
    match key {
        _ if field.api_version.as_ref().is_some_and(|own| own != "v1") => {
            causes.invalid(own, &field.field_path, "apiVersion must be v1")
        }
        Some(key) => causes.name(path, Some(&key.to_lowercase()), names::label_key),
        None if field.field_path.is_empty() => causes.required(own, ""),
        None => causes.one_of(own, Some(&field.field_path), allowed),
    }
}

/// Validates a reference to a request or a limit.
pub(super) fn resource_field_ref(
    causes: &mut FieldCauses,
    path: &str,
    field: &ResourceFieldSelector,
    kind: SpecKind,
) {
    let name = ["limits.", "requests."]
        .iter()
        .find_map(|list| field.resource.strip_prefix(list));
    match &*field.resource {
        _ if kind == SpecKind::Task && matches!(name, Some(CPUS | MEM | DISK | GPUS)) => {}
        "" => causes.required(format!("{path}.resource"), ""),
        resource => causes.one_of(format!("{path}.resource"), Some(resource), &RESOURCE_FIELDS),
    }
    let divisors: &[&str] = if matches!(name, Some("cpu" | CPUS)) {
        &["0", "1", "1m"]
    } else {
        &BYTE_DIVISORS
    };
    let divisor = field.divisor.as_ref().map(|divisor| &*divisor.0);
    causes.one_of(format!("{path}.divisor"), divisor, divisors);
}
