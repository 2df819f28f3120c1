//! `AgentAccount`: the exact resource accounting of one agent.

mod offered;
mod ports;
mod volumes;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::resources::{Ranges, Resources};

pub(crate) use self::volumes::VolumeCharge;
use self::volumes::VolumeCharges;
use super::affinity_index::AffinityIndex;
use super::device_users::DeviceUsers;
use super::load_index::AgentLoad;
use super::{ResourceSource, SoftHold, TopologyCounts, is_within};
use crate::model::{ObjectKey, ObjectName, ReservationHold, ReservedParts, TaskShape};
use crate::object_cache::ObjectCache;

/// The task or offer that a charge belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChargeOwner {
    /// A task, by uid.
    Task(String),
    /// An offer.
    Offer(ObjectKey),
    /// A Volume.
    Volume(ObjectKey),
}

/// Calls `each` with the part of `amount` that each source provides: the reservations first, and
/// `rest` for what remains.
pub(crate) fn split_by_source(
    amount: &Resources,
    (reserved, rest): (&ReservedParts, &ResourceSource),
    mut each: impl FnMut(&ResourceSource, &Resources),
) {
    let mut left = Cow::Borrowed(amount);
    for (key, part) in reserved {
        let part = Resources::min(part, &left);
        left = Cow::Owned(left.saturating_sub(&part));
        if !part.is_zero() {
            each(&Some(key.clone()), &part);
        }
    }
    each(rest, &left);
}

/// The resource accounting of one agent. Allocates no maps unless the agent has reservations or
/// charged ports.
#[derive(Clone, Debug)]
pub struct AgentAccount {
    total: Resources,
    open: bool,
    /// Whether a cordon is all that keeps the agent closed.
    pub(crate) is_only_cordoned: bool,
    /// Whether its group would stop the agent if it were empty.
    pub(crate) is_removable: bool,
    /// Scalars charged from unreserved resources.
    unreserved: Resources,
    /// The part of those that is charged to offers.
    offered: Resources,
    /// Scalars charged from each reservation.
    charged_by_reservation: BTreeMap<ObjectKey, Resources>,
    /// Charged ports, sorted by owner. Ports are sets of numbers, so they cannot be tracked as sums
    /// like scalars.
    ports: Vec<(ChargeOwner, ResourceSource, Ranges)>,
    /// The node ports of all Services, shared by all accounts.
    node_ports: Arc<Ranges>,
    /// The ports of `total` that are node ports.
    withheld_ports: Ranges,
    /// The resources that each reservation holds on this agent.
    holds: BTreeMap<ObjectKey, ReservationHold>,
    /// The Volumes on this agent, if any. Copies of the account share them.
    volumes: Option<Arc<VolumeCharges>>,
    /// Capacity that only some tasks may take. It is not subtracted from `free`.
    pub(super) soft_holds: Vec<SoftHold>,
    /// What reservations will hold later. It is not subtracted from `free` either.
    pub(super) bookings: Vec<super::Booking>,
    /// The number of Pod addresses that tasks have. Offers have none, and they count in no share.
    pub(super) addresses: u32,
    pub(crate) device_users: DeviceUsers,
    /// Free unreserved resources.
    free: Resources,
    /// How loaded the agent is.
    pub(super) load: AgentLoad,
    /// Stamp of this agent's entry in the capacity journal, or 0 if it has none.
    pub(super) journal_stamp: u64,
    /// The affinity index, shared by all accounts.
    pub(super) affinity: Arc<AffinityIndex>,
}

impl Default for AgentAccount {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl AgentAccount {
    /// Creates an empty, closed account.
    pub(super) fn new(affinity: Arc<AffinityIndex>) -> Self {
        Self {
            total: Resources::default(),
            open: false,
            is_only_cordoned: false,
            is_removable: false,
            unreserved: Resources::default(),
            offered: Resources::default(),
            charged_by_reservation: BTreeMap::new(),
            ports: Vec::new(),
            node_ports: Arc::default(),
            withheld_ports: Ranges::default(),
            holds: BTreeMap::new(),
            volumes: None,
            soft_holds: Vec::new(),
            bookings: Vec::new(),
            addresses: 0,
            device_users: DeviceUsers::default(),
            free: Resources::default(),
            load: AgentLoad::ZERO,
            journal_stamp: 0,
            affinity,
        }
    }

