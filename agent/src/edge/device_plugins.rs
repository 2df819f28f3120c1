//! Serves the kubelet's socket for device plugins, and offers their devices as resources of the agent.
//!
//! `devices/RESOURCE` has the records of a resource. While it exists, a run that requests the resource
//! waits for a plugin, and never starts without its devices.

mod allocate;

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::{Api, error_chain};
use stoa_csi::message::{CsiCall, DevicePluginRegistration, ListDevicesRequest, PluginDeviceList};
use stoa_csi::{GrpcRequest, GrpcResponse, Status};
use stoa_manifests::kinds::Agent;
use stoa_manifests::kinds::gpu::GpuHealth;
use stoa_manifests::resources::{GPUS, ResourceList, Resources};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::sync_dir;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::device_records::DeviceRecords;
use super::gpu::{GpuAllocator, list_dir};
use super::kubelet_dirs;
use crate::device_plugin::check_registration;

const SOCKET: &str = "kubelet.sock";

/// Maximum number of resources. They are listed in the Agent object.
const RESOURCES_MAX: usize = 64;

/// Interval between two checks of the socket and of the Agent's status, which a restore can revert.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// A plugin may register just before it listens.
const CONNECT_ATTEMPTS: u32 = 20;
const CONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// The device plugins of this agent.
pub(crate) struct DevicePlugins {
    data_dir: Arc<AgentDataDir>,
    /// The resources that the agent offers without a plugin.
    own: Resources,
    server: Mutex<Option<AbortOnDropHandle<io::Error>>>,
    resources: Mutex<BTreeMap<String, PluginResource>>,
    has_changed: Notify,
}

/// A resource for which a plugin has ever registered.
struct PluginResource {
    records: Arc<DeviceRecords>,
    /// The socket of its latest plugin, and the task that follows that plugin's devices.
    plugin: Option<(PathBuf, AbortOnDropHandle<()>)>,
    /// Whether each device is healthy, by id. None is while the plugin is disconnected.
    devices: BTreeMap<String, bool>,
}

impl DevicePlugins {
    /// Recovers the allocations of unfinished runs.
    pub(crate) fn open(data_dir: Arc<AgentDataDir>, own: Resources) -> io::Result<Self> {
        let plugins = Self {
            data_dir,
            own,
            server: Mutex::default(),
            resources: Mutex::default(),
            has_changed: Notify::new(),
        };
        for dir in list_dir(&plugins.root()) {
            // The domain of a resource has no underscore.
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            let name = name.replacen('_', "/", 1);
            if plugins.own.get(&name).is_zero() {
                let resource = plugins.open_resource(&name)?;
                plugins.resources().insert(name, resource);
            }
        }
        Ok(plugins)
    }

    /// Whether a plugin provides the resource.
    pub(crate) fn provides(&self, resource: &str) -> bool {
        self.resources().contains_key(resource)
    }

    /// Releases the devices of a finished run. Idempotent.
    pub(crate) fn release(&self, run: &RunId) {
        for resource in self.resources().values() {
            resource.records.release(run);
        }
    }

    /// Creates the socket, if the kubelet's directory is this agent's.
    pub(crate) fn ensure_listening(self: &Arc<Self>) {
        let Some(dir) = kubelet_dirs::device_plugins(&self.data_dir) else {
            return;
        };
        let mut server = self.server.lock().unwrap_or_else(PoisonError::into_inner);
        if server.as_ref().is_some_and(|it| !it.is_finished()) && dir.join(SOCKET).exists() {
            return;
        }
        let listener = remove_sockets(&dir).and_then(|()| stoa_csi::listen(&dir.join(SOCKET)));
        let listener = match listener {
            Ok(listener) => listener,
            Err(error) => return warn!(%error, "cannot listen in {}", dir.display()),
        };
        let plugins = Arc::clone(self);
        let route = move |request| Arc::clone(&plugins).route(dir.clone(), request);
        let task = tokio::spawn(stoa_csi::serve(listener, route));
        *server = Some(AbortOnDropHandle::new(task));
    }

    /// Runs forever: keeps the socket, and the numbers of devices in the Agent's status, GPUs included.
    pub(crate) async fn run(
        self: Arc<Self>,
        client: kube::Client,
        agent: String,
        gpus: Arc<GpuAllocator>,
    ) {
        let agents = Api::<Agent>::all(client);
        let mut has_had_gpus = !self.own.get(GPUS).is_zero();
        // An earlier process may have listed cards that are gone.
        let mut may_list_cards = true;
        loop {
            self.ensure_listening();
            let allocator = Arc::clone(&gpus);
            let found = spawn_blocking(move || allocator.reconcile())
                .await
                .ok()
                .flatten();
            gpus.query_details().await;
            has_had_gpus |= found > Some(0);
            let count = if has_had_gpus { found } else { None };
            let has_cards = !gpus.cards().is_empty();
            if count.is_some() || has_cards || may_list_cards || !self.resources().is_empty() {
                match self.publish(&agents, &agent, &gpus, count).await {
                    Ok(()) => may_list_cards = has_cards,
                    Err(error) => debug!(error = %error_chain(&error), "cannot list the devices"),
                }
            }
            tokio::select! {
                () = self.has_changed.notified() => {}
                () = gpus.has_changed.notified() => {}
                () = sleep(RESYNC_INTERVAL) => {}
            }
        }
    }

