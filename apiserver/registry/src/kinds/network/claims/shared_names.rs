//! Records the claims on Ingress hosts and on the ports of load balancers and external IPs. Unlike a
//! taken cluster IP, a taken name does not fail the write: the object waits, and is annotated. The
//! transaction that releases a name also removes the annotation of the next in its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use bytes::Bytes;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{Agent, GROUP};
use stoa_manifests::wire::{SharedName, SharedPort, WAITS_FOR_ANNOTATION, ingress_hosts};
use stoa_objects::{keys, metadata, object};

use super::queue::{NameClaim, NameClaimQueue};
use super::{SERVICES, ServiceClaim};
use crate::kinds::network::service::{EXTERNAL_IPS_HELD, HEADLESS, ServiceSpecExt};
use crate::staged_txn::StagedTxn;

/// Records the claims of an Ingress or a Service that is about to be stored under `key`.
pub(crate) fn record(staged: &mut StagedTxn, key: &Bytes, object: &mut Value) {
    update_queues(staged, key, &names_of(key, object));
    annotate(staged, key, object);
}

/// Removes the claims of the object that is stored under `key`.
pub(crate) fn release(staged: &mut StagedTxn, key: &Bytes) {
    update_queues(staged, key, &BTreeSet::new());
}

/// Returns true if a Service other than this one claims the number on an agent's address.
pub(super) fn is_port_claimed(staged: &mut StagedTxn, number: i32, service: (&str, &str)) -> bool {
    let mut claims = read_queue(staged, &keys::shared_port(number))
        .claims
        .into_iter();
    claims.any(|claim| claim.is_on_agent && !claim.is_of(service))
}

/// Returns the namespace that owns an Ingress host.
pub(crate) fn host_owner(staged: &mut StagedTxn, host: &str) -> Option<String> {
    let queue = read_queue(staged, &keys::shared_host(host));
    Some(queue.claims.into_iter().next()?.namespace)
}

/// Updates the Services that waited for a node port which has just been freed.
pub(super) fn on_node_port_freed(staged: &mut StagedTxn, number: i32) {
    for claim in read_queue(staged, &keys::shared_port(number)).claims {
        refresh(staged, &object_key(&claim));
    }
}

/// Replaces the claims of the object under `key`, and updates the objects that get a name by that.
pub(crate) fn update_queues(staged: &mut StagedTxn, key: &Bytes, wanted: &BTreeSet<SharedName>) {
    let stored = staged.read(key).map(|stored| names_of(key, &stored));
    let mut by_queue: BTreeMap<Bytes, Vec<&SharedName>> = BTreeMap::new();
    by_queue.extend((stored.iter().flatten()).map(|name| (queue_key(name), Vec::new())));
    for name in wanted {
        by_queue.entry(queue_key(name)).or_default().push(name);
    }
    let mut granted = BTreeSet::new();
    for (queue_key, names) in by_queue {
        let before = read_queue(staged, &queue_key);
        let mut queue = before.clone();
        let removed = set_claims(staged, &mut queue, name_in(key), &names);
        for (at, claim) in queue.claims.iter().enumerate() {
            if removed.iter().any(|gone| gone.conflicts_with(claim)) && queue.blocker(at).is_none()
            {
                granted.insert(object_key(claim));
            }
        }
        if queue == before {
            continue;
        }
        if queue.claims.is_empty() {
            staged.remove(&queue_key);
        } else {
            staged.put(&queue_key, json!(queue));
        }
    }
    granted.remove(key);
    granted.iter().for_each(|other| refresh(staged, other));
}

/// Makes `names` the object's claims in one queue. Returns the claims that this has removed.
fn set_claims(
    staged: &StagedTxn,
    queue: &mut NameClaimQueue,
    object: (&str, &str),
    names: &[&SharedName],
) -> Vec<NameClaim> {
    for name in names {
        if queue.position(object, name).is_none() {
            queue.insert(NameClaim {
                namespace: object.0.to_owned(),
                object: object.1.to_owned(),
                name: SharedName::clone(name),
                is_on_agent: is_on_agent(staged, name),
            });
        }
    }
    let is_dropped = |claim: &mut NameClaim| claim.is_of(object) && !names.contains(&&claim.name);
    queue.claims.extract_if(.., is_dropped).collect()
}

/// Brings the annotation of a stored object up to date.
pub(crate) fn refresh(staged: &mut StagedTxn, key: &Bytes) {
    let Some(stored) = staged.read(key) else {
        return;
    };
    let mut object = Value::clone(&stored);
    annotate(staged, key, &mut object);
    if object != *stored {
        staged.put(key, object);
    }
}

