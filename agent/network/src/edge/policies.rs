//! Enforces NetworkPolicies on this agent's bridged runs. The agent starts to watch policies when it
//! has the first such run. The table outlives the agent, and a restarted agent changes it only
//! after it has listed everything that the table depends on.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use kube::api::ListParams;
use stoa_client::Api;
use stoa_client::{ListWatchUpdate, Reflector};
use stoa_manifests::kinds::Task;
use stoa_manifests::kinds::agent::NETWORK_POLICY_UNENFORCED;
use stoa_manifests::kinds::peer_set::PeerSet;
use stoa_manifests::kinds::pod_network::{POD_NETWORK_NAME, PodNetwork};
use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::rootless::spawn_in_bridge_namespace;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::bridge::is_bridged_traffic_filtered;
use super::mac::agent_id;
use super::mirror::{self, KindMirror};
use super::problem::{ProblemCondition, RESYNC_INTERVAL};
use super::reconcile::RepairPass;
use super::socket::NetlinkSocket;
use crate::NetworkOptions;
use crate::link::Mac;
use crate::policy::{PolicyHost, PolicyTable, PolicyTarget};

/// How long a new run waits for the newest policies. After that, the known ones apply.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

const NO_BRIDGE_NETFILTER: &str = "NetworkPolicies cannot apply between the Pods of this agent: \
                                   load the kernel module br_netfilter";

/// The policies, the runs that they may select, and the table that results.
#[derive(Debug)]
pub(super) struct PolicyEnforcer {
    table: String,
    /// True once a run has needed the policies.
    is_needed: watch::Sender<bool>,
    /// This agent's bridged tasks, by uid.
    tasks: watch::Sender<Reflector<PolicyTarget, String>>,
    policies: KindMirror<NetworkPolicy>,
    peer_sets: KindMirror<PeerSet>,
    pod_networks: KindMirror<PodNetwork>,
    dns_port: watch::Sender<Option<u16>>,
    /// By namespace: when the last complete [`Self::catch_up`] began.
    catch_ups: KeyedMutex<Option<Instant>>,
    options: NetworkOptions,
    /// Stays open, because closing it waits until the kernel has freed the deleted rules.
    socket: Mutex<Option<NetlinkSocket>>,
    state: Mutex<EnforcerState>,
    problem: ProblemCondition,
}

#[derive(Debug, Default)]
struct EnforcerState {
    /// Each run's address and its last known task. A run stays isolated after its task is deleted.
    runs: BTreeMap<RunId, (Ipv4Addr, Option<PolicyTarget>)>,
    /// What the kernel has. `None` if that is unknown.
    installed: Option<PolicyTable>,
    /// True if the copy on disk is older than `installed`.
    is_unsaved: bool,
}

impl PolicyEnforcer {
    /// `runs` are those of an earlier agent process.
    pub(super) fn new(
        owner: Mac,
        options: NetworkOptions,
        runs: BTreeMap<RunId, Ipv4Addr>,
    ) -> Self {
        let has_runs = !runs.is_empty();
        let runs = runs.into_iter().map(|(id, address)| (id, (address, None)));
        Self {
            table: table_name(owner),
            is_needed: watch::Sender::new(has_runs),
            tasks: watch::Sender::default(),
            policies: KindMirror::default(),
            peer_sets: KindMirror::default(),
            pod_networks: KindMirror::default(),
            dns_port: watch::Sender::default(),
            catch_ups: KeyedMutex::default(),
            options,
            socket: Mutex::default(),
            state: Mutex::new(EnforcerState {
                runs: runs.collect(),
                installed: (!has_runs).then(PolicyTable::default),
                is_unsaved: false,
            }),
            problem: ProblemCondition::new(NETWORK_POLICY_UNENFORCED),
        }
    }

    /// Records an update of the agent's task watch.
    pub(super) fn observe(&self, update: &ListWatchUpdate<Task>) {
        let uid = |task: &kube::core::ObjectMeta| task.uid.clone().unwrap_or_default();
        self.tasks.send_if_modified(|tasks| {
            let changes = tasks.apply_by(update, uid, PolicyTarget::from_task);
            !changes.is_empty() || matches!(update, ListWatchUpdate::Synced(_))
        });
    }

    /// Keeps this port of 127.0.0.1 open to all runs.
    pub(super) fn set_dns_port(&self, port: u16) {
        self.dns_port.send_replace(Some(port));
    }

    /// Returns the Pod or Task of the run with this address. It does not wait while the table is
    /// being written.
    pub(super) fn task_at(&self, address: Ipv4Addr) -> Option<ObjectReference> {
        let state = self.state.try_lock().ok()?;
        let (_, target) = state.runs.values().find(|(own, _)| *own == address)?;
        Some(target.as_ref()?.reference.clone())
    }

