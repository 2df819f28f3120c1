//! Builds the status of a container from its supervisor's record.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ResourceRequirements, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use sha2::{Digest, Sha256};
use stoa_manifests::duration::Span;
use stoa_runtime::StartBlocker;
use stoa_runtime::container_spec::{
    ContainerRole, InstanceExit, InstanceExitCause, LifecyclePolicy, ProcessRecord, RunContainer,
    UnpackedImage,
};

use crate::probe::container_prober::ProbeResults;

/// Signal n is recorded as this exit code plus n.
const SIGNAL_BASE: i32 = 128;

/// Everything that determines the status of one container.
pub(super) struct ContainerStatusView<'a> {
    pub(super) policy: &'a LifecyclePolicy,
    pub(super) image: Option<&'a UnpackedImage>,
    pub(super) pod_uid: &'a str,
    pub(super) container: &'a RunContainer,
    pub(super) record: &'a ProcessRecord,
    /// Why the container cannot start, although it is its turn.
    pub(super) blocker: Option<&'a (StartBlocker, String)>,
    pub(super) results: Option<ProbeResults>,
    /// Whether the container shows as `PodInitializing` until it starts.
    pub(super) is_initializing: bool,
    /// Whether the whole run has ended.
    pub(super) has_ended: bool,
}

impl ContainerStatusView<'_> {
    pub(super) fn status(&self) -> ContainerStatus {
        let record = self.record;
        let spec = &self.container.spec;
        let (state, last_state) = self.states();
        let results = if state.running.is_some() {
            self.results
        } else {
            None
        };
        let is_started = results.is_some_and(|results| results.is_started);
        let is_ready = match self.container.role {
            ContainerRole::Init => state.terminated.as_ref().is_some_and(|e| e.exit_code == 0),
            ContainerRole::Ephemeral => false,
            ContainerRole::Sidecar | ContainerRole::Main => {
                is_started && results.is_some_and(|results| results.is_ready)
            }
        };
        let status = ContainerStatus {
            name: spec.name.clone(),
            image: spec.image.clone().unwrap_or_default(),
            image_id: self.image.map(|one| one.id.clone()).unwrap_or_default(),
            ready: is_ready,
            started: Some(is_started),
            restart_count: i32::try_from(record.restarts).unwrap_or(i32::MAX),
            state: Some(state),
            last_state,
            ..ContainerStatus::default()
        };
        if self.policy.reports_as_kubelet {
            self.with_instance(status)
        } else {
            status
        }
    }

    /// Adds what the current instance started from, which may differ from the spec.
    fn with_instance(&self, status: ContainerStatus) -> ContainerStatus {
        let record = self.record;
        let spec = &self.container.spec;
        let has_instance = record.has_instance();
        let origin = if has_instance {
            Some(&record.history.origin)
        } else {
            None
        };
        let image = origin.map(|origin| origin.image.clone());
        let mounts = spec.volume_mounts.as_ref();
        ContainerStatus {
            image: image.unwrap_or(status.image),
            image_id: origin.map(|one| one.image_id.clone()).unwrap_or_default(),
            container_id: has_instance.then(|| self.instance_id(record.restarts)),
            allocated_resources: spec.resources.as_ref().and_then(|all| all.requests.clone()),
            resources: has_instance.then(|| self.resources()),
            volume_mounts: mounts.map(|all| all.iter().map(mount_status).collect()),
            ..status
        }
    }

    /// Returns the resources that are in effect. Only a running container can lag behind its spec.
    fn resources(&self) -> ResourceRequirements {
        if self.record.running.is_none() {
            return self.container.spec.resources.clone().unwrap_or_default();
        }
        let applied = &self.record.history.origin;
        ResourceRequirements {
            requests: quantities(&applied.requests),
            limits: quantities(&applied.limits),
            claims: None,
        }
    }

    /// Returns the current state and the last termination.
    fn states(&self) -> (ContainerState, Option<ContainerState>) {
        let record = self.record;
        let history = &self.record.history;
        let previous = history.previous.as_ref().and_then(|one| one.exit.as_ref());
        let previous = previous.map(|exit| self.exited(exit, record.restarts.saturating_sub(1)));
        if record.running.is_some() {
            let state = if self.has_ended {
                self.exited(&InstanceExit::unknown(record, None), record.restarts)
            } else if history.is_in_post_start {
                self.not_started()
            } else {
                let started_at = record.started_us.and_then(time);
                ContainerState {
                    running: Some(ContainerStateRunning { started_at }),
                    ..ContainerState::default()
                }
            };
            return (state, previous);
        }
        let Some(exit) = &history.exit else {
            return (self.not_started(), None);
        };
        let exited = self.exited(exit, record.restarts);
        if self.has_ended {
            return (exited, previous);
        }
        match history.backoff_ms {
            None => (exited, previous),
            Some(_) if !self.policy.reports_as_kubelet => {
                let message = "it has exited, and will restart after a backoff".to_owned();
                (waiting("CrashLoopBackOff", Some(message)), Some(exited))
            }
            Some(backoff_ms) if backoff_ms == 0 || self.blocker.is_some() => {
                (self.not_started(), Some(exited))
            }
            Some(backoff_ms) => {
                let backoff = Span::from_ms(backoff_ms);
                let name = &self.container.spec.name;
                let message = format!("back-off {backoff} restarting failed container={name}");
                (waiting("CrashLoopBackOff", Some(message)), Some(exited))
            }
        }
    }

    fn not_started(&self) -> ContainerState {
        match self.blocker {
            Some((blocker, message)) => waiting(blocker.reason(), Some(message.clone())),
            None if self.is_initializing => waiting("PodInitializing", None),
            None => waiting("ContainerCreating", None),
        }
    }

    fn exited(&self, exit: &InstanceExit, instance: u32) -> ContainerState {
        let reason = match exit.cause {
            InstanceExitCause::Exited if exit.code == 0 => "Completed",
            InstanceExitCause::Exited => "Error",
            InstanceExitCause::OutOfMemory => "OOMKilled",
            InstanceExitCause::StartError => "StartError",
            InstanceExitCause::Unknown => "ContainerStatusUnknown",
            InstanceExitCause::Shutdown => stoa_manifests::lifecycle::AGENT_STOPPED,
        };
        let is_kubelet = self.policy.reports_as_kubelet;
        let has_signal = exit.code > SIGNAL_BASE && exit.cause != InstanceExitCause::Unknown;
        terminated(ContainerStateTerminated {
            exit_code: exit.code,
            reason: Some(reason.to_owned()),
            message: exit.message.clone(),
            started_at: exit.started_us.and_then(time),
            finished_at: exit.finished_us.and_then(time),
            container_id: is_kubelet.then(|| self.instance_id(instance)),
            signal: (has_signal && !is_kubelet).then(|| exit.code - SIGNAL_BASE),
        })
    }

    /// Returns a `containerID`. Tools expect 64 hexadecimal digits after the scheme.
    fn instance_id(&self, instance: u32) -> String {
        format!(
            "stoa://{}",
            container_id(self.pod_uid, &self.container.spec.name, instance)
        )
    }
}

