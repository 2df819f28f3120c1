//! The rules for the data of each type of Secret (kubernetes/kubernetes `pkg/apis/core/validation`,
//! `ValidateSecret`).

pub mod token;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_objects::status::StatusCause;
use stoa_objects::{partial, partial_structs};

partial_structs! {
    /// The fields of a Secret that the server reads. The data is in Base64.
    pub(crate) struct SecretFields<'a> {
        r#type: &'a str,
        metadata: SecretMetadata<'a>,
        data: SecretData<'a>,
    }

    pub(crate) struct SecretMetadata<'a> {
        namespace: &'a str,
        annotations: AccountAnnotations<'a>,
    }

    pub(crate) struct AccountAnnotations<'a> {
        #[serde(rename = "kubernetes.io/service-account.name")]
        account: &'a str,
        #[serde(rename = "kubernetes.io/service-account.uid")]
        account_uid: &'a str,
        #[serde(rename = "stoa.dev/login-issued-at")]
        issued_at: &'a str,
    }

    pub(crate) struct SecretData<'a> {
        username: Option<&'a str>,
        password: Option<&'a str>,
        token: &'a str,
        namespace: &'a str,
        #[serde(rename = "ssh-privatekey")]
        ssh_key: &'a str,
        #[serde(rename = "tls.crt")]
        tls_certificate: Option<&'a str>,
        #[serde(rename = "tls.key")]
        tls_key: Option<&'a str>,
        #[serde(rename = ".dockercfg")]
        legacy_docker_config: Option<&'a str>,
        #[serde(rename = ".dockerconfigjson")]
        docker_config: Option<&'a str>,
    }
}

impl<'a> SecretFields<'a> {
    pub(crate) fn of(secret: &'a Value) -> Self {
        partial::read(secret)
    }
}

/// Checks a Secret by its type.
#[must_use]
pub(crate) fn check(object: &Value) -> Vec<StatusCause> {
    let secret = SecretFields::of(object);
    let data = secret.data;
    let required = |key| StatusCause::required(format!("data[{key}]"), "");
    match secret.r#type {
        token::TYPE if secret.metadata.annotations.account.is_empty() => {
            let path = format!("metadata.annotations[{}]", token::NAME_ANNOTATION);
            vec![StatusCause::required(path, "")]
        }
        "kubernetes.io/dockercfg" => check_json(data.legacy_docker_config, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => check_json(data.docker_config, ".dockerconfigjson"),
        "kubernetes.io/basic-auth" if data.username.or(data.password).is_none() => {
            vec![required("username"), required("password")]
        }
        "kubernetes.io/ssh-auth" if data.ssh_key.is_empty() => vec![required("ssh-privatekey")],
        "kubernetes.io/tls" => {
            let pair = [("tls.crt", data.tls_certificate), ("tls.key", data.tls_key)];
            let absent = pair.into_iter().filter(|(_, value)| value.is_none());
            absent.map(|(key, _)| required(key)).collect()
        }
        _ => Vec::new(),
    }
}

/// Checks that the key exists and holds JSON. Messages never contain the data.
fn check_json(encoded: Option<&str>, key: &str) -> Vec<StatusCause> {
    let path = format!("data[{key}]");
    let Some(encoded) = encoded else {
        return vec![StatusCause::required(path, "")];
    };
    let text = STANDARD.decode(encoded).unwrap_or_default();
    if codec::from_slice::<serde::de::IgnoredAny>(&text).is_ok() {
        return Vec::new();
    }
    let hidden = "<secret contents redacted>".into();
    vec![StatusCause::invalid(
        path,
        &hidden,
        "the content is not valid JSON",
    )]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_type_requires_its_keys() {
        let made = |type_: &str, data: Value| json!({"type": type_, "data": data});
        for (secret, fields) in [
            (made("Opaque", json!({})), vec![]),
            (made("my.dev/own", json!({})), vec![]),
            (
                made("kubernetes.io/tls", json!({"tls.crt": ""})),
                vec!["data[tls.key]"],
            ),
            (
                made("kubernetes.io/tls", json!({"tls.crt": "", "tls.key": ""})),
                vec![],
            ),
            (
                made("kubernetes.io/basic-auth", json!({"password": ""})),
                vec![],
            ),
            (
                made("kubernetes.io/basic-auth", json!({})),
                vec!["data[username]", "data[password]"],
            ),
            (
                made("kubernetes.io/ssh-auth", json!({"ssh-privatekey": ""})),
                vec!["data[ssh-privatekey]"],
            ),
            (
                made(
                    "kubernetes.io/dockerconfigjson",
                    json!({".dockerconfigjson": "e30="}),
                ),
                vec![],
            ),
            (
                made(
                    "kubernetes.io/dockerconfigjson",
                    json!({".dockerconfigjson": "ew=="}),
                ),
                vec!["data[.dockerconfigjson]"],
            ),
            (
                made("kubernetes.io/dockercfg", json!({})),
                vec!["data[.dockercfg]"],
            ),
            (
                made("kubernetes.io/service-account-token", json!({})),
                vec!["metadata.annotations[kubernetes.io/service-account.name]"],
            ),
        ] {
            let found: Vec<String> = check(&secret).into_iter().map(|c| c.field).collect();
            assert_eq!(found, fields, "{secret}");
        }
    }
}
