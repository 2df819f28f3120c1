//! `SimulatedWorld`: the servers, the hosts and the network between them, in virtual time.

mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use stoa_apiserver::MemoryRestoreWrite;
use stoa_client::ListWatchUpdate;
use stoa_manifests::accept::LaunchVerdict;
use stoa_manifests::bundle::{Transaction, TransactionOperation, TransactionVerb};
use stoa_manifests::wire::AgentInventory;
use stoa_store::KeyChange;

use crate::checks::CommitChecker;
use crate::host::SimulatedHost;
use crate::periodic::PeriodicLoops;
use crate::provider::{HostChange, SimulatedProvider};
use crate::replicas::{ServerFault, SimulatedReplicas};
use crate::server::{SimulatedServer, lease, operation, registration};
use crate::stored_object::StoredObject;
use crate::transport::{
    ApiClient, NEVER_MS, START_MS, SentTransaction, SimulatedMessage, SimulatedNetwork,
    TransactionResponse, WatchId, timestamp,
};

/// The longest backoff of an agent's requests and watches.
const BACKOFF_MAX_MS: u64 = 5_000;

/// More transactions than this mean that the controllers write without end.
const TRANSACTIONS_MAX: u64 = 20_000;

/// What a seed has exercised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedSummary {
    /// The store's last revision.
    pub revision: u64,
    /// The requests that reached the server.
    pub transactions: u64,
    /// The last leadership epoch.
    pub epoch: u64,
    /// One line for each request, fault and change of leader, if the run was traced.
    pub trace: Vec<String>,
    /// What has occurred in a seed of the campaign of restores.
    pub situations: BTreeSet<&'static str>,
}

#[derive(Debug)]
pub(crate) struct SimulatedWorld<C> {
    pub network: SimulatedNetwork,
    pub server: SimulatedServer,
    pub replicas: SimulatedReplicas,
    pub hosts: Vec<SimulatedHost>,
    pub provider: Option<SimulatedProvider>,
    pub loops: PeriodicLoops,
    pub checker: C,
    /// Lets a test make the agents report less.
    pub alter_inventory: fn(&mut AgentInventory),
    summary: SeedSummary,
    is_traced: bool,
}

impl<C: CommitChecker> SimulatedWorld<C> {
    pub(crate) fn new(
        network: SimulatedNetwork,
        server: SimulatedServer,
        replicas: SimulatedReplicas,
        checker: C,
        is_traced: bool,
    ) -> Self {
        Self {
            loops: PeriodicLoops::start(&server),
            network,
            server,
            replicas,
            hosts: Vec::new(),
            provider: None,
            checker,
            alter_inventory: |_| (),
            summary: SeedSummary::default(),
            is_traced,
        }
    }

    /// Returns the summary, or else the violations after the trace.
    pub(crate) fn finish(
        mut self,
        violations: impl IntoIterator<Item = String>,
    ) -> Result<SeedSummary, String> {
        let violations: Vec<_> = violations.into_iter().collect();
        if !violations.is_empty() {
            return Err([self.summary.trace, violations].concat().join("\n"));
        }
        self.summary.revision = self.server.api.revision();
        self.summary.epoch = self.server.api.epoch;
        Ok(self.summary)
    }

    /// Starts a host that belongs to no group.
    pub(crate) fn add_agent(&mut self, name: &str, attributes: &Value) -> Result<(), String> {
        let agent = json!({ "metadata": { "name": name }, "spec": { "attributes": attributes } });
        let target = ("stoa.dev/v1", "agents", name);
        let create = operation(TransactionVerb::Create, target, agent);
        self.transact(ApiClient::Controllers(0), vec![create, registration(name)])
            .map(|_| self.start_host(name))
    }

    fn start_host(&mut self, name: &str) {
        let host = SimulatedHost::start(
            self.hosts.len(),
            name,
            self.server.cluster,
            &mut self.network,
        );
        self.server.agent_names.push(name.to_owned());
        self.hosts.push(host);
    }

