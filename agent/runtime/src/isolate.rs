//! Builds the plan of each container from the run's spec and its prepared resources.
//!
//! `command.rs` decides what runs, `files.rs` and `volumes.rs` its mounts, and `privileges.rs` its user and
//! privileges. `pod.rs` has what differs in a Pod. The steps themselves are defined in `confine.rs`.

mod account;
mod command;
mod devices;
mod expand;
mod files;
pub(crate) mod gpus;
mod mesos;
mod mounts;
mod namespace_user;
mod pilot;
mod pod;
mod pod_lifecycle;
mod private_dirs;
mod privileges;
mod profile;
mod script;
mod secrets;
mod sent_files;
mod volumes;

use std::path::Path;

pub(crate) use self::account::ResolvedUser;
pub use self::account::find as find_account;
pub use self::command::port_variables;
pub use self::expand::expand;
pub(crate) use self::files::NETWORK_FILES;
pub use self::files::SANDBOX;
pub use self::namespace_user::command_steps;
pub use self::pilot::{INDEX_PLACEHOLDER, INDEX_VARIABLES};
pub use self::pod::forbidden_sysctl;
pub use self::pod_lifecycle::complete_pod_plan;
use self::privileges::ContainerPrivileges;
use super::confine::{self, HostFeatures, IsolationStep, UnsharedNamespace};
use super::container_spec::{
    LifecycleHooks, PlanOrigin, PreparedResources, ProcessPlan, RunContainer, RunContainers,
    UnpackedImage,
};
use super::spec::{NamespaceUser, RunSpec};

/// The name of the only process of a task with `command`.
const MAIN: &str = "main";

/// The inputs to the plan of one container.
#[derive(Clone, Copy)]
struct PlanContext<'a> {
    spec: &'a RunSpec,
    pod: &'a RunContainers,
    prepared: &'a PreparedResources,
    container: &'a RunContainer,
    /// The container's image, or `None` if the container uses the host's file system.
    image: Option<&'a UnpackedImage>,
}

/// Returns the plan of each container of a run.
///
/// # Errors
/// One message that lists everything in the task that this host cannot provide.
pub fn plans(
    spec: &RunSpec,
    prepared: &PreparedResources,
    features: &HostFeatures,
) -> Result<Vec<ProcessPlan>, String> {
    let Some(pod) = &spec.container_spec else {
        return Ok(vec![plain_command_plan(spec, features)?]);
    };
    container_plans(spec, &pod.containers, prepared, features)
}

/// Like [`plans`], for some of the run's containers.
pub fn container_plans(
    spec: &RunSpec,
    containers: &[RunContainer],
    prepared: &PreparedResources,
    features: &HostFeatures,
) -> Result<Vec<ProcessPlan>, String> {
    let pod = spec
        .container_spec
        .as_ref()
        .ok_or("the task has no containers")?;
    let mut plans = Vec::new();
    let mut problems = Vec::new();
    for container in containers {
        let name = &container.spec.name;
        let context = PlanContext {
            spec,
            pod,
            prepared,
            container,
            image: prepared.images.get(name),
        };
        match context.plan(features) {
            Ok(plan) => plans.push(plan),
            Err(problem) if name == MAIN || !pod.policy().plans_together => problems.push(problem),
            Err(problem) => problems.push(format!("{name}: {problem}")),
        }
    }
    if problems.is_empty() {
        Ok(plans)
    } else {
        Err(problems.join("; "))
    }
}