    /// `detected` is the number of GPUs, if the agent offers those that it finds.
    async fn publish(
        &self,
        agents: &Api<Agent>,
        agent: &str,
        gpus: &GpuAllocator,
        detected: Option<usize>,
    ) -> kube::Result<()> {
        let stored = agents.get(agent).await?;
        gpus.set_disabled(&stored.spec.disabled_gpus);
        let cards = if self.provides(GPUS) {
            Vec::new()
        } else {
            gpus.cards()
        };
        let failing = cards
            .iter()
            .filter(|card| card.health == GpuHealth::Failing);
        let failures = Vec::from_iter(failing.map(|card| card.failure_text(agent)));
        gpus.failing
            .set((!failures.is_empty()).then(|| ("RunsFailing", failures.join("; "))));

        let mut capacity = ResourceList::default();
        let mut allocatable = ResourceList::default();
        if let Some(count) = detected {
            let enabled =
                count.saturating_sub(cards.iter().filter(|card| !card.is_allocatable()).count());
            capacity.insert(GPUS, &*count.to_string());
            allocatable.insert(GPUS, &*enabled.to_string());
        }
        for (name, resource) in self.resources().iter() {
            let healthy = resource.devices.values().filter(|is_healthy| **is_healthy);
            capacity.insert(name, &*resource.devices.len().to_string());
            allocatable.insert(name, &*healthy.count().to_string());
        }
        let stored = stored.status.unwrap_or_default();
        let has = |stored: &ResourceList, wanted: &ResourceList| {
            (wanted.iter()).all(|(name, amount)| stored.get(name) == Some(amount))
        };
        if has(&stored.capacity, &capacity)
            && has(&stored.allocatable, &allocatable)
            && stored.gpu_cards == cards
        {
            return Ok(());
        }
        let free = cards.iter().filter(|card| card.is_free()).count();
        let listed = Some(&cards).filter(|cards| !cards.is_empty());
        let patch = Patch::Merge(json!({"status": {
            "capacity": capacity, "allocatable": allocatable,
            "gpuCards": listed, "freeGpus": listed.map(|cards| format!("{free}/{}", cards.len())),
        }}));
        agents
            .patch_status(agent, &PatchParams::default(), &patch)
            .await
            .map(drop)
    }

    async fn route(self: Arc<Self>, dir: PathBuf, request: GrpcRequest) -> GrpcResponse {
        if request.uri().path() != DevicePluginRegistration::PATH {
            return Status::unimplemented("no such method").into_http();
        }
        let register = |request: DevicePluginRegistration| {
            std::future::ready(self.register(&dir, &request).map_err(|problem| {
                warn!("a device plugin cannot register: {problem}");
                Status::invalid_argument(problem)
            }))
        };
        Box::pin(stoa_csi::unary(request, register)).await
    }

    fn register(
        self: &Arc<Self>,
        dir: &Path,
        request: &DevicePluginRegistration,
    ) -> Result<(), String> {
        let name = check_registration(request, &self.own)?;
        let mut resources = self.resources();
        let mut resource = match resources.remove(name) {
            Some(known) => known,
            None if resources.len() >= RESOURCES_MAX => {
                return Err(format!("plugins provide {RESOURCES_MAX} resources already"));
            }
            None => (self.open_resource(name)).map_err(|error| error.to_string())?,
        };
        info!(resource = name, "a device plugin has registered");
        let socket = dir.join(&request.endpoint);
        let task = tokio::spawn(Arc::clone(self).follow(name.to_owned(), socket.clone()));
        resource.plugin = Some((socket, AbortOnDropHandle::new(task)));
        resources.insert(name.to_owned(), resource);
        Ok(())
    }

    /// Keeps a resource's devices current until its plugin is gone.
    async fn follow(self: Arc<Self>, name: String, socket: PathBuf) {
        let mut ended = Ok(());
        for _ in 0..CONNECT_ATTEMPTS {
            let receive = |list: PluginDeviceList| {
                let all = list.devices.into_iter();
                let all = all.map(|device| (device.id, device.health == "Healthy"));
                self.change_devices(&name, |devices| *devices = all.collect());
            };
            ended = stoa_csi::watch(&socket, ListDevicesRequest {}, receive).await;
            self.change_devices(&name, |all| all.values_mut().for_each(|it| *it = false));
            sleep(CONNECT_INTERVAL).await;
        }
        let error = ended.err().map(|error| error.to_string());
        warn!(resource = name, error, "the device plugin is gone");
    }

    fn change_devices(&self, name: &str, change: impl FnOnce(&mut BTreeMap<String, bool>)) {
        if let Some(resource) = self.resources().get_mut(name) {
            let before = resource.devices.clone();
            change(&mut resource.devices);
            if resource.devices != before {
                self.has_changed.notify_one();
            }
        }
    }

    fn open_resource(&self, name: &str) -> io::Result<PluginResource> {
        let dir = self.resource_dir(name);
        fs::create_dir_all(&dir)?;
        dir.ancestors().skip(1).take(2).try_for_each(sync_dir)?;
        Ok(PluginResource {
            records: Arc::new(DeviceRecords::open(Arc::clone(&self.data_dir), dir)?),
            plugin: None,
            devices: BTreeMap::new(),
        })
    }

    fn root(&self) -> PathBuf {
        self.data_dir.root().join("devices")
    }

    fn resource_dir(&self, name: &str) -> PathBuf {
        self.root().join(name.replace('/', "_"))
    }

    fn resources(&self) -> MutexGuard<'_, BTreeMap<String, PluginResource>> {
        self.resources
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A plugin registers again when its socket is removed, or the kubelet's is replaced.
fn remove_sockets(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for entry in fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
