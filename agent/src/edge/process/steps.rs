//! Steps that a process takes before it becomes a command (`task/confine.rs` lists them).

mod devices;
mod identity;
mod place;
mod root;
mod users;

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit, setsid, umask,
};
use rustix::system::sethostname;
use rustix::thread::{
    LinkNameSpaceType, UnshareFlags, move_into_link_name_space, set_no_new_privs,
};

use super::cgroup;
use crate::edge::kernel::raw;
use crate::task::pod::Plan;
use crate::task::{Limited, Namespace, Step};

pub(super) use self::devices::own_nothing;
pub(super) use self::identity::{home, retire};
pub(super) use self::users::Users;

/// Takes a step in this process. A command that it becomes inherits the effect. `users`: those of the run, if it has its own.
pub(super) fn take(step: &Step, users: Option<&Users>) -> io::Result<()> {
    perform(step, users).map_err(|e| io::Error::new(e.kind(), format!("{step}: {e}")))
}

fn perform(step: &Step, users: Option<&Users>) -> io::Result<()> {
    match step {
        Step::Session => setsid().map(|_id| ())?,
        Step::Cgroup { path } => cgroup::join(path)?,
        Step::Limit {
            of: Limited::CoreFile,
            to,
        } => limit(Resource::Core, *to)?,
        Step::Limit {
            of: Limited::OpenFiles,
            to,
        } => limit(Resource::Nofile, *to)?,
        Step::Umask { mask } => _ = umask(Mode::from_raw_mode(*mask)),
        Step::Descriptors => {
            // The command gets back what is taken here, for it is another program.
            set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
            raw::close_at_exec()?;
        }
        Step::Namespaces { of } => raw::leave_namespaces(kinds(of))?,
        Step::Network { path } => {
            let network = File::open(path)?;
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        }
        Step::Hostname { name } => {
            raw::leave_namespaces(UnshareFlags::NEWUTS)?;
            sethostname(name.as_bytes())?;
        }
        Step::Root(tree) => root::enter(tree, users)?,
        Step::Users => users.ok_or(ErrorKind::NotFound)?.join()?,
        Step::Identity(identity) => identity::assume(identity)?,
        Step::NamespaceUser { id } => identity::become_unprivileged(*id)?,
        Step::NoNewPrivileges => set_no_new_privs(true)?,
        Step::SystemCalls { profile } => raw::filter_calls(&profile.program())?,
        Step::Unknown => return Err(ErrorKind::Unsupported.into()),
    }
    Ok(())
}

/// Takes the steps that all processes of a run have in common in this process, which they will be copies of, and
/// out of their plans.
pub(super) fn share(plans: &mut [Plan]) -> io::Result<()> {
    let Some((first, others)) = plans.split_first() else {
        return Ok(());
    };
    if others.is_empty() {
        return Ok(());
    }
    let is_common = |step: &&Step| {
        let have = |plan: &Plan| plan.steps.contains(step);
        step.is_of_run() && others.iter().all(have)
    };
    let common: Vec<Step> = first.steps.iter().filter(is_common).cloned().collect();
    for step in &common {
        take(step, None)?;
    }
    for plan in plans {
        plan.steps.retain(|step| !common.contains(step));
    }
    Ok(())
}

fn limit(resource: Resource, to: u64) -> io::Result<()> {
    let limit = Rlimit {
        current: Some(to),
        ..getrlimit(resource)
    };
    Ok(setrlimit(resource, limit)?)
}

fn kinds(of: &[Namespace]) -> UnshareFlags {
    let kind = |namespace: &Namespace| match namespace {
        Namespace::Ipc => UnshareFlags::NEWIPC,
        Namespace::Cgroup => UnshareFlags::NEWCGROUP,
    };
    of.iter().map(kind).collect()
}
