//! Finds the problems of Services and Ingresses.

use std::collections::BTreeMap;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Event, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use kube::{Client, ResourceExt};
use stoa_health::Health;
use stoa_manifests::ingress::ProblemEffect;
use stoa_manifests::kinds::ingress_parameters::IngressParameters;
use stoa_manifests::kinds::{API_VERSION, Agent};

use crate::edge::diagnose::Diagnosis;
use crate::edge::lister::ScopedLister;
use crate::edge::read::{self, ReadResult};
use crate::explain::reachability::SampleEndpoint;
use crate::explain::{agent, outage, service};
use crate::finding::{Finding, ObjectName};
use crate::problems::{ProblemExample, ProblemGroups};

/// The Services whose sockets and policies are examined, and the Ingresses whose Secrets are.
const SERVICES_MAX: usize = 100;

pub(super) const NETWORKING: &str = "networking.k8s.io/v1";

/// Adds Services and Ingresses. Returns a text if some Services were not examined.
pub(in crate::edge) async fn add_network(
    lister: &mut ScopedLister<'_>,
    groups: &mut ProblemGroups,
) -> ReadResult<Option<String>> {
    let services = lister
        .grouped("v1", "services", |service: &Service| {
            Some(service.name_any())
        })
        .await?;
    if groups.wants("ingresses") && !lister.forbidden.contains_key("services") {
        let mut ingresses = Vec::new();
        lister
            .for_each(NETWORKING, "ingresses", |ingress| ingresses.push(ingress))
            .await?;
        let events = outage_events(lister, "Ingress").await?;
        add_ingresses(lister.client, groups, ingresses, &services, &events).await;
    }
    if groups.wants("ingressparameters") && lister.has_listed_all("services") {
        Box::pin(add_default_certificates(lister.client, groups)).await;
    }
    if groups.wants("services") {
        let events = outage_events(lister, "Service").await?;
        add_unserved(groups, &services, &events);
    }
    // The Prometheus operator creates this Service, and scrapes the port of every Node.
    let is_scraped = services.contains_key(&("kube-system".to_owned(), "kubelet".to_owned()));
    if is_scraped && groups.wants("agents") {
        add_closed_kubelet_ports(lister, groups).await?;
    }

    let of_service = |slice: &EndpointSlice| slice.labels().get(service::NAME_LABEL).cloned();
    let slices = lister
        .grouped("discovery.k8s.io/v1", "endpointslices", of_service)
        .await?;
    if !groups.wants("services") || lister.forbidden.contains_key("endpointslices") {
        return Ok(None);
    }

    // Group the policies by namespace only. The name in each key is empty.
    let policies = lister
        .grouped(NETWORKING, "networkpolicies", |_: &NetworkPolicy| None)
        .await?;
    let mut served = Vec::new();
    for ((namespace, name), service) in services
        .into_iter()
        .filter_map(|(key, mut all)| Some((key, all.pop()?)))
    {
        let slices = slices
            .get(&(namespace.clone(), name.clone()))
            .map_or(&[][..], Vec::as_slice);
        if !groups.wants_name(&name) {
            continue;
        }
        let subject = ObjectName::new("service", &name);
        let key = (namespace, subject.to_string());

        // If a Service lacks endpoints because its workload has no available Pod, the workload is
        // the cause, so the Service is not listed.
        if let Some(reason) = service::endpoint_problem(&service, slices)
            && !groups.waits_for_workload(&service)
        {
            groups.add(
                key,
                subject,
                Health::problem(reason),
                ProblemExample::Service(Box::new(service)),
            );
        } else {
            let mut endpoints = SampleEndpoint::of(slices);
            // Skip the Pods that are already listed. Their sockets would show the same problem.
            endpoints.retain(|endpoint| !groups.has_problem(&key.0, &endpoint.name));
            if !endpoints.is_empty() {
                served.push((key, subject, endpoints));
            }
        }
    }

    let skipped = served.split_off(served.len().min(SERVICES_MAX)).len();
    let notes = served.iter().map(|((namespace, _), _, endpoint)| {
        let policies = policies
            .get(&(namespace.clone(), String::new()))
            .map_or(&[][..], Vec::as_slice);
        Diagnosis::new(lister.client, namespace).reachability(endpoint, policies)
    });
    for ((mut notes, _), (key, subject, _)) in join_all(notes).await.into_iter().zip(&served) {
        notes.retain(|note| note.problem.is_some());
        if let Some(reason) = notes.first().and_then(|note| note.problem) {
            let findings =
                ProblemExample::Findings(notes.into_iter().map(|note| note.finding).collect());
            groups.add(
                key.clone(),
                subject.clone(),
                Health::problem(reason),
                findings,
            );
        }
    }

    if skipped == 0 {
        return Ok(None);
    }
    Ok(Some(format!(
        "the sockets and policies of {skipped} more Services; choose a namespace, or name a Service"
    )))
}

