//! `Provisioner`: turns watched objects and the results of commands into actions.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::host::{HostPermits, HostRecord, UNKNOWN_HOST_GRACE_MS};
use crate::lease::GroupLease;
use crate::message::{LentHost, ProvisionAction, ProvisionEvent};

/// Interval at which the hosts at a lender are listed.
const LIST_MS: u64 = 2_000;

/// The settings of a provisioner.
#[derive(Clone, Debug)]
pub struct ProvisionerSettings {
    /// A name that no other provisioner has.
    pub holder: String,
    /// The most starts, and the most stops, that run at one time.
    pub parallel: usize,
    /// Whether the hosts can be listed.
    pub has_lender: bool,
    /// The time between two status commands for a host, if there is such a command.
    pub status_interval_ms: Option<u64>,
}

/// The state of one provisioner. Give it the group only after the first list of its Agents.
#[derive(Debug)]
pub struct Provisioner {
    settings: ProvisionerSettings,
    lease: GroupLease,
    hosts: BTreeMap<String, HostRecord>,
    /// While a list is in flight: the hosts that it must contain.
    listing: Option<BTreeSet<String>>,
    next_list_ms: u64,
    /// False until the lender has been listed, and while that fails.
    is_provider_usable: bool,
    /// The hosts at the lender that have no Agent, each with the time from which it may be stopped.
    orphans: BTreeMap<String, u64>,
    /// When the status command is next due for each host, or `None` while it runs.
    checks: BTreeMap<String, Option<u64>>,
    is_shutting_down: bool,
}

impl Provisioner {
    /// Creates a provisioner that has seen nothing yet.
    #[must_use]
    pub fn new(settings: ProvisionerSettings) -> Self {
        Self {
            lease: GroupLease::new(
                settings.holder.clone(),
                settings.has_lender || settings.status_interval_ms.is_some(),
            ),
            hosts: BTreeMap::new(),
            listing: None,
            next_list_ms: 0,
            is_provider_usable: !settings.has_lender,
            orphans: BTreeMap::new(),
            checks: BTreeMap::new(),
            is_shutting_down: false,
            settings,
        }
    }

    /// Whether this provisioner has the group's lease.
    #[must_use]
    pub fn is_holder(&self, now_ms: u64) -> bool {
        self.lease.is_held(now_ms) && !self.is_shutting_down
    }

    /// Returns the time by which all starts must have ended, unless the lease is renewed.
    #[must_use]
    pub const fn start_deadline_ms(&self) -> u64 {
        self.lease.end_ms()
    }

    /// Handles an event. Call [`Self::poll`] afterwards.
    pub fn handle(&mut self, event: ProvisionEvent, now_ms: u64) {
        match event {
            ProvisionEvent::Group(group) => self.lease.on_watched(group.as_deref(), now_ms),
            ProvisionEvent::LeaseWritten(group) => self.lease.on_written(group.as_deref(), now_ms),
            ProvisionEvent::Agent(name, Some(agent)) if !self.hosts.contains_key(&name) => {
                self.hosts.insert(name, HostRecord::new(agent));
            }
            ProvisionEvent::Agent(name, agent) => {
                self.update(&name, |host| host.on_watched(&name, agent, now_ms))
            }
            ProvisionEvent::AgentWritten(name, agent) => {
                self.update(&name, |host| host.on_written(agent, now_ms))
            }
            ProvisionEvent::StartEnded(name, outcome) => {
                self.update(&name, |host| host.on_start_ended(outcome))
            }
            ProvisionEvent::StopEnded(name, outcome) => {
                self.update(&name, |host| host.on_stop_ended(outcome, now_ms))
            }
            ProvisionEvent::Checked(name, outcome) => {
                self.checks.remove(&name);
                self.update(&name, |host| host.on_checked(outcome));
            }
            ProvisionEvent::Listed(listed) => self.on_listed(listed, now_ms),
        }
    }

    fn update(&mut self, name: &str, change: impl FnOnce(&mut HostRecord)) {
        self.hosts.get_mut(name).map(change);
    }

    fn on_listed(&mut self, listed: Result<BTreeMap<String, LentHost>, String>, now_ms: u64) {
        let expected = self.listing.take().unwrap_or_default();
        self.next_list_ms = now_ms + LIST_MS;
        self.is_provider_usable = listed.is_ok();
        self.lease.lender_error = listed.as_ref().err().cloned();
        let Ok(listed) = listed else { return };
        for name in expected {
            self.update(&name, |host| host.on_listed(listed.get(&name)));
        }
        self.orphans = listed
            .into_keys()
            .filter(|name| !self.hosts.contains_key(name))
            .map(|name| {
                let due_ms = self.orphans.get(&name).copied();
                (name, due_ms.unwrap_or(now_ms + UNKNOWN_HOST_GRACE_MS))
            })
            .collect();
    }

