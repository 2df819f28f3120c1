//! The real provisioner of one AgentGroup, and a model of the provider whose hosts it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_client::ListWatchUpdate;
use stoa_manifests::bundle::{Transaction, TransactionOperation, TransactionVerb};
use stoa_manifests::codec;
use stoa_provisioner::{ProvisionAction, ProvisionEvent, Provisioner, ProvisionerSettings};

use crate::server::{operation, status_patch};
use crate::stored_object::StoredObject;
use crate::transport::{ApiClient, SimulatedNetwork, TransactionResponse};

/// The name of the group.
pub(crate) const GROUP: &str = "elastic";

/// The longest time between the start of a host and its first attempt to join.
const BOOT_MAX_MS: u64 = 12_000;

/// What happens to the host of the agent with this name.
#[derive(Debug)]
pub(crate) enum HostChange {
    Joins(String),
    Stops(String),
}

#[derive(Debug)]
pub(crate) struct SimulatedProvider {
    /// Whether the provisioner and the hosts that have not joined cannot reach the servers.
    pub is_cut_off: bool,
    /// The hosts that have not joined, each with the time from which it tries to.
    pub booting: BTreeMap<String, u64>,
    core: Provisioner,
    /// When the core must be polled: after an event, or for its timer.
    poll_ms: Option<u64>,
    /// The Agents that the core knows.
    agents: BTreeSet<String>,
    /// Those of them that the current list has not contained so far.
    unlisted: BTreeSet<String>,
    /// The writes in flight, by request id. `None` is that of the lease.
    writes: BTreeMap<u64, Option<String>>,
    last_request: u64,
}

impl SimulatedProvider {
    pub(crate) fn start(network: &mut SimulatedNetwork) -> Self {
        for plural in ["agents", "agentgroups"] {
            network.relist((ApiClient::Provisioner, plural));
        }
        Self {
            is_cut_off: false,
            booting: BTreeMap::new(),
            core: Provisioner::new(ProvisionerSettings {
                holder: "p".to_owned(),
                parallel: 4,
                has_lender: false,
                status_interval_ms: None,
            }),
            agents: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            writes: BTreeMap::new(),
            last_request: 0,
            poll_ms: None,
        }
    }

    pub(crate) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let boots = self.booting.values().copied().filter(|ms| now_ms < *ms);
        boots.chain(self.poll_ms).min()
    }

    pub(crate) fn on_update(
        &mut self,
        plural: &str,
        update: &ListWatchUpdate<Arc<StoredObject>>,
        now_ms: u64,
    ) {
        self.poll_ms = Some(now_ms);
        let event = match (plural, update) {
            ("agents", ListWatchUpdate::Reset) => return self.unlisted = self.agents.clone(),
            ("agents", ListWatchUpdate::Synced(_)) => {
                let gone = std::mem::take(&mut self.unlisted);
                return gone.into_iter().for_each(|name| self.forget(name, now_ms));
            }
            ("agents", ListWatchUpdate::Deleted(it)) => {
                return self.forget(it.name.clone(), now_ms);
            }
            ("agents", ListWatchUpdate::Item(agent)) => {
                self.unlisted.remove(&agent.name);
                self.agents.insert(agent.name.clone());
                ProvisionEvent::Agent(agent.name.clone(), Some(agent.decode()))
            }
            (_, ListWatchUpdate::Item(group)) => ProvisionEvent::Group(Some(group.decode())),
            _ => return,
        };
        self.core.handle(event, now_ms);
    }

    fn forget(&mut self, name: String, now_ms: u64) {
        self.agents.remove(&name);
        self.core.handle(ProvisionEvent::Agent(name, None), now_ms);
    }

    pub(crate) fn on_response(&mut self, id: u64, response: &TransactionResponse, now_ms: u64) {
        self.poll_ms = Some(now_ms);
        let written = response.as_ref().ok().and_then(|results| results.last());
        let event = match self.writes.remove(&id).expect("a request has one response") {
            Some(name) => ProvisionEvent::AgentWritten(
                name,
                written.and_then(|it| codec::from_value(it).ok()),
            ),
            None => ProvisionEvent::LeaseWritten(written.and_then(|it| codec::from_value(it).ok())),
        };
        self.core.handle(event, now_ms);
    }

    /// Performs the provisioner's actions. Its commands end at once.
    pub(crate) fn step(
        &mut self,
        are_servers_up: bool,
        network: &mut SimulatedNetwork,
    ) -> Vec<HostChange> {
        let now_ms = network.now_ms;
        let mut changes = Vec::new();
        if self.poll_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            while let actions = self.core.poll(now_ms)
                && !actions.is_empty()
            {
                changes.extend(
                    actions
                        .into_iter()
                        .filter_map(|it| self.perform(it, network)),
                );
            }
            self.poll_ms = self.core.next_ms(now_ms);
        }
        let can_join = are_servers_up && !self.is_cut_off;
        let joined = self
            .booting
            .extract_if(.., |_, at_ms| can_join && *at_ms <= now_ms);
        changes.extend(joined.map(|(name, _)| HostChange::Joins(name)));
        changes
    }

    fn perform(
        &mut self,
        action: ProvisionAction,
        network: &mut SimulatedNetwork,
    ) -> Option<HostChange> {
        let now_ms = network.now_ms;
        match action {
            ProvisionAction::WriteLease(patch) => {
                let write = status_patch(("stoa.dev/v1", "agentgroups", GROUP), patch);
                self.submit(None, write, network);
            }
            ProvisionAction::WriteStatus(name, patch) => {
                let write = status_patch(("stoa.dev/v1", "agents", &name), patch);
                self.submit(Some(name), write, network);
            }
            ProvisionAction::WriteFinalizers(name, patch) => {
                let target = ("stoa.dev/v1", "agents", &*name);
                let write = operation(TransactionVerb::Patch, target, patch);
                self.submit(Some(name), write, network);
            }
            ProvisionAction::Start(name, _) => {
                self.booting
                    .insert(name.clone(), now_ms + network.draw(1..BOOT_MAX_MS));
                self.core
                    .handle(ProvisionEvent::StartEnded(name, Ok(())), now_ms);
            }
            ProvisionAction::Stop(name) => {
                self.booting.remove(&name);
                self.core
                    .handle(ProvisionEvent::StopEnded(name.clone(), Ok(())), now_ms);
                return Some(HostChange::Stops(name));
            }
            ProvisionAction::Detach(_)
            | ProvisionAction::Abort(_)
            | ProvisionAction::Check(_)
            | ProvisionAction::ListHosts
            | ProvisionAction::StopOrphan(_) => {}
        }
        None
    }

    fn submit(
        &mut self,
        agent: Option<String>,
        write: TransactionOperation,
        network: &mut SimulatedNetwork,
    ) {
        self.last_request += 1;
        self.writes.insert(self.last_request, agent);
        let transaction = Transaction::new(Vec::new(), vec![write]);
        network.submit(ApiClient::Provisioner, self.last_request, transaction);
    }
}
