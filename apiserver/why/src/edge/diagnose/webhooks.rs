//! Follows admission webhooks to the endpoints of their Services.

use k8s_openapi::api::admissionregistration::v1::ServiceReference;
use k8s_openapi::api::core::v1::Service;
use stoa_health::Health;

use super::Diagnosis;
use crate::edge::read::{ReadResult, error_text};
use crate::explain::health_suffix;
use crate::explain::webhook::{self, WebhookConfigurationOutline};
use crate::finding::{Finding, ObjectName, Phrase, finding};

impl Diagnosis<'_> {
    /// Says why a webhook's Service cannot be called.
    pub(in crate::edge) async fn webhook_fault(
        self,
        to: &ServiceReference,
    ) -> ReadResult<Option<Phrase>> {
        let place = Diagnosis::new(self.client, &to.namespace);
        let found: Option<Service> = place.get("api/v1", "services", &to.name).await?;
        let slices = match &found {
            Some(service) => place.slices(service).await?,
            None => Vec::new(),
        };
        Ok(webhook::service_fault(to, found.as_ref(), slices))
    }

    /// Explains a configuration, starting with a one-line summary.
    pub(super) async fn webhooks(
        self,
        subject: &ObjectName,
        configuration: &WebhookConfigurationOutline,
    ) -> Vec<Finding> {
        let mut findings = vec![finding!(
            State,
            "{subject} has {webhooks}",
            subject,
            webhooks = Phrase::count(configuration.webhooks.len(), "webhook")
        )];
        let mut is_failing = false;
        for webhook in &configuration.webhooks {
            let name = &webhook.name;
            let Some(to) = &webhook.client_config.service else {
                findings.push(finding!(
                    NotChecked,
                    "webhook {name} has a URL, which is not checked",
                    name
                ));
                continue;
            };
            findings.push(match self.webhook_fault(to).await {
                Ok(None) => finding!(State, "webhook {name} has an endpoint", name),
                Ok(Some(fault)) => {
                    is_failing |= webhook::is_required(webhook);
                    webhook::fault_line(webhook, &fault)
                }
                Err(error) => finding!(
                    NotChecked,
                    "webhook {name} is not checked: {error}",
                    name,
                    error = error_text(&error)
                ),
            });
        }

        if is_failing {
            findings[0].append(health_suffix(&Health::problem(webhook::UNAVAILABLE)));
        }
        findings
    }
}
