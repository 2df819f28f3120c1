//! `SimulatedSite`: hosts, the commands that start and stop them, and the provisioners that run those.

mod faults;
mod provisioners;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use serde_json::Value;
use stoa_controllers::model::ObjectKey;
use stoa_provisioner::{ProvisionAction, ProvisionEvent, Provisioner, ProvisionerSettings};

use super::{HistoryResult, REPLACE_MS};
use crate::allocator::agent_groups::{members, registration};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::server::{ScenarioServer, key_of, state};

/// What has happened in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteCounts {
    /// Start commands.
    pub starts: u64,
    /// Stop commands.
    pub stops: u64,
    /// Provisioners that were killed or frozen, hosts that ended or went silent, and links that were cut.
    pub faults: u64,
}

/// The settings of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct SimulatedGroup {
    pub(super) cpus: u64,
    pub(super) min: u64,
    pub(super) max: u64,
    pub(super) is_borrowed: bool,
    pub(super) zone: &'static str,
    /// Whether its provisioners have a status command.
    pub(super) has_status: bool,
    /// Until then, a start creates no host.
    pub(super) sold_out_until_ms: u64,
}

#[derive(Debug)]
struct SiteHost {
    group: &'static str,
    /// When it tries to register, or `None` once it has.
    registers_ms: Option<u64>,
    silent_until_ms: u64,
    broken_until_ms: u64,
    /// When its provider takes it away.
    ends_ms: Option<u64>,
}

/// A start command that runs.
#[derive(Debug)]
struct SimulatedStart {
    /// When it creates the host, and when it ends.
    times_ms: (u64, u64),
    succeeds: bool,
    is_detached: bool,
}

/// A provisioner's process.
#[derive(Debug)]
struct SimulatedProvisioner {
    core: Provisioner,
    group: &'static str,
    /// It does nothing before this time.
    frozen_until_ms: u64,
    /// The resourceVersions that its watches have sent, by name.
    versions: BTreeMap<String, Value>,
    watched: VecDeque<(u64, ProvisionEvent)>,
    results: Vec<ProvisionEvent>,
    starts: BTreeMap<String, SimulatedStart>,
}

/// Everything outside the cluster.
#[derive(Debug)]
pub(super) struct SimulatedSite {
    pub(super) has_faults: bool,
    pub(super) counts: SiteCounts,
    pub(super) log: Vec<String>,
    rng: ScenarioRng,
    groups: BTreeMap<&'static str, SimulatedGroup>,
    provisioners: BTreeMap<u64, SimulatedProvisioner>,
    /// Actions in flight, with their time, provisioner and group. They outlive the provisioner.
    requests: Vec<(u64, u64, &'static str, ProvisionAction)>,
    hosts: BTreeMap<String, SiteHost>,
    started: BTreeSet<String>,
    /// The hosts that their provider has taken away.
    ended: BTreeSet<String>,
    /// The last period in which each host was silent.
    silenced: BTreeMap<String, Range<u64>>,
    lender_cut_until_ms: u64,
    now_ms: u64,
}

impl SimulatedSite {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            has_faults: false,
            counts: SiteCounts::default(),
            log: Vec::new(),
            rng: ScenarioRng(seed),
            groups: BTreeMap::new(),
            provisioners: BTreeMap::new(),
            requests: Vec::new(),
            hosts: BTreeMap::new(),
            started: BTreeSet::new(),
            ended: BTreeSet::new(),
            silenced: BTreeMap::new(),
            lender_cut_until_ms: 0,
            now_ms: 0,
        }
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = (&'static str, SimulatedGroup)> {
        self.groups.iter().map(|(name, group)| (*name, *group))
    }

    pub(super) fn add_group(
        &mut self,
        name: &'static str,
        group: SimulatedGroup,
        provisioners: usize,
    ) {
        self.groups.insert(name, group);
        (0..provisioners).for_each(|_| self.add_provisioner(name, 0));
    }

    fn add_provisioner(&mut self, group: &'static str, at_ms: u64) {
        let id = self.rng.below(u64::MAX);
        let settings = ProvisionerSettings {
            holder: id.to_string(),
            parallel: self.rng.one_of(&[1, 16]),
            has_lender: self.groups[group].is_borrowed,
            status_interval_ms: self.groups[group].has_status.then_some(3_000),
        };
        let process = SimulatedProvisioner {
            core: Provisioner::new(settings),
            frozen_until_ms: at_ms,
            versions: BTreeMap::new(),
            watched: VecDeque::new(),
            results: Vec::new(),
            starts: BTreeMap::new(),
            group,
        };
        self.provisioners.insert(id, process);
    }

    /// Whether the host is gone, or was silent for longer than its tasks wait.
    pub(super) fn has_ended(&self, agent: &str) -> bool {
        let silence = self.silenced.get(agent);
        self.ended.contains(agent) || silence.is_some_and(|it| it.start + REPLACE_MS <= it.end)
    }

    pub(super) fn is_broken(&self, agent: &str) -> bool {
        self.hosts
            .get(agent)
            .is_some_and(|host| self.now_ms < host.broken_until_ms)
    }

    /// Whether a host is yet to end.
    pub(super) fn has_notice(&self) -> bool {
        self.hosts.values().any(|host| host.ends_ms.is_some())
    }

    /// Whether the agent runs its tasks and reports on them.
    pub(super) fn is_working(&self, agent: &str) -> bool {
        agent == "fixed"
            || self
                .hosts
                .get(agent)
                .is_some_and(|host| host.silent_until_ms <= self.now_ms)
    }

