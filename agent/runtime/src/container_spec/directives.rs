//! The records through which the agent and the supervisor of a run cooperate.
//!
//! The agent writes `RunDirectives` and a plan for each container that can start. The supervisor
//! writes each container's `ContainerHistory`. All of them describe a state rather than a change,
//! so either process can restart and read them again.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::{PilotSpec, RestartPolicy};
use stoa_manifests::references::TaskReferences;

use super::{
    ContainerRole, ProcessPlan, ProcessRecord, ProcessRestartPolicy, RunContainer, RunContainers,
};
use crate::limits::CgroupLimits;

/// What the agent requires of a supervisor: the content of `pod.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunDirectives {
    /// When the agent accepted the run, in Unix microseconds.
    pub since_us: i64,
    /// The time from which the run's time limit counts, on the monotonic clock. It is negative if it
    /// lies before the host's boot. With it, a step of the wall clock stops no run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_since_ms: Option<i64>,
    /// The kernel's boot ID, for whose monotonic clock `active_since_ms` is valid.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub boot_id: String,
    /// The containers, in start order. Ephemeral containers are appended.
    pub containers: Vec<ContainerDirective>,
    /// The limits of the run as a whole.
    pub limits: CgroupLimits,
    /// Why the agent is stopping the run.
    pub failure: Option<String>,
    /// For a pilot: the indexes that it is to run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pilot: Option<PilotSpec>,
}

/// What the agent requires for one container. An instance is one start of the container, and is
/// numbered by its restart count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerDirective {
    /// The container's name.
    pub name: String,
    /// The container's role.
    pub role: ContainerRole,
    /// When the container restarts.
    pub restart: RestartRules,
    /// Whether the container counts as started only after its startup probe has succeeded.
    pub has_startup_probe: bool,
    /// The last instance whose startup probe has succeeded.
    pub started_instance: Option<u32>,
    /// The last instance that failed a liveness or startup probe.
    pub unhealthy: Option<UnhealthyInstance>,
    /// Whether the container's image, or the source of its environment or devices, can change. A
    /// restart then waits briefly for a new plan.
    pub rereads_env: bool,
    /// Whether the image is pulled again for each restart. The restart waits for the new plan.
    pub always_pulls: bool,
    /// Whether the container's standard streams are a terminal.
    pub has_terminal: bool,
    /// Whether stdin is closed when the first attached client disconnects.
    pub stdin_once: bool,
    /// Whether the end of the log replaces a missing termination message after a failure.
    pub falls_back_to_log: bool,
}

/// An instance of a container that must be stopped because it failed a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UnhealthyInstance {
    /// The instance's restart count.
    pub instance: u32,
    /// The probe's own grace period, in milliseconds.
    pub grace_ms: Option<u64>,
}

/// A container's effective `restartPolicy` and `restartPolicyRules`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestartRules {
    /// The policy that applies if no rule matches.
    pub policy: ProcessRestartPolicy,
    /// The rules. The first one that matches applies.
    pub rules: Vec<ExitCodeRule>,
}

/// One of a container's `restartPolicyRules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExitCodeRule {
    /// The listed exit codes.
    pub codes: Vec<i32>,
    /// Whether the rule matches the listed codes (`In`) or all others (`NotIn`).
    pub is_in: bool,
    /// What restarts if the rule matches.
    pub scope: RestartScope,
}

/// What restarts after a container has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RestartScope {
    /// Only that container.
    Container,
    /// All containers, beginning with the init containers.
    Pod,
}

/// The changeable parts of a container's spec, as they were when its plan was built.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlanOrigin {
    /// Increases with each change that needs a restart of the container.
    pub revision: u32,
    /// The instance for whose restart the plan was last built again, or 0.
    pub instance: u32,
    /// The image name, or empty for a host process.
    pub image: String,
    /// The value for the container's `imageID`.
    pub image_id: String,
    /// The resource requests.
    pub requests: BTreeMap<String, String>,
    /// The resource limits.
    pub limits: BTreeMap<String, String>,
    /// The Pod's CPU and memory limit, which apply to a container that has none of its own.
    pub pod_limits: [Option<u64>; 2],
}