    /// Returns the actions that are due.
    pub fn poll(&mut self, now_ms: u64) -> Vec<ProvisionAction> {
        let is_holder = self.is_holder(now_ms);
        let lease = (!self.is_shutting_down)
            .then(|| self.lease.poll(now_ms))
            .flatten();
        let mut actions: Vec<_> = lease.map(ProvisionAction::WriteLease).into_iter().collect();
        let (mut starts, mut stops) = self.running();
        for (name, host) in &mut self.hosts {
            (starts, stops) = (
                starts - usize::from(host.is_starting()),
                stops - usize::from(host.is_stopping()),
            );
            let permits = HostPermits {
                is_holder,
                may_start: starts < self.settings.parallel && self.is_provider_usable,
                may_stop: stops < self.settings.parallel,
            };
            actions.extend(std::iter::from_fn(|| host.step(name, permits, now_ms)));
            (starts, stops) = (
                starts + usize::from(host.is_starting()),
                stops + usize::from(host.is_stopping()),
            );
        }
        self.hosts.retain(|_, host| !host.is_finished());
        self.orphans
            .retain(|name, _| is_holder && !self.hosts.contains_key(name));
        let due = self.orphans.extract_if(.., |_, due_ms| *due_ms <= now_ms);
        actions.extend(due.map(|(name, _)| ProvisionAction::StopOrphan(name)));
        if self.list_ms(now_ms).is_some_and(|at_ms| at_ms <= now_ms) {
            let expected = self.hosts.iter().filter(|(_, host)| host.should_exist());
            self.listing = Some(expected.map(|(name, _)| name.clone()).collect());
            actions.push(ProvisionAction::ListHosts);
        }
        if is_holder && let Some(interval_ms) = self.settings.status_interval_ms {
            actions.extend(self.due_checks(interval_ms, now_ms));
        }
        actions
    }

    /// Starts the status commands that have been due longest.
    fn due_checks(&mut self, interval_ms: u64, now_ms: u64) -> Vec<ProvisionAction> {
        self.checks.retain(|name, due_ms| {
            due_ms.is_none() || self.hosts.get(name).is_some_and(HostRecord::should_exist)
        });
        for (name, _) in self.hosts.iter().filter(|(_, host)| host.should_exist()) {
            self.checks
                .entry(name.clone())
                .or_insert(Some(now_ms + interval_ms));
        }
        let running = self.checks.values().filter(|ms| ms.is_none()).count();
        let all = self.checks.iter_mut();
        let mut due: Vec<_> = all
            .filter(|(_, due_ms)| due_ms.is_some_and(|ms| ms <= now_ms))
            .collect();
        due.sort_by_key(|(_, due_ms)| **due_ms);
        due.truncate(self.settings.parallel.saturating_sub(running));
        let start = |(name, due_ms): (&String, &mut Option<u64>)| {
            *due_ms = None;
            ProvisionAction::Check(name.clone())
        };
        due.into_iter().map(start).collect()
    }

    /// Returns the numbers of starts and of stops that run.
    #[must_use]
    pub fn running(&self) -> (usize, usize) {
        let count = |is_running: fn(&HostRecord) -> bool| {
            self.hosts.values().filter(|host| is_running(host)).count()
        };
        (
            count(HostRecord::is_starting),
            count(HostRecord::is_stopping),
        )
    }

    fn list_ms(&self, now_ms: u64) -> Option<u64> {
        (self.settings.has_lender && self.listing.is_none() && self.is_holder(now_ms))
            .then_some(self.next_list_ms)
    }

    /// Returns when to call [`Self::poll`] again if no event arrives.
    #[must_use]
    pub fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let retries = self.hosts.values().filter_map(|host| host.next_ms(now_ms));
        let lease_ms = if self.is_shutting_down {
            None
        } else {
            self.lease.next_ms(now_ms)
        };
        let checks = self.checks.values().flatten().copied();
        let checks = checks.filter(|due_ms| now_ms < *due_ms);
        retries
            .chain(checks)
            .chain(lease_ms)
            .chain(self.list_ms(now_ms))
            .min()
    }

    /// Aborts the starts, and begins no others. The hosts keep running.
    pub const fn shut_down(&mut self) {
        self.is_shutting_down = true;
    }

    /// Returns the patch of the group's status that lets a standby take over at once.
    #[must_use]
    pub fn release(&self) -> Option<Value> {
        self.lease.release()
    }
}
