//! The loop of `stoa provision`: watches the group and its Agents, and carries out the actions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kube::api::{Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::Value;
use stoa_client::{
    Api, ApiRequestError, Backoff, ListWatchUpdate, ObjectWatcher, Reflector, error_chain,
};
use stoa_manifests::kinds::{Agent, AgentGroup};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::command::CommandControl;
use super::hosts::{GroupHosts, HostProvider, in_time};
use crate::core::{Provisioner, ProvisionerSettings};
use crate::message::{ProvisionAction, ProvisionEvent};

/// How long a shutdown waits for commands to end.
const SHUTDOWN_MS: u64 = 10_000;

/// The settings of [`run`].
#[derive(Debug)]
pub struct ProvisionOptions {
    /// The name of this host.
    pub host_name: String,
    /// The URLs at which hosts reach the servers.
    pub servers: Vec<String>,
    /// Where hosts come from.
    pub provider: HostProvider,
    /// The most starts, and the most stops, that run at one time.
    pub parallel: usize,
    /// How long one attempt to stop a host may take.
    pub stop_timeout: Duration,
    /// The time between two status commands for a host.
    pub status_interval_ms: u64,
}

/// Provisions the hosts of `group` until `shutdown`, or until the group is gone.
pub async fn run(
    home: &Client,
    group: &AgentGroup,
    options: ProvisionOptions,
    shutdown: &CancellationToken,
) {
    let mut service = ProvisionService::new(home, group, options);
    let backoff = Backoff::exponential(100, 2_000);
    let mut groups = ObjectWatcher::<AgentGroup>::selected(
        home,
        None,
        &format!("metadata.name={}", group.name_any()),
        backoff,
    );
    let mut agents = ObjectWatcher::<Agent>::all(home, backoff);
    loop {
        let now_ms = service.now_ms();
        service.poll(now_ms);
        if service
            .end_ms
            .is_some_and(|end_ms| end_ms <= now_ms || service.core.running() == (0, 0))
        {
            break;
        }
        let wait_ms = service
            .core
            .next_ms(now_ms)
            .into_iter()
            .chain(service.end_ms)
            .min();
        let wait_ms = wait_ms.map_or(1_000, |at_ms| at_ms.saturating_sub(now_ms));
        tokio::select! {
            update = agents.next_retrying() => {
                let updates = std::iter::successors(Some(update), |_| agents.try_next());
                updates.for_each(|update| service.observe_agent(&update));
            }
            update = groups.next_retrying(), if service.agents.is_synced() => {
                service.observe_group(&update);
            }
            Some(ended) = service.tasks.join_next() => {
                let Ok(Some(event)) = ended else { continue };
                let has_failed = matches!(event, ProvisionEvent::LeaseWritten(None));
                // The connection may be dead without having been closed.
                if has_failed && !service.core.is_holder(service.now_ms()) {
                    groups.relist();
                    agents.relist();
                }
                service.handle(event);
            }
            () = shutdown.cancelled(), if service.end_ms.is_none() => service.shut_down(),
            () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
        }
    }
    service.release().await;
}

struct ProvisionService {
    core: Provisioner,
    hosts: Arc<GroupHosts>,
    groups: Reflector<AgentGroup>,
    agents: Reflector<Agent>,
    starts: BTreeMap<String, CommandControl>,
    start_deadline: watch::Sender<Instant>,
    tasks: JoinSet<Option<ProvisionEvent>>,
    /// The Unix time and the monotonic time at the start.
    started: (u64, Instant),
    /// Once it shuts down: until when it waits for commands.
    end_ms: Option<u64>,
    was_holder: bool,
}