    /// Keeps the table up to date, forever.
    pub(super) async fn run(self: &Arc<Self>, client: &kube::Client, agent: &str) {
        wait_for(&self.is_needed, |is_needed| *is_needed).await;
        let enforce = async {
            let mut tasks = self.tasks.subscribe();
            let mut policies = self.policies.subscribe();
            let mut peer_sets = self.peer_sets.subscribe();
            let mut pod_networks = self.pod_networks.subscribe();
            let mut dns_port = self.dns_port.subscribe();
            loop {
                let is_resync = tokio::select! {
                    _changed = tasks.changed() => false,
                    _changed = policies.changed() => false,
                    _changed = peer_sets.changed() => false,
                    _changed = pod_networks.changed() => false,
                    _changed = dns_port.changed() => false,
                    () = sleep(RESYNC_INTERVAL) => true,
                };
                let this = Arc::clone(self);
                // `enforce` reports a failure in the Agent's condition.
                let _reported =
                    spawn_in_bridge_namespace(move || this.enforce(&mut this.state(), is_resync))
                        .await;
            }
        };
        tokio::join!(
            enforce,
            mirror::follow(client, &self.policies, &self.problem),
            mirror::follow(client, &self.peer_sets, &self.problem),
            mirror::follow(client, &self.pod_networks, &self.problem),
            self.problem.report(client, agent),
        );
    }

    /// Waits until the agent knows the policies that existed in a run's namespace before this call.
    /// The task's watch can be ahead of the policies' watch.
    pub(super) async fn catch_up(&self, client: &kube::Client, id: &RunId) {
        self.is_needed.send_replace(true);
        wait_for(&self.tasks, Reflector::is_synced).await;
        wait_for(&self.policies, Reflector::is_synced).await;
        wait_for(&self.peer_sets, Reflector::is_synced).await;
        wait_for(&self.pod_networks, Reflector::is_synced).await;
        let Some(target) = self.target(id) else {
            return;
        };
        let called = Instant::now();
        let newest = async {
            // Runs that start together share the first list that begins after their calls.
            let mut last_begun = self.catch_ups.lock(&target.namespace).await;
            if last_begun.is_some_and(|begun| begun > called) {
                return;
            }
            let begun = Instant::now();
            let api = Api::<NetworkPolicy>::namespaced(client.clone(), &target.namespace);
            let listed = api.list_metadata(&ListParams::default()).await;
            for policy in listed.into_iter().flatten() {
                let key = (target.namespace.clone(), policy.name_any());
                let is_known = |mirror: &Reflector<NetworkPolicy>| {
                    let known = mirror.records().get(&key);
                    known.is_some_and(|known| revision(known) >= revision(&policy))
                };
                wait_for(&self.policies, is_known).await;
            }
            *last_begun = Some(begun);
        };
        let _known_ones_apply = timeout(CATCH_UP_TIMEOUT, newest).await;
    }

    /// Isolates a new run as the policies demand, or fails. `earlier` is the finished run from which
    /// it takes over the address, so that rules which stay the same are not written.
    pub(super) fn add_run(
        &self,
        id: &RunId,
        address: Ipv4Addr,
        earlier: Option<&RunId>,
    ) -> io::Result<()> {
        let mut state = self.state();
        if let Some(earlier) = earlier {
            state.runs.remove(earlier);
        }
        state.runs.insert(id.clone(), (address, None));
        self.enforce(&mut state, false)?;

        let installed = state.installed.as_ref();
        if installed.is_some_and(|table| table.isolates(address)) && !is_bridged_traffic_filtered()
        {
            return Err(io::Error::other(NO_BRIDGE_NETFILTER));
        }
        Ok(())
    }

    /// Removes the rules of a run that has ended.
    pub(super) fn remove_run(&self, id: &RunId) -> io::Result<()> {
        let mut state = self.state();
        match state.runs.remove(id) {
            Some(_) => self.enforce(&mut state, false),
            None => Ok(()),
        }
    }

    /// Restores the table if it is damaged, and keeps its copy up to date.
    pub(super) fn repair(&self, pass: &RepairPass) -> io::Result<()> {
        let mut state = self.state();
        if !state.runs.is_empty() && pass.is_damaged(&self.table, "ingress")? {
            match &state.installed {
                Some(installed) => self.write(installed, None)?,
                None => pass.saved.restore(&self.table)?,
            }
        }
        if state.is_unsaved
            && let Some(installed) = state.installed.as_ref()
        {
            let batch = installed.replace(&self.table);
            state.is_unsaved = pass.saved.save(&self.table, &batch).is_err();
        }
        Ok(())
    }

