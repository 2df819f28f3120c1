//! `POST /apis/stoa.dev/v1/agents/NAME/ingresssecrets`: how an agent fetches the certificates that
//! the Ingresses of the built-in class name.

use k8s_openapi::api::networking::v1::Ingress;
use serde::{Deserialize, Serialize};

use super::config::ConfigData;

/// Maximum number of Secrets in one request.
pub const INGRESS_SECRETS_MAX: usize = 128;

/// The request body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IngressSecretsRequest {
    /// At most [`INGRESS_SECRETS_MAX`] Secrets.
    pub secrets: Vec<IngressSecretRef>,
}

/// A Secret, and an Ingress of its namespace that names it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IngressSecretRef {
    /// The namespace of both.
    pub namespace: String,
    /// The name of the Ingress.
    pub ingress: String,
    /// The name of the Secret.
    pub secret: String,
    /// The `version` from the last response for this Secret, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub seen: String,
}

/// The response body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IngressSecretsResponse {
    /// The result for each Secret, in request order.
    pub secrets: Vec<IngressSecretResult>,
}

/// The result for one Secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum IngressSecretResult {
    /// The agent has the current version.
    Unchanged,
    /// The Secret is new to the agent or has changed.
    Changed {
        /// Changes whenever the Secret changes.
        version: String,
        /// The keys `tls.crt` and `tls.key`, and no other.
        data: ConfigData,
    },
    /// The Secret does not exist.
    Missing,
    /// No such Ingress of the built-in class names the Secret.
    NotNamed,
}

/// Returns true if the agents serve this Ingress: its class is `stoa`, or it has none.
#[must_use]
pub fn is_builtin_ingress(ingress: &Ingress) -> bool {
    let field = || ingress.spec.as_ref()?.ingress_class_name.as_ref();
    let annotations = ingress.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get("kubernetes.io/ingress.class"));
    annotation.or_else(field).is_none_or(|name| name == "stoa")
}
