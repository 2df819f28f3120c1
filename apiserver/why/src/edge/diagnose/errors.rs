//! Checks what the errors of a container suggest against the objects of the cluster. What cannot be
//! read is not blamed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, Container, Pod, Secret, Service, Volume};
use k8s_openapi::api::rbac::v1::{ClusterRoleBinding, RoleBinding};
use kube::ResourceExt;
use manifests::wire::{ArchivedImage, ArchivedImageList};

use super::{CAUSES_MAX, Diagnosis};
use crate::edge::read;
use crate::explain::hosts::{self, ServiceHostName};
use crate::explain::log_line::LogLine;
use crate::explain::reachability::{self, SampleEndpoint};
use crate::explain::references::{self, ContainerVariables};
use crate::explain::settings::{self, ContainerSettings};
use crate::explain::{pod, service};
use crate::url::with_query;

impl Diagnosis<'_> {
    /// Returns the settings and objects that explain what a container has reported.
    pub(super) async fn error_causes(
        self,
        own: &Pod,
        name: &str,
        errors: &[String],
    ) -> Vec<String> {
        let Some((spec, container)) = own.spec.as_ref().zip(settings::find_container(own, name))
        else {
            return Vec::new();
        };
        let errors: Vec<_> = errors.iter().map(|line| LogLine::new(line)).collect();
        let spec = &Box::pin(self.with_host_paths(spec.clone())).await;
        let variables = self.variables(container).await;
        let mut lines = Vec::new();
        for line in &errors {
            lines.extend(
                Box::pin(self.setting_cause(own, ContainerSettings { spec, container }, line))
                    .await,
            );
            lines.extend(references::misspelt_variable(line, &variables));
        }
        lines.extend(Box::pin(self.network_causes(own, container, &errors, &variables)).await);
        if lines.is_empty() && errors.iter().any(hosts::is_waiting) {
            lines.extend(Box::pin(self.awaited_hosts(own, container)).await);
        }
        if errors.iter().any(references::is_about_credentials) {
            for name in references::secret_names(container)
                .into_iter()
                .take(CAUSES_MAX)
            {
                let secret = self.get("api/v1", "secrets", name).await.ok().flatten();
                lines.extend(secret.and_then(|it| references::newline_note(container, &it)));
            }
        }
        let mut seen = BTreeSet::new();
        let lines = lines.iter().map(|line| pod::one_line(line));
        lines.filter(|line| seen.insert(line.clone())).collect()
    }

    /// Names the loaded images that the Pod may mean by those that it cannot pull.
    pub(super) async fn loaded_images(self, own: &Pod) -> Vec<String> {
        let failed = pod::containers(own).filter(|one| {
            matches!(
                pod::waiting_reason(one),
                Some("ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull")
            )
        });
        let images: BTreeSet<_> = failed.map(|one| &one.image).collect();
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
        own: &Pod,
        settings: ContainerSettings<'a>,
        line: &LogLine<'a>,
    ) -> Option<String> {
        if let Some(note) = settings.explain(line) {
            Some(note)
        } else if let Some(path) = settings.missing_path(line) {
            path.missing(line, self.keys(path.volume).await)
        } else if hosts::misses_localhost(line) {
            settings.silent_neighbours(line, &self.sockets(&own.name_any()).await?)
        } else if line.says(&settings::PORT_TAKEN) {
            settings.port_owner(
                line,
                &self.sockets(&own.name_any()).await.unwrap_or_default(),
            )
        } else {
            let account = references::refused_account(line, own)?;
            Box::pin(self.refusal_cause(account, line)).await
        }
    }

    /// Says why the API has refused a request of the Pod's ServiceAccount.
    async fn refusal_cause(self, account: &str, line: &LogLine<'_>) -> Option<String> {
        const RBAC: &str = "apis/rbac.authorization.k8s.io/v1";
        let who = format!("it runs as the ServiceAccount {account}");
        let mut bindings: Vec<RoleBinding> = self.list(RBAC, "rolebindings", "").await.ok()?;
        let local = bindings.len();
        let global =
            read::list::<ClusterRoleBinding>(self.client, &format!("/{RBAC}/clusterrolebindings"))
                .await;
        bindings.extend(global.into_iter().flatten().map(|it| RoleBinding {
            metadata: it.metadata,
            role_ref: it.role_ref,
            subjects: it.subjects,
        }));
        let place = (account, self.namespace);
        let own = Vec::from_iter(bindings.iter().filter(|it| references::binds(it, place)));
        if own.is_empty()
            && let Some(note) = references::namesake_binding(&bindings, place)
        {
            return Some(format!("{who}, but {note}"));
        }
        if line.says(&["at the cluster scope"]) {
            return Some(format!(
                "{who}, and this request is for the whole cluster; only a ClusterRole with a ClusterRoleBinding can allow it"
            ));
        }
        for binding in own
            .iter()
            .filter(|it| it.role_ref.kind == "Role")
            .take(CAUSES_MAX)
        {
            let role = self
                .get(RBAC, "roles", &binding.role_ref.name)
                .await
                .ok()
                .flatten();
            if let Some(note) = role.and_then(|role| references::named_rule(&role, line)) {
                return Some(format!("{who}, and {note}"));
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
        own: &Pod,
        container: &Container,
        errors: &[LogLine<'_>],
        variables: &ContainerVariables,
    ) -> Vec<String> {
        let is_relevant = errors.iter().any(|line| {
            let has_link = line.words.iter().any(|word| word.starts_with("tcp://"));
            has_link || hosts::is_lookup_error(line) || hosts::is_connection_error(line)
        });
        if !is_relevant {
            return Vec::new();
        }
        let Ok(services) = self.list::<Service>("api/v1", "services", "").await else {
            return Vec::new();
        };
        let links = errors
            .iter()
            .filter_map(|line| hosts::service_link(line, &services, own));
        let mut lines: Vec<_> = links.collect();
        let unresolved = ServiceHostName::unresolved(errors, variables, own);
        if unresolved.is_empty() && services.is_empty() && hosts::has_unnamed_lookup(errors) {
            lines.push("a host name does not resolve, and this namespace has no Service; Pods find each other only through Services".to_owned());
        }
        for host in unresolved.iter().take(CAUSES_MAX) {
            lines.extend(Box::pin(self.lookup_cause(own, host, &services)).await);
        }
        let failed = errors
            .iter()
            .filter(|line| hosts::is_connection_error(line));
        let unreached = failed.filter_map(|line| hosts::unreached(line, &services, own));
        if let Some((service, port)) = unreached.max_by_key(|(_, port)| port.is_some()) {
            let port = port.or_else(|| hosts::configured_port(service, container, variables));
            lines.extend(Box::pin(self.connection_cause(own, service, port)).await);
        }
        lines
    }

    /// Says what is wrong with the Services that the command of a waiting container names.
    async fn awaited_hosts(self, own: &Pod, container: &Container) -> Vec<String> {
        let Ok(services) = self.list::<Service>("api/v1", "services", "").await else {
            return Vec::new();
        };
        let mut lines = Vec::new();
        for (host, port) in ServiceHostName::awaited(container, own)
            .iter()
            .take(CAUSES_MAX)
        {
            let mut local = services.iter().filter(|_| host.namespace.is_none());
            let cause = match local.find(|one| one.name_any() == host.service) {
                Some(found) => Box::pin(self.connection_cause(own, found, *port)).await,
                None => Box::pin(self.lookup_cause(own, host, &services)).await,
            };
            lines.extend(cause.map(|it| format!("its command names {}, and {it}", host.service)));
        }
        lines
    }

    /// Other namespaces are read with the user's permissions, so a tenant learns nothing of them.
    async fn lookup_cause(
        self,
        own: &Pod,
        host: &ServiceHostName,
        local: &[Service],
    ) -> Option<String> {
        let place = Diagnosis::new(
            self.client,
            host.namespace.as_deref().unwrap_or(self.namespace),
        );
        let services = match host.namespace {
            Some(_) => &place.list::<Service>("api/v1", "services", "").await.ok()?[..],
            None => local,
        };
        let name = &host.service;
        let Some(found) = services.iter().find(|one| one.name_any() == *name) else {
            let path = with_query(
                "/api/v1/services",
                &[("fieldSelector", &format!("metadata.name={name}"))],
            );
            let namesakes = read::list(self.client, &path).await.unwrap_or_default();
            return host.missing(services, &namesakes);
        };
        if let Some(note) = hosts::without_cluster_dns(own) {
            return Some(note);
        }
        if let Some(member) = &host.member
            && let Ok(Some(member)) = place.get("api/v1", "pods", member).await
            && let Some(note) = hosts::other_subdomain(&member, name)
        {
            return Some(note);
        }
        let spec = found.spec.as_ref().filter(|_| host.namespace.is_none())?;
        let is_headless = spec.cluster_ip.as_deref() == Some("None");
        if !is_headless || spec.publish_not_ready_addresses == Some(true) {
            return None;
        }
        let is_member = spec
            .selector
            .as_ref()
            .is_some_and(|it| service::selects(it, own.metadata.labels.as_ref()));
        let advice = is_member
            .then_some("; if they must find each other first, set publishNotReadyAddresses");
        let ready = self.ready_endpoints(found).await.ok()?;
        (is_member || ready == 0).then(|| format!(
            "service/{name} is headless, so only its ready Pods have names, and it has {ready}{}",
            advice.unwrap_or_default()
        ))
    }

    async fn connection_cause(self, own: &Pod, to: &Service, port: Option<u16>) -> Option<String> {
        let spec = to.spec.as_ref()?;
        let name = to.name_any();
        // A headless Service leads to any port of its Pods.
        let has_port = |port: u16| {
            spec.cluster_ip.as_deref() == Some("None")
                || spec
                    .ports
                    .iter()
                    .flatten()
                    .any(|it| it.port == i32::from(port))
        };
        if let Some(port) = port.filter(|port| !has_port(*port)) {
            return Some(service::missing_port(to, &port.to_string()));
        }
        let slices = self.slices(to).await.ok()?;
        if service::ready_endpoints(&slices) == 0 {
            return Some(format!(
                "service/{name} has no ready endpoint; see `stoa why service/{name}`"
            ));
        }
        let policies = reachability::against(own, self.policies().await);
        let (notes, _) = self
            .reachability(&SampleEndpoint::of(&slices), &policies)
            .await;
        Some(format!("service/{name}: {}", notes.first()?.text))
    }
}
