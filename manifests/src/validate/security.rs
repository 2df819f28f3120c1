//! Validates security contexts.

use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::{AppArmorProfile, SeccompProfile, SecurityContext};

use super::causes::FieldCauses;
use super::volumes;

/// The valid user and group ids.
pub const IDS: RangeInclusive<i64> = 0..=i32::MAX as i64;

const PROFILE_TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];

pub(super) fn validate(causes: &mut FieldCauses, path: &str, context: &SecurityContext) {
    causes.within(format!("{path}.runAsUser"), context.run_as_user, IDS);
    causes.within(format!("{path}.runAsGroup"), context.run_as_group, IDS);
    if context.allow_privilege_escalation == Some(false) {
        let mut added = context
            .capabilities
            .iter()
            .flat_map(|all| all.add.iter().flatten());
        if context.privileged == Some(true) {
            causes.invalid(
                path,
                context,
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            );
        }
        if added.any(|name| name == "CAP_SYS_ADMIN") {
            let text = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            causes.invalid(path, context, text);
        }
    }
    seccomp(causes, path, context.seccomp_profile.as_ref());
    app_armor(causes, path, context.app_armor_profile.as_ref());
}

/// Validates the seccomp profile of the security context at `path`.
pub fn seccomp(causes: &mut FieldCauses, path: &str, profile: Option<&SeccompProfile>) {
    let Some(profile) = profile else { return };
    let type_path = format!("{path}.seccompProfile.type");
    let file_path = format!("{path}.seccompProfile.localhostProfile");
    match &*profile.type_ {
        "" => causes.required(type_path, "type is required when seccompProfile is set"),
        type_ => causes.one_of(type_path, Some(type_), &PROFILE_TYPES),
    }
    match (&*profile.type_, &profile.localhost_profile) {
        ("Localhost", None) => {
            causes.required(file_path, "must be set when seccomp type is Localhost")
        }
        ("Localhost", Some(file)) => causes.name(file_path, Some(file), volumes::relative_path),
        (_, Some(file)) => {
            let text = "can only be set when seccomp type is Localhost";
            causes.invalid(file_path, file, text);
        }
        (_, None) => {}
    }
}

/// Validates the AppArmor profile of the security context at `path`.
pub fn app_armor(causes: &mut FieldCauses, path: &str, profile: Option<&AppArmorProfile>) {
    let Some(profile) = profile else { return };
    let at = |field: &str| format!("{path}.appArmorProfile.{field}");
    match &*profile.type_ {
        "" => causes.required(at("type"), "type is required when appArmorProfile is set"),
        type_ => causes.one_of(at("type"), Some(type_), &PROFILE_TYPES),
    }
    let path = at("localhostProfile");
    match (&*profile.type_, profile.localhost_profile.as_deref()) {
        ("Localhost", None | Some("")) => {
            causes.required(path, "must be set when AppArmor type is Localhost");
        }
        ("Localhost", Some(name)) if name.trim() != name => {
            causes.invalid(path, name, "must not be padded with whitespace");
        }
        ("Localhost", Some(name)) => causes.at_most_bytes(path, name.len(), 4_095),
        (_, Some(name)) => {
            let text = "can only be set when AppArmor type is Localhost";
            causes.invalid(path, name, text);
        }
        (_, None) => {}
    }
}