    /// Returns the task from which a run's rules were compiled.
    pub(super) fn enforced_target(&self, id: &RunId) -> Option<PolicyTarget> {
        self.state().runs.get(id)?.1.clone()
    }

    /// Returns a run's task, as the watch has it.
    pub(super) fn target(&self, id: &RunId) -> Option<PolicyTarget> {
        self.tasks.borrow().synced_records()?.get(id.uid()).cloned()
    }

    fn state(&self) -> MutexGuard<'_, EnforcerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the wanted table, or `None` while its inputs are unknown.
    fn compile(&self, state: &mut EnforcerState) -> Option<PolicyTable> {
        if state.runs.is_empty() {
            return Some(PolicyTable::default());
        }
        let tasks = self.tasks.borrow();
        let tasks = tasks.synced_records()?;
        let mut runs = Vec::new();
        for (id, (address, known)) in &mut state.runs {
            let newest = tasks.get(id.uid());
            if newest.is_some() && newest != known.as_ref() {
                *known = newest.cloned();
            }
            runs.extend(known.as_ref().map(|target| (*address, target)));
        }
        let policies = self.policies.borrow();
        let peer_sets = self.peer_sets.borrow();
        let policies = policies.synced_records()?;
        let peer_sets = peer_sets.synced_records()?;
        let host = self.host()?;
        Some(PolicyTable::compile(&runs, policies, peer_sets, &host))
    }

    /// Returns `None` while the Pod range is unknown.
    fn host(&self) -> Option<PolicyHost> {
        let networks = self.pod_networks.borrow();
        let key = (String::new(), POD_NETWORK_NAME.to_owned());
        let pod_range = networks
            .synced_records()?
            .get(&key)
            .and_then(|network| Some((network.spec.cidr.parse().ok()?, network.spec.block_prefix)));
        let is_host_local = self.options.is_host_local || pod_range.is_none();
        Some(PolicyHost {
            pod_range,
            local_range: is_host_local.then_some(self.options.subnet),
            dns_port: *self.dns_port.borrow(),
            executor_port: self.options.executor_port,
        })
    }

    /// Writes what has changed. A resync also restores a table that another program has deleted.
    fn enforce(&self, state: &mut EnforcerState, is_resync: bool) -> io::Result<()> {
        let Some(wanted) = self.compile(state) else {
            return Ok(());
        };
        if state.installed.as_ref() == Some(&wanted) && (wanted.is_empty() || !is_resync) {
            return Ok(());
        }
        state.is_unsaved |= state.installed.as_ref() != Some(&wanted);
        let written = self.write(&wanted, state.installed.take().as_ref());
        self.problem.set(match &written {
            Err(error) => Some(("RulesRejected", error.to_string())),
            Ok(()) if !wanted.has_policies() || is_bridged_traffic_filtered() => None,
            Ok(()) => Some(("NoBridgeNetfilter", NO_BRIDGE_NETFILTER.to_owned())),
        });
        state.installed = written.is_ok().then_some(wanted);
        written
    }

    fn write(&self, wanted: &PolicyTable, before: Option<&PolicyTable>) -> io::Result<()> {
        let send = |batch: Vec<u8>| self.send(&batch);
        let written = match before.filter(|before| !before.is_empty() && !wanted.is_empty()) {
            Some(before) if send(wanted.update(&self.table, before)).is_ok() => Ok(()),
            Some(_) | None => send(wanted.replace(&self.table)),
        };
        written.map_err(|error| {
            let text = format!("nftables rejected the rules of NetworkPolicies: {error}");
            io::Error::new(error.kind(), text)
        })
    }

    /// After a failure the socket may have unread responses, so it is closed.
    fn send(&self, batch: &[u8]) -> io::Result<()> {
        let mut kept = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        let socket = kept.take().map_or_else(NetlinkSocket::netfilter, Ok)?;
        socket.request(batch)?;
        *kept = Some(socket);
        Ok(())
    }
}

pub(super) fn table_name(owner: Mac) -> String {
    format!("stoa-policy-{}", agent_id(owner))
}

/// Waits until the value has a property.
pub(super) async fn wait_for<T>(value: &watch::Sender<T>, has_property: impl FnMut(&T) -> bool) {
    // Waiting fails only without a sender.
    drop(value.subscribe().wait_for(has_property).await);
}

fn revision(object: &impl ResourceExt) -> Option<u64> {
    object.resource_version()?.parse().ok()
}