    /// Leaves the cluster without controllers for this long. The requests of the old ones that are
    /// on their way still arrive.
    pub(crate) fn stop_servers(&mut self, length_ms: u64, fault: ServerFault) {
        self.trace(|| format!("no leader for {length_ms} ms: {fault:?}"));
        self.replicas.stop(length_ms, fault, &mut self.network);
        if self.replicas.is_down(self.network.now_ms) {
            let agents = (0..self.hosts.len()).map(ApiClient::Agent);
            for client in agents.chain([ApiClient::Provisioner]) {
                self.network.relist_all(client);
            }
        }
    }

    pub(crate) fn cut_off(&mut self, index: usize, until_ms: u64) {
        let name = self.hosts[index].name.clone();
        self.trace(|| format!("{name} is cut off"));
        self.hosts[index].cut_off_until_ms = until_ms;
        self.network.relist_all(ApiClient::Agent(index));
    }

    /// Delivers messages and fires timers until this much time has passed.
    pub(crate) fn advance(&mut self, length_ms: u64) -> Result<(), String> {
        let until_ms = self.network.now_ms + length_ms;
        loop {
            let now_ms = self.network.now_ms;
            self.start_leader()?;
            while let Some(message) = self.network.receive() {
                self.deliver(message)?;
            }
            self.step_provider()?;
            self.step_uploads()?;
            for host in self.hosts.iter_mut().filter(|host| !host.is_off) {
                host.step(&mut self.network);
            }
            self.replicas
                .step(&self.server, &mut self.hosts, &mut self.network);
            self.step_periodic()?;
            self.checker
                .check_step(&mut self.hosts, &self.server, now_ms)?;
            if now_ms >= until_ms {
                return Ok(());
            }
            let timers = self.hosts.iter().filter_map(SimulatedHost::next_ms);
            let uploads = self
                .hosts
                .iter()
                .filter_map(|it| it.inventory.as_ref()?.next_ms());
            let timers = timers.chain(uploads).chain(self.network.next_ms());
            let timers = timers.chain(self.provider.as_ref().and_then(|it| it.next_ms(now_ms)));
            let next_ms = timers.fold(self.replicas.next_ms(now_ms), u64::min);
            self.network.now_ms = next_ms.clamp(now_ms + 1, until_ms);
        }
    }

    /// A leader runs its controllers once it has restored the system objects and written their Lease.
    fn start_leader(&mut self) -> Result<(), String> {
        let Some(epoch) = self
            .replicas
            .elect(self.server.api.epoch, &mut self.network)
        else {
            return Ok(());
        };
        self.server.api.epoch = epoch;
        let local_ms = self.replicas.leader_clock().local_ms(self.network.now_ms);
        let restored = self.server.ensure_system_objects(timestamp(local_ms));
        self.publish_own(restored.map_err(|error| format!("the leader cannot start: {error}"))?)?;
        if let Some(id) = self.server.cluster {
            self.commit_own(MemoryRestoreWrite::RecordCluster(&id.to_string()))?;
        }
        let fence = lease("stoa-controllers", &json!({}));
        if self.transact(ApiClient::Controllers(epoch), vec![fence])? {
            self.trace(|| format!("the controllers of epoch {epoch} start"));
            self.loops = PeriodicLoops::start(&self.server);
            self.replicas.start_controllers(epoch, &mut self.network);
        }
        Ok(())
    }

    fn step_provider(&mut self) -> Result<(), String> {
        let is_up = !self.replicas.is_down(self.network.now_ms);
        let provider = self.provider.as_mut();
        let changes = provider.map(|it| it.step(is_up, &mut self.network));
        for change in changes.unwrap_or_default() {
            self.trace(|| format!("{change:?}"));
            match change {
                // A restore has lost its Agent, without which it cannot join.
                HostChange::Joins(name)
                    if self.server.is_restored() && self.server.get("agents", &name).is_none() => {}
                HostChange::Joins(name) => {
                    self.start_host(&name);
                    let client = ApiClient::Agent(self.hosts.len() - 1);
                    self.write(client, registration(&name))?;
                }
                HostChange::Stops(name) => {
                    let host = self.hosts.iter_mut().rfind(|host| host.name == name);
                    host.map(SimulatedHost::switch_off);
                }
            }
        }
        Ok(())
    }

