//! Validates the volumes of a Pod spec, with the sources that only a Pod has.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Volume;
use serde_json::Map;
use stoa_manifests::names;
use stoa_manifests::validate::causes::{FieldCauses, indexed};
use stoa_manifests::validate::{SpecKind, volumes};

use crate::kinds::storage::claim;

/// The supported sources, in the order in which Kubernetes validates them.
const SOURCES: [&str; 11] = [
    "emptyDir",
    "hostPath",
    "secret",
    "nfs",
    "persistentVolumeClaim",
    "downwardAPI",
    "configMap",
    "projected",
    "csi",
    "ephemeral",
    "image",
];

/// Returns the field names of the volume's sources.
pub(super) fn sources(volume: &Volume) -> Vec<String> {
    let fields = serde_json::to_value(volume).unwrap_or_default();
    let names = fields.as_object().into_iter().flat_map(Map::keys);
    let mut names = Vec::from_iter(names.filter(|name| *name != "name").cloned());
    names.sort_by_key(|name| SOURCES.iter().position(|known| known == name));
    names
}

/// Validates the volumes. Returns the names of the valid ones.
pub(super) fn validate<'a>(
    causes: &mut FieldCauses,
    path: &str,
    volumes: Option<&'a Vec<Volume>>,
) -> BTreeSet<&'a str> {
    let mut valid = BTreeSet::new();
    for (path, volume) in indexed(path, volumes) {
        let before = causes.len();
        volumes::validate(causes, &path, volume, &valid, SpecKind::Pod);
        let sources = sources(volume);
        for extra in sources.iter().skip(1) {
            causes.forbidden(
                format!("{path}.{extra}"),
                "may not specify more than 1 volume type",
            );
        }
        if let Some(source) = &volume.ephemeral {
            let path = format!("{path}.ephemeral.volumeClaimTemplate");
            claim::validate_ephemeral(causes, &path, source.volume_claim_template.as_ref());
        }
        if causes.len() == before {
            valid.insert(&*volume.name);
        }
        for name in sources
            .iter()
            .filter(|name| !SOURCES.contains(&name.as_str()))
        {
            causes.unsupported(
                format!("{path}.{name}"),
                true,
                &format!("use one of {}", SOURCES.join(", ")),
            );
        }
    }
    valid
}

/// Returns the name of the claim that is created for an `ephemeral` volume.
pub(super) fn ephemeral_claim_name(pod: &str, volume: &Volume) -> Option<String> {
    let is_ephemeral = volume.ephemeral.is_some();
    is_ephemeral.then(|| format!("{pod}-{}", volume.name))
}

/// Checks that the claims of a Pod's `ephemeral` volumes get valid names that no other volume uses.
pub(super) fn ephemeral_claim_names(
    causes: &mut FieldCauses,
    pod: &str,
    volumes: Option<&Vec<Volume>>,
) {
    let all = volumes.into_iter().flatten();
    let created: BTreeSet<String> = all
        .filter_map(|volume| ephemeral_claim_name(pod, volume))
        .collect();
    for (path, volume) in indexed("spec.volumes", volumes) {
        if let Some(name) = ephemeral_claim_name(pod, volume)
            && let Some(problem) = names::dns_subdomain(&name)
        {
            let text = format!("PVC name {name:?}: {problem}");
            causes.invalid(format!("{path}.name"), &volume.name, &text);
        }
        if let Some(source) = &volume.persistent_volume_claim
            && created.contains(&source.claim_name)
        {
            causes.invalid(
                format!("{path}.persistentVolumeClaim.claimName"),
                &source.claim_name,
                "must not reference a PVC that gets created for an ephemeral volume",
            );
        }
    }
}
