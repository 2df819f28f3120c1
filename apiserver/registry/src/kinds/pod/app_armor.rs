//! The annotations with which manifests chose AppArmor profiles before Kubernetes 1.30.

use k8s_openapi::api::core::v1::{AppArmorProfile, Pod};
use stoa_manifests::validate::causes::FieldCauses;

/// It is followed by the name of a container.
pub(crate) const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Copies each annotation of a new Pod to the `appArmorProfile` of its container.
pub(super) fn apply_annotations(pod: &mut Pod, causes: &mut FieldCauses) {
    let Some(spec) = &mut pod.spec else { return };
    let shared = spec.security_context.as_ref();
    let shared = shared.and_then(|context| context.app_armor_profile.clone());
    for (key, text) in pod.metadata.annotations.iter().flatten() {
        let Some(name) = key.strip_prefix(PREFIX) else {
            continue;
        };
        let path = format!("metadata.annotations[{key}]");
        let init = spec.init_containers.iter_mut().flatten();
        let Some(container) = init.chain(&mut spec.containers).find(|it| it.name == name) else {
            causes.invalid(path, name, "container not found");
            continue;
        };
        let Some(profile) = parse(text) else {
            let problem = format!("invalid AppArmor profile name: {text:?}");
            causes.invalid(path, text, &problem);
            continue;
        };
        let own = container.security_context.as_ref();
        match own.and_then(|context| context.app_armor_profile.as_ref()) {
            Some(field) if *field != profile => {
                causes.forbidden(path, "apparmor type in annotation and field must match");
            }
            None if shared.as_ref() != Some(&profile) => {
                let context = container.security_context.get_or_insert_default();
                context.app_armor_profile = Some(profile);
            }
            Some(_) | None => {}
        }
    }
}

fn parse(text: &str) -> Option<AppArmorProfile> {
    let (type_, name) = match text {
        "runtime/default" => ("RuntimeDefault", None),
        "" | "unconfined" => ("Unconfined", None),
        other => ("Localhost", Some(other.strip_prefix("localhost/")?)),
    };
    Some(AppArmorProfile {
        type_: type_.to_owned(),
        localhost_profile: name.map(str::to_owned),
    })
}