    /// Returns how long a message must wait before its next attempt, if it cannot pass now.
    fn blocked_ms(&mut self, client: ApiClient) -> Option<u64> {
        let now_ms = self.network.now_ms;
        let servers_ms = self.replicas.down_until_ms.saturating_sub(now_ms);
        let link_ms = match client {
            ApiClient::Agent(index) => self.hosts[index].connected_from_ms(),
            ApiClient::Provisioner if self.provider.as_ref()?.is_cut_off => NEVER_MS,
            ApiClient::Provisioner => 0,
            ApiClient::User
            | ApiClient::Controllers(_)
            | ApiClient::Workloads(_)
            | ApiClient::MesosMaster => return (servers_ms > 0).then_some(servers_ms),
        };
        let is_blocked = servers_ms > 0 || link_ms > now_ms;
        is_blocked.then(|| servers_ms + self.network.draw(1..BACKOFF_MAX_MS))
    }

    fn deliver(&mut self, message: SimulatedMessage) -> Result<(), String> {
        let client = message.remote_client();
        if matches!(client, Some(ApiClient::Agent(index)) if self.hosts[index].is_off) {
            return Ok(());
        }
        if let Some(wait_ms) = client.and_then(|client| self.blocked_ms(client)) {
            self.network.schedule(wait_ms, message);
            return Ok(());
        }
        let (network, leader) = (&mut self.network, self.replicas.controllers.as_mut());
        match message {
            SimulatedMessage::Request(request, is_heard) => {
                let response = self.serve(&request)?;
                if is_heard {
                    self.network.respond(&request, response);
                }
            }
            SimulatedMessage::Response(ApiClient::Agent(index), id, response) => {
                self.hosts[index].on_response(id, response, network);
            }
            SimulatedMessage::Response(ApiClient::Provisioner, id, response) => {
                if let Some(provider) = &mut self.provider {
                    provider.on_response(id, &response, network.now_ms);
                }
            }
            SimulatedMessage::Response(client, id, response) => {
                if let Some(leader) = leader {
                    leader.on_response((client, id), response, network);
                }
            }
            SimulatedMessage::List(watch @ (client, plural)) => {
                let is_remote = matches!(client, ApiClient::Agent(_) | ApiClient::Provisioner);
                if is_remote || leader.is_some_and(|it| it.clients().contains(&client)) {
                    network.connect(watch, self.server.list(client, plural));
                }
            }
            SimulatedMessage::Updates(watch, number, updates) => {
                if network.is_connected(watch, number) {
                    updates.iter().for_each(|it| self.on_update(watch, it));
                }
            }
            SimulatedMessage::Process(index, _) if self.hosts[index].is_off => {}
            SimulatedMessage::Process(index, event) => self.hosts[index].on_process(event, network),
        }
        Ok(())
    }

    fn on_update(&mut self, watch: WatchId, update: &ListWatchUpdate<Arc<StoredObject>>) {
        let now_ms = self.network.now_ms;
        if let (ApiClient::Agent(index), plural) = watch {
            self.hosts[index].on_update(plural, update, &mut self.network);
        } else if let ((ApiClient::Provisioner, plural), Some(provider)) =
            (watch, &mut self.provider)
        {
            provider.on_update(plural, update, now_ms);
        } else if let Some(leader) = &mut self.replicas.controllers {
            leader.on_update(watch, update, now_ms);
        }
    }

    /// Applies a write at once. Its object may be gone, but nothing else may be wrong with it.
    pub(crate) fn write(
        &mut self,
        client: ApiClient,
        write: TransactionOperation,
    ) -> Result<(), String> {
        self.transact(client, vec![write]).map(drop)
    }

    /// Like [`Self::write`], for several writes. Returns whether they were applied.
    pub(crate) fn transact(
        &mut self,
        client: ApiClient,
        writes: Vec<TransactionOperation>,
    ) -> Result<bool, String> {
        let request = SentTransaction {
            client,
            id: u64::MAX - self.summary.transactions,
            transaction: Transaction::new(Vec::new(), writes),
        };
        self.serve(&request).map(|response| response.is_ok())
    }