    /// Whether the agent is available for tasks and offers: it is ready, not cordoned, and has no
    /// outstanding offer from an earlier term.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open
    }

    pub(super) fn set_open(&mut self, open: bool) {
        self.open = open;
    }

    /// Whether the account holds no state and can be removed.
    pub(super) fn is_empty(&self) -> bool {
        let idle = self.unreserved.is_zero()
            && self.charged_by_reservation.is_empty()
            && self.ports.is_empty()
            && self.device_users.is_empty()
            && self.addresses == 0;
        !self.open
            && self.total.is_zero()
            && self.holds.is_empty()
            && self.bookings.is_empty()
            && self.volumes.is_none()
            && idle
    }

    /// Returns the agent's capacity.
    #[must_use]
    pub fn total(&self) -> &Resources {
        &self.total
    }

    pub(super) fn set_capacity(&mut self, total: Resources, node_ports: Arc<Ranges>) {
        self.withheld_ports = total.ports().intersection(&node_ports);
        (self.total, self.node_ports) = (total, node_ports);
    }

    /// Charges the resources of a task or offer. If the charge includes ports, it must be the
    /// owner's only charge from that source.
    pub(super) fn charge(
        &mut self,
        owner: &ChargeOwner,
        source: &ResourceSource,
        resources: &Resources,
    ) {
        self.charge_scalars(source, resources);
        if matches!(owner, ChargeOwner::Offer(_)) && source.is_none() {
            self.offered = self.offered.saturating_add(&resources.without_ports());
        }
        if !resources.ports().is_empty() {
            let entry = (owner.clone(), source.clone(), resources.ports().clone());
            match self.find_ports(owner, source) {
                Ok(at) => {
                    if let Some(known) = self.ports.get_mut(at) {
                        *known = entry;
                    }
                }
                // Most agents have one such charge, and `insert` would allocate four.
                Err(_) if self.ports.capacity() == 0 => self.ports = vec![entry],
                Err(at) => self.ports.insert(at, entry),
            }
        }
    }

    fn charge_scalars(&mut self, source: &ResourceSource, resources: &Resources) {
        let sum = match source {
            None => &mut self.unreserved,
            Some(reservation) => self
                .charged_by_reservation
                .entry(reservation.clone())
                .or_default(),
        };
        *sum = sum.saturating_add(&resources.without_ports());
    }

    /// Releases a charge.
    pub(super) fn release(
        &mut self,
        owner: &ChargeOwner,
        source: &ResourceSource,
        resources: &Resources,
    ) {
        if matches!(owner, ChargeOwner::Offer(_)) && source.is_none() {
            self.offered = self.offered.saturating_sub(resources);
        }
        match source {
            None => self.unreserved = self.unreserved.saturating_sub(&resources.without_ports()),
            Some(reservation) => {
                if let Some(sum) = self.charged_by_reservation.get_mut(reservation) {
                    *sum = sum.saturating_sub(&resources.without_ports());
                    if sum.is_zero() {
                        self.charged_by_reservation.remove(reservation);
                    }
                }
            }
        }
        if !resources.ports().is_empty()
            && let Ok(at) = self.find_ports(owner, source)
        {
            self.ports.remove(at);
        }
    }

    /// Binary-searches `ports` for the owner and source.
    fn find_ports(&self, owner: &ChargeOwner, source: &ResourceSource) -> Result<usize, usize> {
        self.ports
            .binary_search_by(|(known, from, _)| (known, from).cmp(&(owner, source)))
    }

    /// Returns the number of Pod addresses that tasks have.
    pub(crate) fn used_addresses(&self) -> u32 {
        self.addresses
    }

