//! APIService: a group version that an extension server serves.

use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::Value;
use stoa_manifests::names;

use super::{AgeFormatter, FieldCauses, KindStrategy, STATUS};

impl KindStrategy for APIService {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        if let Some(service) = &mut self.spec.get_or_insert_default().service {
            service.port.get_or_insert(443);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else { return };
        let [group, version] =
            [&spec.group, &spec.version].map(|it| it.as_deref().unwrap_or_default());
        let name = format!("{version}.{group}");
        if self.metadata.name.as_ref() != Some(&name) {
            causes.invalid(
                "metadata.name",
                &self.metadata.name,
                &format!("must be `spec.version+\".\"+spec.group`: {name:?}"),
            );
        }
        causes.required_name("spec.group", group, names::dns_subdomain);
        causes.required_name("spec.version", version, names::dns1035_label);
        causes.within(
            "spec.groupPriorityMinimum",
            Some(spec.group_priority_minimum),
            1..=20_000,
        );
        causes.within(
            "spec.versionPriority",
            Some(spec.version_priority),
            1..=1_000,
        );
        if spec.insecure_skip_tls_verify == Some(true) && spec.ca_bundle.is_some() {
            causes.invalid(
                "spec.insecureSkipTLSVerify",
                true,
                "may not be true if caBundle is present",
            );
        }
        if let Some(service) = &spec.service {
            for (path, name) in [
                ("spec.service.namespace", &service.namespace),
                ("spec.service.name", &service.name),
            ] {
                causes.required_name(path, name.as_deref().unwrap_or_default(), names::dns_label);
            }
            causes.within("spec.service.port", service.port, 1..=65_535);
        }
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let service = self.spec.as_ref().and_then(|spec| spec.service.as_ref());
        let service = service
            .and_then(|it| Some(format!("{}/{}", it.namespace.as_ref()?, it.name.as_ref()?)));
        let mut conditions = self
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        let available = conditions.find(|it| it.type_ == "Available").map(|it| {
            match (&*it.status, &it.reason) {
                ("True", _) | (_, None) => it.status.clone(),
                (status, Some(reason)) => format!("{status} ({reason})"),
            }
        });
        vec![
            service.as_deref().unwrap_or("Local").into(),
            available.as_deref().unwrap_or("Unknown").into(),
        ]
    }
}
