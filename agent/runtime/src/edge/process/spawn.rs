//! Starts a command without a copy of the supervisor's address space, if its plan enters no
//! namespace and changes no user.
//!
//! The child shares the supervisor's memory until exec, so everything that allocates happens before
//! it starts. It cannot explain a failure either. The supervisor then forks (`launch.rs`), which
//! repeats the failure with its message, or runs a script that has no shebang line.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;

use rustix::process::{Pid, chdir};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use super::cgroup::{self, CgroupMembers};
use super::launch::{self, LaunchStdio};
use super::run_markers::RlimitMarker;
use super::{program, steps};
use crate::IsolationStep;
use crate::container_spec::ProcessPlan;
use crate::edge::kernel::exec::ExecArguments;
use crate::edge::kernel::fork::{ParentProcess, SingleThreaded};
use crate::edge::kernel::{oom_score, raw};

/// Returns the command's process, or `None` if nothing was started and the caller must fork.
pub(super) fn try_spawn(
    plan: &ProcessPlan,
    stdio: &LaunchStdio,
    parent: &ParentProcess,
    single_threaded: SingleThreaded,
) -> Option<Pid> {
    if plan.has_pid_namespace() || plan.script.is_some() || !plan.steps.iter().all(is_unconfined) {
        return None;
    }
    let spawn = PreparedSpawn::new(plan).ok()?;
    let (argv, environment) = program::exec_strings(plan, plan.argv0.as_ref()).ok()?;
    let arguments = ExecArguments::new(&argv, &environment);

    let had_no_huge_pages = transparent_huge_pages_are_disabled().unwrap_or(false);
    let child = single_threaded.vfork(&|| {
        if spawn.isolate(stdio, parent).is_ok() {
            arguments.exec_first(&spawn.candidates);
        }
    });
    // This setting belongs to the address space, so the child has changed the supervisor's too.
    disable_transparent_huge_pages(had_no_huge_pages).ok();
    child.ok()?
}

/// Whether the step enters no namespace and drops no privilege. [`PreparedSpawn::isolate`] applies
/// such steps without allocating.
pub(super) const fn is_unconfined(step: &IsolationStep) -> bool {
    matches!(
        step,
        IsolationStep::Session
            | IsolationStep::Cgroup { .. }
            | IsolationStep::Limit { .. }
            | IsolationStep::Umask { .. }
            | IsolationStep::Descriptors
    )
}

/// What the child needs besides its plan.
struct PreparedSpawn<'a> {
    plan: &'a ProcessPlan,
    is_oom_protected: bool,
    cgroups: Vec<CgroupMembers>,
    marker: Option<RlimitMarker>,
    working_dir: CString,
    candidates: Vec<CString>,
}

impl<'a> PreparedSpawn<'a> {
    fn new(plan: &'a ProcessPlan) -> io::Result<Self> {
        cgroup::container::create(plan)?;
        let paths = plan.cgroups();
        let cgroups = paths.iter().map(|path| CgroupMembers::open(path));
        Ok(Self {
            plan,
            is_oom_protected: oom_score::is_protected(),
            cgroups: cgroups.collect::<io::Result<_>>()?,
            marker: RlimitMarker::for_plan(plan),
            working_dir: CString::new(plan.working_dir.as_os_str().as_bytes())?,
            candidates: program::c_strings(program::candidates(plan).into_iter())?,
        })
    }

    /// Runs in the child. As after a fork, the OOM score changes before the cgroups do.
    fn isolate(&self, stdio: &LaunchStdio, parent: &ParentProcess) -> io::Result<()> {
        parent.die_with_parent()?;
        if self.is_oom_protected {
            oom_score::set(0);
        }
        if let Some(marker) = self.marker {
            marker.apply();
        }
        for step in &self.plan.steps {
            // The whole step would make the supervisor non-dumpable. That only hides a process from
            // a container, and this one enters none.
            if *step == IsolationStep::Descriptors {
                raw::set_cloexec_on_all()?;
            } else if !matches!(step, IsolationStep::Cgroup { .. }) {
                steps::perform(step, None)?;
            }
        }
        self.cgroups.iter().try_for_each(CgroupMembers::join)?;
        stdio.connect()?;
        launch::claim_terminal();
        launch::restore_huge_pages();
        Ok(chdir(&*self.working_dir)?)
    }
}
