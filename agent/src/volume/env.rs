//! Builds a container's environment: `envFrom` first, then `env` in order. Later values win.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Container, EnvFromSource, EnvVar, EnvVarSource};
use stoa_runtime::isolate::expand;

use super::VolumeConfigError;
use super::sources::{ConfigObjectKind, ConfigSources};

/// Placeholder for the run's address until its network exists. No real variable can contain a zero
/// byte.
pub(super) const RUN_ADDRESS: &str = "\0own\0";

/// Placeholder for the host's address.
pub(super) const HOST_ADDRESS: &str = "\0host\0";

/// Returns the variables that a container declares. The variables in `implicit` can be referred to,
/// but are not included.
///
/// # Errors
/// The first missing object or invalid field.
pub(crate) fn environment(
    container: &Container,
    sources: &ConfigSources,
    implicit: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, VolumeConfigError> {
    let mut env = BTreeMap::new();
    for source in container.env_from.iter().flatten() {
        add_env_from(&mut env, source, sources)?;
    }
    for variable in container.env.iter().flatten() {
        let name = &variable.name;
        if name.is_empty() || name.contains(['=', '\0']) {
            let text = format!("env: {name:?} is not a valid variable name");
            return Err(VolumeConfigError::Invalid(text));
        }
        if let Some(value) = resolve_variable(variable, container, sources, &env, implicit)? {
            env.insert(name.clone(), value);
        }
    }
    Ok(env)
}

/// Replaces the address placeholders in the environments, once the run's network exists. A run on
/// the host network has the host's address.
pub(crate) fn fill_addresses(
    env: &mut BTreeMap<String, BTreeMap<String, String>>,
    host: &str,
    own: Option<IpAddr>,
) {
    let own = own.map_or_else(|| host.to_owned(), |own| own.to_string());
    for value in env.values_mut().flat_map(BTreeMap::values_mut) {
        if value.contains('\0') {
            *value = value.replace(RUN_ADDRESS, &own).replace(HOST_ADDRESS, host);
        }
    }
}

/// Adds the keys of a ConfigMap or Secret as environment variables, skipping invalid ones as
/// Kubernetes does. A ConfigMap's `binaryData` is only available as files.
fn add_env_from(
    env: &mut BTreeMap<String, String>,
    source: &EnvFromSource,
    sources: &ConfigSources,
) -> Result<(), VolumeConfigError> {
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let mut add = |key: &str, value: &str| {
        let name = format!("{prefix}{key}");
        if !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0') {
            env.insert(name, value.to_owned());
        }
    };
    if let Some(one) = &source.config_map_ref
        && let Some(object) =
            sources.object(ConfigObjectKind::ConfigMap, &one.name, one.optional)?
    {
        object.text.iter().for_each(|(key, value)| add(key, value));
    }
    if let Some(one) = &source.secret_ref
        && let Some(object) = sources.object(ConfigObjectKind::Secret, &one.name, one.optional)?
    {
        for (key, value) in &object.bytes {
            if let Ok(text) = std::str::from_utf8(&value.0) {
                add(key, text);
            }
        }
    }
    Ok(())
}

/// Returns a variable's value, or `None` if its source is optional and missing.
fn resolve_variable(
    variable: &EnvVar,
    container: &Container,
    sources: &ConfigSources,
    env: &BTreeMap<String, String>,
    implicit: &BTreeMap<String, String>,
) -> Result<Option<String>, VolumeConfigError> {
    let name = &variable.name;
    if let Some(source) = &variable.value_from {
        let found = resolve_value_from(source, container, sources);
        return found.map_err(|problem| match problem {
            VolumeConfigError::Missing(text) => {
                VolumeConfigError::Missing(format!("{text}, for the variable {name}"))
            }
            VolumeConfigError::Invalid(text) => {
                VolumeConfigError::Invalid(format!("env {name}: {text}"))
            }
        });
    }
    let text = variable.value.as_deref().unwrap_or_default();
    if text.contains('\0') {
        let text = format!("env {name}: a variable cannot hold a zero byte");
        return Err(VolumeConfigError::Invalid(text));
    }
    let value = |name: &str| {
        env.get(name)
            .or_else(|| implicit.get(name))
            .map(String::as_str)
    };
    let expanded = expand(text, value);
    let too_long = || {
        let text = format!("env {name}: it has more than 128 KiB after expansion");
        VolumeConfigError::Invalid(text)
    };
    expanded.map(Some).ok_or_else(too_long)
}

fn resolve_value_from(
    source: &EnvVarSource,
    container: &Container,
    sources: &ConfigSources,
) -> Result<Option<String>, VolumeConfigError> {
    if let Some(one) = &source.config_map_key_ref {
        let key_ref = (one.name.as_str(), one.key.as_str());
        return decode_text(
            key_ref,
            sources.value(ConfigObjectKind::ConfigMap, key_ref, one.optional)?,
        );
    }
    if let Some(one) = &source.secret_key_ref {
        let key_ref = (one.name.as_str(), one.key.as_str());
        return decode_text(
            key_ref,
            sources.value(ConfigObjectKind::Secret, key_ref, one.optional)?,
        );
    }
    if let Some(one) = &source.field_ref {
        return sources.field_value(&one.field_path).map(Some);
    }
    if let Some(one) = &source.resource_field_ref {
        return sources.resource_value(container, one).map(Some);
    }
    let text = "valueFrom names no source that the agent knows: use configMapKeyRef, secretKeyRef, fieldRef or \
                resourceFieldRef";
    Err(VolumeConfigError::Invalid(text.to_owned()))
}

fn decode_text(
    (name, key): (&str, &str),
    value: Option<&[u8]>,
) -> Result<Option<String>, VolumeConfigError> {
    let Some(value) = value else {
        return Ok(None);
    };
    match std::str::from_utf8(value) {
        Ok(text) if !text.contains('\0') => Ok(Some(text.to_owned())),
        Ok(_) | Err(_) => Err(VolumeConfigError::Invalid(format!(
            "the key \"{key}\" of \"{name}\" is not text: mount it as a file"
        ))),
    }
}