/// The instances of a container, as its supervisor records them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerHistory {
    /// The origin of the plan from which the current instance started, or to which it was resized.
    pub origin: PlanOrigin,
    /// For a Pod: the [`super::top_layer`] of the image from which the current instance started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub top_layer: Option<String>,
    /// How the current instance ended.
    pub exit: Option<InstanceExit>,
    /// The history of the instance before it, without that one's own predecessor.
    pub previous: Option<Box<Self>>,
    /// The backoff after `exit`, in milliseconds. `None` if the container does not restart.
    pub backoff_ms: Option<u64>,
    /// Whether the `postStart` hook is still running.
    pub is_in_post_start: bool,
    /// Whether the supervisor is stopping the current instance.
    pub is_stopping: bool,
    /// Why the current instance's `postStart` hook failed.
    pub post_start_error: Option<String>,
    /// Why the current instance's `preStop` hook failed.
    pub pre_stop_error: Option<String>,
    /// Why the current instance has not been resized yet.
    pub resize_error: Option<String>,
    /// The device path of the current instance's terminal.
    pub terminal: Option<String>,
}

/// How one instance of a container ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct InstanceExit {
    /// The exit code, 128 + n for signal n.
    pub code: i32,
    /// What ended the instance.
    pub cause: InstanceExitCause,
    /// The termination message, or why the instance could not start.
    pub message: Option<String>,
    /// When the instance started, in Unix microseconds.
    pub started_us: Option<i64>,
    /// When the instance ended, in Unix microseconds.
    pub finished_us: Option<i64>,
}

/// What ended an instance of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum InstanceExitCause {
    /// The command exited or was killed by a signal.
    #[default]
    Exited,
    /// The container reached its memory limit.
    OutOfMemory,
    /// The command could not be started.
    StartError,
    /// The host rebooted or the supervisor died.
    Unknown,
    /// A shutdown stopped it, and it starts again afterwards.
    Shutdown,
}

impl RunDirectives {
    /// Returns the directives of a run for which the agent has written none, such as a plain command.
    #[must_use]
    pub(crate) fn from_plans(plans: &[ProcessPlan]) -> Self {
        let directive = |plan: &ProcessPlan| ContainerDirective {
            name: plan.name.clone(),
            role: plan.role,
            restart: RestartRules {
                policy: plan.restart.for_role(plan.role),
                rules: Vec::new(),
            },
            ..ContainerDirective::default()
        };
        Self {
            containers: plans.iter().map(directive).collect(),
            ..Self::default()
        }
    }
}

impl RunContainers {
    /// Returns when a container restarts within the run. A Task's own `restartPolicy` does not
    /// count, because the servers apply it.
    #[must_use]
    pub fn restart_rules(&self, container: &RunContainer) -> RestartRules {
        let inherited = self.pod.as_ref().map(|pod| pod.restart_policy);
        RestartRules::new(container, inherited.unwrap_or(RestartPolicy::Never))
    }
}

impl ProcessRestartPolicy {
    const fn for_role(self, role: ContainerRole) -> Self {
        match (role, self) {
            (ContainerRole::Ephemeral, _) => Self::Never,
            (ContainerRole::Sidecar, _) => Self::Always,
            (ContainerRole::Init, Self::Always) => Self::OnFailure,
            (ContainerRole::Init | ContainerRole::Main, _) => self,
        }
    }
}

impl ContainerDirective {
    /// Returns the directive of a container that has not been probed yet.
    #[must_use]
    pub fn new(container: &RunContainer, run: &RunContainers) -> Self {
        let spec = &container.spec;
        let policy = run.policy();
        let message_policy = spec.termination_message_policy.as_deref();
        let mut references = TaskReferences::default();
        references.add_container(spec);
        Self {
            name: spec.name.clone(),
            role: container.role,
            restart: run.restart_rules(container),
            has_startup_probe: spec.startup_probe.is_some(),
            started_instance: None,
            unhealthy: None,
            rereads_env: !policy.plans_together
                && (spec.image.is_some() || !references.is_empty() || has_devices(spec)),
            always_pulls: !policy.plans_together && always_pulls(spec),
            has_terminal: spec.tty == Some(true),
            stdin_once: spec.stdin == Some(true) && spec.stdin_once == Some(true),
            falls_back_to_log: message_policy == Some("FallbackToLogsOnError"),
        }
    }
}

impl ProcessRecord {
    /// Whether the container has ever been started.
    #[must_use]
    pub const fn has_instance(&self) -> bool {
        self.running.is_some() || self.history.exit.is_some()
    }

    /// Returns the last exit, without a termination message. A failed start counts as an exit.
    #[must_use]
    pub fn last_exit(&self) -> Option<InstanceExit> {
        let refusal = self
            .refused
            .as_ref()
            .map(|_| InstanceExit::START_ERROR_CODE);
        let (code, finished_us) = self.ended.unzip();
        Some(InstanceExit {
            code: code.or(refusal)?,
            cause: match (refusal, self.out_of_memory) {
                (Some(_), _) => InstanceExitCause::StartError,
                (None, true) => InstanceExitCause::OutOfMemory,
                (None, false) => InstanceExitCause::Exited,
            },
            message: self.refused.clone(),
            // A later start belongs to the next instance.
            started_us: self.started_us.filter(|at_us| Some(*at_us) <= finished_us),
            finished_us,
        })
    }
}

