//! StorageClass and VolumeAttributesClass.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::storage::v1::{StorageClass, VolumeAttributesClass};
use serde_json::Value;
use stoa_manifests::csi::RESERVED_PREFIX;
use stoa_manifests::names;
use stoa_manifests::storage::LOCAL_DRIVER;

use super::{PARAMETER_BYTES_MAX, text_cell, validate_reclaim_policy};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// Marks the class of claims that name none.
pub const DEFAULT_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// The earlier name of [`DEFAULT_ANNOTATION`], which Kubernetes still reads.
const BETA_DEFAULT_ANNOTATION: &str = "storageclass.beta.kubernetes.io/is-default-class";

const IMMEDIATE: &str = "Immediate";

/// The binding mode that waits until the claim's first task is placed.
pub const WAIT_FOR_CONSUMER: &str = "WaitForFirstConsumer";

/// Kubernetes' limit on the number of parameters.
const PARAMETERS_MAX: usize = 512;

/// The calls to a CSI plugin for which parameters can name a Secret.
const SECRET_CALLS: [&str; 7] = [
    "provisioner",
    // Only a driver's own resizer makes this call.
    "controller-modify",
    "controller-publish",
    "controller-expand",
    "node-stage",
    "node-publish",
    "node-expand",
];

/// Returns true if this StorageClass is marked as a default.
#[must_use]
pub fn is_default(class: &Value) -> bool {
    let annotations = &class["metadata"]["annotations"];
    annotations[DEFAULT_ANNOTATION] == "true" || annotations[BETA_DEFAULT_ANNOTATION] == "true"
}

impl KindStrategy for StorageClass {
    fn set_defaults(&mut self) {
        self.parameters.take_if(|all| all.is_empty());
        default_to(&mut self.reclaim_policy, "Delete");
        let mode = match &*self.provisioner {
            LOCAL_DRIVER => WAIT_FOR_CONSUMER,
            _ => IMMEDIATE,
        };
        default_to(&mut self.volume_binding_mode, mode);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("parameters", &self.parameters, &old.parameters);
        causes.immutable("provisioner", &self.provisioner, &old.provisioner);
        causes.immutable("reclaimPolicy", &self.reclaim_policy, &old.reclaim_policy);
        let mode = &self.volume_binding_mode;
        causes.immutable("volumeBindingMode", mode, &old.volume_binding_mode);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        causes.required_name("provisioner", &self.provisioner, provisioner_name);
        validate_parameters(causes, self.parameters.as_ref());
        self.parameters
            .iter()
            .for_each(|all| validate_reserved_parameters(causes, all));
        validate_reclaim_policy(causes, "reclaimPolicy", self.reclaim_policy.as_deref());
        let mode = self.volume_binding_mode.as_deref();
        causes.one_of("volumeBindingMode", mode, &[IMMEDIATE, WAIT_FOR_CONSUMER]);
        validate_topologies(causes, self);
        if self.provisioner == LOCAL_DRIVER {
            let advice = "the provisioner local.stoa.dev has none";
            causes.unsupported("parameters", self.parameters.is_some(), advice);
            causes.unsupported("mountOptions", self.mount_options.is_some(), advice);
            let advice = "local.stoa.dev creates a volume where its first task is placed, so use \
                          WaitForFirstConsumer";
            causes.unsupported("volumeBindingMode", mode == Some(IMMEDIATE), advice);
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        vec![
            self.provisioner.as_str().into(),
            text_cell(self.reclaim_policy.as_deref(), ""),
            text_cell(self.volume_binding_mode.as_deref(), ""),
            self.allow_volume_expansion.unwrap_or(false).into(),
        ]
    }
}

impl KindStrategy for VolumeAttributesClass {
    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("driverName", &self.driver_name, &old.driver_name);
        causes.immutable("parameters", &self.parameters, &old.parameters);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        causes.required_name("driverName", &self.driver_name, provisioner_name);
        validate_parameters(causes, self.parameters.as_ref());
        if self.parameters.as_ref().is_none_or(BTreeMap::is_empty) {
            causes.required("parameters", "must contain at least one key/value pair");
        }
    }
}

fn provisioner_name(name: &str) -> Option<String> {
    names::label_key(&name.to_lowercase())
}

fn validate_parameters(causes: &mut FieldCauses, all: Option<&BTreeMap<String, String>>) {
    let Some(all) = all else { return };
    causes.at_most("parameters", all.len(), PARAMETERS_MAX);
    let bytes = all.iter().map(|(key, value)| key.len() + value.len());
    causes.at_most_bytes("parameters", bytes.sum(), PARAMETER_BYTES_MAX);
    if all.contains_key("") {
        causes.invalid("parameters", "", "field can not be empty.");
    }
}

/// Validates the parameters that are for Stoa, and not for the CSI plugin.
fn validate_reserved_parameters(causes: &mut FieldCauses, all: &BTreeMap<String, String>) {
    for (key, value) in all {
        let Some(name) = key
            .strip_prefix(RESERVED_PREFIX)
            .filter(|name| *name != "fstype")
        else {
            continue;
        };
        let path = format!("parameters[{key}]");
        let secret = name
            .split_once("-secret-")
            .filter(|(calls, _)| SECRET_CALLS.contains(calls));
        let sample = value
            .replace("${pv.name}", "a")
            .replace("${pvc.namespace}", "a");
        let (calls, other, problem) = match secret {
            Some((calls, "name")) => (
                calls,
                "namespace",
                names::dns_subdomain(&sample.replace("${pvc.name}", "a")),
            ),
            Some((calls, "namespace")) => (calls, "name", names::dns_label(&sample)),
            Some(_) | None => {
                causes.unsupported(
                    path,
                    true,
                    "docs/operate/csi.md lists the parameters with this prefix",
                );
                continue;
            }
        };
        if let Some(problem) = problem {
            causes.invalid(
                path,
                value,
                &format!("with its variables replaced: {problem}"),
            );
        }
        let other = format!("{RESERVED_PREFIX}{calls}-secret-{other}");
        if !all.contains_key(&other) {
            causes.required(
                format!("parameters[{other}]"),
                "a Secret needs a name and a namespace",
            );
        }
    }
}

fn validate_topologies(causes: &mut FieldCauses, class: &StorageClass) {
    let mut terms = BTreeSet::new();
    for (path, term) in indexed("allowedTopologies", class.allowed_topologies.as_ref()) {
        let list = format!("{path}.matchLabelExpressions");
        let mut values_by_key = BTreeMap::new();
        for (path, one) in indexed(&list, term.match_label_expressions.as_ref()) {
            causes.name(format!("{path}.key"), Some(&one.key), names::label_key);
            if one.values.is_empty() {
                causes.required(format!("{path}.values"), "");
            }
            let mut values = BTreeSet::new();
            for (path, value) in indexed(&format!("{path}.values"), Some(&one.values)) {
                if !values.insert(value) {
                    causes.duplicate(path, value);
                }
            }
            if values_by_key.insert(&one.key, values).is_some() {
                causes.duplicate(format!("{path}.key"), &one.key);
            }
        }
        if !terms.insert(values_by_key) {
            causes.duplicate(list, "");
        }
    }
}
