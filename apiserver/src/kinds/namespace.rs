//! Namespace: its phase and its `spec.finalizers`, which a controller removes when the namespace is
//! empty.

use manifests::names;
use objects::metadata;
use objects::status::StatusCause;
use objects::user::{MASTERS, User};
use serde_json::{Value, json};

/// Namespaces that may not be deleted.
pub(crate) const PROTECTED: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Label with the namespace's name, for selectors of namespaces.
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// The finalizer that a controller removes when the namespace is empty.
const KUBERNETES_FINALIZER: &str = "kubernetes";

/// Sets the label to the name.
pub(crate) fn set_name_label(object: &mut Value) {
    let name = metadata::text(object, "name").to_owned();
    let metadata = metadata::map_mut(object);
    metadata.entry("labels").or_insert_with(|| json!({}))[NAME_LABEL] = name.into();
}

fn spec_finalizers(object: &Value) -> Vec<Value> {
    let found = object.pointer("/spec/finalizers").and_then(Value::as_array);
    found.cloned().unwrap_or_default()
}

/// Sets the phase and the finalizer of a new namespace.
pub(crate) fn on_create(object: &mut Value) {
    set_name_label(object);
    let mut finalizers = spec_finalizers(object);
    if !finalizers
        .iter()
        .any(|finalizer| finalizer == KUBERNETES_FINALIZER)
    {
        finalizers.push(KUBERNETES_FINALIZER.into());
    }
    object["spec"] = json!({ "finalizers": finalizers });
    object["status"] = json!({"phase": "Active"});
}

/// Restores finalizers and phase in an update. Only the controller that empties namespaces may
/// change them.
pub(crate) fn on_update(object: &mut Value, old: &Value, user: &User) {
    let finalizes = user.is_system() || user.is_in(MASTERS);
    let keeps_spec = !finalizes || !object["spec"].is_object();
    if keeps_spec {
        object["spec"] = old["spec"].clone();
    }
    object["status"] = old["status"].clone();
    set_name_label(object);
}

/// Checks finalizers and phase.
#[must_use]
pub(crate) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    for (n, finalizer) in spec_finalizers(object).iter().enumerate() {
        let text = finalizer.as_str().unwrap_or_default();
        let path = format!("spec.finalizers[{n}]");
        if let Some(problem) = names::label_key(text) {
            causes.push(StatusCause::invalid(path, finalizer, &problem));
        } else if !text.contains('/') && text != KUBERNETES_FINALIZER {
            const TEXT: &str =
                "name is neither a standard finalizer name nor is it fully qualified";
            causes.push(StatusCause::invalid(path, finalizer, TEXT));
        }
    }
    let phase = &object["status"]["phase"];
    if phase.is_string() && metadata::is_deleting(object) == (phase == "Active") {
        let text = if phase == "Active" {
            "may only be 'Terminating' if `deletionTimestamp` is not empty"
        } else {
            "may only be 'Active' if `deletionTimestamp` is empty"
        };
        causes.push(StatusCause::invalid("status.Phase", phase, text));
    }
    causes
}

/// Sets the phase to Terminating.
pub(crate) fn on_delete(object: &mut Value) {
    object["status"]["phase"] = "Terminating".into();
}

/// True when no finalizer keeps a deleted namespace.
#[must_use]
pub(crate) fn is_released(object: &Value) -> bool {
    let own = object.pointer("/spec/finalizers").and_then(Value::as_array);
    own.is_none_or(Vec::is_empty) && metadata::finalizers(object).is_empty()
}