fn annotate(staged: &mut StagedTxn, key: &Bytes, object: &mut Value) {
    let mut awaited = names_of(key, object);
    awaited.retain(|name| !is_granted(staged, name_in(key), name));
    let metadata = metadata::map_mut(object);
    if !awaited.is_empty() {
        let annotations = metadata.entry("annotations").or_insert(Value::Null);
        annotations[WAITS_FOR_ANNOTATION] = json!(awaited).to_string().into();
    } else if let Some(Value::Object(annotations)) = metadata.get_mut("annotations")
        && annotations.remove(WAITS_FOR_ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
}

fn is_granted(staged: &mut StagedTxn, object: (&str, &str), name: &SharedName) -> bool {
    let queue = read_queue(staged, &queue_key(name));
    let position = queue.position(object, name);
    let Some(at) = position.filter(|at| queue.blocker(*at).is_none()) else {
        return false;
    };
    match name {
        SharedName::LoadBalancer(port) | SharedName::ExternalIp(port)
            if queue.claims[at].is_on_agent =>
        {
            let owner = ServiceClaim::NodePort(port.port).owner(staged);
            owner.is_none_or(|owner| super::name_of(&owner) == object)
        }
        SharedName::Host(_) | SharedName::LoadBalancer(_) | SharedName::ExternalIp(_) => true,
    }
}

/// Returns the names that an Ingress or a Service claims.
pub(crate) fn names_of(key: &Bytes, object: &Value) -> BTreeSet<SharedName> {
    if keys::parse(key).is_some_and(|parts| parts.plural == SERVICES) {
        let service = codec::from_value::<Service>(object).ok();
        return service.as_ref().map(ports_of).unwrap_or_default();
    }
    let ingress = codec::from_value::<Ingress>(object).ok();
    let hosts = ingress.iter().flat_map(ingress_hosts);
    hosts.map(|host| SharedName::Host(host.into())).collect()
}

fn ports_of(service: &Service) -> BTreeSet<SharedName> {
    let mut names = BTreeSet::new();
    let Some(spec) = &service.spec else {
        return names;
    };
    let ports_on = |address: Option<Ipv4Addr>| {
        spec.ports.iter().flatten().map(move |port| SharedPort {
            address,
            protocol: port.protocol.as_deref().unwrap_or("TCP").to_owned(),
            port: port.port,
        })
    };
    let requested = spec.load_balancer_ip.as_ref().filter(|ip| !ip.is_empty());
    if spec.is_load_balancer()
        && spec.load_balancer_class.is_none()
        && let Ok(address) = requested.map(|ip| ip.parse()).transpose()
    {
        names.extend(ports_on(address).map(SharedName::LoadBalancer));
    }
    let status = service.status.iter();
    let mut conditions = status.flat_map(|status| status.conditions.iter().flatten());
    let is_routed = spec.has_cluster_ip() && spec.cluster_ip.as_deref() != Some(HEADLESS);
    if is_routed && conditions.all(|condition| condition.type_ != EXTERNAL_IPS_HELD) {
        let addresses = spec.external_ips.iter().flatten();
        let addresses = addresses.filter_map(|ip| ip.parse().ok().map(Some));
        names.extend(addresses.flat_map(ports_on).map(SharedName::ExternalIp));
    }
    names
}

/// Reads all agents, but only for a new claim on an external IP, which needs a permission.
fn is_on_agent(staged: &StagedTxn, name: &SharedName) -> bool {
    let SharedName::ExternalIp(port) = name else {
        return matches!(name, SharedName::LoadBalancer(_));
    };
    let prefix = keys::resource_prefix(GROUP, "agents");
    let agents = staged.view().prefix(&prefix);
    let mut addresses = agents.filter_map(|item| {
        let status = object::decode_as::<Agent>(&item.value)?.status?;
        let advertised = status.address?.parse::<SocketAddrV4>().ok();
        let advertised = advertised.map(|address| *address.ip());
        advertised.or(status.ip.and_then(|ip| ip.parse().ok()))
    });
    addresses.any(|address| Some(address) == port.address)
}

fn read_queue(staged: &mut StagedTxn, key: &Bytes) -> NameClaimQueue {
    let record = staged.read(key);
    let queue = record.and_then(|record| codec::from_value(&record).ok());
    queue.unwrap_or_default()
}

fn queue_key(name: &SharedName) -> Bytes {
    match name {
        SharedName::Host(host) => keys::shared_host(host),
        SharedName::LoadBalancer(at) | SharedName::ExternalIp(at) => keys::shared_port(at.port),
    }
}

pub(crate) fn object_key(claim: &NameClaim) -> Bytes {
    let (group, plural) = match claim.name {
        SharedName::Host(_) => (Ingress::GROUP, Ingress::URL_PATH_SEGMENT),
        SharedName::LoadBalancer(_) | SharedName::ExternalIp(_) => ("", SERVICES),
    };
    keys::object(group, plural, Some(&claim.namespace), &claim.object)
}

/// Returns the namespace and the name of the object under a key.
fn name_in(key: &Bytes) -> (&str, &str) {
    let parts = keys::parse(key);
    parts.map_or(("", ""), |it| (it.namespace.unwrap_or_default(), it.name))
}
