//! Chooses the cluster IP and the node ports of a Service. `claims.rs` records them in the same
//! transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::networking::v1::ParentReference;
use serde_json::{Value, json};
use stoa_objects::status::{StatusCause, StatusError};

use crate::draft;
use crate::ids::IdSequence;
use crate::kinds::network::claims::{self, ServiceClaim};
use crate::kinds::network::service::{HEADLESS, ServiceSpecExt, normalize};
use crate::service_ranges::ServiceRanges;
use crate::staged_txn::StagedTxn;

/// How many random values are tried before the range is searched in order. Concurrent writers
/// rarely choose the same random one, and this many fail only in a range that is almost full.
const RANDOM_PROBES: usize = 32;

/// The ports that agents offer to tasks by default. They are assigned last, because a process that
/// listens on one takes the traffic of the node port.
const TASK_PORTS: Range<u32> = 31_000..32_001;

/// Checks the values that a Service names, and assigns the missing ones. Before the cluster has
/// ranges, the Service stays as it is, and a migration completes it.
///
/// # Errors
/// 422 for a value that is taken or outside its range, 500 if a range is full.
pub(super) fn assign(staged: &mut StagedTxn, service: &mut Service) -> Result<(), StatusError> {
    let Some(mut allocator) = ServiceAllocator::new(staged, service) else {
        return Ok(());
    };
    let spec = service.spec.get_or_insert_default();
    let causes = allocator.remove_unavailable(spec);
    if !causes.is_empty() {
        return Err(StatusError::invalid(
            "",
            "Service",
            &allocator.service.name,
            causes,
        ));
    }
    allocator.fill(spec)
}

/// Gives a stored Service a cluster IP of the current range, in place of the one that it has.
///
/// # Errors
/// 500 if a range is full.
pub fn readdress(staged: &mut StagedTxn, key: &Bytes, now: Timestamp) -> Result<(), StatusError> {
    complete(staged, key, now, |spec| {
        spec.cluster_ip.take_if(|address| address != HEADLESS);
    })
}

/// Edits a stored Service. It keeps the values that it names if they are available, and gets others if not.
pub(crate) fn complete(
    staged: &mut StagedTxn,
    key: &Bytes,
    now: Timestamp,
    edit: fn(&mut ServiceSpec),
) -> Result<(), StatusError> {
    let Some(stored) = staged.read(key) else {
        return Ok(());
    };
    let old: Service = draft::decode(&stored)?;
    let Some(mut allocator) = ServiceAllocator::new(staged, &old) else {
        return Ok(());
    };
    let mut service = old.clone();
    normalize(&mut service);
    let spec = service.spec.get_or_insert_default();
    edit(spec);
    allocator.remove_unavailable(spec);
    allocator.fill(spec)?;
    let mut object = Value::clone(&stored);
    draft::encode_into(&mut object, &service);
    claims::record(staged, key, &object, now);
    if service != old {
        staged.put(key, object);
    }
    Ok(())
}

/// Finds free values for one Service.
struct ServiceAllocator<'a> {
    staged: &'a mut StagedTxn,
    ranges: ServiceRanges,
    service: ParentReference,
    /// Derived from the Service's uid, so that a write that is planned again chooses the same.
    random: IdSequence,
    /// The values that this Service has. They are not recorded yet.
    own: BTreeSet<ServiceClaim>,
}

impl<'a> ServiceAllocator<'a> {
    fn new(staged: &'a mut StagedTxn, service: &Service) -> Option<Self> {
        Some(Self {
            ranges: claims::ranges(staged)?,
            staged,
            service: claims::parent_of(service),
            random: IdSequence::from_text(service.metadata.uid.as_deref().unwrap_or_default()),
            own: BTreeSet::new(),
        })
    }

    /// Removes the values that the Service names but cannot have. Returns a cause for each.
    fn remove_unavailable(&mut self, spec: &mut ServiceSpec) -> Vec<StatusCause> {
        let mut causes = Vec::new();
        if let Some(text) = spec.cluster_ip.as_deref().filter(|text| *text != HEADLESS) {
            let problem = match text.parse() {
                Ok(address) => self.take(ServiceClaim::Address(address)),
                Err(_) => Some("must be an IPv4 address".to_owned()),
            };
            if let Some(problem) = problem {
                causes.push(StatusCause::invalid(
                    "spec.clusterIPs",
                    &json!([text]),
                    &problem,
                ));
                spec.cluster_ip = None;
            }
        }
        let ports = spec.ports.iter_mut().flatten().enumerate();
        let ports =
            ports.map(|(n, port)| (format!("spec.ports[{n}].nodePort"), &mut port.node_port));
        let health = (
            "spec.healthCheckNodePort".to_owned(),
            &mut spec.health_check_node_port,
        );
        for (path, number) in ports.chain([health]) {
            if let Some(problem) = number.and_then(|port| self.take(ServiceClaim::NodePort(port))) {
                causes.push(StatusCause::invalid(path, &json!(number.take()), &problem));
            }
        }
        causes
    }

