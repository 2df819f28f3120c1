//! From a run and what was gathered for it to the plan of each of its processes.
//!
//! `command.rs` says what runs, `files.rs` what it sees, `rights.rs` who it is and what it may do. The steps
//! themselves are in `confine.rs`.

mod account;
mod command;
mod expand;
mod files;
mod namespace_user;
mod profile;
mod rights;

use std::path::Path;

use k8s_openapi::api::core::v1::LifecycleHandler;

pub(crate) use self::account::{Account, find as find_account};
pub(crate) use self::command::port_variables;
pub(crate) use self::expand::expand;
pub(crate) use self::files::SANDBOX;
pub(crate) use self::namespace_user::command_steps;
use self::rights::Rights;
use super::confine::{self, Abilities, Namespace, Step};
use super::pod::{Again, Gathered, Hooks, Image, Member, Plan, Pod, Role};
use super::spec::{NamespaceUser, RunSpec};

/// The name of the only process of a task with `command`.
const MAIN: &str = "main";

/// Everything that the plan of a process is made from.
#[derive(Clone, Copy)]
struct Context<'a> {
    spec: &'a RunSpec,
    pod: &'a Pod,
    gathered: &'a Gathered,
    member: &'a Member,
    /// None: it sees the machine's files.
    image: Option<&'a Image>,
}

/// How each process of a run is started.
///
/// # Errors
/// Everything that the task asks for and cannot have on this machine, as one text.
pub fn plans(spec: &RunSpec, gathered: &Gathered, can: &Abilities) -> Result<Vec<Plan>, String> {
    let Some(pod) = &spec.pod else {
        return Ok(vec![plain(spec, can)?]);
    };
    let (mut plans, mut problems) = (Vec::new(), Vec::new());
    for member in &pod.members {
        let name = &member.container.name;
        let context = Context {
            spec,
            pod,
            gathered,
            member,
            image: gathered.images.get(name),
        };
        match context.plan(can) {
            Ok(plan) => plans.push(plan),
            Err(problem) if name == MAIN => problems.push(problem),
            Err(problem) => problems.push(format!("{name}: {problem}")),
        }
    }
    if problems.is_empty() {
        Ok(plans)
    } else {
        Err(problems.join("; "))
    }
}

/// A command without any further wishes.
fn plain(spec: &RunSpec, can: &Abilities) -> Result<Plan, String> {
    Ok(Plan {
        name: MAIN.to_owned(),
        command: spec.command.clone(),
        env: spec.env.clone(),
        working_dir: spec.sandbox.clone(),
        steps: command_steps(spec, can)?,
        stop_signal: command::TERM,
        ..Plan::default()
    })
}

impl Context<'_> {
    /// Set if this process runs as the user of its namespace.
    fn namespace_user(&self) -> Option<&NamespaceUser> {
        self.spec
            .namespace_user
            .as_ref()
            .filter(|_| self.image.is_none())
    }

    fn plan(&self, can: &Abilities) -> Result<Plan, String> {
        let container = &self.member.container;
        let env = self.env();
        let rights = self.rights()?;
        let working_dir = self.working_dir();
        let steps = self.steps(&rights, &working_dir, can)?;
        Ok(Plan {
            name: container.name.clone(),
            role: self.member.role,
            command: self.command(&env)?,
            working_dir,
            steps,
            own_pids: self.image.is_some(),
            stop_signal: self.stop_signal()?,
            again: self.again(),
            hooks: self.hooks()?,
            env,
        })
    }

    /// The order matters: a process that has given up its rights can take no step that needs them.
    fn steps(
        &self,
        rights: &Rights,
        working_dir: &Path,
        can: &Abilities,
    ) -> Result<Vec<Step>, String> {
        let mut steps = self.spec.plan(can)?;
        steps.push(Step::Descriptors);
        if self.image.is_some() {
            let of = vec![Namespace::Ipc];
            steps.push(Step::Namespaces { of });
        }
        if let Some(network) = &self.gathered.network {
            let path = network.namespace.clone();
            steps.push(Step::Network { path });
        }
        if let Some(name) = self.pod.hostname.clone() {
            steps.push(Step::Hostname { name });
        }
        if self.image.is_some() {
            // Each process has groups, and sees them as the top.
            let of = vec![Namespace::Cgroup];
            steps.push(Step::Namespaces { of });
        }
        steps.extend(self.tree(rights, working_dir)?.map(Step::Root));
        steps.extend(self.pod.own_users.then_some(Step::Users));
        steps.extend(rights.steps());
        confine::check(&steps, can).map(|()| steps)
    }

    fn again(&self) -> Again {
        match (
            self.member.container.restart_policy.as_deref(),
            self.member.role,
        ) {
            (Some("Always"), _) | (None, Role::Sidecar) => Again::Always,
            (Some("OnFailure"), _) => Again::OnFailure,
            (Some(_), _) | (None, Role::Init | Role::Main) => Again::Never,
        }
    }

    fn hooks(&self) -> Result<Hooks, String> {
        let lifecycle = self.member.container.lifecycle.as_ref();
        let started = lifecycle.and_then(|lifecycle| lifecycle.post_start.as_ref());
        let stopping = lifecycle.and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        Ok(Hooks {
            started: started.map(|hook| words("postStart", hook)).transpose()?,
            stopping: stopping.map(|hook| words("preStop", hook)).transpose()?,
        })
    }
}

/// The command of a hook.
fn words(field: &str, hook: &LifecycleHandler) -> Result<Vec<String>, String> {
    let command = hook.exec.as_ref().and_then(|exec| exec.command.clone());
    let unsupported = || format!("lifecycle.{field}: the agent runs commands only; use exec");
    command
        .filter(|words| !words.is_empty())
        .ok_or_else(unsupported)
}

#[cfg(test)]
mod tests;