/// Adds the IngressParameters whose default certificate is missing, if the user may read both.
async fn add_default_certificates(client: &Client, groups: &mut ProblemGroups) {
    let path = read::stoa_collection(None, "ingressparameters");
    let all = read::list::<IngressParameters>(client, &path)
        .await
        .unwrap_or_default();
    for parameters in all {
        let diagnosis = Diagnosis::new(client, "");
        let Some(finding) = diagnosis.missing_default_certificate(&parameters).await else {
            continue;
        };
        let subject = ObjectName::new("ingressparameter", &parameters.name_any());
        groups.add(
            (String::new(), subject.to_string()),
            subject,
            Health::problem("CertificateUnavailable"),
            ProblemExample::Findings(vec![finding]),
        );
    }
}

async fn add_closed_kubelet_ports(
    lister: &mut ScopedLister<'_>,
    groups: &mut ProblemGroups,
) -> ReadResult<()> {
    let mut closed = Vec::new();
    let add = |found: Agent| {
        let finding = found.status.as_ref().and_then(agent::closed_kubelet_port);
        closed.extend(finding.map(|finding| (found.name_any(), finding)));
    };
    lister.for_each(API_VERSION, "agents", add).await?;
    closed.retain(|(name, _)| groups.wants_name(name));
    for (name, finding) in closed {
        groups.add(
            (String::new(), "closed kubelet ports".to_owned()),
            ObjectName::new("agent", &name),
            Health::problem("KubeletPortClosed"),
            ProblemExample::Findings(vec![finding]),
        );
    }
    Ok(())
}

/// The events about outages, by the uid of their object.
type OutageEvents = BTreeMap<Option<String>, Vec<Event>>;

/// Lists the events in which agents report that they cannot serve an address or use a Secret. Such
/// an event names it in `fieldPath`, so the query selects those where that is not empty.
async fn outage_events(lister: &mut ScopedLister<'_>, kind: &str) -> ReadResult<OutageEvents> {
    let query = format!("?fieldSelector=involvedObject.kind%3D{kind},involvedObject.fieldPath!%3D");
    let mut all = OutageEvents::new();
    let add = |event: Event| {
        all.entry(event.involved_object.uid.clone())
            .or_default()
            .push(event)
    };
    lister
        .scan(("v1", "events"), &query, usize::MAX, add)
        .await?;
    Ok(all)
}

fn outages(
    groups: &ProblemGroups,
    events: &OutageEvents,
    object: &impl ResourceExt,
) -> Vec<Finding> {
    let events = events.get(&object.uid());
    events.map_or_else(Vec::new, |events| outage::messages(events, groups.now))
}

/// Adds the Services that an agent cannot serve.
fn add_unserved(
    groups: &mut ProblemGroups,
    services: &BTreeMap<(String, String), Vec<Service>>,
    events: &OutageEvents,
) {
    for service in services.values().flatten() {
        let own_events = events.get(&service.uid()).map_or(&[][..], Vec::as_slice);
        let mut findings = service::port_errors(service);
        let of_status = (!findings.is_empty()).then_some("PortUnavailable");
        let Some(reason) = outage::service_reason(own_events, groups.now).or(of_status) else {
            continue;
        };
        if !groups.wants_name(&service.name_any()) {
            continue;
        }
        findings.extend(outages(groups, events, service));
        let subject = ObjectName::new("service", &service.name_any());
        let key = (
            service.namespace().unwrap_or_default(),
            format!("address of {subject}"),
        );
        let health = Health::problem(reason);
        groups.add(key, subject, health, ProblemExample::Findings(findings));
    }
}

