//! The rules for the data of each type of Secret (kubernetes/kubernetes `pkg/apis/core/validation`,
//! `ValidateSecret`).

pub(crate) mod token;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use objects::status::StatusCause;
use serde_json::Value;

/// Checks a Secret by its type.
#[must_use]
pub(crate) fn check(object: &Value) -> Vec<StatusCause> {
    let has = |key: &str| object["data"].get(key).is_some();
    let missing = |keys: &[&str]| {
        let absent = keys.iter().filter(|key| !has(key));
        absent
            .map(|key| StatusCause::required(format!("data[{key}]"), ""))
            .collect()
    };
    match object["type"].as_str().unwrap_or_default() {
        token::TYPE => check_account_annotation(object),
        "kubernetes.io/dockercfg" => check_json(object, ".dockercfg"),
        "kubernetes.io/dockerconfigjson" => check_json(object, ".dockerconfigjson"),
        "kubernetes.io/basic-auth" if !has("username") && !has("password") => {
            missing(&["username", "password"])
        }
        "kubernetes.io/ssh-auth" if object["data"]["ssh-privatekey"] == "" => {
            vec![StatusCause::required("data[ssh-privatekey]", "")]
        }
        "kubernetes.io/ssh-auth" => missing(&["ssh-privatekey"]),
        "kubernetes.io/tls" => missing(&["tls.crt", "tls.key"]),
        _ => Vec::new(),
    }
}

fn check_account_annotation(object: &Value) -> Vec<StatusCause> {
    let named = object["metadata"]["annotations"][token::NAME_ANNOTATION].as_str();
    if named.is_some_and(|name| !name.is_empty()) {
        return Vec::new();
    }
    vec![StatusCause::required(
        format!("metadata.annotations[{}]", token::NAME_ANNOTATION),
        "",
    )]
}

/// Checks that the key exists and holds JSON. Messages never contain the data.
fn check_json(object: &Value, key: &str) -> Vec<StatusCause> {
    let path = format!("data[{key}]");
    let Some(encoded) = object["data"].get(key).and_then(Value::as_str) else {
        return vec![StatusCause::required(path, "")];
    };
    let text = STANDARD.decode(encoded).unwrap_or_default();
    if serde_json::from_slice::<serde::de::IgnoredAny>(&text).is_ok() {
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