/// Builds the plan of a plain command without container settings.
fn plain_command_plan(spec: &RunSpec, features: &HostFeatures) -> Result<ProcessPlan, String> {
    Ok(ProcessPlan {
        name: MAIN.to_owned(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: spec.sandbox.clone(),
        steps: command_steps(spec, features)?,
        stop_signal: command::SIGTERM,
        argv0: spec.mesos.as_ref().and_then(|run| run.argv0.clone()),
        ..ProcessPlan::default()
    })
}

impl PlanContext<'_> {
    /// Returns the unprivileged user of the task's Kubernetes namespace, if this process runs as
    /// that user.
    fn namespace_user(&self) -> Option<&NamespaceUser> {
        if self.image.is_some() {
            return None;
        }
        self.spec.namespace_user.as_ref()
    }

    fn plan(&self, features: &HostFeatures) -> Result<ProcessPlan, String> {
        let container = &self.container.spec;
        let mut env = self.env();
        let mut privileges = self.privileges()?;
        if self.is_kept_from_gpus(&privileges) {
            gpus::hide(self.spec, self.prepared, &mut env);
        }
        let sees_all_gpus = self.sees_all_gpus(&privileges, features);
        gpus::number_for_cuda(&self.prepared.nvidia_cards, sees_all_gpus, &mut env);
        let working_dir = self.working_dir();
        let steps = self.steps(&mut privileges, &working_dir, features)?;
        let mut command = self.command(&env)?;
        let script = self.plan_script(&mut command, &mut env);
        let own_pids = self.has_init_process(&command);
        let mesos = if container.name == MAIN {
            self.spec.mesos.as_ref()
        } else {
            None
        };
        Ok(ProcessPlan {
            name: container.name.clone(),
            role: self.container.role,
            command,
            working_dir,
            steps,
            own_pids,
            pid_namespace: if own_pids { None } else { self.pid_namespace() },
            limits: self.own_limits(privileges.privileged),
            stop_signal: self.stop_signal()?,
            restart: self.pod.restart_rules(self.container).policy,
            hooks: self.hooks()?,
            origin: PlanOrigin::default(),
            argv0: mesos.and_then(|run| run.argv0.clone()),
            terminal: self.mesos_settings().and_then(|settings| settings.terminal),
            // An image's program that is process 1 stops its own children, as under a kubelet.
            stops_children: own_pids || self.image.is_none(),
            secret_program: self.secret_program(),
            has_secret_path: self.has_secret_path(),
            script,
            items: None,
            env,
        })
    }

    /// Returns the container's isolation steps. Their order matters: after dropping privileges, a
    /// process cannot apply steps that need those privileges.
    fn steps(
        &self,
        privileges: &mut ContainerPrivileges,
        working_dir: &Path,
        features: &HostFeatures,
    ) -> Result<Vec<IsolationStep>, String> {
        let mut steps = self.spec.plan_in(&self.cgroups(), features)?;
        if self.is_kept_from_gpus(privileges) {
            steps.extend(gpus::step(self.spec, self.prepared, &self.cgroups()));
        }
        let priority = self.oom_priority();
        steps.extend(priority.map(|priority| IsolationStep::OomScore { priority }));
        steps.extend(self.app_armor_step(privileges));
        steps.push(IsolationStep::Descriptors);
        if self.has_own_ipc() {
            let of = vec![UnsharedNamespace::Ipc];
            steps.push(IsolationStep::Namespaces { of });
        }
        if let Some(network) = &self.prepared.network {
            let path = network.namespace.clone();
            steps.push(IsolationStep::Network { path });
        }
        if let Some(name) = self.pod.hostname.clone() {
            steps.push(IsolationStep::Hostname { name });
        }
        steps.extend(self.sysctls()?);
        if self.image.is_some() {
            // The container sees its cgroups as the root of the cgroup hierarchy.
            let of = vec![UnsharedNamespace::Cgroup];
            steps.push(IsolationStep::Namespaces { of });
        }
        let tree = self.mount_tree(privileges, working_dir, features)?;
        let tree = tree.map(|tree| self.with_sent_files(tree)).transpose()?;
        steps
            .extend(tree.map(|tree| IsolationStep::Root(self.with_device_hooks(tree, privileges))));
        steps.extend(self.rlimit_steps());
        steps.extend(self.pod.own_users.then_some(IsolationStep::Users));
        steps.extend(self.nested_user(privileges, features)?);
        steps.extend(self.keep_user_id(privileges, features));
        steps.extend(self.private_users(features));
        steps.extend(privileges.steps());
        confine::check_supported(&steps, features).map(|()| steps)
    }

    const fn is_kept_from_gpus(&self, privileges: &ContainerPrivileges) -> bool {
        self.image.is_none() && !privileges.privileged
    }

    /// Whether the process can also open the cards that it was not given.
    fn sees_all_gpus(&self, privileges: &ContainerPrivileges, features: &HostFeatures) -> bool {
        let is_denied_others = features.has_host_users() && !self.spec.host_gpus.is_empty();
        privileges.privileged || (self.image.is_none() && !is_denied_others)
    }

    fn hooks(&self) -> Result<LifecycleHooks, String> {
        let lifecycle = self.container.spec.lifecycle.as_ref();
        let started = lifecycle.and_then(|lifecycle| lifecycle.post_start.as_ref());
        let stopping = lifecycle.and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        Ok(LifecycleHooks {
            started: started
                .map(|hook| self.hook("postStart", hook))
                .transpose()?,
            stopping: stopping
                .map(|hook| self.hook("preStop", hook))
                .transpose()?,
        })
    }
}

#[cfg(test)]
mod tests;
