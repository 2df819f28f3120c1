//! `IngressParameters`: the settings of the built-in Ingress that no single Ingress may choose.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::IngressClass;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the parameters of the built-in classes that name none.
pub const DEFAULT_PARAMETERS: &str = "default";

/// The settings of an IngressClass with the controller `stoa.dev/ingress`. A class names them in
/// `spec.parameters`. Those named `default` apply to the classes that name none.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "IngressParameters",
    plural = "ingressparameters",
    singular = "ingressparameter",
    shortname = "ingparams",
    category = "stoa",
    derive = "PartialEq",
    printcolumn(
        name = "Certificate",
        type_ = "string",
        json_path = ".spec.defaultCertificate.name"
    ),
    printcolumn(name = "Redirect", type_ = "boolean", json_path = ".spec.sslRedirect"),
    printcolumn(
        name = "Identity",
        type_ = "string",
        json_path = ".spec.identity.namespace"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct IngressParametersSpec {
    /// The TLS Secret for the hosts that have none of their own. Every namespace's hosts are served with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_certificate: Option<CertificateReference>,
    /// If true, HTTP is redirected to HTTPS for the hosts under an Ingress's `tls`, unless its annotation
    /// `ssl-redirect` says otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ssl_redirect: bool,
    /// The Pod that NetworkPolicies take the Ingress for. If no class has one, that is a Pod of
    /// ingress-nginx, and no policy keeps the Ingress from the Pods of its own host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<IngressIdentity>,
}

/// A TLS Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CertificateReference {
    /// Its namespace.
    #[schemars(regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,
    /// Its name.
    #[schemars(regex(pattern = "^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
}

/// The namespace and the labels of a Pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct IngressIdentity {
    /// The namespace, which need not exist. If it does, its labels count.
    #[schemars(regex(pattern = "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,
    /// The labels of the Pod.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl Default for IngressIdentity {
    /// Returns that of a Pod of ingress-nginx's own manifests.
    fn default() -> Self {
        let labels = [
            ("app.kubernetes.io/component", "controller"),
            ("app.kubernetes.io/instance", "ingress-nginx"),
            ("app.kubernetes.io/name", "ingress-nginx"),
        ];
        Self {
            namespace: "ingress-nginx".to_owned(),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
        }
    }
}

/// Returns the name of a class's IngressParameters, or `None` if another controller serves it.
#[must_use]
pub fn parameters_name(class: &IngressClass) -> Option<&str> {
    let spec = class.spec.as_ref()?;
    if spec.controller.as_deref() != Some(BUILTIN_INGRESS_CONTROLLER) {
        return None;
    }
    Some(
        spec.parameters
            .as_ref()
            .map_or(DEFAULT_PARAMETERS, |named| &named.name),
    )
}

/// The `controller` of the IngressClasses that the agents serve.
pub const BUILTIN_INGRESS_CONTROLLER: &str = "stoa.dev/ingress";