impl ProvisionService {
    #[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
    fn new(home: &Client, group: &AgentGroup, options: ProvisionOptions) -> Self {
        let ProvisionOptions {
            host_name,
            servers,
            provider,
            parallel,
            stop_timeout,
            status_interval_ms,
        } = options;
        let holder = format!(
            "{host_name}/{}/{:04x}",
            std::process::id(),
            stoa_client::random_u64() & 0xffff
        );
        let has_lender = matches!(provider, HostProvider::Lender(_));
        let group = (group.name_any(), group.uid().unwrap_or_default());
        Self {
            core: Provisioner::new(ProvisionerSettings {
                holder,
                parallel,
                has_lender,
                status_interval_ms: provider.status_command().map(|_| status_interval_ms),
            }),
            hosts: Arc::new(GroupHosts {
                home: home.clone(),
                group,
                servers: servers.join(","),
                provider,
                stop_timeout,
                write_failures: Mutex::default(),
            }),
            groups: Reflector::default(),
            agents: Reflector::default(),
            starts: BTreeMap::new(),
            start_deadline: watch::Sender::new(Instant::now()),
            tasks: JoinSet::new(),
            started: (
                jiff::Timestamp::now().as_millisecond().unsigned_abs(),
                Instant::now(),
            ),
            end_ms: None,
            was_holder: false,
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.0 + self.started.1.elapsed().as_millis() as u64
    }

    fn observe_agent(&mut self, update: &ListWatchUpdate<Agent>) {
        let group = &self.hosts.group.0;
        let own = |agent: &Agent| {
            agent
                .spec
                .group
                .as_ref()
                .is_some_and(|own| own.name == *group)
                .then(|| agent.clone())
        };
        for (key, _) in self.agents.apply(update, own) {
            let agent = self.agents.records().get(&key).cloned();
            self.handle(ProvisionEvent::Agent(key.1, agent.map(Box::new)));
        }
    }

    fn observe_group(&mut self, update: &ListWatchUpdate<AgentGroup>) {
        let uid = &self.hosts.group.1;
        self.groups.apply(update, |group| {
            (group.metadata.uid.as_ref() == Some(uid)).then(|| group.clone())
        });
        let Some(records) = self.groups.synced_records() else {
            return;
        };
        let group = records.values().next().cloned();
        if group.is_none() && self.end_ms.is_none() {
            tracing::info!("the group has been deleted");
            self.shut_down();
        }
        self.handle(ProvisionEvent::Group(group.map(Box::new)));
    }

    fn shut_down(&mut self) {
        self.end_ms = Some(self.now_ms() + SHUTDOWN_MS);
        self.core.shut_down();
    }

    fn handle(&mut self, event: ProvisionEvent) {
        if let ProvisionEvent::StartEnded(agent, _) = &event {
            self.starts.remove(agent);
        }
        self.core.handle(event, self.now_ms());
    }

    fn poll(&mut self, now_ms: u64) {
        let is_holder = self.core.is_holder(now_ms);
        match (
            std::mem::replace(&mut self.was_holder, is_holder),
            is_holder,
        ) {
            (false, true) => tracing::info!(group = self.hosts.group.0, "provisioning"),
            (true, false) if self.end_ms.is_none() => {
                tracing::warn!("the group's lease is lost; waiting to get it again")
            }
            _ => {}
        }
        let deadline = self.started.1
            + Duration::from_millis(self.core.start_deadline_ms().saturating_sub(self.started.0));
        self.start_deadline
            .send_if_modified(|known| std::mem::replace(known, deadline) != deadline);
        for action in self.core.poll(now_ms) {
            let control = match &action {
                ProvisionAction::Start(agent, _)
                | ProvisionAction::Detach(agent)
                | ProvisionAction::Abort(agent) => {
                    let new = || CommandControl {
                        deadline: Some(self.start_deadline.subscribe()),
                        ..CommandControl::default()
                    };
                    self.starts.entry(agent.clone()).or_insert_with(new).clone()
                }
                ProvisionAction::WriteLease(_)
                | ProvisionAction::WriteStatus(..)
                | ProvisionAction::WriteFinalizers(..)
                | ProvisionAction::Stop(_)
                | ProvisionAction::Check(_)
                | ProvisionAction::ListHosts
                | ProvisionAction::StopOrphan(_) => CommandControl::default(),
            };
            self.tasks
                .spawn(perform(Arc::clone(&self.hosts), action, control));
        }
    }

    /// Lets a standby take over at once. Otherwise it does so when the lease has ended.
    async fn release(&mut self) {
        let groups = Api::<AgentGroup>::all(self.hosts.home.clone());
        let name = &self.hosts.group.0;
        let Ok(group) = in_time(groups.get(name)).await else {
            return;
        };
        self.core
            .handle(ProvisionEvent::Group(Some(Box::new(group))), self.now_ms());
        if self.core.running().0 == 0
            && let Some(patch) = self.core.release()
        {
            write_lease(&self.hosts, patch).await;
        }
    }
}

/// Carries out an action, and returns the event with which it ends.
async fn perform(
    hosts: Arc<GroupHosts>,
    action: ProvisionAction,
    control: CommandControl,
) -> Option<ProvisionEvent> {
    let agents = Api::<Agent>::all(hosts.home.clone());
    let params = PatchParams::default();
    match action {
        ProvisionAction::WriteLease(patch) => {
            return Some(ProvisionEvent::LeaseWritten(
                write_lease(&hosts, patch).await,
            ));
        }
        ProvisionAction::WriteStatus(agent, patch) => {
            let outcome = in_time(agents.patch_status(&agent, &params, &Patch::Merge(patch))).await;
            return Some(ProvisionEvent::AgentWritten(
                agent,
                written(&hosts, outcome),
            ));
        }
        ProvisionAction::WriteFinalizers(agent, patch) => {
            let outcome = in_time(agents.patch(&agent, &params, &Patch::Merge(patch))).await;
            return Some(ProvisionEvent::AgentWritten(
                agent,
                written(&hosts, outcome),
            ));
        }
        ProvisionAction::Start(agent, resources) => {
            tracing::info!(agent, "starting the host");
            let outcome = hosts.start(&agent, resources, &control).await;
            if !control.abort.is_cancelled()
                && let Err(error) = &outcome
            {
                tracing::warn!(agent, error, "the start has failed");
            }
            return Some(ProvisionEvent::StartEnded(agent, outcome));
        }
        ProvisionAction::Stop(agent) => {
            return Some(ProvisionEvent::StopEnded(
                agent.clone(),
                stop(&hosts, &agent).await,
            ));
        }
        ProvisionAction::Check(agent) => {
            let status = hosts.check(hosts.provider.status_command()?, &agent).await;
            return Some(ProvisionEvent::Checked(agent, status));
        }
        ProvisionAction::ListHosts => {
            if let HostProvider::Lender(lender) = &hosts.provider {
                let listed = lender.list(&hosts.group.1).await;
                return Some(ProvisionEvent::Listed(
                    listed.map_err(|error| error_chain(&error)),
                ));
            }
        }
        ProvisionAction::StopOrphan(agent) => {
            if let Ok(None) = in_time(agents.get_opt(&agent)).await {
                let _is_listed_again = stop(&hosts, &agent).await;
            }
        }
        ProvisionAction::Detach(_) => control.detach.cancel(),
        ProvisionAction::Abort(_) => control.abort.cancel(),
    }
    None
}

async fn stop(hosts: &GroupHosts, agent: &str) -> Result<(), String> {
    tracing::info!(agent, "stopping the host");
    let outcome = hosts.stop(agent).await;
    outcome.inspect_err(|error| tracing::warn!(agent, error, "the stop has failed; will retry"))
}

async fn write_lease(hosts: &GroupHosts, patch: Value) -> Option<Box<AgentGroup>> {
    let groups = Api::<AgentGroup>::all(hosts.home.clone());
    let patch = Patch::Merge(patch);
    written(
        hosts,
        in_time(groups.patch_status(&hosts.group.0, &PatchParams::default(), &patch)).await,
    )
}

fn written<T>(hosts: &GroupHosts, outcome: Result<T, ApiRequestError>) -> Option<Box<T>> {
    if let Err(error) = &outcome
        && !error.is_conflict()
        && !error.is_not_found()
    {
        let mut throttle = hosts
            .write_failures
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if throttle
            .observe(error.code(), Instant::now().into_std())
            .is_some()
        {
            tracing::warn!(error = error_chain(error), "a write has failed; will retry");
        }
    }
    outcome.ok().map(Box::new)
}
