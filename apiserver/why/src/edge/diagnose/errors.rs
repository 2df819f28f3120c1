//! Checks what the errors of a container suggest against the objects of the cluster. What cannot be
//! read is not blamed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, Container, Pod, Secret, Service, Volume};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding};
use kube::ResourceExt;
use stoa_manifests::wire::{ArchivedImage, ArchivedImageList};

use super::{CAUSES_MAX, Diagnosis};
use crate::edge::read;
use crate::explain::hosts::{self, ServiceHostName};
use crate::explain::log_line::LogLine;
use crate::explain::reachability::{self, SampleEndpoint};
use crate::explain::references::{self, ContainerVariables};
use crate::explain::settings::{self, ContainerSettings};
use crate::explain::{pod, service};
use crate::finding::{Finding, ObjectName, distinct, finding, phrase};
use crate::url::with_query;

impl Diagnosis<'_> {
    /// Returns the settings and objects that explain what a container has reported. `errors` are
    /// lines of its log, or messages of its status. `is_waiting` says that its state is Waiting.
    pub(super) async fn error_causes(
        self,
        pod: &Pod,
        name: &str,
        errors: &[String],
        is_waiting: bool,
    ) -> Vec<Finding> {
        let Some((spec, container)) = pod.spec.as_ref().zip(settings::find_container(pod, name))
        else {
            return Vec::new();
        };

        let errors: Vec<_> = errors.iter().map(|line| LogLine::new(line)).collect();
        let spec = &Box::pin(self.with_host_paths(spec.clone())).await;
        let variables = self.variables(container).await;
        let mut findings = Vec::new();
        for line in &errors {
            findings.extend(
                Box::pin(self.setting_cause(pod, ContainerSettings { spec, container }, line))
                    .await,
            );
            findings.extend(references::misspelt_variable(line, &variables));
        }
        findings.extend(Box::pin(self.network_causes(pod, container, &errors, &variables)).await);

        // No error names a cause. The container may be waiting for a host that only its command names.
        if findings.is_empty() && (is_waiting || errors.iter().any(hosts::is_waiting)) {
            findings.extend(Box::pin(self.awaited_hosts(pod, container)).await);
        }
        if errors.iter().any(references::is_about_credentials) {
            for name in references::secret_names(container)
                .into_iter()
                .take(CAUSES_MAX)
            {
                if let Ok(Some(secret)) = self.get("api/v1", "secrets", name).await {
                    findings.extend(references::newline_note(container, &secret));
                    findings.extend(references::outdated_note(pod, &container.name, &secret));
                }
            }
        }

        // Several errors often have one cause.
        distinct(findings.into_iter().map(Finding::on_one_line))
    }

    /// Names the loaded images that the Pod may mean by those that it cannot pull.
    pub(super) async fn loaded_images(self, pod: &Pod) -> Vec<Finding> {
        let failed = pod::containers(pod).filter(|container| {
            matches!(
                pod::waiting_reason(container),
                Some("ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull")
            )
        });
        let images: BTreeSet<_> = failed.map(|container| &container.image).collect();
        if images.is_empty() {
            return Vec::new();
        }
        let loaded: ArchivedImageList = read::get(self.client, ArchivedImage::PATH)
            .await
            .unwrap_or_default();
        let notes = images.into_iter();
        notes
            .filter_map(|image| references::loaded_alternative(image, &loaded.items))
            .collect()
    }

    async fn variables(self, container: &Container) -> ContainerVariables {
        let mut maps = Vec::new();
        for name in references::config_map_names(container)
            .into_iter()
            .take(CAUSES_MAX)
        {
            maps.extend(self.get("api/v1", "configmaps", name).await.ok().flatten());
        }
        references::variables(container, &maps)
    }

    async fn setting_cause<'a>(
        self,
        pod: &Pod,
        settings: ContainerSettings<'a>,
        line: &LogLine<'a>,
    ) -> Option<Finding> {
        // Try the spec alone first. Each later branch costs a request, so only its own error takes it.
        if let Some(note) = settings.explain(line) {
            Some(note)
        } else if let Some(path) = settings.missing_path(line) {
            path.missing(line, self.keys(path.volume).await)
        } else if hosts::misses_localhost(line) {
            settings.silent_neighbours(line, &self.sockets(&pod.name_any()).await?)
        } else if line.says(&settings::PORT_TAKEN) {
            settings.port_owner(
                line,
                &self.sockets(&pod.name_any()).await.unwrap_or_default(),
            )
        } else {
            let account = references::refused_account(line, pod)?;
            Box::pin(self.refusal_cause(account, line)).await
        }
    }

    /// Says why the API has refused a request of the Pod's ServiceAccount.
    async fn refusal_cause(self, account: &str, line: &LogLine<'_>) -> Option<Finding> {
        const RBAC: &str = "apis/rbac.authorization.k8s.io/v1";
        let who = phrase!("it runs as the ServiceAccount {account}", account);
        let mut bindings: Vec<RoleBinding> = self.list(RBAC, "rolebindings", "").await.ok()?;
        let local = bindings.len();
        let global =
            read::list::<ClusterRoleBinding>(self.client, &format!("/{RBAC}/clusterrolebindings"))
                .await;
        bindings.extend(global.into_iter().flatten().map(|binding| RoleBinding {
            metadata: binding.metadata,
            role_ref: binding.role_ref,
            subjects: binding.subjects,
        }));

        let place = (account, self.namespace);
        let of_account = Vec::from_iter(
            bindings
                .iter()
                .filter(|binding| references::binds(binding, place)),
        );
        if of_account.is_empty()
            && let Some(note) = references::namesake_binding(&bindings, place)
        {
            return Some(finding!(PermissionMissing, "{who}, but {note}", who, note));
        }
        if line.says(&["at the cluster scope"]) {
            return Some(finding!(
                PermissionMissing,
                "{who}, and this request is for the whole cluster; only a ClusterRole with a \
                 ClusterRoleBinding can allow it",
                who
            ));
        }

        for binding in of_account
            .iter()
            .filter(|binding| binding.role_ref.kind == "Role")
            .take(CAUSES_MAX)
        {
            let role = self
                .get(RBAC, "roles", &binding.role_ref.name)
                .await
                .ok()
                .flatten();
            if let Some(note) = role.and_then(|role| references::named_rule(&role, line)) {
                return Some(finding!(PermissionMissing, "{who}, and {note}", who, note));
            }
        }
        Some(references::account_note(account, &bindings[..local]))
    }

    /// Returns the keys of a volume's ConfigMap or Secret.
    async fn keys(self, volume: &Volume) -> Option<BTreeSet<String>> {
        if let Some(source) = &volume.config_map {
            let map: ConfigMap = self
                .get("api/v1", "configmaps", &source.name)
                .await
                .ok()??;
            let binary = map.binary_data.unwrap_or_default().into_keys();
            return Some(
                map.data
                    .unwrap_or_default()
                    .into_keys()
                    .chain(binary)
                    .collect(),
            );
        }
        let name = volume.secret.as_ref()?.secret_name.as_ref()?;
        let secret: Secret = self.get("api/v1", "secrets", name).await.ok()??;
        Some(secret.data.unwrap_or_default().into_keys().collect())
    }

    async fn network_causes(
        self,
        pod: &Pod,
        container: &Container,
        errors: &[LogLine<'_>],
        variables: &ContainerVariables,
    ) -> Vec<Finding> {
        let is_relevant = errors.iter().any(|line| {
            let has_link = line.words.iter().any(|word| word.starts_with("tcp://"));
            has_link
                || hosts::is_lookup_error(line)
                || hosts::is_connection_error(line)
                || hosts::is_timeout(line)
        });
        if !is_relevant {
            return Vec::new();
        }

        let Ok(services) = self.list::<Service>("api/v1", "services", "").await else {
            return Vec::new();
        };
        let links = errors
            .iter()
            .filter_map(|line| hosts::service_link(line, &services, pod));
        let mut findings: Vec<_> = links.collect();
        let unresolved = ServiceHostName::unresolved(errors, variables, pod);
        if unresolved.is_empty() && services.is_empty() && hosts::has_unnamed_lookup(errors) {
            findings.push(finding!(
                HostUnresolved,
                "a host name does not resolve, and this namespace has no Service; Pods find each \
                 other only through Services"
            ));
        }

        for host in unresolved.iter().take(CAUSES_MAX) {
            findings.extend(Box::pin(self.lookup_cause(pod, host, &services)).await);
        }
        let failed = errors
            .iter()
            .filter(|line| hosts::is_connection_error(line));
        let is_about_a_connection = |line: &LogLine<'_>| {
            (hosts::is_connection_error(line) || hosts::is_timeout(line))
                && !hosts::misses_localhost(line)
        };
        let unreached = failed.filter_map(|line| hosts::unreached(line, &services, pod));
        if let Some((service, port)) = unreached.max_by_key(|(_, port)| port.is_some()) {
            let port = port.or_else(|| hosts::configured_port(service, container, variables));
            findings.extend(Box::pin(self.connection_cause(pod, service, port)).await);
        } else if findings.is_empty() && errors.iter().any(is_about_a_connection) {
            let configured = hosts::configured_services(&services, container, variables, pod);
            for service in configured.into_iter().take(CAUSES_MAX) {
                let port = hosts::configured_port(service, container, variables);
                findings.extend(Box::pin(self.connection_cause(pod, service, port)).await);
            }
        }
        findings
    }

    /// Says what is wrong with the Services that the command of a waiting container names.
    async fn awaited_hosts(self, pod: &Pod, container: &Container) -> Vec<Finding> {
        let Ok(services) = self.list::<Service>("api/v1", "services", "").await else {
            return Vec::new();
        };
        let mut findings = Vec::new();
        for (host, port) in ServiceHostName::awaited(container, pod)
            .iter()
            .take(CAUSES_MAX)
        {
            let local = services
                .iter()
                .find(|service| service.name_any() == host.service);
            let cause = match local {
                Some(found) if host.namespace.is_none() => {
                    Box::pin(self.connection_cause(pod, found, *port)).await
                }
                Some(_) | None => Box::pin(self.lookup_cause(pod, host, &services)).await,
            };
            findings.extend(cause.map(|cause| {
                finding!(
                    AwaitedHost,
                    "its command names {host}, and {cause}",
                    host = host.service,
                    cause
                )
            }));
        }
        findings
    }

    /// Other namespaces are read with the user's permissions, so a tenant learns nothing of them.
    async fn lookup_cause(
        self,
        pod: &Pod,
        host: &ServiceHostName,
        local: &[Service],
    ) -> Option<Finding> {
        let place = Diagnosis::new(
            self.client,
            host.namespace.as_deref().unwrap_or(self.namespace),
        );
        let services = match host.namespace {
            Some(_) => &place.list::<Service>("api/v1", "services", "").await.ok()?[..],
            None => local,
        };
        let name = &host.service;
        let Some(found) = services.iter().find(|service| service.name_any() == *name) else {
            let path = with_query(
                "/api/v1/services",
                &[("fieldSelector", &format!("metadata.name={name}"))],
            );
            let namesakes = read::list(self.client, &path).await.unwrap_or_default();
            return host.missing(services, &namesakes);
        };
        if let Some(note) = hosts::without_cluster_dns(pod) {
            return Some(note);
        }
        if let Some(member) = &host.member
            && let Ok(Some(member)) = place.get("api/v1", "pods", member).await
            && let Some(note) = hosts::other_subdomain(&member, name)
        {
            return Some(note);
        }
        if host.namespace.is_some() {
            return None;
        }

        // The Service exists. Its name can still fail to resolve if it is headless and no Pod is ready.
        let spec = found.spec.as_ref()?;
        let is_headless = spec.cluster_ip.as_deref() == Some("None");
        if !is_headless || spec.publish_not_ready_addresses == Some(true) {
            return None;
        }

        let is_member = spec
            .selector
            .as_ref()
            .is_some_and(|selector| service::selects(selector, pod.metadata.labels.as_ref()));
        let advice = is_member.then_some(phrase!(
            "; if they must find each other first, set publishNotReadyAddresses"
        ));
        let ready = self.ready_endpoints(found).await.ok()?;
        (is_member || ready == 0).then(|| {
            finding!(
                HostUnresolved,
                "{subject} is headless, so only its ready Pods have names, and it has \
                 {ready}{advice}",
                subject = ObjectName::new("service", name),
                ready,
                advice
            )
        })
    }

    async fn connection_cause(self, pod: &Pod, to: &Service, port: Option<u16>) -> Option<Finding> {
        let spec = to.spec.as_ref()?;
        let name = to.name_any();
        // A headless Service leads to any port of its Pods.
        let has_port = |port: u16| {
            spec.cluster_ip.as_deref() == Some("None")
                || spec
                    .ports
                    .iter()
                    .flatten()
                    .any(|declared| declared.port == i32::from(port))
        };
        if let Some(port) = port.filter(|port| !has_port(*port)) {
            return Some(service::missing_port(to, &port.to_string()));
        }

        let slices = self.slices(to).await.ok()?;
        if service::ready_endpoints(&slices) == 0 {
            return Some(finding!(
                NoEndpoints,
                "{subject} has no ready endpoint; see `stoa why {subject}`",
                subject = ObjectName::new("service", &name)
            ));
        }

        let policies = reachability::against(pod, self.policies().await);
        let (notes, _) = self
            .reachability(&SampleEndpoint::of(&slices), &policies)
            .await;
        Some(finding!(
            ConnectionFails,
            "{subject}: {cause}",
            subject = ObjectName::new("service", &name),
            cause = notes.first()?.finding
        ))
    }
}