    /// Whether charges and reservations together exceed the capacity.
    #[must_use]
    pub(crate) fn is_overcommitted(&self) -> bool {
        let charged = self.total_charged().without_ports().without_revocable();
        let is_exceeded = |(key, held): (&ObjectKey, &ReservationHold)| {
            let used = self.charged(&Some(key.clone())).without_ports();
            !held.resources.contains(&used)
        };
        !self.total.contains(&charged)
            || !self.uncharged().contains(&self.unused_holds(None))
            || self.holds.iter().any(is_exceeded)
    }

    /// Returns what each reservation holds on this agent.
    #[must_use]
    pub fn holds(&self) -> &BTreeMap<ObjectKey, ReservationHold> {
        &self.holds
    }

    /// Sets what a reservation holds on this agent, or clears it.
    pub(super) fn set_hold(&mut self, reservation: &ObjectKey, held: Option<ReservationHold>) {
        match held {
            Some(held) => self.holds.insert(reservation.clone(), held),
            None => self.holds.remove(reservation),
        };
    }

    /// Returns the total charged from one source.
    #[must_use]
    pub fn charged(&self, source: &ResourceSource) -> Resources {
        let mut charged = match source {
            None => self.unreserved.clone(),
            Some(reservation) => self
                .charged_by_reservation
                .get(reservation)
                .cloned()
                .unwrap_or_default(),
        };
        let ports = self.ports.iter().filter(|(_, from, _)| from == source);
        charged.set_ports(union_all(ports.map(|(.., some)| some)));
        charged
    }

    /// Returns the total charged from all sources.
    #[must_use]
    pub fn total_charged(&self) -> Resources {
        let drawn = self.charged_by_reservation.values();
        let mut charged = drawn.fold(self.unreserved.clone(), |sum, part| {
            sum.saturating_add(part)
        });
        charged.set_ports(union_all(self.ports.iter().map(|(.., some)| some)));
        charged
    }

    /// Recomputes the free resources and the load after a change. Returns the previous free
    /// resources.
    pub(super) fn recompute_free(&mut self) -> Resources {
        let free = if self.holds.is_empty() {
            self.uncharged()
        } else {
            self.uncharged().saturating_sub(&self.unused_holds(None))
        };
        let free = self.without_node_ports(free);
        let before = std::mem::replace(&mut self.free, free);
        self.load = AgentLoad::new(&self.total, &self.free_or_offered());
        before
    }

    /// Calls `read` with the shape's topology counts. Returns `None` if no other task affects the
    /// shape.
    pub(crate) fn with_topology_counts<R>(
        &self,
        cache: &ObjectCache,
        shape: &TaskShape,
        read: impl FnOnce(&TopologyCounts) -> R,
    ) -> Option<R> {
        self.affinity.with_topology_counts(cache, shape, read)
    }

    /// Returns the free unreserved resources.
    pub(super) fn free_unreserved(&self) -> &Resources {
        &self.free
    }

