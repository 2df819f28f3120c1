//! What differs for the containers of a Pod: their cgroups, PID namespaces, OOM scores and sysctls.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Sysctl};
use stoa_manifests::kinds::PodSettings;
use stoa_manifests::resources::{CPUS, MEM};
use stoa_manifests::sizes::{limits_of, requests_of};

use super::PlanContext;
use crate::confine::{IsolationStep, OomPriority};
use crate::container_spec::{NetworkMode, PidNamespace, RunContainers};
use crate::limits::{CONTAINER_CGROUP_PREFIX, CgroupLimits};

/// The sysctls of an IPC namespace, other than `fs.mqueue.*` (see `ipc_namespaces(7)`).
const IPC_SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

/// The paths of init systems, which refuse to run unless they are PID 1. s6-overlay is `/init`.
const INIT_SYSTEMS: [&str; 6] = [
    "/init",
    "/bin/init",
    "/sbin/init",
    "/usr/sbin/init",
    "/lib/systemd/systemd",
    "/usr/lib/systemd/systemd",
];

impl PlanContext<'_> {
    /// Returns the settings of the Pod, if the task runs one.
    pub(super) fn pod_settings(&self) -> Option<&PodSettings> {
        self.pod.pod.as_deref()
    }

    /// Returns the cgroups that the container joins: its own in a Pod, and otherwise the run's.
    pub(super) fn cgroups(&self) -> Vec<PathBuf> {
        if self.pod_settings().is_none() {
            return self.spec.cgroups.clone();
        }
        let name = format!("{CONTAINER_CGROUP_PREFIX}{}", self.container.spec.name);
        let groups = self.spec.cgroups.iter();
        groups.map(|group| group.join(&name)).collect()
    }

    /// Returns the limits of the container's own cgroups, if it has any.
    pub(super) fn own_limits(&self, privileged: bool) -> Option<CgroupLimits> {
        self.pod_settings()?;
        let container = &self.container.spec;
        let requests = requests_of(container);
        let limits = limits_of(container);
        Some(CgroupLimits {
            few_devices: self.image.is_some() && !privileged,
            ..self.spec.limits.for_container(&requests, &limits)
        })
    }

    /// Whether the command runs as a child of Stoa's init process.
    pub(super) fn has_init_process(&self, command: &[String]) -> bool {
        let program = command.first().map_or("", String::as_str);
        let by_default = !INIT_SYSTEMS.contains(&program);
        self.mesos_host_pid()
            .map_or(self.image.is_some(), |is_shared| !is_shared)
            && self.pod_settings().is_none()
            && self.pod.init_process.unwrap_or(by_default)
    }

    /// Returns the PID namespace of a command that has no init process. `None` is the host's.
    pub(super) fn pid_namespace(&self) -> Option<PidNamespace> {
        self.image?;
        let Some(pod) = self.pod_settings() else {
            return (self.mesos_host_pid() != Some(true)).then_some(PidNamespace::Private);
        };
        if pod.host_pid {
            return None;
        }
        if pod.share_process_namespace {
            return Some(PidNamespace::Pod);
        }
        let mut ephemeral = pod.ephemeral_containers.iter();
        let own = ephemeral.find(|one| one.container.name == self.container.spec.name);
        let target = own.and_then(|own| own.target.clone());
        Some(target.map_or(PidNamespace::Private, PidNamespace::Container))
    }

    /// Whether the container has the run's IPC namespace instead of the host's.
    pub(super) fn has_own_ipc(&self) -> bool {
        let wants_own = self.pod_settings().is_none_or(|pod| !pod.host_ipc);
        // Without an image, the servers require no permission for a Mesos task's `hostIPC`.
        if self
            .namespace_user()
            .is_some_and(|user| user.private_dirs.is_some())
        {
            return wants_own;
        }
        let by_default = self.image.is_some() && wants_own;
        self.mesos_host_ipc()
            .map_or(by_default, |is_shared| !is_shared)
    }

    /// Returns the container's OOM priority, from the Pod's QoS class.
    pub(super) fn oom_priority(&self) -> Option<OomPriority> {
        let has_image = self.image.is_some();
        if !has_image {
            return None;
        }

        let pod = self.pod_settings()?;
        let is_regular = |container: &&Container| {
            let mut ephemeral = pod.ephemeral_containers.iter();
            ephemeral.all(|one| one.container.name != container.name)
        };
        let mut is_guaranteed = true;
        let mut has_requests = false;
        let mut count = 0;
        let mut requested_bytes = 0_u64;
        let containers = self.pod.containers.iter().map(|one| &one.spec);
        for container in containers.filter(is_regular) {
            let requests = requests_of(container);
            let limits = limits_of(container);
            count += 1;
            requested_bytes = requested_bytes.saturating_add(requests.get(MEM).floor());
            for name in [CPUS, MEM] {
                let request = requests.get(name);
                let limit = limits.get(name);
                is_guaranteed &= !limit.is_zero() && request == limit;
                has_requests |= !request.is_zero() || !limit.is_zero();
            }
        }
        // The Pod's own `resources` count too.
        let whole = self.spec.requests.clone().unwrap_or_default();
        let limits = &self.spec.limits;
        let whole_limits = (limits.cpu_limit, limits.memory_bytes);
        Some(
            if is_guaranteed || whole_limits == (Some(whole.cpu), Some(whole.memory)) {
                OomPriority::Guaranteed
            } else if has_requests || whole.cpu > 0 || whole.memory > 0 {
                let shared = whole.memory.saturating_sub(requested_bytes) / count.max(1);
                OomPriority::Burstable(requests_of(&self.container.spec).get(MEM).floor() + shared)
            } else {
                OomPriority::BestEffort
            },
        )
    }

    /// Returns the steps that set the Pod's sysctls.
    pub(super) fn sysctls(&self) -> Result<Vec<IsolationStep>, String> {
        let wanted = self.pod_settings().into_iter().flat_map(|pod| &pod.sysctls);
        let own_network = self.prepared.network.is_some();
        let own_ipc = self.has_own_ipc();
        wanted
            .map(|sysctl| sysctl_step(sysctl, own_network, own_ipc))
            .collect()
    }
}

