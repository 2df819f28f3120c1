//! The second stage: a copy of the supervisor that confines itself and then becomes a command.

use std::fs::File;
use std::io::{self, ErrorKind, PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::rc::Rc;

use rustix::io::Errno;
use rustix::process::{DumpableBehavior, Pid, chdir, set_dumpable_behavior};
use rustix::stdio;
use rustix::thread::disable_transparent_huge_pages;

use super::steps::Users;
use super::{first, program, steps};
use crate::edge::kernel::fork::{Alone, Parent};
use crate::task::Step;
use crate::task::pod::Plan;
use crate::task::program::NOT_EXECUTABLE;

/// A process that was made to become a command, and everything it needs for that.
#[derive(Debug)]
pub(super) struct Stage {
    pub(super) plan: Plan,
    pub(super) alone: Alone,
    /// Its supervisor.
    pub(super) parent: Rc<Parent>,
    /// The run's own users, if it has such.
    pub(super) users: Option<Rc<Users>>,
    /// The pipe that it reads, if there is such a file.
    pub(super) input: PathBuf,
    /// Its standard output and error.
    pub(super) outputs: [OwnedFd; 2],
    /// Takes the reason of a failure. A successful start closes it.
    pub(super) failure: PipeWriter,
    /// Takes the command's end from process 1 of its namespace, if it has one of its own.
    pub(super) teller: Option<PipeWriter>,
}

impl Stage {
    /// Becomes the command. Returns when that fails, after saying why, and in process 1 of the command's
    /// namespace when the command has ended.
    pub(super) fn run(mut self) -> ExitCode {
        let (code, message) = match self.prepare() {
            Ok(None) => program::start(&self.plan),
            Ok(Some(command)) => {
                let teller = self.teller.take();
                drop(self);
                return first::accompany(command, teller);
            }
            Err(e) => {
                let message = format!("cannot prepare the command's process: {e}");
                (NOT_EXECUTABLE, message)
            }
        };
        let _nobody_listens = self.failure.write_all(message.as_bytes());
        ExitCode::from(code)
    }

    /// Takes every step in this process. Where the command has a process namespace of its own, this process
    /// changes what both of them see, and answers with the command's, which does the rest.
    fn prepare(&self) -> io::Result<Option<Pid>> {
        // Should the supervisor die, the command dies with it: nothing runs unsupervised.
        self.parent.bind()?;
        self.connect()?;
        // The agent gave up huge pages for itself, and the command would inherit that. A kernel without
        // huge pages refuses, which does no harm.
        disable_transparent_huge_pages(false).ok();
        if self.plan.own_pids {
            let users = self.users.as_deref();
            take(&self.plan, users, |step| !step.is_of_process())?;
            if users.is_some() {
                bind_again(&self.parent)?;
            }
            steps::own_nothing()?;
            hide()?;
            let (mut turn, retired) = io::pipe()?;
            if let Some(command) = self.alone.fork()? {
                if is_confined(&self.plan) {
                    steps::retire()?;
                }
                return Ok(Some(command));
            }
            // Whoever may look into its neighbours finds none with more rights: the command begins when process 1 has
            // closed the pipe.
            drop(retired);
            io::copy(&mut turn, &mut io::sink())?;
            take(&self.plan, users, Step::is_of_process)?;
        } else {
            return self.confine_here().map(|()| None);
        }
        chdir(&self.plan.working_dir)?;
        Ok(None)
    }

    /// Takes all steps in this process. It goes to its working directory before it becomes another user: the way there
    /// may lead through folders that are closed to that user, as people's home folders are. The user of a
    /// namespace gets no such help: its plan has no [`Step::Identity`], so it has dropped its privileges by then.
    fn confine_here(&self) -> io::Result<()> {
        let steps = &self.plan.steps;
        let is_identity = |step: &Step| matches!(step, Step::Identity(_));
        let own = steps.iter().position(is_identity).unwrap_or(steps.len());
        let (first, then) = steps.split_at(own);
        take_all(first)?;
        let entered = chdir(&self.plan.working_dir);
        take_all(then)?;
        bind_again(&self.parent)?;
        match chdir(&self.plan.working_dir) {
            Err(Errno::ACCESS) if entered.is_ok() => Ok(()),
            entered => Ok(entered?),
        }
    }

    /// Gives the process its input and its outputs. Their files are the machine's, so this comes first.
    fn connect(&self) -> io::Result<()> {
        // A pipe that is open for writing too has no end, and waits for nobody who opens it.
        let input = match File::options().read(true).write(true).open(&self.input) {
            Err(e) if e.kind() == ErrorKind::NotFound => File::open("/dev/null"),
            opened => opened,
        };
        let [stdout, stderr] = &self.outputs;
        stdio::dup2_stdin(input?)?;
        stdio::dup2_stdout(stdout)?;
        Ok(stdio::dup2_stderr(stderr)?)
    }
}

fn is_confined(plan: &Plan) -> bool {
    let mut steps = plan.steps.iter();
    steps.any(|step| matches!(step, Step::Identity(who) if who.capabilities.is_some()))
}

/// From now on only root, with all of its rights, may look into this process. It is a copy of the supervisor,
/// which the command's neighbours can see, and has secrets of others in its memory. The command itself can
/// be looked into as usual.
pub(super) fn hide() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Takes those steps of a plan that `fit`, in order.
pub(super) fn take(
    plan: &Plan,
    users: Option<&Users>,
    fit: impl Fn(&Step) -> bool,
) -> io::Result<()> {
    let mut fitting = plan.steps.iter().filter(|step| fit(step));
    fitting.try_for_each(|step| steps::take(step, users))
}

fn take_all(all: &[Step]) -> io::Result<()> {
    all.iter().try_for_each(|step| steps::take(step, None))
}

/// The kernel forgets whose death ends this process when its user changes. A filter of system calls that is
/// too strict for this question is the task's own wish.
pub(super) fn bind_again(parent: &Parent) -> io::Result<()> {
    match parent.bind() {
        Err(e) if e.kind() == ErrorKind::PermissionDenied => Ok(()),
        bound => bound,
    }
}
