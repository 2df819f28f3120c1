//! Follows an Ingress to its Services, and a Service to its Pods.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
use stoa_health::Health;
use stoa_manifests::ingress::{BasicAuth, ClientCertificateAuth, IngressSettings, ProblemEffect};
use stoa_manifests::kinds::Task;
use stoa_manifests::wire::{
    BUILTIN_INGRESS_CONTROLLER, SharedName, ingress_class, ingress_conflicts, ingress_hosts,
};

use super::{CAUSES_MAX, Diagnosis, nested};
use crate::edge::read::{self, ReadResult, error_text};
use crate::explain::reachability::{ReachabilityNote, SampleEndpoint, without_egress};
use crate::explain::{self, hosts, outage, pod, service};
use crate::finding::{Finding, ObjectName, Phrase, Reason, distinct, finding};
use crate::url::path_segment;
use crate::workload::{PodOwnerKind, WorkloadView};

impl Diagnosis<'_> {
    /// Returns the number of a Service's ready endpoints.
    pub async fn ready_endpoints(self, service: &Service) -> ReadResult<usize> {
        Ok(service::ready_endpoints(&self.slices(service).await?))
    }

    /// Returns why the agents cannot serve addresses of a Service at present.
    pub async fn unserved_addresses(self, service: &Service) -> Vec<Finding> {
        outage::messages(&self.events(&service.metadata, "").await, self.now)
    }

    pub(super) async fn slices(self, service: &Service) -> ReadResult<Vec<EndpointSlice>> {
        let name = service.metadata.name.as_deref().unwrap_or_default();
        let selector = format!("{}={name}", service::NAME_LABEL);
        self.list("apis/discovery.k8s.io/v1", "endpointslices", &selector)
            .await
    }

    /// Returns what keeps connections from the endpoints, and whether their sockets are known.
    pub(in crate::edge) async fn reachability(
        self,
        endpoints: &[SampleEndpoint],
        policies: &[NetworkPolicy],
    ) -> (Vec<ReachabilityNote>, bool) {
        let all = join_all(
            endpoints
                .iter()
                .map(|endpoint| self.reachability_of(endpoint, policies)),
        )
        .await;
        let knows_sockets = all.iter().any(|(_, knows)| *knows);
        let works = all
            .iter()
            .any(|(notes, knows)| *knows && notes.iter().all(|note| note.problem.is_none()));
        let mut notes: Vec<_> = all.into_iter().flat_map(|(notes, _)| notes).collect();
        notes.dedup();

        if let Some(problem) = notes.iter().find_map(|note| note.problem)
            && works
        {
            let text = finding!(
                SelectorTooWide,
                "only some of the Pods that it selects accept connections; narrow its selector \
                 if the others do not belong to it"
            );
            notes.push(ReachabilityNote {
                problem: Some(problem),
                finding: text,
            });
        }
        (notes, knows_sockets)
    }

    /// Returns what keeps connections from the Pods of a workload, for each Service that selects them.
    pub(super) async fn unreachable_services(self, workload: &WorkloadView) -> Vec<Finding> {
        let services: Vec<Service> = self
            .list("api/v1", "services", "")
            .await
            .unwrap_or_default();
        let selecting = services.iter().filter(|service| {
            let selector = service
                .spec
                .as_ref()
                .and_then(|spec| spec.selector.as_ref());
            selector.is_some_and(|selector| {
                !selector.is_empty() && service::selects(selector, workload.pod_labels())
            })
        });
        let all = selecting.take(CAUSES_MAX);
        let all = all.map(|service| self.connection_failures(service));
        join_all(all).await.concat()
    }

    async fn connection_failures(self, service: &Service) -> Vec<Finding> {
        let endpoints = SampleEndpoint::of(&self.slices(service).await.unwrap_or_default());
        let policies = self.policies().await;
        let (notes, _) = Box::pin(self.reachability(&endpoints, &policies)).await;
        let problems = notes.into_iter().filter(|note| note.problem.is_some());
        let findings = problems.map(|note| {
            finding!(
                ConnectionFails,
                "{subject}: {cause}",
                subject = ObjectName::new("service", &service.name_any()),
                cause = note.finding
            )
        });
        findings.collect()
    }

    pub(super) async fn policies(self) -> Vec<NetworkPolicy> {
        let all = self.list("apis/networking.k8s.io/v1", "networkpolicies", "");
        all.await.unwrap_or_default()
    }

    /// Returns a reason and a text for each Secret of an Ingress that does not exist.
    pub(in crate::edge) async fn missing_secrets(
        self,
        ingress: &Ingress,
    ) -> Vec<(&'static str, Finding)> {
        let entries = ingress
            .spec
            .iter()
            .flat_map(|spec| spec.tls.iter().flatten());

        // With TLS passthrough, the backend has the certificate.
        let is_passthrough = IngressSettings::new(ingress).is_passthrough;
        let certificates = if is_passthrough {
            Vec::new()
        } else {
            entries.filter_map(|tls| tls.secret_name.clone()).collect()
        };
        let mut all: BTreeSet<_> = certificates
            .into_iter()
            .map(|name| ("CertificateUnavailable", "TLS certificate", name))
            .collect();
        all.extend(
            BasicAuth::of(&ingress.metadata)
                .map(|auth| ("PasswordsUnavailable", "auth-secret", auth.secret)),
        );
        all.extend(
            ClientCertificateAuth::of(&ingress.metadata)
                .map(|auth| ("ClientCaUnavailable", "auth-tls-secret", auth.secret)),
        );

        let mut missing = Vec::new();
        for (reason, purpose, name) in all {
            if matches!(
                self.get::<Secret>("api/v1", "secrets", &name).await,
                Ok(None)
            ) {
                missing.push((
                    reason,
                    finding!(
                        ObjectMissing,
                        "{subject}, its {purpose}, does not exist",
                        subject = ObjectName::new("secret", &name),
                        purpose
                    ),
                ));
            }
        }
        missing
    }

    async fn reachability_of(
        self,
        endpoint: &SampleEndpoint,
        policies: &[NetworkPolicy],
    ) -> (Vec<ReachabilityNote>, bool) {
        let sockets = self.sockets(&endpoint.name).await;
        let mut notes = sockets
            .as_ref()
            .map_or(Vec::new(), |text| endpoint.socket_problems(text));
        if !policies.is_empty()
            && let Ok(Some(pod)) = self.get::<Pod>("api/v1", "pods", &endpoint.name).await
        {
            let peers = self.list("apis/stoa.dev/v1", "peersets", "").await;
            notes.extend(endpoint.policy_notes(&pod, policies, &peers.unwrap_or_default()));
        }
        (notes, sockets.is_some())
    }

    /// Explains a Service, starting with a one-line summary.
    pub async fn service(self, service: &Service) -> Vec<Finding> {
        let policies = self.policies().await;
        Box::pin(self.service_under(service, &policies)).await
    }

    /// Explains a Service for clients to which these policies apply.
    async fn service_under(self, service: &Service, policies: &[NetworkPolicy]) -> Vec<Finding> {
        let spec = service.spec.clone().unwrap_or_default();
        let mut slices = match self.slices(service).await {
            Ok(slices) => slices,
            Err(error) => {
                let error = error_text(&error);
                return vec![finding!(
                    Unreadable,
                    "cannot list the Service's endpoints: {error}",
                    error
                )];
            }
        };

        // Pods that lack every target port are in a slice without ports.
        let has_ports = |slice: &EndpointSlice| slice.ports.iter().flatten().next().is_some();
        slices.retain(|slice| has_ports(slice) || spec.ports.iter().flatten().next().is_none());
        let ready = service::ready_endpoints(&slices);
        let mut findings = vec![service::headline(service, ready)];
        if spec.external_name.is_some() {
            return findings;
        }

        let balancer = service
            .status
            .as_ref()
            .and_then(|s| s.load_balancer.as_ref());
        let addresses = balancer.and_then(|balancer| balancer.ingress.as_ref());
        if spec.type_.as_deref() == Some("LoadBalancer") && addresses.is_none_or(Vec::is_empty) {
            findings.push(finding!(NoAddress, "its load balancer has no address yet"));
        }
        findings.extend(service::port_errors(service));

        let awaited = SharedName::awaited_by(&service.metadata);
        findings.extend(awaited.iter().map(|port| {
            Finding::quote(
                Reason::NameConflict,
                &pod::one_line(&port.conflict_message()),
            )
        }));

        let events = self.events(&service.metadata, "").await;
        findings.extend(outage::messages(&events, self.now));
        findings.extend(pod::latest_warnings(
            outage::other_warnings(events),
            |reason| reason != "PortTaken",
        ));

        let Some(selector) = spec.selector.as_ref().filter(|pairs| !pairs.is_empty()) else {
            let text = match service::endpoint_problem(service, &slices) {
                Some(_) => {
                    finding!(
                        NoSelector,
                        "it has no selector, and no EndpointSlice; set spec.selector to the \
                         labels of its Pods"
                    )
                }
                None => {
                    finding!(
                        NoSelector,
                        "it has no selector, so only EndpointSlices that others write give it \
                         endpoints"
                    )
                }
            };
            findings.push(text);
            return findings;
        };
        let endpoints = SampleEndpoint::of(&slices);
        let (notes, knows_sockets) = Box::pin(self.reachability(&endpoints, policies)).await;
        findings.extend(notes.into_iter().map(|note| note.finding));

        let labels = service::format_labels(selector);
        match self.list::<Pod>("api/v1", "pods", &labels).await {
            Ok(pods) if pods.is_empty() && ready == 0 => {
                findings.extend(self.unmatched(selector).await)
            }
            Ok(pods) => {
                findings.extend(service::port_problems(&spec, &pods, knows_sockets));
                findings.extend(self.pod_causes(&pods).await);
            }
            Err(error) => findings.push(finding!(
                Unreadable,
                "cannot list its Pods: {error}",
                error = error_text(&error)
            )),
        }
        findings
    }

    /// Explains a selector that matches no Pod.
    async fn unmatched(self, selector: &BTreeMap<String, String>) -> Vec<Finding> {
        let labels = service::format_labels(selector);
        let tasks = self.list::<Task>("apis/stoa.dev/v1", "tasks", &labels);
        let tasks = tasks.await.unwrap_or_default();
        if let Some(example) = tasks.first() {
            let count = Phrase::count(tasks.len(), "Task");
            let mut findings = vec![finding!(
                SelectedTasks,
                "its selector {labels} matches {count}",
                labels,
                count
            )];
            findings.extend(nested(explain::task(example)));
            return findings;
        }

        let mut findings = vec![finding!(
            SelectorUnmatched,
            "its selector {labels} matches no Pod",
            labels
        )];
        for kind in [
            PodOwnerKind::Deployment,
            PodOwnerKind::StatefulSet,
            PodOwnerKind::DaemonSet,
            PodOwnerKind::ReplicationController,
        ] {
            let mut all = self.workloads(kind).await.into_iter();
            if let Some(owner) =
                all.find(|workload| service::selects(selector, workload.pod_labels()))
            {
                findings.extend(nested(self.workload(&owner).await));
                return findings;
            }
        }

        let pods = self.list::<PartialObjectMeta>("api/v1", "pods", "").await;
        let pods: Vec<_> = pods
            .unwrap_or_default()
            .into_iter()
            .map(|pod| pod.metadata)
            .collect();
        findings.push(service::nearest_labels(selector, &pods));
        findings
    }

    pub(in crate::edge) async fn ingress(self, ingress: &Ingress) -> Vec<Finding> {
        let problems = service::annotation_problems(ingress);
        let awaited = ingress_conflicts(ingress);
        let missing = self.missing_secrets(ingress).await;
        let others = self
            .list("apis/networking.k8s.io/v1", "ingresses", "")
            .await
            .unwrap_or_default();
        let closers = service::host_closers(&others);
        let mut closed = service::closed_hosts(ingress, &closers);
        closed.extend(service::refused_passthrough(ingress, &others));

        // An address would mislead if no request gets through: an access rule cannot be enforced, or
        // every host is closed or belongs to another Ingress.
        let is_closed = problems
            .iter()
            .any(|problem| problem.effect > ProblemEffect::Ignored)
            || missing.iter().any(|(reason, _)| {
                matches!(*reason, "PasswordsUnavailable" | "ClientCaUnavailable")
            })
            || closed.len() + awaited.len() >= ingress_hosts(ingress).len().max(1);
        let mut findings = if is_closed {
            vec![finding!(
                IngressClosed,
                "{subject} is not served",
                subject = ObjectName::new("ingress", &ingress.name_any())
            )]
        } else {
            self.ingress_address(ingress).await
        };
        findings.extend(
            problems
                .into_iter()
                .map(|problem| Finding::quote(Reason::AnnotationNotHonoured, &problem.message))
                .chain(closed),
        );
        findings.extend(awaited.iter().map(|host| {
            Finding::quote(
                Reason::NameConflict,
                &pod::one_line(&host.conflict_message()),
            )
        }));

        let events = self.events(&ingress.metadata, "").await;
        let reasons = outage::ingress_reasons(&events, self.now);
        let is_failing = reasons.contains(&outage::REQUESTS_FAILING);
        if let Some(reason) = reasons.first()
            && !is_closed
        {
            findings[0].append(explain::health_suffix(&Health::problem(reason)));
        }
        findings.extend(outage::messages(&events, self.now));
        findings.extend(pod::latest_warnings(
            outage::other_warnings(events),
            |reason| {
                !["HostConflict", "AnnotationIgnored", "AccessRuleNotEnforced"].contains(&reason)
            },
        ));
        findings.extend(missing.into_iter().map(|(_, text)| text));
        if reasons.contains(&"CertificateUnavailable") {
            findings.extend(Box::pin(self.missing_class_certificate(ingress)).await);
        }
        findings.extend(Box::pin(self.backends(ingress, is_failing)).await);
        findings
    }

    /// Explains the Services of an Ingress. If its requests fail, adds the errors of their Pods.
    async fn backends(self, ingress: &Ingress, is_failing: bool) -> Vec<Finding> {
        let blocked = Box::pin(self.blocked_backends(ingress)).await;
        let mut findings = Vec::from_iter(blocked.into_iter().map(|note| note.finding));
        let policies = without_egress(self.policies().await);
        let backends = service::backends(ingress);
        let names: BTreeSet<_> = backends.iter().map(|backend| &backend.name).collect();
        for name in names {
            match self.get::<Service>("api/v1", "services", name).await {
                Ok(Some(found)) => {
                    let named = backends.iter().filter(|backend| backend.name == *name);
                    let problems = named
                        .filter_map(|backend| service::backend_problem(ingress, backend, &found));
                    let mut problems = distinct(problems.map(|(_, finding)| finding));
                    problems.sort_by_key(|finding| {
                        (
                            finding.reason != Reason::BackendUsesTls,
                            finding.quoted_text(),
                        )
                    });
                    findings.extend(problems);
                    let mut of_service = self.service_under(&found, &policies).await;
                    // An Ingress connects straight to the endpoints, without the Service's proxy.
                    of_service.retain(|finding| !finding.is_warning(outage::LISTEN_FAILED));
                    findings.extend(nested(of_service));
                    if is_failing
                        && let Ok(slices) = self.slices(&found).await
                        && let Some(endpoint) = SampleEndpoint::of(&slices).first()
                    {
                        findings.extend(Box::pin(self.backend_errors(&endpoint.name)).await);
                    }
                }
                Ok(None) => {
                    let mut others: Vec<Service> = self
                        .list("api/v1", "services", "")
                        .await
                        .unwrap_or_default();
                    // Only a Service with the backend's port can be the one that was meant.
                    others.retain(|other| {
                        let mut named = backends.iter().filter(|backend| backend.name == *name);
                        named.any(|backend| {
                            let problem = service::backend_problem(ingress, backend, other);
                            problem.is_none_or(|(reason, _)| reason != "BackendMissing")
                        })
                    });
                    findings.push(finding!(
                        ObjectMissing,
                        "{subject} does not exist{others}",
                        subject = ObjectName::new("service", name),
                        others = hosts::alternatives(name, &others)
                    ));
                }
                Err(error) => {
                    let error = error_text(&error);
                    findings.push(finding!(
                        Unreadable,
                        "cannot read {service}: {error}",
                        service = ObjectName::new("service", name),
                        error
                    ));
                }
            }
        }
        findings
    }

    /// Returns a note for each backend from which NetworkPolicies keep the built-in Ingress.
    pub(in crate::edge) async fn blocked_backends(
        self,
        ingress: &Ingress,
    ) -> Vec<ReachabilityNote> {
        let policies = self.policies().await;
        if policies.is_empty() || !stoa_manifests::wire::is_builtin_ingress(ingress) {
            return Vec::new();
        }
        let Ok(peer_sets) = self.list("apis/stoa.dev/v1", "peersets", "").await else {
            return Vec::new();
        };
        let mut backends = service::backends(ingress);
        backends.dedup();
        let mut notes = Vec::new();
        for backend in backends.into_iter().take(CAUSES_MAX) {
            let Ok(Some(found)) = self.get("api/v1", "services", &backend.name).await else {
                continue;
            };
            let Some(port) = service::backend_port(backend, &found) else {
                continue;
            };
            let mut slices = self.slices(&found).await.unwrap_or_default();
            for ports in slices.iter_mut().filter_map(|slice| slice.ports.as_mut()) {
                let name = port.name.as_deref().unwrap_or_default();
                ports.retain(|one| one.name.as_deref().unwrap_or_default() == name);
            }
            if let Some(endpoint) = SampleEndpoint::of(&slices).first()
                && let Ok(Some(pod)) = self.get::<Pod>("api/v1", "pods", &endpoint.name).await
            {
                notes.extend(endpoint.blocked_ingress(&pod, &policies, &peer_sets));
            }
        }
        notes.dedup();
        notes
    }

    /// Returns where the Ingress is served, or why it is not.
    async fn ingress_address(self, ingress: &Ingress) -> Vec<Finding> {
        let name = ingress.metadata.name.as_deref().unwrap_or_default();
        let balancer = ingress
            .status
            .clone()
            .and_then(|status| status.load_balancer);
        let points = balancer.and_then(|balancer| balancer.ingress).into_iter();
        let addresses: Vec<_> = points
            .flatten()
            .filter_map(|point| point.ip.or(point.hostname))
            .collect();
        if !addresses.is_empty() {
            return vec![finding!(
                Address,
                "{subject} is served at {addresses}",
                subject = ObjectName::new("ingress", name),
                addresses = addresses.join(", ")
            )];
        }

        let class = ingress_class(ingress).unwrap_or("stoa");
        let path = format!(
            "/apis/networking.k8s.io/v1/ingressclasses/{}",
            path_segment(class)
        );
        let found = read::find::<IngressClass>(self.client, &path).await;
        let controller = found.map(|found| found?.spec?.controller);
        let cause = match controller {
            Ok(None) => {
                finding!(
                    ObjectMissing,
                    "its IngressClass {class} does not exist; the built-in one is stoa, and so \
                     is any with the controller {builtin_ingress_controller}",
                    class,
                    builtin_ingress_controller = BUILTIN_INGRESS_CONTROLLER
                )
            }
            Ok(Some(other)) if other != BUILTIN_INGRESS_CONTROLLER => {
                finding!(
                    NoIngressController,
                    "its IngressClass {class} needs the controller {other}, which has reported \
                     no address",
                    class,
                    other
                )
            }
            Ok(Some(_)) | Err(_) => {
                finding!(
                    NoIngressController,
                    "no agent serves it; start one with --ingress-http or --ingress-https"
                )
            }
        };
        vec![
            finding!(
                NoAddress,
                "{subject} has no address",
                subject = ObjectName::new("ingress", name)
            ),
            cause,
        ]
    }
}