/// Returns why a Pod may not set one of its sysctls, if it may not.
pub fn forbidden_sysctl(run: &RunContainers) -> Option<String> {
    let pod = run.pod.as_ref()?;
    let own_network = run.network != NetworkMode::Host;
    let own_ipc = !pod.host_ipc && run.containers.iter().all(|one| one.spec.image.is_some());
    let mut sysctls = pod.sysctls.iter();
    sysctls.find_map(|sysctl| sysctl_step(sysctl, own_network, own_ipc).err())
}

/// Accepts only a sysctl of the Pod's own namespaces. Some of those let a Pod exhaust the host's
/// memory, so the server requires a permission for all but the safe ones.
fn sysctl_step(sysctl: &Sysctl, own_network: bool, own_ipc: bool) -> Result<IsolationStep, String> {
    // Every dot becomes a slash in the path, so the path cannot contain `..`.
    let name = sysctl.name.replace('/', ".");
    let (is_own, namespace) = if name.starts_with("net.") {
        (own_network, "network")
    } else if name.starts_with("fs.mqueue.") || IPC_SYSCTLS.contains(&name.as_str()) {
        (own_ipc, "IPC")
    } else {
        return Err(format!(
            "securityContext.sysctls: {name} is forbidden, because it applies to the whole \
                 host; a Pod can set net.*, fs.mqueue.*, {}",
            IPC_SYSCTLS.join(", ")
        ));
    };
    if !is_own {
        return Err(format!(
            "securityContext.sysctls: {name} is forbidden in the host's {namespace} namespace"
        ));
    }
    let value = sysctl.value.clone();
    Ok(IsolationStep::Sysctl { name, value })
}