    /// Takes a value that the Service names. Returns why it cannot.
    fn take(&mut self, claim: ServiceClaim) -> Option<String> {
        self.own.insert(claim);
        claim.problem(self.staged, self.ranges, &self.service)
    }

    fn fill(&mut self, spec: &mut ServiceSpec) -> Result<(), StatusError> {
        if spec.has_cluster_ip() && spec.cluster_ip.is_none() {
            let address = self.next_address()?.to_string();
            spec.cluster_ips = Some(vec![address.clone()]);
            spec.cluster_ip = Some(address);
        }
        if spec.assigns_node_ports() {
            self.fill_node_ports(spec)?;
        }
        if spec.has_health_check() && spec.health_check_node_port.is_none() {
            spec.health_check_node_port = Some(self.next_node_port()?);
        }
        Ok(())
    }

    /// Ports with the same number and different protocols share a node port.
    fn fill_node_ports(&mut self, spec: &mut ServiceSpec) -> Result<(), StatusError> {
        let mut by_port = BTreeMap::new();
        let mut used = BTreeSet::new();
        for port in spec.ports.iter().flatten() {
            by_port.extend(port.node_port.map(|number| (port.port, number)));
            used.extend(port.node_port.map(|number| (number, port.protocol.clone())));
        }
        for port in spec
            .ports
            .iter_mut()
            .flatten()
            .filter(|port| port.node_port.is_none())
        {
            let number = match by_port.get(&port.port) {
                Some(&shared) if !used.contains(&(shared, port.protocol.clone())) => shared,
                Some(_) | None => self.next_node_port()?,
            };
            by_port.insert(port.port, number);
            used.insert((number, port.protocol.clone()));
            port.node_port = Some(number);
        }
        Ok(())
    }

    fn next_address(&mut self) -> Result<Ipv4Addr, StatusError> {
        let range = self.ranges.cidr;
        let claim = |number| ServiceClaim::Address(Ipv4Addr::from_bits(number));
        let found = self.next(range.usable(), range.static_count(), 0..0, claim);
        found.map(Ipv4Addr::from_bits).ok_or_else(|| {
            StatusError::internal(format!(
                "failed to allocate a serviceIP: range is full: every address of {range} is in use; \
                 delete a Service, or make this one headless"
            ))
        })
    }

    fn next_node_port(&mut self) -> Result<i32, StatusError> {
        let range = self.ranges.node_ports;
        let claim = |number: u32| ServiceClaim::NodePort(number.cast_signed());
        let mut next = |skipped| self.next(range.usable(), range.static_count(), skipped, claim);
        let found = next(TASK_PORTS).or_else(|| next(0..0));
        found.map(u32::cast_signed).ok_or_else(|| {
            StatusError::internal(format!(
                "failed to allocate a nodePort: range is full: every port of {range} is in use; \
                 delete a Service, or widen --service-node-port-range"
            ))
        })
    }

    /// Takes a free value outside `skipped`. The lowest `static_count` come last.
    fn next(
        &mut self,
        range: RangeInclusive<u32>,
        static_count: u32,
        skipped: Range<u32>,
        claim: impl Fn(u32) -> ServiceClaim,
    ) -> Option<u32> {
        let first = *range.start();
        let end = range.end() + 1;
        let split = (first + static_count).min(end);
        for band in [split..end, first..split]
            .into_iter()
            .filter(|band| !band.is_empty())
        {
            let mut draw = || band.start + self.random.number() % (band.end - band.start);
            let probes: [u32; RANDOM_PROBES] = std::array::from_fn(|_| draw());
            let in_order = (probes[0]..band.end).chain(band.start..probes[0]);
            // Only the value that is taken becomes a guard of the transaction.
            let found = probes.into_iter().chain(in_order).find(|number| {
                let claim = claim(*number);
                !skipped.contains(number)
                    && !self.own.contains(&claim)
                    && !self.staged.exists(&claim.key())
                    && self.take(claim).is_none()
            });
            if found.is_some() {
                return found;
            }
        }
        None
    }
}
