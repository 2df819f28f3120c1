//! The agent's top level: recovers runs, connects to the servers, and runs the main loop until
//! shutdown.

mod accounts;
mod effects;
mod enrol;
mod error;
mod main_loop;
mod setup;
mod shutdown;
mod slots;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use stoa_client::SharedServerList;
use stoa_manifests::resources::{DISK, Resources};
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::{clock, host};
use stoa_runtime::edge::process::cgroup::Cgroups;
use stoa_runtime::edge::process::recover;

use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::effects::EffectRunner;
use self::enrol::Enrolment;
pub use self::error::{AgentRunError, AgentStartError};
use self::main_loop::run_main_loop;
pub(super) use self::setup::cgroup_suffix;
use self::shutdown::AgentShutdown;
use super::disk_monitor::DiskMonitor;
use super::executor::objects::ExecutorObjects;
use super::executor::{self, ExecutorEndpoint, ExecutorServer, ExecutorStreams};
use super::http::kubelet_access;
use super::http::kubelet_port::{self, KubeletPortStatus};
use super::http::logs::export;
use super::http::logs::tails::LogTailUploader;
use super::mesos_api::MesosAgentApi;
use super::prepare::RunPreparer;
use super::pressure::PressureMonitor;
use super::run_keeper::RunKeeper;
use super::service_network::StartingSockets;
use super::sync::address::AddressTracker;
use super::sync::heartbeat::HeartbeatState;
use super::sync::identity::joined_name;
use super::sync::instance::AgentInstance;
use super::sync::inventory::{InventoryUploader, RunListQuery};
use super::sync::register::AgentRegistration;
use super::sync::tls::AgentTlsConfigs;
use super::sync::tunnels::TunnelDialer;
use super::sync::watch::TaskSubscribers;
use super::sync::{heartbeat, saved_servers, watch};
use super::volume::known_volumes;
use super::volume::{self, LazyClient};
use super::{http, lifecycle};
use crate::edge::run_span;
use crate::options::Options;
use crate::task::{Event, RunNote, RunState, StatusReport, TaskManager, TaskManagerSettings};

/// An initialized agent that is ready to run.
#[derive(Debug)]
pub struct Service {
    options: Options,
    data_dir: Arc<AgentDataDir>,
    endpoint: ExecutorEndpoint,
    listener: TcpListener,
    kubelet_listener: Option<TcpListener>,
    kubelet_port: KubeletPortStatus,
    starting: StartingSockets,
    /// The addresses of the Ingress's listeners.
    ingress_listeners: Vec<SocketAddr>,
    heartbeats: tokio::sync::watch::Sender<HeartbeatState>,
    /// The advertised address at the start.
    address: String,
    tracker: AddressTracker,
    instance: Arc<AgentInstance>,
    resources: Resources,
}

/// Information about a running agent, for the program that started it.
#[derive(Clone, Debug)]
pub struct Handle {
    bound: SocketAddr,
    heartbeats: tokio::sync::watch::Receiver<HeartbeatState>,
    address: String,
    resources: Resources,
}

impl Handle {
    /// Returns the address that the HTTPS endpoint is bound to.
    #[must_use]
    pub const fn bound(&self) -> SocketAddr {
        self.bound
    }

    /// Returns the `host:port` that is advertised to the servers.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Subscribes to the state of the agent's heartbeats.
    #[must_use]
    pub fn heartbeats(&self) -> tokio::sync::watch::Receiver<HeartbeatState> {
        self.heartbeats.clone()
    }

    /// Returns the resources that the agent offers.
    #[must_use]
    pub const fn resources(&self) -> &Resources {
        &self.resources
    }
}

/// Capacity of the event queue. When the queue is full, the task watch and the runs wait to send
/// their events, so no event is dropped.
const EVENTS_MAX: usize = 1_024;

