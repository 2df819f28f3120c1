//! Names the missing Secret of an IngressClass's default certificate. The agents' events omit the
//! name, because tenants read them. These checks have only the permissions of the user who asks.

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kube::ResourceExt;
use stoa_manifests::kinds::ingress_parameters::{IngressParameters, parameters_name};
use stoa_manifests::wire::{hosts_without_secret, ingress_class};

use super::Diagnosis;
use crate::edge::read;
use crate::finding::{Finding, finding};
use crate::url::path_segment;

impl Diagnosis<'_> {
    /// Returns a finding if the Ingress wants its class's default certificate, and that is missing.
    pub(super) async fn missing_class_certificate(self, ingress: &Ingress) -> Option<Finding> {
        if hosts_without_secret(ingress.spec.as_ref()?).is_empty() {
            return None;
        }
        let name = path_segment(ingress_class(ingress).unwrap_or("stoa"));
        let path = format!("/apis/networking.k8s.io/v1/ingressclasses/{name}");
        let class: IngressClass = read::get(self.client, &path).await.ok()?;
        let path = read::stoa_object(None, "ingressparameters", parameters_name(&class)?);
        let parameters: IngressParameters = read::get(self.client, &path).await.ok()?;
        self.missing_default_certificate(&parameters).await
    }

    /// Returns a finding if the parameters name a Secret that does not exist.
    pub(in crate::edge) async fn missing_default_certificate(
        self,
        parameters: &IngressParameters,
    ) -> Option<Finding> {
        let secret = parameters.spec.default_certificate.as_ref()?;
        let there = Diagnosis::new(self.client, &secret.namespace);
        let found = there.get::<Secret>("api/v1", "secrets", &secret.name).await;
        matches!(found, Ok(None)).then(|| {
            finding!(
                ObjectMissing,
                "the Secret {namespace}/{name}, the default certificate of the IngressParameters \
                 {parameters}, does not exist; create it with `stoa create secret tls {name} -n \
                 {namespace} --cert FILE --key FILE`",
                namespace = secret.namespace,
                name = secret.name,
                parameters = parameters.name_any()
            )
        })
    }
}
