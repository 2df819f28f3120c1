//! Namespace: its phase and its `spec.finalizers`, which a controller removes when the namespace is
//! empty.

use k8s_openapi::api::core::v1::{Namespace, NamespaceStatus};
use stoa_manifests::{codec, names};
use stoa_objects::status::StatusError;
use stoa_objects::user::MASTERS;

use super::causes::indexed;
use super::task::pod_security;
use crate::draft::DraftObject;
use crate::kinds::{FieldCauses, ObjectChange, ResourceStrategy, id_of, typed};

pub(super) const NAMESPACE: ResourceStrategy = ResourceStrategy {
    name_rule: names::dns_label,
    prepare,
    prepare_subresource: prepare,
    validate: |_, object, _| typed::validate(object, validate),
    deletion_problem: |_, write, _| {
        PROTECTED
            .contains(&&*write.name)
            .then_some("this namespace may not be deleted")
    },
    on_delete: |_, object| object["status"]["phase"] = "Terminating".into(),
    is_held: |object| !object["spec"]["finalizers"][0].is_null(),
    ..ResourceStrategy::new(id_of::<Namespace>())
};

/// Namespaces that may not be deleted.
pub const PROTECTED: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Label with the namespace's name, for selectors of namespaces.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The finalizer that a controller removes when the namespace is empty.
const KUBERNETES_FINALIZER: &str = "kubernetes";

fn prepare(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    // Only the controller that empties namespaces may change the finalizers in an update.
    let finalizes = change.user.is_system() || change.user.is_in(MASTERS);
    let old = change.old.map(|old| codec::from_value(&old["spec"]).ok());
    object.edit(|namespace: &mut Namespace| {
        let name = namespace.metadata.name.clone().unwrap_or_default();
        let labels = namespace.metadata.labels.get_or_insert_default();
        labels.insert(NAME_LABEL.to_owned(), name);
        match (old, change.subresource) {
            (None, _) => activate(namespace),
            (Some(spec), "") if !finalizes || namespace.spec.is_none() => namespace.spec = spec,
            (Some(_), "finalize") => _ = finalizers_mut(namespace),
            (Some(_), _) => {}
        }
    })
}

fn finalizers_mut(namespace: &mut Namespace) -> &mut Vec<String> {
    let spec = namespace.spec.get_or_insert_default();
    spec.finalizers.get_or_insert_default()
}

/// Sets the phase and the finalizer of a new namespace.
fn activate(namespace: &mut Namespace) {
    let finalizers = finalizers_mut(namespace);
    if !finalizers.iter().any(|own| own == KUBERNETES_FINALIZER) {
        finalizers.push(KUBERNETES_FINALIZER.to_owned());
    }
    namespace.status = Some(NamespaceStatus {
        phase: Some("Active".to_owned()),
        conditions: None,
    });
}

fn validate(namespace: &Namespace, causes: &mut FieldCauses) {
    let finalizers = namespace
        .spec
        .as_ref()
        .and_then(|own| own.finalizers.as_ref());
    for (path, finalizer) in indexed("spec.finalizers", finalizers) {
        causes.name(path, Some(finalizer), finalizer_name);
    }
    let phase = namespace
        .status
        .as_ref()
        .and_then(|own| own.phase.as_deref());
    let is_deleting = namespace.metadata.deletion_timestamp.is_some();
    if phase.is_some_and(|phase| is_deleting == (phase == "Active")) {
        let text = if is_deleting {
            "may only be 'Terminating' if `deletionTimestamp` is not empty"
        } else {
            "may only be 'Active' if `deletionTimestamp` is empty"
        };
        causes.invalid("status.Phase", phase, text);
    }
    for (key, value) in namespace.metadata.labels.iter().flatten() {
        if pod_security::is_invalid_label(key, value) {
            let text = "must be one of privileged, baseline, restricted";
            causes.invalid(format!("metadata.labels[{key}]"), value, text);
        }
    }
}

fn finalizer_name(name: &str) -> Option<String> {
    const TEXT: &str = "name is neither a standard finalizer name nor is it fully qualified";
    let is_unknown = !name.contains('/') && name != KUBERNETES_FINALIZER;
    names::label_key(name).or_else(|| is_unknown.then(|| TEXT.to_owned()))
}
