//! One seed: a phase with changes and faults, then a phase without, which must converge.

use client::ListWatchUpdate;
use manifests::bundle::{Transaction, TransactionOperation};

use crate::checks::InvariantChecker;
use crate::host::{ProcessEvent, SimulatedHost};
use crate::leader::LeaderControllers;
use crate::scenario::ScenarioKind;
use crate::server::{AGENT_NAMES, SimulatedServer};
use crate::transport::{
    ApiClient, START_MS, SentTransaction, SimulatedMessage, SimulatedNetwork, TransactionResponse,
};

/// The number of changes and faults in a seed.
const ACTIONS: usize = 10;

/// How long a seed may take to converge. The backoffs of a Job add up to several minutes.
const CONVERGENCE_MS: u64 = 1_800_000;

/// How long the final state must last.
const STABLE_MS: u64 = 20_000;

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
}

/// Runs one seed.
///
/// # Errors
/// The check that failed, after the trace if `is_traced` is set.
pub fn run_seed(seed: u64, is_traced: bool) -> Result<SeedSummary, String> {
    let mut world = SimulatedWorld::new(seed, is_traced);
    match world.run() {
        Ok(()) => Ok(world.summary),
        Err(violation) => {
            let line = format!("{:?} at {}: {violation}", world.kind, world.time());
            world.summary.trace.push(line);
            Err(world.summary.trace.join("\n"))
        }
    }
}

#[derive(Debug)]
pub(crate) struct SimulatedWorld {
    seed: u64,
    kind: ScenarioKind,
    pub network: SimulatedNetwork,
    pub server: SimulatedServer,
    leader: LeaderControllers,
    pub hosts: Vec<SimulatedHost>,
    pub checker: InvariantChecker,
    summary: SeedSummary,
    is_traced: bool,
}

impl SimulatedWorld {
    pub(crate) fn new(seed: u64, is_traced: bool) -> Self {
        let (mut network, server) = (SimulatedNetwork::new(seed), SimulatedServer::new());
        let hosts = (0..AGENT_NAMES.len()).map(|index| SimulatedHost::start(index, &mut network));
        Self {
            seed,
            kind: ScenarioKind::of(seed),
            hosts: hosts.collect(),
            leader: LeaderControllers::start(server.api.epoch, &mut network),
            checker: InvariantChecker::new(ScenarioKind::of(seed)),
            summary: SeedSummary::default(),
            network,
            server,
            is_traced,
        }
    }

    fn run(&mut self) -> Result<(), String> {
        self.create_workload()?;
        self.network.fault_rate = self.network.choose(&[0.02, 0.1, 0.25]).unwrap_or(0.0);
        for _ in 0..ACTIONS {
            let longest_ms = self.network.choose(&[100, 3_000, 15_000]).unwrap_or(1);
            let delay_ms = self.network.draw(0..longest_ms);
            self.advance(delay_ms)?;
            self.act()?;
        }
        self.network.fault_rate = 0.0;
        if let Some(repair) = self.kind.repair(&self.server) {
            self.write(ApiClient::User, repair)?;
        }
        self.converge()?;
        self.summary.revision = self.server.api.revision();
        self.summary.epoch = self.server.api.epoch;
        Ok(())
    }

    pub(crate) fn create_workload(&mut self) -> Result<(), String> {
        let creation = self.kind.create(self.seed, &mut self.network);
        self.write(ApiClient::User, creation)?;
        // A service is running by then, and a Job has hardly begun.
        self.advance(if self.kind.is_batch() { 10 } else { 15_000 })
    }

    /// Changes the workload, or injects a fault.
    fn act(&mut self) -> Result<(), String> {
        if self.network.are_workloads_idle() {
            self.checker.on_idle(&self.server);
        }
        let index = self.network.draw(0..AGENT_NAMES.len() as u64) as usize;
        match self.network.draw(0..10) {
            0 | 1 => self.change_leader(),
            2 => {
                let length_ms = self.network.draw(1_000..40_000);
                self.cut_off(index, length_ms);
            }
            3 => self.disturb_process(index),
            _ => {
                if let Some(change) = self.kind.change(&self.server, &mut self.network) {
                    self.write(ApiClient::User, change)?;
                }
            }
        }
        Ok(())
    }

    /// The requests of the old leader that are on their way still arrive.
    fn change_leader(&mut self) {
        self.trace(|| "the leader changes".to_owned());
        for client in self.leader.clients() {
            self.network.disconnect(client);
        }
        self.server.api.epoch += 1;
        self.leader = LeaderControllers::start(self.server.api.epoch, &mut self.network);
    }

    pub(crate) fn cut_off(&mut self, index: usize, length_ms: u64) {
        self.trace(|| format!("{} is cut off for {length_ms} ms", AGENT_NAMES[index]));
        self.hosts[index].cut_off_until_ms = self.network.now_ms + length_ms;
        self.network.relist((ApiClient::Agent(index), "tasks"));
    }

    /// Ends a process, or makes it unready for a while.
    fn disturb_process(&mut self, index: usize) {
        let runs: Vec<_> = self.hosts[index]
            .running()
            .map(|(id, _)| id.clone())
            .collect();
        let Some(id) = self.network.choose(&runs) else {
            return;
        };
        let events = match self.network.draw(0..10_000) {
            0..5_000 => vec![(0, ProcessEvent::Exit(id, 137))],
            length_ms => vec![
                (0, ProcessEvent::Ready(id.clone(), false)),
                (length_ms, ProcessEvent::Ready(id, true)),
            ],
        };
        for (after_ms, event) in events {
            let message = SimulatedMessage::Process(index, event);
            self.network.schedule(after_ms, message);
        }
    }

