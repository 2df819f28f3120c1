//! Explains why the servers cannot call an admission webhook that names a Service.

use k8s_openapi::api::admissionregistration::v1::{ServiceReference, ValidatingWebhook};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::Deserialize;

use super::service;
use crate::finding::{Finding, Phrase, finding, phrase};

pub(crate) const ADMISSION_VERSION: &str = "admissionregistration.k8s.io/v1";

pub(crate) const UNAVAILABLE: &str = "WebhookUnavailable";

/// A configuration of either kind. A mutating webhook has all fields of a validating one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct WebhookConfigurationOutline {
    pub(crate) webhooks: Vec<ValidatingWebhook>,
}

/// Whether this API version and kind are those of a mutating or validating configuration.
pub(crate) fn is_configuration((api_version, kind): (&str, &str)) -> bool {
    api_version == ADMISSION_VERSION && kind.ends_with("WebhookConfiguration")
}

/// Returns true if requests are rejected while the webhook cannot be called.
pub(crate) fn is_required(webhook: &ValidatingWebhook) -> bool {
    webhook.failure_policy.as_deref() != Some("Ignore")
        && webhook.rules.iter().flatten().next().is_some()
}

/// Says why the reference leads to no endpoint. `found` is its Service.
pub(crate) fn service_fault(
    to: &ServiceReference,
    found: Option<&Service>,
    mut slices: Vec<EndpointSlice>,
) -> Option<Phrase> {
    let ServiceReference {
        name, namespace, ..
    } = to;
    let subject = phrase!(
        "its Service {name} in the namespace {namespace}",
        name,
        namespace
    );
    let Some(found) = found else {
        return Some(phrase!(
            "{subject} does not exist; create it, or delete this configuration",
            subject
        ));
    };

    let spec = found
        .spec
        .as_ref()
        .filter(|spec| spec.external_name.is_none())?;
    let number = to.port?;
    let Some(port) = spec.ports.iter().flatten().find(|port| port.port == number) else {
        return Some(phrase!(
            "{subject} has no port {number}; correct clientConfig.service.port",
            subject,
            number
        ));
    };

    let port_name = port.name.as_deref().unwrap_or_default();
    slices.retain(|slice| {
        let mut ports = slice.ports.iter().flatten();
        ports.any(|port| port.name.as_deref().unwrap_or_default() == port_name)
    });
    (service::ready_endpoints(&slices) == 0).then(|| {
        phrase!(
            "{subject} has no ready endpoint; see `stoa why -n {namespace} svc/{name}`",
            subject,
            namespace,
            name
        )
    })
}

/// Formats a fault with its effect.
pub(crate) fn fault_line(webhook: &ValidatingWebhook, fault: &Phrase) -> Finding {
    let effect = if is_required(webhook) {
        phrase!("rejects every request that it matches")
    } else {
        phrase!("is skipped")
    };
    finding!(
        WebhookUnavailable,
        "webhook {name} {effect}: {fault}",
        name = webhook.name,
        effect,
        fault
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::fixtures::{read, rows};

    #[test]
    fn a_webhook_needs_a_ready_endpoint_of_its_port() {
        let to: ServiceReference = read("{namespace: ns, name: s, port: 443}");
        let missing = service_fault(&to, None, Vec::new()).unwrap();
        assert!(missing.to_string().contains("does not exist"), "{missing}");
        let table = "
            ports: [{port: 443}] | true |
            externalName: a.test | false |
            ports: [{port: 443}] | false | no ready endpoint
            ports: [{port: 443, name: other}] | true | no ready endpoint
            ports: [{port: 80}] | true | no port 443";
        for [spec, ready, expected] in rows(table) {
            let found: Service = read(&format!("spec: {{{spec}}}"));
            let slice = read(&format!(
                "{{ports: [{{port: 1}}], endpoints: [{{conditions: {{ready: {ready}}}}}]}}"
            ));
            let fault = service_fault(&to, Some(&found), vec![slice]);
            assert_eq!(fault.is_none(), expected.is_empty(), "{spec}");
            assert!(
                fault.unwrap_or_default().to_string().contains(expected),
                "{spec}"
            );
        }
    }

    #[test]
    fn a_webhook_that_may_fail_or_matches_nothing_is_not_required() {
        let all = [
            "rules: [{}]",
            "{rules: [{}], failurePolicy: Ignore}",
            "rules: []",
        ];
        assert_eq!(
            all.map(|yaml| is_required(&read(yaml))),
            [true, false, false]
        );
    }
}