impl Service {
    /// Locks the data directory and binds the listening address.
    ///
    /// # Errors
    /// The data directory or the address is unavailable, or an option is invalid.
    pub fn start(options: Options) -> BoxFuture<'static, Result<(Self, Handle), AgentStartError>> {
        Box::pin(async move {
            setup::validate_options(&options)?;
            host::raise_nofile_limit();
            let (data_dir, instance) = setup::open_data_dir(&options.data_dir)?;
            setup::validate_name(&options)?;
            let bind = |source| AgentStartError::Listen {
                address: options.listen,
                source,
            };
            let data_dir = data_dir.with_log_limits(options.log_rotation);
            let endpoint = ExecutorEndpoint::open(&data_dir).await;
            let endpoint = endpoint.map_err(|source| AgentStartError::Listen {
                address: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
                source,
            })?;
            let listener = TcpListener::bind(options.listen).await.map_err(bind)?;
            let starting = setup::bind_ingress(&options).await?;
            let listeners = starting.sockets.ingress.iter().flatten();
            let ingress_listeners = listeners.filter_map(|it| it.local_addr().ok()).collect();
            let bound = listener.local_addr().map_err(bind)?;
            let tracker = AddressTracker::new(&options, bound);
            if joined_name(data_dir.root()).is_some() {
                saved_servers::load(data_dir.root(), &tracker.servers);
            }
            let address = tracker.address(None);
            let (kubelet_listener, kubelet_port) = kubelet_port::open(&options, &address).await;
            let resources = setup::offered_resources(&options, &data_dir);
            let heartbeats = tokio::sync::watch::Sender::new(HeartbeatState::Starting);
            let handle = Handle {
                bound,
                heartbeats: heartbeats.subscribe(),
                address: address.clone(),
                resources: resources.clone(),
            };
            Ok((
                Self {
                    options,
                    data_dir: Arc::new(data_dir),
                    endpoint,
                    listener,
                    kubelet_listener,
                    kubelet_port,
                    starting,
                    ingress_listeners,
                    heartbeats,
                    address,
                    tracker,
                    instance: Arc::new(instance),
                    resources,
                },
                handle,
            ))
        })
    }

    /// Runs until `shutdown` is cancelled. Tasks keep running afterwards, unless
    /// `kill_tasks_on_exit` is set.
    ///
    /// # Errors
    /// The cluster rejects the agent, or the runs on disk cannot be read.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), AgentRunError>> {
        Box::pin(async move {
            let (events, inbox) = mpsc::channel(EVENTS_MAX);
            // Only one batch of status reports is in flight at a time. The next batch accumulates in
            // the meantime.
            let (batches, outbox) = mpsc::channel(1);
            let (run_queries, query_receiver) = mpsc::channel(1);
            let cgroups = Arc::new(self.open_cgroups());

            let streams = Arc::<ExecutorStreams>::default();
            let client = LazyClient::default();
            let pressure = self.limit_runs(&cgroups, &events, &client)?;
            let preparer = Arc::new(self.open_preparer(&events, &client)?);
            let shutdown = AgentShutdown::new(
                &self.options,
                shutdown,
                client.clone(),
                preparer.services.clone(),
            );
            let runner = EffectRunner::new(
                self.data_dir.clone(),
                cgroups.clone(),
                &self.options.supervisor,
                events.clone(),
                streams.clone(),
                preparer.clone(),
                client.clone(),
            );
            let core = self.recover(&runner, cgroups.clone()).await?;
            let mut components = JoinSet::new();
            let mut not_enforced = cgroups.not_enforced.clone();
            not_enforced.extend(volume::not_enforced());
            not_enforced.extend(host::features().missing());
            components.spawn(preparer.clone().run_maintenance().map(Ok));
            components.spawn(runner.clone().check_starts_periodically().map(Ok));
            components.spawn(self.connect(
                (not_enforced, pressure),
                events,
                run_queries,
                outbox,
                (streams, shutdown.executors.clone()),
                (client.clone(), preparer.clone()),
            ));
            let main_loop = run_main_loop(core, inbox, query_receiver, batches, runner, &shutdown);
            let outcome = tokio::select! {
                all_ended = main_loop => Ok(all_ended),
                Some(ended) = components.join_next() => match ended {
                    Ok(Ok(())) => Err(AgentRunError::Component("the server connections".to_owned())),
                    Ok(Err(error)) => Err(error),
                    Err(panic) => Err(AgentRunError::Component(panic.to_string())),
                },
            };
            cgroups.close();
            Box::pin(shutdown.finish(outcome, components, &preparer)).await
        })
    }

    /// Recovers the runs on disk.
    async fn recover(
        &self,
        runner: &EffectRunner,
        cgroups: Arc<Cgroups>,
    ) -> Result<TaskManager, AgentRunError> {
        let data_dir = self.data_dir.clone();
        let found = spawn_blocking(move || {
            let mut found = recover::recover_runs(&data_dir)?;
            recover::relocate_pods(&data_dir, &cgroups, &mut found.runs);
            recover::restore_cgroups(&cgroups, &found.runs);
            recover::remove_leftovers(&data_dir, &cgroups).map(|()| found)
        });
        let found = found
            .await
            .map_err(io::Error::other)
            .and_then(|found| found);
        let found = found.map_err(AgentRunError::Recover)?;
        let mut core = TaskManager::new(TaskManagerSettings {
            agent: self.options.name.clone(),
            sandboxes: self.data_dir.sandboxes(),
            pids_max: self.options.pids_max,
            retention_ms: self.options.retention_ms,
            mesos: self.endpoint.mesos_environment(),
        });
        core.note_empty_records(found.empty_records);
        info!(runs = found.runs.len(), "recovered the runs on disk");
        for run in found.runs {
            let is_unreported = run.disk_state.end.is_some() && !run.disk_state.reported;
            let effects = core.adopt(&run.id, run.spec, run.disk_state, clock::now_ms());
            let dir = self.data_dir.run(&run.id);
            let mut notes = lifecycle::status_notes(&dir).unwrap_or_default();
            if is_unreported {
                notes.extend(lifecycle::read_ended_pilot(&dir));
            }
            let removals = dir.removals().unwrap_or_default().into_iter();
            for note in removals.map(RunNote::FilesRemoved).chain(notes) {
                core.handle(Event::Note(run.id.clone(), note), clock::now_ms());
            }
            let _span = run_span::of(&core, &run.id).entered();
            effects
                .into_iter()
                .for_each(|effect| runner.perform(effect));
            match core.run(&run.id) {
                Some(
                    RunState::Launching { .. }
                    | RunState::Running { .. }
                    | RunState::Killing { .. },
                ) => {
                    runner.monitor(run.id);
                }
                Some(
                    RunState::Waiting { .. }
                    | RunState::Accepted { .. }
                    | RunState::Held
                    | RunState::Fetching { .. }
                    | RunState::Aborting { .. }
                    | RunState::Ended { .. }
                    | RunState::Reported { .. },
                )
                | None => {}
            }
        }
        Ok(core)
    }

    fn disk_monitor(&self) -> DiskMonitor {
        DiskMonitor {
            detected: setup::detects_disk(&self.options).then(|| self.resources.get(DISK)),
            data_dir: self.data_dir.clone(),
            min_free: DiskThreshold::from_bytes(self.options.keep_free_bytes),
            retention: std::time::Duration::from_millis(self.options.retention_ms),
        }
    }

    fn run_keeper(
        &self,
        events: &mpsc::Sender<Event>,
        run_queries: &mpsc::Sender<RunListQuery>,
        inventory: &InventoryUploader,
    ) -> RunKeeper {
        RunKeeper {
            data_dir: self.data_dir.clone(),
            min_free: DiskThreshold::from_bytes(self.options.keep_free_bytes),
            events: events.clone(),
            run_queries: run_queries.clone(),
            cluster: inventory.subscribe_synced(),
        }
    }

    fn enrolment(&self, servers: &SharedServerList) -> Enrolment {
        Enrolment {
            data_dir: self.data_dir.clone(),
            token: self.options.token.clone(),
            name: self.options.name.clone(),
            address: self.address.clone(),
            servers: servers.clone(),
        }
    }

    fn inventory(
        &self,
        agent: &AgentRegistration,
        run_queries: mpsc::Sender<RunListQuery>,
    ) -> Arc<InventoryUploader> {
        let data_dir = self.data_dir.clone();
        Arc::new(InventoryUploader::open(
            data_dir,
            known_volumes,
            agent.clone(),
            run_queries,
        ))
    }

    /// Joins the cluster, then runs the components that depend on the servers. They run until the
    /// agent stops.
    async fn connect(
        mut self,
        (not_enforced, pressure): (Vec<String>, PressureMonitor),
        events: mpsc::Sender<Event>,
        run_queries: mpsc::Sender<RunListQuery>,
        outbox: mpsc::Receiver<Vec<StatusReport>>,
        (streams, published): (Arc<ExecutorStreams>, Arc<OnceLock<ExecutorObjects>>),
        (connected, preparer): (LazyClient, Arc<RunPreparer>),
    ) -> Result<(), AgentRunError> {
        let mut tasks = JoinSet::new();
        let servers = self.tracker.servers.clone();
        tasks.spawn(export::run(
            self.data_dir.clone(),
            self.options.export_pod_logs,
        ));
        let enrolment = self.enrolment(&servers);
        let agent = self.registration(not_enforced);
        let tails = LogTailUploader::new(self.data_dir.clone(), agent.clone());
        let routing = self.service_network_config(&preparer, &servers, &agent);
        let router = self.api_router(&preparer, &servers, run_queries.clone());
        let inventory = self.inventory(&agent, run_queries.clone());
        let disk_monitor = self.disk_monitor();
        let keeper = self.run_keeper(&events, &run_queries, &inventory);
        let agent_info = self.agent_info().map_err(AgentRunError::Recover)?;
        let executors =
            ExecutorServer::recover(self.endpoint, self.data_dir.clone(), agent_info, streams);
        let executors = executors.await.map_err(AgentRunError::Recover)?;
        let executor_events = executors.events();
        let objects = executors.objects();
        published.get_or_init(|| executors.objects());
        let (executor_batches, executor_outbox) = mpsc::channel(1);
        // Start the executor API before joining, because executors can reconnect to the agent even
        // if no server is reachable.
        tasks.spawn(executors.serve(executor_batches, events.clone()));
        let identity = enrolment.ensure_identity().await?;
        let tls_configs = AgentTlsConfigs::new(&identity)?;
        let root = self.data_dir.root().to_owned();
        tasks.spawn(saved_servers::keep_saved(root, servers.clone()));
        // Only the parts that neither get work nor report on it may use `direct`.
        let direct = stoa_client::connect_with(tls_configs.client_config(), servers.clone());
        let client = connected.get_or_init(|| self.instance.restrict(direct.clone()));
        let host = (self.data_dir.clone(), &self.options.supervisor[..]);
        let own = (&*self.options.name, &*self.address);
        let mesos_api = MesosAgentApi::new(host, objects, direct.clone(), own);
        let period_ms = self.options.heartbeat_ms;
        tasks.spawn(inventory.clone().complete_uploads(client.clone()));
        let name = agent.name.clone();
        let tls = tls_configs.client_config();
        let dialer = TunnelDialer::new(name, tls, router.clone(), http::CONNECTIONS_MAX);
        let tls = tls_configs.server_config();
        let routers = kubelet_access::routers(router, &direct, &agent.name);
        if let Some(listener) = self.kubelet_listener {
            tasks.spawn(http::serve_kubelet_port(
                listener,
                tls.clone(),
                routers.others.clone(),
            ));
        }
        tasks.spawn(mesos_api.serve_beside(self.listener, tls, routers));
        let (ca_tx, ca_rx) = tokio::sync::watch::channel(String::new());
        tasks.spawn(enrolment.run_renewal(identity, direct.clone(), tls_configs, ca_rx));
        let dialled = servers.clone();
        let dial = move || dialer.clone().run(dialled.clone());
        tasks.spawn(self.instance.clone().while_holder(dial));
        tasks.spawn(keeper.run(client.clone(), agent.name.clone()));
        tasks.spawn(disk_monitor.run(client.clone(), agent.name.clone()));
        tasks.spawn(pressure.run(client.clone(), agent.name.clone(), run_queries));
        let api = direct.clone();
        let uploader = inventory.clone();
        let routes = preparer.services.exchange.clone();
        let exchange = (routes, preparer.loaded_images.clone());
        let outputs = (ca_tx, self.heartbeats);
        tasks.spawn(heartbeat::run(
            api, agent, servers, uploader, outputs, exchange, period_ms,
        ));
        let services = Box::pin(preparer.services.clone().run(direct, routing));
        (!self.options.is_borrowed).then(|| tasks.spawn(services));
        let subscribers = TaskSubscribers {
            runs: events.clone(),
            executors: executor_events.clone(),
            networks: preparer.networks.clone(),
        };
        let name = self.options.name;
        tasks.spawn(preparer.networks.clone().join(client.clone(), name.clone()));
        let api = (client.clone(), name.clone());
        tasks.spawn(preparer.sync(api, inventory.clone(), self.options.csi_timeout));
        let own = (name, self.instance);
        tasks.spawn(watch::run(client.clone(), own, subscribers, inventory));
        let writer = executor::write_statuses(client.clone(), executor_outbox, executor_events);
        tasks.spawn(writer);
        tasks.spawn(tails.upload_and_report(client.clone(), outbox, events));
        let ended = tasks.join_next().await.unwrap_or(Ok(()));
        ended.map_err(|panic| AgentRunError::Component(panic.to_string()))
    }
}