    fn converge(&mut self) -> Result<(), String> {
        let deadline_ms = self.network.now_ms + CONVERGENCE_MS;
        let mut stable_ms = 0;
        while stable_ms < STABLE_MS {
            self.advance(STABLE_MS / 4)?;
            stable_ms = match self.checker.check_converged(&self.server, &self.hosts) {
                Ok(()) => stable_ms + STABLE_MS / 4,
                Err(_) if self.network.now_ms < deadline_ms => 0,
                Err(reason) => return Err(format!("it does not converge: {reason}")),
            };
        }
        Ok(())
    }

    /// Delivers messages and fires timers until this much time has passed.
    pub(crate) fn advance(&mut self, length_ms: u64) -> Result<(), String> {
        let until_ms = self.network.now_ms + length_ms;
        loop {
            while let Some(message) = self.network.receive() {
                self.deliver(message)?;
            }
            let (hosts, now_ms) = (&mut self.hosts, self.network.now_ms);
            hosts.iter_mut().for_each(|it| it.step(&mut self.network));
            let is_reachable = |index: usize| hosts[index].cut_off_until_ms <= now_ms;
            self.leader
                .step(&self.server, &mut self.network, is_reachable);
            InvariantChecker::check_processes(hosts)?;
            if now_ms >= until_ms {
                return Ok(());
            }
            let timers = hosts.iter().filter_map(SimulatedHost::next_ms);
            let timers = timers.chain(self.network.next_ms());
            let next_ms = timers.fold(self.leader.next_ms(), u64::min);
            self.network.now_ms = next_ms.clamp(now_ms + 1, until_ms);
        }
    }

    fn deliver(&mut self, message: SimulatedMessage) -> Result<(), String> {
        let (now_ms, network) = (self.network.now_ms, &mut self.network);
        if let Some(ApiClient::Agent(index)) = message.remote_client()
            && let wait_ms @ 1.. = self.hosts[index].cut_off_until_ms.saturating_sub(now_ms)
        {
            network.schedule(wait_ms, message);
            return Ok(());
        }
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
            SimulatedMessage::Response(client, id, response) => {
                self.leader.on_response((client, id), response, network);
            }
            SimulatedMessage::List(watch @ (client, plural)) => {
                let is_agent = matches!(client, ApiClient::Agent(_));
                if is_agent || self.leader.clients().contains(&client) {
                    network.connect(watch, self.server.list(client, plural));
                }
            }
            SimulatedMessage::Updates(watch, number, _) if !network.is_connected(watch, number) => {
            }
            SimulatedMessage::Updates((ApiClient::Agent(index), _), _, updates) => {
                for update in &updates {
                    self.hosts[index].on_update(update, network);
                }
            }
            SimulatedMessage::Updates(watch, _, updates) => {
                for update in &updates {
                    self.leader.on_update(watch, update, now_ms);
                }
            }
            SimulatedMessage::Process(index, event) => self.hosts[index].on_process(event, network),
        }
        Ok(())
    }

    /// Applies a write at once. Its object may be gone, but nothing else may be wrong with it.
    pub(crate) fn write(
        &mut self,
        client: ApiClient,
        write: TransactionOperation,
    ) -> Result<(), String> {
        let request = SentTransaction {
            client,
            id: u64::MAX - self.summary.transactions,
            transaction: Transaction::new(Vec::new(), vec![write]),
        };
        self.serve(&request).map(drop)
    }

    fn serve(&mut self, request: &SentTransaction) -> Result<TransactionResponse, String> {
        let (response, changes) = self.server.serve(request, self.network.now());
        self.summary.transactions += 1;
        self.trace(|| describe(request, &response, changes.len()));
        // The server validates a write before it checks the epoch, and a deposed leader's is stale.
        let is_deposed = matches!(
            request.client,
            ApiClient::Controllers(epoch) | ApiClient::Workloads(epoch) if epoch < self.server.api.epoch
        );
        if let Err(status) = &response
            && !is_deposed
            && !matches!(status.code, 404 | 409)
        {
            return Err(format!(
                "a write of {:?} is invalid: {status}",
                request.client
            ));
        }
        if self.summary.transactions > TRANSACTIONS_MAX {
            return Err("the writes do not stop".to_owned());
        }
        self.checker
            .check_commit(request.client, &changes, &self.server)?;
        for change in changes {
            let object = std::sync::Arc::clone(&change.object);
            let update = match change.is_removal {
                true => ListWatchUpdate::Deleted(change.object),
                false => ListWatchUpdate::Item(change.object),
            };
            let selects = |client| object.is_selected_by(client);
            self.network.broadcast(&object.plural, &update, selects);
        }
        Ok(response)
    }

    fn time(&self) -> String {
        let elapsed_ms = self.network.now_ms - START_MS;
        format!("{}.{:03} s", elapsed_ms / 1_000, elapsed_ms % 1_000)
    }

    fn trace(&mut self, line: impl FnOnce() -> String) {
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