async fn add_ingresses(
    client: &Client,
    groups: &mut ProblemGroups,
    all: Vec<Ingress>,
    services: &BTreeMap<(String, String), Vec<Service>>,
    events: &OutageEvents,
) {
    for ingress in &all {
        groups.secret_users.add_ingress(ingress);
    }
    if all.len() > SERVICES_MAX {
        let note = format!(
            "the Secrets of {} more Ingresses; choose a namespace",
            all.len() - SERVICES_MAX
        );
        groups.unchecked.insert(note);
    }

    // A bad annotation on one Ingress can *close* its hosts: every request for them gets 503. That
    // also breaks the namespace's other Ingresses for those hosts, so search all of them.
    let closers = service::host_closers(&all);
    let wanted: Vec<_> = all
        .iter()
        .filter(|ingress| groups.wants_name(&ingress.name_any()))
        .collect();
    for (index, ingress) in wanted.into_iter().enumerate() {
        let namespace = ingress.namespace().unwrap_or_default();
        let is_closed_by_another = !service::closed_hosts(ingress, &closers).is_empty()
            || service::refused_passthrough(ingress, &all).is_some();
        let mut reason = if is_closed_by_another {
            Some(ProblemEffect::HostsClosed.reason())
        } else {
            ingress_problem(ingress, services)
        };
        if reason.is_none() && index < SERVICES_MAX {
            let missing = Diagnosis::new(client, &namespace)
                .missing_secrets(ingress)
                .await;
            reason = missing.first().map(|(reason, _)| *reason);
        }
        if reason.is_none() && index < SERVICES_MAX {
            let diagnosis = Diagnosis::new(client, &namespace);
            let blocked = Box::pin(diagnosis.blocked_backends(ingress)).await;
            reason = blocked.iter().find_map(|note| note.problem);
        }
        let own_events = events.get(&ingress.uid()).map_or(&[][..], Vec::as_slice);
        let reported = outage::ingress_reasons(own_events, groups.now)
            .first()
            .copied();
        if let Some(reason) = reason.or(reported) {
            let subject = ObjectName::new("ingress", &ingress.name_any());
            let example = ProblemExample::Ingress(Box::new(ingress.clone()));
            groups.add(
                (namespace, subject.to_string()),
                subject,
                Health::problem(reason),
                example,
            );
        }
    }
}

/// Returns the gravest problem that the Ingress and its Services show without a further request.
fn ingress_problem(
    ingress: &Ingress,
    services: &BTreeMap<(String, String), Vec<Service>>,
) -> Option<&'static str> {
    if let Some(gravest) = service::annotation_problems(ingress).first()
        && gravest.effect > ProblemEffect::Ignored
    {
        return Some(gravest.effect.reason());
    }
    if !stoa_manifests::wire::ingress_conflicts(ingress).is_empty() {
        return Some("HostConflict");
    }

    let namespace = ingress.namespace().unwrap_or_default();
    for backend in service::backends(ingress) {
        let key = (namespace.clone(), backend.name.clone());
        let Some(found) = services.get(&key).and_then(|named| named.first()) else {
            return Some("BackendMissing");
        };
        if let Some((reason, _)) = service::backend_problem(ingress, backend, found) {
            return Some(reason);
        }
    }

    let addresses = ingress
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    addresses.is_none_or(Vec::is_empty).then_some("Pending")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::fixtures::read;

    #[test]
    fn a_load_balancer_with_a_broken_port_is_listed() {
        let service: Service = read(
            "{metadata: {name: lb}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}, {ip: 192.0.2.2, ports: \
             [{port: 81, protocol: TCP, error: stoa.dev/PortInUse}, {port: 82, protocol: TCP}]}]}}}",
        );
        let findings = service::port_errors(&service);
        assert_eq!(findings.len(), 1);
        let text = findings[0].text();
        assert!(
            text.contains("port 81/TCP at 192.0.2.2: stoa.dev/PortInUse"),
            "{text}"
        );

        let mut groups = ProblemGroups::new(Vec::new(), None, jiff::Timestamp::UNIX_EPOCH);
        let services = BTreeMap::from([((String::new(), "lb".to_owned()), vec![service])]);
        add_unserved(&mut groups, &services, &OutageEvents::new());
        let listed = groups.into_sorted().into_iter();
        let listed = Vec::from_iter(listed.map(|group| group.health.to_string()));
        assert_eq!(listed, ["Failing:PortUnavailable"]);
    }
}
