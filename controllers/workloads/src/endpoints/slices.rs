//! Distributes endpoints over EndpointSlices, and rewrites as few of them as possible: every agent
//! receives each write.

use std::collections::BTreeMap;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::selected::{EndpointGroups, ResolvedPort};
use crate::cache::ObjectChange;
use crate::controller::SyncContext;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

pub(super) const SERVICE_LABEL: &str = "kubernetes.io/service-name";

pub(super) const MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";

/// Most endpoints in one slice, as in Kubernetes.
const SLICE_SIZE_MAX: usize = 100;

/// Identifies an endpoint across changes: its address, and the uid of its Pod or Task.
type EndpointIdentity = (Vec<String>, Option<String>);

/// Returns the metadata of the slices that `manager` keeps for the Service with the owner's name.
pub(super) fn metadata(owner: &impl ApiObject, manager: &str) -> ObjectMeta {
    let mut labels = owner.labels().clone();
    labels.insert(SERVICE_LABEL.to_owned(), owner.name().to_owned());
    labels.insert(MANAGER_LABEL.to_owned(), manager.to_owned());
    ObjectMeta {
        generate_name: Some(format!("{}-", owner.name())),
        namespace: Some(owner.namespace().to_owned()),
        labels: Some(labels),
        owner_references: Some(vec![owner.as_controller()]),
        ..ObjectMeta::default()
    }
}

/// Queues the Service of a slice of `manager` that has changed.
pub(super) fn observe(change: &ObjectChange, manager: &str, queue: &mut Vec<ObjectKey>) {
    if let ObjectChange::EndpointSlice(slice) = change {
        let own = slice
            .both()
            .filter(|it| it.label(MANAGER_LABEL) == Some(manager));
        queue.extend(own.filter_map(|it| Some(it.key().sibling(it.label(SERVICE_LABEL)?))));
    }
}

/// Plans the writes after which the slices of `manager` for a Service have exactly these endpoints
/// and this metadata. A group without endpoints gets one empty slice.
pub(super) fn sync(
    (service, manager): (&ObjectKey, &str),
    metadata: &ObjectMeta,
    groups: EndpointGroups,
    context: &SyncContext<'_>,
) -> WritePlan {
    let mut plan = WritePlan::default();
    let mut existing: BTreeMap<_, Vec<&EndpointSlice>> = BTreeMap::new();
    let slices = &context.cache.endpoint_slices;
    for slice in slices.with_label(&service.namespace, SERVICE_LABEL, &service.name) {
        if slice.label(MANAGER_LABEL) == Some(manager) && !slice.is_terminating() {
            existing.entry(ports_of(slice)).or_default().push(slice);
        }
    }
    let mut unused = Vec::new();
    let mut added = Vec::new();
    for (ports, endpoints) in groups {
        let own = existing.remove(&ports).unwrap_or_default();
        let (kept, new) = distribute(&own, endpoints);
        for (slice, endpoints) in own.into_iter().zip(kept) {
            match endpoints {
                Some(endpoints) => rewrite(&mut plan, slice, build(metadata, &ports, endpoints)),
                None => unused.push(slice),
            }
        }
        added.extend(
            new.into_iter()
                .map(|endpoints| build(metadata, &ports, endpoints)),
        );
    }
    unused.extend(existing.into_values().flatten());
    for mut slice in added {
        // One update in place of a deletion and a creation, between which agents would see no endpoint.
        if let Some(old) = unused.pop() {
            rewrite(&mut plan, old, slice);
        } else {
            slice.metadata.name = Some(context.generate_name(&format!("{}-", service.name)));
            plan.create(&slice);
        }
    }
    unused.into_iter().for_each(|slice| plan.delete(slice));
    plan
}

/// Returns the new endpoints of each existing slice, or `None` if it is not needed, and the
/// endpoints of the slices to add.
fn distribute(
    existing: &[&EndpointSlice],
    endpoints: Vec<Endpoint>,
) -> (Vec<Option<Vec<Endpoint>>>, Vec<Vec<Endpoint>>) {
    if endpoints.is_empty() {
        let kept = (0..existing.len()).map(|index| (index == 0).then(Vec::new));
        let placeholder = existing.is_empty().then(Vec::new);
        return (kept.collect(), placeholder.into_iter().collect());
    }
    let mut wanted: BTreeMap<_, _> = endpoints
        .into_iter()
        .map(|it| (identity(&it), it))
        .collect();
    let keep = |slice: &&EndpointSlice| {
        let old = endpoints_of(slice).iter();
        old.filter_map(|old| wanted.remove(&identity(old)))
            .collect()
    };
    let mut kept: Vec<Vec<Endpoint>> = existing.iter().map(keep).collect();
    // New endpoints go first to the slices that are written anyway.
    let mut order: Vec<usize> = (0..kept.len()).collect();
    order.sort_by_cached_key(|index| kept[*index] == endpoints_of(existing[*index]));
    let mut rest = wanted.into_values();
    for index in order {
        let space = SLICE_SIZE_MAX.saturating_sub(kept[index].len());
        kept[index].extend(rest.by_ref().take(space));
    }
    let rest: Vec<_> = rest.collect();
    let kept = kept.into_iter().map(|all| (!all.is_empty()).then_some(all));
    let added = rest.chunks(SLICE_SIZE_MAX).map(<[_]>::to_vec);
    (kept.collect(), added.collect())
}

fn endpoints_of(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

fn identity(endpoint: &Endpoint) -> EndpointIdentity {
    let uid = endpoint.target_ref.as_ref().and_then(|it| it.uid.clone());
    (endpoint.addresses.clone(), uid)
}

fn ports_of(slice: &EndpointSlice) -> Vec<ResolvedPort> {
    let port = |port: &EndpointPort| ResolvedPort {
        name: port.name.clone().unwrap_or_default(),
        number: port.port.unwrap_or(0),
        protocol: port.protocol.clone().unwrap_or_default(),
        app_protocol: port.app_protocol.clone(),
    };
    slice.ports.iter().flatten().map(port).collect()
}

fn build(metadata: &ObjectMeta, ports: &[ResolvedPort], endpoints: Vec<Endpoint>) -> EndpointSlice {
    let port = |port: &ResolvedPort| EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.number),
        protocol: Some(port.protocol.clone()),
        app_protocol: port.app_protocol.clone(),
    };
    EndpointSlice {
        metadata: metadata.clone(),
        address_type: "IPv4".to_owned(),
        endpoints: Some(endpoints),
        ports: Some(ports.iter().map(port).collect()),
    }
}

/// Gives an existing slice the content of `new`, if it differs.
fn rewrite(plan: &mut WritePlan, old: &EndpointSlice, mut new: EndpointSlice) {
    new.metadata = ObjectMeta {
        labels: new.metadata.labels,
        owner_references: new.metadata.owner_references,
        ..old.metadata.clone()
    };
    let is_same = new.metadata == old.metadata
        && endpoints_of(&new) == endpoints_of(old)
        && ports_of(&new) == ports_of(old);
    if !is_same {
        plan.update(&new);
    }
}