impl InstanceExit {
    /// The exit code of a container that could not be started, as under containerd.
    pub(crate) const START_ERROR_CODE: i32 = 128;

    /// Records that a shutdown has stopped the instance. A script may exit with 0 although one of
    /// its steps was killed, so an exit that would complete the container becomes a failure.
    pub fn interrupt(&mut self, restart: &RestartRules) {
        /// The exit code for SIGTERM.
        const TERMINATED: i32 = 143;
        if self.cause == InstanceExitCause::Exited && restart.after_exit(self.code).is_some() {
            self.cause = InstanceExitCause::Shutdown;
        }
        if self.code == 0 && restart.after_exit(0).is_none() {
            self.code = TERMINATED;
            let message = "a shutdown interrupted the container, which then exited with 0";
            self.message.get_or_insert_with(|| message.to_owned());
        }
    }

    /// Returns the exit of a running instance whose end nobody observed.
    #[must_use]
    pub fn unknown(record: &ProcessRecord, finished_us: Option<i64>) -> Self {
        /// The exit code for SIGKILL, which Kubernetes reports in this case.
        const KILLED: i32 = 137;
        Self {
            code: KILLED,
            cause: InstanceExitCause::Unknown,
            message: Some("the host rebooted or the container's supervisor died".to_owned()),
            started_us: record.started_us,
            finished_us,
        }
    }
}

impl RestartRules {
    fn new(container: &RunContainer, pod_policy: RestartPolicy) -> Self {
        let policy = match (container.spec.restart_policy.as_deref(), pod_policy) {
            (Some("Always"), _) | (None, RestartPolicy::Always) => ProcessRestartPolicy::Always,
            (Some("OnFailure"), _) | (None, RestartPolicy::OnFailure) => {
                ProcessRestartPolicy::OnFailure
            }
            (Some(_), _) | (None, RestartPolicy::Never) => ProcessRestartPolicy::Never,
        };
        let rules = container.spec.restart_policy_rules.iter().flatten();
        let rules = rules.filter_map(|rule| {
            let codes = rule.exit_codes.as_ref()?;
            let scope = match rule.action.as_str() {
                "RestartAllContainers" => RestartScope::Pod,
                _ => RestartScope::Container,
            };
            Some(ExitCodeRule {
                codes: codes.values.clone().unwrap_or_default(),
                is_in: codes.operator == "In",
                scope,
            })
        });
        Self {
            policy: policy.for_role(container.role),
            rules: rules.collect(),
        }
    }

    /// Returns what restarts after an exit with this code.
    #[must_use]
    pub fn after_exit(&self, code: i32) -> Option<RestartScope> {
        let mut rules = self.rules.iter();
        let matched = rules.find(|rule| rule.codes.contains(&code) == rule.is_in);
        let by_policy = match self.policy {
            ProcessRestartPolicy::Never => false,
            ProcessRestartPolicy::OnFailure => code != 0,
            ProcessRestartPolicy::Always => true,
        };
        let by_rule = matched.map(|rule| rule.scope);
        by_rule.or(by_policy.then_some(RestartScope::Container))
    }
}

impl PlanOrigin {
    /// Returns the origin of a container's next plan, or `None` if the plan that was built from
    /// `current` is up to date. The image ID is left empty if the image must be resolved. `due` is
    /// the instance that is waiting for its environment or image, if any.
    #[must_use]
    pub fn next(
        current: Option<&Self>,
        container: &Container,
        pod: &CgroupLimits,
        due: Option<u32>,
    ) -> Option<Self> {
        let resources = container.resources.clone().unwrap_or_default();
        let texts = |list: Option<BTreeMap<String, Quantity>>| -> BTreeMap<String, String> {
            let amounts = list.into_iter().flatten();
            amounts.map(|(name, amount)| (name, amount.0)).collect()
        };
        let mut next = Self {
            instance: due.or(current.map(|one| one.instance)).unwrap_or(0),
            image: container.image.clone().unwrap_or_default(),
            requests: texts(resources.requests),
            limits: texts(resources.limits),
            pod_limits: [pod.cpu_limit, pod.memory_bytes],
            ..Self::default()
        };
        let Some(current) = current else {
            return Some(next);
        };
        let mut policies = container.resize_policy.iter().flatten();
        let restarts_for_resize = policies.any(|policy| {
            let name = &policy.resource_name;
            let of_pod = |origin: &Self| origin.pod_limits[usize::from(name == "memory")];
            let inherits_other =
                !next.limits.contains_key(name) && of_pod(&next) != of_pod(current);
            let is_resized = inherits_other
                || next.requests.get(name) != current.requests.get(name)
                || next.limits.get(name) != current.limits.get(name);
            is_resized && policy.restart_policy == "RestartContainer"
        });
        let has_new_image = next.image != current.image;
        next.revision = current.revision + u32::from(has_new_image || restarts_for_resize);
        // As under a kubelet, each start resolves the image's name again. A resize does so only for
        // `Always`, because it cannot fall back to the old plan if the name has been removed.
        let is_pulled = has_new_image || (restarts_for_resize && always_pulls(container));
        if !is_pulled && next.instance == current.instance {
            next.image_id.clone_from(&current.image_id);
        }
        (next != *current).then_some(next)
    }
}