    /// Returns the scenario lines that report the agents which have gone silent or come back.
    pub(super) fn heartbeats(&self, server: &ScenarioServer) -> Vec<String> {
        let changes = [("beat", "Unreachable", true), ("silence", "Ready", false)].into_iter();
        let lines = changes.filter_map(|(word, phase, is_working)| {
            let agents = server
                .all("agents")
                .filter(|agent| agent["status"]["phase"] == phase)
                .map(|agent| key_of(agent).name);
            let agents: Vec<_> = agents
                .filter(|name| self.is_working(name) == is_working)
                .collect();
            (!agents.is_empty()).then(|| format!("{word} {}", agents.join(",")))
        });
        let mut lines: Vec<_> = lines.collect();
        // Holds and timeouts advance with each report.
        let is_held = server
            .all("recoverystates")
            .any(|it| !it["status"]["hold"].is_null());
        let is_any_lost = server
            .all("agents")
            .any(|it| it["status"]["phase"] == "Unreachable");
        if lines.is_empty() && (is_held || is_any_lost) {
            lines.push("beat fixed".to_owned());
        }
        lines
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.rng.one_in(one_in)
    }

    /// Returns a time that is sometimes up to `most_ms` ahead.
    fn delayed(&mut self, most_ms: u64) -> u64 {
        self.now_ms
            + if self.fault(6) {
                self.rng.below(most_ms)
            } else {
                0
            }
    }

    fn record(&mut self, text: &str) {
        self.log.push(format!("{} {text}", self.now_ms));
    }

    /// Does everything that is due.
    pub(super) fn tick(&mut self, server: &mut ScenarioServer) -> HistoryResult {
        self.now_ms = server.now_ms;
        self.inject_faults();
        self.end_hosts();
        self.register_hosts(server);
        loop {
            for id in self.provisioners.keys().copied().collect::<Vec<_>>() {
                if let Some(mut process) = self.provisioners.remove(&id) {
                    self.run_starts(&mut process);
                    self.run_provisioner(id, &mut process, server)?;
                    self.provisioners.insert(id, process);
                }
            }
            let now_ms = self.now_ms;
            let due: Vec<_> = self
                .requests
                .extract_if(.., |(at_ms, ..)| *at_ms <= now_ms)
                .collect();
            if due.is_empty() {
                return self.check_maximum(server);
            }
            for (_, id, group, action) in due {
                let result = self.perform(group, action, server)?;
                if let Some(process) = self.provisioners.get_mut(&id) {
                    process.results.extend(result);
                }
            }
        }
    }

    /// The server admits a host only while its Agent is wanted.
    fn register_hosts(&mut self, server: &mut ScenarioServer) {
        for (name, host) in &mut self.hosts {
            let key = ObjectKey::new("", name);
            let agent = server
                .get("agents", &key)
                .filter(|agent| agent["metadata"]["deletionTimestamp"].is_null());
            if let Some(agent) =
                agent.filter(|_| host.registers_ms.is_some_and(|at_ms| at_ms <= self.now_ms))
            {
                server.patch("agents", &key, &registration(agent)).ok();
                host.registers_ms = None;
                self.log.push(format!("{} {name} registers", self.now_ms));
            }
        }
    }

    pub(super) fn check_without_work(
        &self,
        server: &ScenarioServer,
        agent: &str,
        what: &str,
    ) -> HistoryResult {
        let mut tasks = server
            .all("tasks")
            .filter(|task| task["spec"]["agent"] == agent && state(task).is_active());
        // Nothing else can stop an evicted task on an agent that is unreachable.
        let is_evicted = |task: &&Value| {
            task["status"]["eviction"].is_object() && self.silenced.contains_key(agent)
        };
        match tasks.find(|task| !is_evicted(task) && !self.has_ended(agent)) {
            Some(task) => Err(format!(
                "agent {agent} is {what} while it has task {}",
                key_of(task)
            )),
            None => Ok(()),
        }
    }

    fn hosts_of(&self, group: &str) -> Vec<&str> {
        let own = self.hosts.iter().filter(|(_, host)| host.group == group);
        own.map(|(name, _)| name.as_str()).collect()
    }

    fn check_maximum(&self, server: &ScenarioServer) -> HistoryResult {
        for (name, group) in self.groups() {
            let (agents, hosts) = (members(server, name).count(), self.hosts_of(name));
            if agents.max(hosts.len()) as u64 > group.max {
                return Err(format!(
                    "group {name} has {agents} agents and the hosts {hosts:?}, and a maximum of {}",
                    group.max
                ));
            }
            if let Some(host) = hosts
                .iter()
                .find(|host| server.get("agents", &ObjectKey::new("", host)).is_none())
            {
                return Err(format!("host {host} has no Agent"));
            }
        }
        Ok(())
    }

    pub(super) fn check_minimum(&self, server: &ScenarioServer) -> HistoryResult {
        for (name, group) in self.groups() {
            let (agents, hosts) = (members(server, name).count(), self.hosts_of(name));
            if [agents, hosts.len()]
                .iter()
                .any(|count| *count as u64 != group.min)
            {
                return Err(format!(
                    "group {name} ends with {agents} agents and the hosts {hosts:?}, and a minimum of {}",
                    group.min
                ));
            }
        }
        Ok(())
    }
}
