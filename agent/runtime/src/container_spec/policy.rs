//! `LifecyclePolicy`: how the container lifecycle differs between Tasks, Pods and Mesos tasks.

use super::{HookAction, ProcessPlan, RunContainers};
use crate::stop::POD_KILL_MARGIN_MS;

/// The rules by which a run's containers are prepared, restarted, probed and reported. The agent and
/// the supervisor both derive them from the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LifecyclePolicy {
    /// Whether all plans are built once, before any container starts. Otherwise each container gets
    /// its plan alone, and a new one when it restarts or its spec changes.
    pub plans_together: bool,
    /// Whether a volume, network or record that cannot be created is retried. Otherwise the run fails.
    pub retries_preparation: bool,
    /// Whether fetched files may hold registry credentials.
    pub has_sandbox_logins: bool,
    /// Whether the run ends when one container has failed, or is unhealthy, and does not restart.
    pub fails_together: bool,
    /// Whether a container counts as running only after the command of its postStart hook.
    pub(crate) awaits_post_start_command: bool,
    /// Whether a hook may be `httpGet`. The supervisor must be in the run's network to send it.
    pub(crate) has_http_hooks: bool,
    /// Whether a sidecar's preStop hook starts with the run's stop. Otherwise it waits, like its stop
    /// signal, until the later containers have exited.
    pub(crate) starts_pre_stop_hooks_together: bool,
    /// Whether `$(NAME)` is expanded in the command of a probe.
    pub expands_probe_commands: bool,
    /// Whether probes continue while the run is being stopped.
    pub probes_while_stopping: bool,
    /// Whether HTTP probes follow redirects.
    pub probes_follow_redirects: bool,
    /// How long the agent waits beyond the grace period. With a margin, every container gets its stop
    /// signal before SIGKILL, however late.
    pub kill_margin_ms: u64,
    /// How long the supervisor waits during a shutdown of the host before it stops the containers.
    pub(crate) shutdown_delay_ms: u64,
    /// The grace period of a run that exceeds its deadline, if it is not the task's.
    pub deadline_grace_ms: Option<u64>,
    /// Whether each instance of a container has its own log, terminal and termination message.
    /// Otherwise all instances and their hooks write one log.
    pub has_instance_streams: bool,
    /// Whether the run has Events, a status before it starts, and the kubelet's fields and exit codes.
    pub reports_as_kubelet: bool,
}

impl LifecyclePolicy {
    /// A Task is one unit of work: it fails early and as a whole, and the servers retry it.
    pub(crate) const TASK: Self = Self {
        plans_together: true,
        retries_preparation: false,
        has_sandbox_logins: false,
        fails_together: true,
        awaits_post_start_command: false,
        has_http_hooks: false,
        starts_pre_stop_hooks_together: false,
        expands_probe_commands: false,
        probes_while_stopping: false,
        probes_follow_redirects: false,
        kill_margin_ms: 0,
        // In a shutdown, every process normally gets SIGTERM anyway.
        shutdown_delay_ms: 1_000,
        deadline_grace_ms: None,
        has_instance_streams: false,
        reports_as_kubelet: false,
    };

    /// A Task with a preStop hook, which may use up the grace period.
    const TASK_WITH_PRE_STOP: Self = Self {
        kill_margin_ms: POD_KILL_MARGIN_MS,
        ..Self::TASK
    };

    /// A Mesos task or executor.
    pub(crate) const MESOS: Self = Self {
        has_sandbox_logins: true,
        deadline_grace_ms: Some(0),
        ..Self::TASK
    };

    /// A Pod stays on its host and waits for what it lacks, and its containers are independent.
    pub(crate) const POD: Self = Self {
        plans_together: false,
        retries_preparation: true,
        has_sandbox_logins: false,
        fails_together: false,
        awaits_post_start_command: true,
        has_http_hooks: true,
        starts_pre_stop_hooks_together: true,
        expands_probe_commands: true,
        probes_while_stopping: true,
        probes_follow_redirects: true,
        kill_margin_ms: POD_KILL_MARGIN_MS,
        // The containers would restart during a delay.
        shutdown_delay_ms: 0,
        deadline_grace_ms: None,
        has_instance_streams: true,
        reports_as_kubelet: true,
    };

    /// Whether the plan has a postStart hook that delays its probes and the later containers.
    pub(crate) fn awaits_post_start(&self, plan: &ProcessPlan) -> bool {
        plan.hooks.started.as_ref().is_some_and(|hook| {
            self.awaits_post_start_command || !matches!(hook, HookAction::Command(_))
        })
    }
}

impl RunContainers {
    /// Returns the lifecycle policy of these containers.
    pub fn policy(&self) -> &'static LifecyclePolicy {
        match (&self.pod, &self.mesos) {
            (Some(_), _) => &LifecyclePolicy::POD,
            (None, Some(_)) => &LifecyclePolicy::MESOS,
            (None, None) if self.has_pre_stop() => &LifecyclePolicy::TASK_WITH_PRE_STOP,
            (None, None) => &LifecyclePolicy::TASK,
        }
    }

    fn has_pre_stop(&self) -> bool {
        let mut hooks = self
            .containers
            .iter()
            .filter_map(|one| one.spec.lifecycle.as_ref());
        hooks.any(|hooks| hooks.pre_stop.is_some())
    }
}
