//! The records of who has a cluster IP, a node port, or a shared name (`shared_names.rs`). They change
//! in the transaction of their object. Each value has its own key, so the guard on that key keeps it
//! unique on all replicas, and unrelated objects never conflict.

pub(crate) mod queue;

pub mod shared_names;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{IPAddress, IPAddressSpec, ParentReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::Deserialize;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_objects::keys;

use crate::ids::IdSequence;
use crate::kinds::network::service::ServiceSpecExt;
use crate::service_ranges::{SYSTEM_SERVICES, ServiceRanges};
use crate::staged_txn::StagedTxn;

const SERVICES: &str = Service::URL_PATH_SEGMENT;

/// A value that only one Service may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServiceClaim {
    /// Recorded in an IPAddress.
    Address(Ipv4Addr),
    /// Recorded under a key that the API does not serve. It covers all protocols.
    NodePort(i32),
}

/// The part that both kinds of record have.
#[derive(Debug, Deserialize)]
struct NetworkClaimRecord {
    spec: IPAddressSpec,
}

impl ServiceClaim {
    pub(crate) fn key(self) -> Bytes {
        match self {
            Self::Address(address) => {
                let group = IPAddress::GROUP;
                let plural = IPAddress::URL_PATH_SEGMENT;
                keys::object(group, plural, None, &address.to_string())
            }
            Self::NodePort(number) => keys::node_port(number),
        }
    }

    fn all_of(service: &Service) -> BTreeSet<Self> {
        let Some(spec) = &service.spec else {
            return BTreeSet::new();
        };
        let address = spec.cluster_ip.as_ref().and_then(|text| text.parse().ok());
        let ports = spec
            .node_ports()
            .into_iter()
            .chain(spec.health_check_node_port);
        let ports = ports.map(Self::NodePort);
        ports.chain(address.map(Self::Address)).collect()
    }

    fn owner(self, staged: &mut StagedTxn) -> Option<ParentReference> {
        parent_in(&*staged.read(&self.key())?)
    }

    /// Returns why this Service cannot have the value. It does not name the owner, who may be
    /// another tenant.
    pub(crate) fn problem(
        self,
        staged: &mut StagedTxn,
        ranges: ServiceRanges,
        service: &ParentReference,
    ) -> Option<String> {
        let owner = self.owner(staged);
        match self {
            _ if owner.as_ref() == Some(service) => None,
            Self::Address(address) => address_problem(address, owner.is_some(), ranges, service)
                .map(|problem| format!("failed to allocate IP {address}: {problem}")),
            Self::NodePort(number)
                if owner.is_some()
                    || shared_names::is_port_claimed(staged, number, name_of(service)) =>
            {
                Some("provided port is already allocated".to_owned())
            }
            Self::NodePort(number) => {
                let range = ranges.node_ports;
                let is_inside = u32::try_from(number).is_ok_and(|n| range.usable().contains(&n));
                (!is_inside).then(|| {
                    format!(
                        "provided port is not in the valid range. The range of valid ports is {range}"
                    )
                })
            }
        }
    }

    fn record(self, service: &Service, now: Timestamp) -> Value {
        let spec = IPAddressSpec {
            parent_ref: parent_of(service),
        };
        let Self::Address(address) = self else {
            return json!({ "spec": spec });
        };
        let owner_uid = service.metadata.uid.as_deref().unwrap_or_default();
        let metadata = ObjectMeta {
            name: Some(address.to_string()),
            uid: Some(IdSequence::from_text(&format!("{owner_uid} {address}")).uid()),
            creation_timestamp: Some(Time(now)),
            ..ObjectMeta::default()
        };
        json!(IPAddress { metadata, spec })
    }
}