    /// Returns the free resources of a source. Saturates at zero if the agent shrank below its
    /// charges.
    #[must_use]
    pub fn free(&self, source: &ResourceSource) -> Cow<'_, Resources> {
        let Some(reservation) = source else {
            return Cow::Borrowed(&self.free);
        };
        let held = self.holds.get(reservation).map(|held| &held.resources);
        Cow::Owned(held.map_or_else(Resources::default, |held| {
            let unused = held.saturating_sub(&self.charged(source));
            self.without_node_ports(Resources::min(&unused, &self.uncharged()))
        }))
    }

    /// Returns an upper bound on the free scalars in any one source (a reservation, or the
    /// unreserved resources).
    pub(crate) fn free_upper_bound(&self) -> Cow<'_, Resources> {
        if self.holds.is_empty() {
            Cow::Borrowed(&self.free)
        } else {
            Cow::Owned(self.uncharged())
        }
    }

    /// Returns the distinct pools that have unused reservations on this agent.
    pub(super) fn reserved_pools(&self) -> Vec<ObjectName> {
        let holds = self.holds.iter();
        let left = holds.filter(|(key, _)| !self.free(&Some((*key).clone())).is_zero());
        let mut pools: Vec<ObjectName> = left.map(|(_, held)| held.pool.clone()).collect();
        pools.sort();
        pools.dedup();
        pools
    }

    /// Returns all uncharged resources, reserved or not.
    #[must_use]
    pub fn uncharged(&self) -> Resources {
        self.total.saturating_sub(&self.total_charged())
    }

    /// Returns the most that the reservation could hold on this agent: everything except what is
    /// used outside the reservation or held by other reservations.
    #[must_use]
    pub(crate) fn reservable(&self, reservation: &ObjectKey) -> Resources {
        let others = self.unused_holds(Some(reservation));
        let own = self.charged(&Some(reservation.clone()));
        self.uncharged()
            .saturating_sub(&others)
            .saturating_add(&own)
    }

    /// Returns the unused resources of all reservations but `except`.
    fn unused_holds(&self, except: Option<&ObjectKey>) -> Resources {
        let others = self.holds.iter().filter(|(key, _)| Some(*key) != except);
        others.fold(Resources::default(), |sum, (key, held)| {
            let used = self.charged(&Some(key.clone()));
            sum.saturating_add(&held.resources.saturating_sub(&used))
        })
    }

    /// Returns the exclusive reservation that excludes `pool` from this agent, if any.
    #[must_use]
    pub(crate) fn excluding_reservation(&self, pool: &str) -> Option<(&ObjectKey, &ObjectName)> {
        self.holds
            .iter()
            .find(|(_, held)| held.exclusive && !is_within(pool, &held.pool))
            .map(|(key, held)| (key, &held.pool))
    }
}

/// Returns the union of the port ranges.
fn union_all<'a>(ranges: impl Iterator<Item = &'a Ranges>) -> Ranges {
    Ranges::new(ranges.flat_map(|ranges| ranges.as_slice().iter().copied()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Ledger;
    use crate::time::UnixMillis;

    fn resources(text: &str) -> Resources {
        text.parse::<stoa_manifests::resources::ResourceList>()
            .unwrap()
            .exact()
            .unwrap()
    }

    #[test]
    fn unused_reserved_resources_are_not_free() {
        let agent = ObjectName::from("n");
        let reservation = ObjectKey::new("default", "r");
        let own = Some(reservation.clone());
        let mut ledger = Ledger::default();
        let left = |ledger: &Ledger, source: &ResourceSource| {
            let account = ledger.get("n").unwrap();
            account.free(source).into_owned()
        };
        ledger.set_capacity(&agent, resources("cpus=8;ports=[1-10]"));
        let held = ReservationHold {
            framework: None,
            task: None,
            pool: "a".into(),
            resources: resources("cpus=3"),
            exclusive: false,
            nominee_leaves_at: UnixMillis::EPOCH,
        };
        ledger.set_hold(&agent, &reservation, Some(held));
        assert_eq!(left(&ledger, &None), resources("cpus=5;ports=[1-10]"));
        let task = ChargeOwner::Task("t".to_owned());
        let one = resources("cpus=1;ports=[2-3]");
        ledger.charge(&agent, &task, &None, &one);
        assert_eq!(left(&ledger, &None), resources("cpus=4;ports=[1,4-10]"));
        let other = ChargeOwner::Task("u".to_owned());
        let two = resources("cpus=2");
        ledger.charge(&agent, &other, &own, &two);
        assert_eq!(left(&ledger, &None), resources("cpus=4;ports=[1,4-10]"));
        assert_eq!(left(&ledger, &own), resources("cpus=1"));
        let capacity = ledger.get("n").unwrap().reservable(&reservation);
        assert_eq!(capacity, resources("cpus=7;ports=[1,4-10]"));
        ledger.set_hold(&agent, &reservation, None);
        assert_eq!(left(&ledger, &None), resources("cpus=5;ports=[1,4-10]"));
        ledger.release(&agent, &task, &None, &one);
        assert_eq!(left(&ledger, &None), resources("cpus=6;ports=[1-10]"));
    }
}