/// Returns the id of one start of a Pod's container.
pub(crate) fn container_id(pod_uid: &str, container: &str, instance: u32) -> String {
    base16ct::lower::encode_string(&Sha256::digest(format!("{pod_uid}/{container}/{instance}")))
}

fn mount_status(mount: &VolumeMount) -> VolumeMountStatus {
    let read_only = mount.read_only.filter(|is_set| *is_set);
    let recursive = match mount.recursive_read_only.as_deref() {
        Some("Enabled" | "IfPossible") => "Enabled",
        Some(_) | None => "Disabled",
    };
    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only,
        recursive_read_only: read_only.map(|_| recursive.to_owned()),
        volume_status: None,
    }
}

fn quantities(texts: &BTreeMap<String, String>) -> Option<BTreeMap<String, Quantity>> {
    let amounts = texts.iter();
    let amounts = amounts.map(|(name, text)| (name.clone(), Quantity(text.clone())));
    (!texts.is_empty()).then(|| amounts.collect())
}

fn waiting(reason: &str, message: Option<String>) -> ContainerState {
    let waiting = ContainerStateWaiting {
        reason: Some(reason.to_owned()),
        message,
    };
    ContainerState {
        waiting: Some(waiting),
        ..ContainerState::default()
    }
}

fn terminated(end: ContainerStateTerminated) -> ContainerState {
    ContainerState {
        terminated: Some(end),
        ..ContainerState::default()
    }
}

/// Converts Unix microseconds to a `Time`, truncated to whole seconds as in Kubernetes.
pub(super) fn time(at_us: i64) -> Option<Time> {
    let at = Timestamp::from_second(at_us.div_euclid(1_000_000));
    at.ok().map(Time)
}
