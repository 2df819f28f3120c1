//! Applies the isolation steps of a launch plan before exec. The steps are defined in
//! `crate`.

mod cgroup_mounts;
mod device_hooks;
mod devices;
mod identity;
mod init_files;
mod mount_points;
mod rlimit;
mod root;
mod seccomp;
mod sent_files;
mod user_namespace;
mod writable_layer;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit, setsid, umask,
};
use rustix::system::{sethostname, sysinfo};
use rustix::thread::{
    LinkNameSpaceType, UnshareFlags, move_into_link_name_space, set_no_new_privs,
};

pub(super) use self::devices::reopen_dev_null;
pub(super) use self::identity::{drop_init_capabilities, drop_privileges, home_dir};
pub(super) use self::init_files::replace_init_files;
pub(super) use self::rlimit::limit_image_stack;
pub(super) use self::root::{enter_empty_root, remount_sent_files};
pub(super) use self::seccomp::compile_default_filters;
pub(super) use self::user_namespace::{UserNamespace, is_mapped};
use super::cgroup;
use crate::container_spec::ProcessPlan;
use crate::edge::kernel::{app_armor, oom_score, raw};
use crate::{IsolationStep, RlimitResource, UnsharedNamespace};

/// Applies a step to this process. The effect is inherited across exec. `users` is the run's user
/// namespace, if it has one.
pub(super) fn apply(step: &IsolationStep, users: Option<&UserNamespace>) -> io::Result<()> {
    perform(step, users).map_err(|e| io::Error::new(e.kind(), format!("{step}: {e}")))
}

/// Like [`apply`], but an error does not name the step.
pub(super) fn perform(step: &IsolationStep, users: Option<&UserNamespace>) -> io::Result<()> {
    match step {
        IsolationStep::Session => setsid().map(|_id| ())?,
        IsolationStep::Cgroup { path } => cgroup::join(path)?,
        IsolationStep::Limit {
            of: RlimitResource::CoreFile,
            to,
        } => set_rlimit(Resource::Core, *to)?,
        IsolationStep::Limit {
            of: RlimitResource::OpenFiles,
            to,
        } => set_rlimit(Resource::Nofile, *to)?,
        IsolationStep::Rlimit { limit, may_raise } => rlimit::set(*limit, *may_raise)?,
        IsolationStep::Umask { mask } => _ = umask(Mode::from_raw_mode(*mask)),
        IsolationStep::Descriptors => {
            // Exec makes the command dumpable again.
            set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
            raw::set_cloexec_on_all()?;
        }
        IsolationStep::Namespaces { of } => raw::unshare_namespaces(unshare_flags(of))?,
        IsolationStep::Network { path } => {
            let network = File::open(path)?;
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
        }
        IsolationStep::Hostname { name } => {
            raw::unshare_namespaces(UnshareFlags::NEWUTS)?;
            sethostname(name.as_bytes())?;
        }
        IsolationStep::Sysctl { name, value } => {
            fs::write(format!("/proc/sys/{}", name.replace('.', "/")), value)?;
        }
        IsolationStep::OomScore { priority } => {
            let host = sysinfo();
            oom_score::set(priority.score(host.totalram * u64::from(host.mem_unit)));
        }
        IsolationStep::AppArmor { profile } => app_armor::confine_next_exec(profile)?,
        IsolationStep::Root(tree) => root::enter(tree, users)?,
        IsolationStep::Users => users.ok_or(ErrorKind::NotFound)?.join()?,
        IsolationStep::PrivateUsers { id } => user_namespace::enter_private(*id, users)?,
        IsolationStep::NestedUser(identity) => identity::nest_as(identity)?,
        IsolationStep::SwapWithRoot(identity) => identity::swap_with_root(identity)?,
        IsolationStep::Identity(identity) => identity::switch_to(identity)?,
        IsolationStep::NamespaceUser { id, groups } => identity::become_unprivileged(*id, groups)?,
        IsolationStep::Account(account) => identity::become_account(account)?,
        IsolationStep::DenyDevices { files, cgroups } => devices::deny(files, cgroups)?,
        IsolationStep::NoNewPrivileges => set_no_new_privs(true)?,
        IsolationStep::SystemCalls { profile } => seccomp::install(profile)?,
        IsolationStep::Unknown => return Err(ErrorKind::Unsupported.into()),
    }
    Ok(())
}

/// Applies the isolation steps that all containers of a run have in common, and removes those steps
/// from the plans. The steps are applied to this process, so the containers inherit them when they
/// are forked.
pub(super) fn apply_shared(plans: &mut [ProcessPlan]) -> io::Result<()> {
    let Some((first, others)) = plans.split_first() else {
        return Ok(());
    };
    if others.is_empty() {
        return Ok(());
    }
    let is_common = |step: &&IsolationStep| {
        let have = |plan: &ProcessPlan| plan.steps.contains(step);
        step.is_per_run() && others.iter().all(have)
    };
    let common: Vec<IsolationStep> = first.steps.iter().filter(is_common).cloned().collect();
    for step in &common {
        apply(step, None)?;
    }
    for plan in plans {
        plan.steps.retain(|step| !common.contains(step));
    }
    Ok(())
}

fn set_rlimit(resource: Resource, to: u64) -> io::Result<()> {
    let limit = Rlimit {
        current: Some(to),
        ..getrlimit(resource)
    };
    Ok(setrlimit(resource, limit)?)
}

fn unshare_flags(namespaces: &[UnsharedNamespace]) -> UnshareFlags {
    let kind = |namespace: &UnsharedNamespace| match namespace {
        UnsharedNamespace::Ipc => UnshareFlags::NEWIPC,
        UnsharedNamespace::Cgroup => UnshareFlags::NEWCGROUP,
    };
    namespaces.iter().map(kind).collect()
}
