//! `POST /apis/stoa.dev/v1/agents/NAME/ingresssecrets`: how an agent fetches the certificates and passwords that
//! the Ingresses of the built-in class name.

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::config::ConfigData;
pub use crate::kinds::ingress_parameters::BUILTIN_INGRESS_CONTROLLER;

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
    /// The name of the Ingress, or empty for the default certificate of some IngressParameters.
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
        /// The keys that the Ingress uses, and no other.
        data: ConfigData,
    },
    /// The Secret does not exist.
    Missing,
    /// No such Ingress of the built-in class names the Secret.
    NotNamed,
}

/// The servers set this annotation to the class of an Ingress, if that is another name for `stoa`.
pub const CLASS_ALIAS_ANNOTATION: &str = "stoa.dev/builtin-class";

/// What the author of an Ingress is told if its `tls` names no Secret, and its class has none either.
pub const NO_DEFAULT_CERTIFICATE: &str = "spec.tls names no Secret, and the IngressClass has no default \
    certificate, so HTTPS fails; set secretName, or let an administrator set defaultCertificate in the \
    IngressParameters";

/// Returns the class that an Ingress names.
#[must_use]
pub fn ingress_class(ingress: &Ingress) -> Option<&str> {
    let field = || ingress.spec.as_ref()?.ingress_class_name.as_ref();
    let annotation = ingress.annotations().get("kubernetes.io/ingress.class");
    annotation.or_else(field).map(String::as_str)
}

/// Returns the value that [`CLASS_ALIAS_ANNOTATION`] must have. `class` is the IngressClass that it names.
#[must_use]
pub fn class_alias(class: Option<&IngressClass>) -> Option<&str> {
    let controller = class?.spec.as_ref()?.controller.as_deref();
    let name = class?.metadata.name.as_deref();
    name.filter(|name| *name != "stoa" && controller == Some(BUILTIN_INGRESS_CONTROLLER))
}

/// Returns true if the agents serve this Ingress: its class is `stoa` or an alias of that, or it has none.
#[must_use]
pub fn is_builtin_ingress(ingress: &Ingress) -> bool {
    let alias = ingress.annotations().get(CLASS_ALIAS_ANNOTATION);
    ingress_class(ingress).is_none_or(|name| name == "stoa" || alias.is_some_and(|it| it == name))
}