fn address_problem(
    address: Ipv4Addr,
    is_taken: bool,
    ranges: ServiceRanges,
    service: &ParentReference,
) -> Option<String> {
    let range = ranges.cidr;
    let mut system = SYSTEM_SERVICES.iter().map(|(name, _)| *name);
    let reserved_for = system.find(|name| range.system_address(*name) == Some(address));
    if reserved_for == Some(name_of(service)) {
        None
    } else if is_taken || reserved_for.is_some() {
        Some("provided IP is already allocated".to_owned())
    } else if range.usable().contains(&address.to_bits()) {
        None
    } else {
        Some(format!(
            "provided IP is not in the valid range. The range of valid IPs is {range}"
        ))
    }
}

pub(crate) fn parent_of(service: &Service) -> ParentReference {
    ParentReference {
        group: None,
        resource: SERVICES.to_owned(),
        namespace: service.metadata.namespace.clone(),
        name: service.metadata.name.clone().unwrap_or_default(),
    }
}

fn name_of(service: &ParentReference) -> (&str, &str) {
    (
        service.namespace.as_deref().unwrap_or_default(),
        &service.name,
    )
}

fn parent_in(record: &Value) -> Option<ParentReference> {
    Some(
        codec::from_value::<NetworkClaimRecord>(record)
            .ok()?
            .spec
            .parent_ref,
    )
}

/// Returns the cluster's ranges. There are none until the first leader has stored them.
pub fn ranges(staged: &mut StagedTxn) -> Option<ServiceRanges> {
    codec::from_value::<ServiceRanges>(&*staged.read(&keys::service_ranges())?).ok()
}

/// Returns true if the Service's cluster IP is recorded as its own.
pub(crate) fn has_recorded_address(staged: &mut StagedTxn, service: &Service) -> bool {
    let text = service.spec.as_ref().and_then(|it| it.cluster_ip.as_ref());
    let claim = text.and_then(|text| text.parse().ok().map(ServiceClaim::Address));
    claim.is_some_and(|claim| claim.owner(staged) == Some(parent_of(service)))
}

/// Records the values of a Service that is about to be stored under `key`, as far as they are
/// available, and frees those that it no longer has.
pub fn record(staged: &mut StagedTxn, key: &Bytes, service: &Value, now: Timestamp) {
    let Some(ranges) = ranges(staged) else {
        return;
    };
    let Ok(service) = codec::from_value::<Service>(service) else {
        return;
    };

    let claims = ServiceClaim::all_of(&service);
    let parent = parent_of(&service);
    release(staged, key, &claims);
    for claim in claims {
        let is_recorded = claim.owner(staged).as_ref() == Some(&parent);
        if !is_recorded && claim.problem(staged, ranges, &parent).is_none() {
            staged.put(&claim.key(), claim.record(&service, now));
        }
    }
}

/// Frees the values of the Service that is stored under `key`, except those in `kept`.
pub(crate) fn release(staged: &mut StagedTxn, key: &Bytes, kept: &BTreeSet<ServiceClaim>) {
    let Some(old) = staged
        .read(key)
        .and_then(|old| codec::from_value::<Service>(&old).ok())
    else {
        return;
    };
    for claim in ServiceClaim::all_of(&old).difference(kept) {
        // `record` leaves a value that is not available to its owner.
        if claim.owner(staged) == Some(parent_of(&old)) {
            staged.remove(&claim.key());
            if let ServiceClaim::NodePort(number) = claim {
                shared_names::on_node_port_freed(staged, *number);
            }
        }
    }
}

/// Returns whether the Service that the record under `key` names has the recorded value, or `None`
/// if it names no Service.
pub(crate) fn is_in_use(staged: &mut StagedTxn, key: &Bytes) -> Option<bool> {
    let parent = parent_in(&*staged.read(key)?)?;
    if parent.group.is_some() || parent.resource != SERVICES {
        return None;
    }
    let service = keys::object("", SERVICES, parent.namespace.as_deref(), &parent.name);
    let service = staged
        .read(&service)
        .and_then(|own| codec::from_value::<Service>(&own).ok());
    let claims = service
        .as_ref()
        .map(ServiceClaim::all_of)
        .unwrap_or_default();
    Some(claims.iter().any(|claim| claim.key() == *key))
}