    fn serve(&mut self, request: &SentTransaction) -> Result<TransactionResponse, String> {
        let clock = self.replicas.clock_for(request.client, &mut self.network);
        let now = timestamp(clock.local_ms(self.network.now_ms));
        let mut is_reviewed = false;
        let (response, changes) = self.server.serve(request, now, &mut |review| {
            is_reviewed = true;
            match &mut self.replicas.controllers {
                Some(leader) => leader.review_launch(review, self.network.now_ms),
                None => LaunchVerdict::Unavailable,
            }
        });
        self.summary.transactions += 1;
        self.trace(|| describe(request, &response, changes.len()));
        // The server validates a write before it checks the epoch, and a deposed leader's is stale.
        let is_deposed = matches!(
            request.client,
            ApiClient::Controllers(epoch) | ApiClient::Workloads(epoch) if epoch < self.server.api.epoch
        );
        // A report may be about a task that the snapshot has on another agent.
        let may_be_forbidden =
            self.server.is_restored() && matches!(request.client, ApiClient::Agent(_));
        if let Err(status) = &response
            && !(may_be_forbidden && status.code == 403)
            && !is_deposed
            && !(is_reviewed && status.code == 503)
            && !matches!(status.code, 404 | 409)
            && !(self.server.api.are_webhooks_down && matches!(status.code, 403 | 500))
        {
            return Err(format!(
                "a write of {:?} is invalid: {status}",
                request.client
            ));
        }
        if self.summary.transactions > TRANSACTIONS_MAX {
            return Err("the writes do not stop".to_owned());
        }
        self.publish(request.client, changes)?;
        Ok(response)
    }

    /// Publishes what the leader's API server has written by itself.
    pub(crate) fn publish_own(&mut self, changes: Vec<KeyChange>) -> Result<(), String> {
        if changes.is_empty() {
            return Ok(());
        }
        for change in &changes {
            self.trace(|| format!("the API server writes {}", change.key.escape_ascii()));
        }
        self.publish(ApiClient::Controllers(self.server.api.epoch), changes)
    }

    /// Passes changes to the reconcilers, the checker and the watches.
    fn publish(&mut self, client: ApiClient, changes: Vec<KeyChange>) -> Result<(), String> {
        changes
            .iter()
            .for_each(|it| self.loops.reconcilers.observe(it));
        let assigned = self.assigned_objects();
        let changes = self.server.record(changes);
        self.notify_former_agents(&assigned, &changes);
        self.checker.check_commit(client, &changes, &self.server)?;
        for change in changes {
            let object = Arc::clone(&change.object);
            let update = if change.is_removal {
                ListWatchUpdate::Deleted(change.object)
            } else {
                ListWatchUpdate::Item(change.object)
            };
            let selects = |client| self.server.selects(client, &object);
            self.network.broadcast(&object.plural, &update, selects);
        }
        Ok(())
    }

    pub(crate) fn time(&self) -> String {
        let elapsed_ms = self.network.now_ms - START_MS;
        format!("{}.{:03} s", elapsed_ms / 1_000, elapsed_ms % 1_000)
    }

    pub(crate) fn trace(&mut self, line: impl FnOnce() -> String) {
        if self.is_traced {
            let line = format!("{} {}", self.time(), line());
            self.summary.trace.push(line);
        }
    }
}

fn describe(request: &SentTransaction, response: &TransactionResponse, changes: usize) -> String {
    let writes = request.transaction.operations.iter().map(|write| {
        let (verb, target) = (write.verb, &write.target);
        let detail = match write.subresource {
            Some(_) => &write.body["status"],
            None => &write.body["spec"],
        };
        format!(
            "\n    {verb:?} {}/{} {detail}",
            target.resource, target.name
        )
    });
    let outcome = match response {
        Ok(_) => format!("{changes} changes"),
        Err(status) => status.to_string(),
    };
    let writes: String = writes.collect();
    format!("{:?} #{}: {outcome}{writes}", request.client, request.id)
}
