//! PersistentVolumeClaim, and the templates of claims in Pods and StatefulSets.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus,
    PersistentVolumeClaimTemplate, TypedLocalObjectReference, TypedObjectReference,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_manifests::storage::{self, AWAITS_IMPORT_ANNOTATION, STORAGE};
use stoa_manifests::validate::placement;

use super::{
    FILESYSTEM, PENDING, UNSET, access_modes_cell, phase_cell, reject_attributes_class, text_cell,
    validate_access_modes, validate_positive_size, validate_size, validate_volume_mode,
};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::{convert, default_to};
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy, STATUS, defaulting, quantity};

const IMMUTABLE: &str =
    "spec is immutable after creation except resources.requests for bound claims";

impl KindStrategy for PersistentVolumeClaim {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        set_spec_defaults(self.spec.get_or_insert_default());
        default_to(&mut self.status.get_or_insert_default().phase, PENDING);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(before) = &old.spec else {
            return;
        };
        let Some(status) = &old.status else {
            return;
        };
        if *spec != with_mutable_fields(before, spec, status) {
            return causes.forbidden("spec", IMMUTABLE);
        }
        // Lowering a request withdraws an expansion that has not happened.
        let size = storage::requested_size(self);
        if size < storage::requested_size(old).min(storage::size_in(status.capacity.as_ref())) {
            let text = "field can not be less than status.capacity";
            causes.forbidden("spec.resources.requests.storage", text);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(status) = &self.status else {
            return;
        };
        validate_spec(causes, spec);
        causes.one_of(
            format!("metadata.annotations[{AWAITS_IMPORT_ANNOTATION}]"),
            self.annotations()
                .get(AWAITS_IMPORT_ANNOTATION)
                .map(String::as_str),
            &["true"],
        );
        for (field, sizes) in [
            ("capacity", &status.capacity),
            ("allocatedResources", &status.allocated_resources),
        ] {
            for (name, size) in sizes.iter().flatten() {
                validate_size(causes, &format!("status.{field}[{name}]"), Some(size));
            }
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let capacity = status.capacity.as_ref().and_then(|all| all.get(STORAGE));
        vec![
            phase_cell(&self.metadata, status.phase.as_deref()),
            text_cell(spec.volume_name.as_deref(), ""),
            text_cell(capacity.map(|size| &*size.0), ""),
            access_modes_cell(status.access_modes.as_deref()),
            storage::class_name(self).into(),
            UNSET.into(),
        ]
    }
}

/// Returns the old spec with those fields of the new one that an update may change.
fn with_mutable_fields(
    old: &PersistentVolumeClaimSpec,
    new: &PersistentVolumeClaimSpec,
    status: &PersistentVolumeClaimStatus,
) -> PersistentVolumeClaimSpec {
    let mut allowed = old.clone();
    let new = new.clone();
    allowed.volume_name = allowed.volume_name.or(new.volume_name);
    allowed.storage_class_name = allowed.storage_class_name.or(new.storage_class_name);
    if status.phase.as_deref() == Some("Bound") {
        allowed.resources.get_or_insert_default().requests =
            new.resources.and_then(|own| own.requests);
    }
    allowed
}

fn set_spec_defaults(spec: &mut PersistentVolumeClaimSpec) {
    default_to(&mut spec.volume_mode, FILESYSTEM);
    match (&spec.data_source, &spec.data_source_ref) {
        (None, Some(source)) => spec.data_source = Some(local_reference(source)),
        (Some(source), None) => spec.data_source_ref = Some(convert(source)),
        (None, None) | (Some(_), Some(_)) => {}
    }
    let resources = spec.resources.get_or_insert_default();
    quantity::canonicalize_all(resources.requests.as_mut());
    quantity::canonicalize_all(resources.limits.as_mut());
}

/// Validates the spec of a claim or of a template. The paths begin with `spec`.
fn validate_spec(causes: &mut FieldCauses, spec: &PersistentVolumeClaimSpec) {
    validate_access_modes(causes, spec.access_modes.as_deref());
    placement::selector(causes, "spec.selector", spec.selector.as_ref());
    validate_resources(causes, &spec.resources.clone().unwrap_or_default());
    validate_volume_mode(causes, spec.volume_mode.as_deref());
    for (field, name) in [
        ("storageClassName", &spec.storage_class_name),
        ("volumeName", &spec.volume_name),
    ] {
        let name = name.as_deref().filter(|name| !name.is_empty());
        causes.name(format!("spec.{field}"), name, names::dns_subdomain);
    }
    reject_attributes_class(causes, spec.volume_attributes_class_name.as_deref());
    let Some(source) = &spec.data_source_ref else {
        return;
    };
    causes.required_name("spec.dataSourceRef.name", &source.name, |_| None);
    causes.required_name("spec.dataSourceRef.kind", &source.kind, |_| None);
    if source.api_group.as_ref().is_none_or(String::is_empty)
        && source.kind != "PersistentVolumeClaim"
    {
        let text = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        causes.invalid("spec.dataSourceRef", &source.kind, text);
    }
    let advice = "the source must be in the claim's namespace";
    causes.unsupported(
        "spec.dataSourceRef.namespace",
        source.namespace.is_some(),
        advice,
    );
    if spec.data_source.as_ref() != Some(&local_reference(source)) {
        causes.invalid(
            "spec.dataSource",
            &spec.data_source,
            "must match dataSourceRef",
        );
    }
}

fn local_reference(source: &TypedObjectReference) -> TypedLocalObjectReference {
    TypedLocalObjectReference {
        api_group: source.api_group.clone(),
        kind: source.kind.clone(),
        name: source.name.clone(),
    }
}

fn validate_resources(causes: &mut FieldCauses, resources: &VolumeResourceRequirements) {
    let lists = [
        ("requests", &resources.requests),
        ("limits", &resources.limits),
    ];
    for (field, list) in lists {
        for (name, _) in list.iter().flatten() {
            causes.one_of(format!("spec.resources.{field}"), Some(name), &[STORAGE]);
        }
    }
    let [request, limit] = lists.map(|(_, list)| list.as_ref()?.get(STORAGE));
    validate_positive_size(causes, "spec.resources[storage]", request);
    if let Some((request, limit)) = request.zip(limit)
        && quantity::amount(request) > quantity::amount(limit)
    {
        let text = format!("must be less than or equal to storage limit of {}", limit.0);
        causes.invalid("spec.resources.requests", request, &text);
    }
}

/// Defaults the template of a Pod's `ephemeral` volume.
pub(in crate::kinds) fn set_ephemeral_defaults(claim: &mut PersistentVolumeClaimTemplate) {
    defaulting::omit_empty_metadata(claim.metadata.get_or_insert_default());
    set_spec_defaults(&mut claim.spec);
}

/// Validates the template of a Pod's `ephemeral` volume.
pub(in crate::kinds) fn validate_ephemeral(
    causes: &mut FieldCauses,
    path: &str,
    claim: Option<&PersistentVolumeClaimTemplate>,
) {
    let Some(claim) = claim else {
        return causes.required(path, "");
    };
    causes.below(path, |causes| {
        let metadata = claim.metadata.clone().unwrap_or_default();
        validate_template_metadata(causes, &metadata);
        for (field, _) in json!(metadata).as_object().into_iter().flatten() {
            if field != "labels" && field != "annotations" {
                causes.forbidden(format!("metadata.{field}"), "cannot be set");
            }
        }
        validate_spec(causes, &claim.spec);
    });
}

/// Defaults one of a StatefulSet's `volumeClaimTemplates`.
pub(in crate::kinds) fn set_template_defaults(claim: &mut PersistentVolumeClaim) {
    defaulting::omit_empty_metadata(&mut claim.metadata);
    claim.set_defaults();
}

/// Validates a StatefulSet's `volumeClaimTemplates`. Returns their valid names.
pub(in crate::kinds) fn validate_templates<'a>(
    causes: &mut FieldCauses,
    path: &str,
    claims: Option<&'a Vec<PersistentVolumeClaim>>,
) -> BTreeSet<&'a str> {
    let mut valid = BTreeSet::new();
    for (path, claim) in indexed(path, claims) {
        let name = claim.metadata.name.as_deref().unwrap_or_default();
        causes.below(&path, |causes| {
            // It becomes the name of a volume of each Pod.
            causes.required_name("metadata.name", name, names::dns_label);
            if names::dns_label(name).is_none() && !valid.insert(name) {
                causes.duplicate("metadata.name", name);
            }
            validate_template_metadata(causes, &claim.metadata);
            // The claim would be admitted as that Pod's author.
            let mut owners = claim.metadata.owner_references.iter().flatten();
            causes.unsupported(
                "metadata.ownerReferences",
                owners.any(|owner| owner.kind == "Pod"),
                "use an ephemeral volume for a claim that a Pod owns",
            );
            claim.validate(causes);
        });
    }
    valid
}

fn validate_template_metadata(causes: &mut FieldCauses, metadata: &ObjectMeta) {
    causes.labels("metadata.labels", metadata.labels.as_ref());
    for (key, _) in metadata.annotations.iter().flatten() {
        let key = key.to_lowercase();
        causes.name("metadata.annotations", Some(&key), names::label_key);
    }
}