fn always_pulls(container: &Container) -> bool {
    container.image.is_some() && container.image_pull_policy.as_deref() == Some("Always")
}

fn has_devices(container: &Container) -> bool {
    let limits = container
        .resources
        .iter()
        .filter_map(|it| it.limits.as_ref());
    limits.flatten().any(|(name, _)| name.contains('/'))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn container(spec: &Value) -> Container {
        serde_json::from_value(spec.clone()).unwrap()
    }

    #[test]
    fn rules_override_the_policy_of_the_container_and_of_the_pod() {
        use ContainerRole::{Ephemeral, Init, Main};
        use RestartPolicy::{Always, Never, OnFailure};
        let rule = |action, operator| {
            let codes = json!({"operator": operator, "values": [0, 7]});
            json!({"restartPolicy": "Never", "restartPolicyRules": [{"action": action, "exitCodes": codes}]})
        };
        // What restarts after the exit codes 0, 1 and 7.
        for (role, pod_policy, spec, expected) in [
            (Main, Always, json!({}), "ccc"),
            (Main, OnFailure, json!({}), "-cc"),
            (Main, Never, json!({}), "---"),
            (Main, Always, json!({"restartPolicy": "Never"}), "---"),
            (Main, Never, json!({"restartPolicy": "OnFailure"}), "-cc"),
            (Init, Always, json!({}), "-cc"),
            (Ephemeral, Always, json!({}), "---"),
            (Main, Always, rule("Restart", "In"), "c-c"),
            (Main, Never, rule("RestartAllContainers", "NotIn"), "-p-"),
        ] {
            let member = RunContainer {
                role,
                spec: container(&spec),
                user: None,
            };
            let rules = RestartRules::new(&member, pod_policy);
            let found = [0, 1, 7].map(|code| match rules.after_exit(code) {
                None => "-",
                Some(RestartScope::Container) => "c",
                Some(RestartScope::Pod) => "p",
            });
            assert_eq!(found.concat(), expected, "{role:?} {pod_policy:?} {spec}");
        }
    }

    #[test]
    fn only_a_new_image_or_a_resize_policy_raises_the_revision() {
        let spec = |image, cpu, memory| {
            container(&json!({
                "image": image, "resources": {"limits": {"cpu": cpu, "memory": memory}},
                "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
            }))
        };
        let pod = CgroupLimits::default();
        let first = PlanOrigin::next(None, &spec("a", "1", "1Gi"), &pod, None).unwrap();
        for (changed, revision) in [
            (spec("a", "1", "1Gi"), None),
            (spec("a", "2", "1Gi"), Some(0)),
            (spec("a", "1", "2Gi"), Some(1)),
            (spec("b", "1", "1Gi"), Some(1)),
        ] {
            let next = PlanOrigin::next(Some(&first), &changed, &pod, None);
            assert_eq!(next.map(|next| next.revision), revision, "{changed:?}");
        }
    }

    #[test]
    fn a_resize_pulls_again_only_if_it_restarts_a_container_that_always_pulls() {
        let spec = |policy, cpu, memory| {
            container(&json!({
                "image": "a", "imagePullPolicy": policy,
                "resources": {"limits": {"cpu": cpu, "memory": memory}},
                "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
            }))
        };
        let pod = CgroupLimits::default();
        let first = PlanOrigin {
            image_id: "old".to_owned(),
            ..PlanOrigin::next(None, &spec("Always", "1", "1Gi"), &pod, None).unwrap()
        };
        for (changed, image_id) in [
            (spec("Always", "1", "2Gi"), ""),
            (spec("Always", "2", "1Gi"), "old"),
            (spec("IfNotPresent", "1", "2Gi"), "old"),
        ] {
            let next = PlanOrigin::next(Some(&first), &changed, &pod, None).unwrap();
            assert_eq!(next.image_id, image_id, "{changed:?}");
        }
    }
}
