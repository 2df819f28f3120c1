//! The processes of one run, from the first start to the last end. `task/crew.rs` decides; this does it.

mod hooks;

use std::fs::{self, File};
use std::io;
use std::mem;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use rustix::io::{Errno, ioctl_fionbio};
use rustix::process::{Pid, Signal, WaitOptions, kill_process_group, wait};

use self::hooks::Guest;
use super::fate::Fate;
use super::launch::Stage;
use super::member::{Ending, Hook, Member, Process};
use super::steps::Users;
use super::supervise::complain;
use super::{kill, plain, steps};
use crate::edge::files::output::pump::Pump;
use crate::edge::files::pieces::Pieces;
use crate::edge::files::run::{Claim, RunDir};
use crate::edge::kernel::clock;
use crate::edge::kernel::fork::{Alone, Parent};
use crate::edge::kernel::procs::{self, Stat};
use crate::edge::kernel::signals::{Call, Signals};
use crate::task::{Crew, Order, RunSpec, Started, Step};

/// A machine or a service that is shut down tells all of its processes to stop: this one, and as a
/// rule the command. After this time the command is told by its supervisor.
const TOLD_WITHIN_MS: u64 = 1_000;

/// The processes of one run.
#[derive(Debug)]
pub(super) struct Team<'a> {
    dir: &'a RunDir,
    spec: &'a RunSpec,
    alone: Alone,
    me: Rc<Parent>,
    users: Option<Rc<Users>>,
    signals: Signals,
    pub(super) pump: Pump,
    pub(super) crew: Crew,
    pub(super) members: Vec<Member>,
    /// False for a plain command: it has no records of its own, and the agent stops it directly.
    pub(super) is_planned: bool,
    /// The content of the run's `pid`, once it is there.
    pub(super) started: Option<Started>,
    /// Everything on the machine was told to stop, or everything of the agent's service.
    pub(super) is_stopped: bool,
    /// When the processes are asked to stop after that.
    ask_ms: Option<u64>,
    /// Hooks whose turn has come.
    hooks: Vec<(usize, Hook)>,
    /// How many processes of the run the kernel had killed for lack of memory at the last end.
    starved: u64,
}

/// What a copy of the supervisor is to become.
#[derive(Debug)]
pub(super) enum Newborn {
    /// A process of the run.
    Command(Box<Stage>),
    /// A hook of one.
    Hook(Box<Guest>),
}

impl Newborn {
    /// Returns when it has ended, or cannot become what it is to be.
    pub(super) fn run(self) -> ExitCode {
        let done = match self {
            Self::Command(stage) => return stage.run(),
            Self::Hook(guest) => guest.run(),
        };
        done.unwrap_or_else(|error| {
            complain(&format!("a hook: {error}"));
            ExitCode::FAILURE
        })
    }
}

impl<'a> Team<'a> {
    /// Opens the outputs of every process of a run. Starts none.
    pub(super) fn new(
        dir: &'a RunDir,
        spec: &'a RunSpec,
        alone: Alone,
        signals: Signals,
    ) -> io::Result<Self> {
        let planned = dir.plans()?;
        let is_planned = planned.is_some();
        let mut plans = match planned {
            Some(plans) => plans,
            None => vec![plain::plan(spec)?],
        };
        if is_planned {
            dir.ensure_members()?;
        }
        let mut pump = Pump::default();
        for plan in &plans {
            let outputs = Pieces::of_process(&spec.sandbox, dir.path(), &plan.name);
            pump.open(outputs, spec.kept)?;
        }
        // Before this process leaves the machine's network, in which runs tell each other their ranges of users.
        let has_users = plans.iter().any(|plan| plan.steps.contains(&Step::Users));
        let users = has_users.then(|| Users::new(alone)).transpose();
        let users =
            users.map_err(|e| io::Error::new(e.kind(), format!("a user namespace: {e}")))?;
        steps::share(&mut plans)?;
        let crew = Crew::new(&plans, spec.grace_ms);
        Ok(Self {
            dir,
            spec,
            alone,
            me: Rc::new(Parent::me()?),
            users: users.map(Rc::new),
            signals,
            pump,
            crew,
            members: plans.into_iter().map(Member::new).collect(),
            is_planned,
            started: None,
            is_stopped: false,
            ask_ms: None,
            hooks: Vec::new(),
            starved: 0,
        })
    }

    /// Works until the run is over. In a copy of this process it returns at once, with what the copy is to
    /// become: everything that is open here is closed there on the way.
    pub(super) fn work(&mut self) -> io::Result<Option<Newborn>> {
        loop {
            let orders = self.crew.orders(clock::now_ms());
            if self.crew.is_over() {
                return Ok(None);
            }
            for order in &orders {
                if let Some(newborn) = self.obey(*order) {
                    return Ok(Some(newborn));
                }
            }
            while let Some((who, hook)) = self.hooks.pop() {
                if let Some(newborn) = self.hook(who, hook) {
                    return Ok(Some(newborn));
                }
            }
            if orders.is_empty() {
                self.wait()?;
            }
        }
    }

    fn obey(&mut self, order: Order) -> Option<Newborn> {
        match order {
            Order::Start(who) => match self.start(who) {
                Ok(stage) => return stage.map(|stage| Newborn::Command(Box::new(stage))),
                Err(e) => {
                    let message = format!("the supervisor cannot start a process: {e}");
                    self.settle(who, Ending::Unprepared(message));
                }
            },
            Order::Ask(who) => self.ask(who),
            Order::Kill(who) => self.members[who].kill(),
        }
        None
    }

    /// Makes a process. Nothing may fail in the copy before it has left this function.
    fn start(&mut self, who: usize) -> io::Result<Option<Stage>> {
        let member = &mut self.members[who];
        let (failure, speaker) = io::pipe()?;
        ioctl_fionbio(&failure, true)?;
        let is_apart = member.plan.own_pids;
        let (listener, teller) = if is_apart {
            let (listener, teller) = io::pipe()?;
            (Some(listener), Some(teller))
        } else {
            (None, None)
        };
        let outputs = self.pump.ends(who)?;
        let started_us = clock::now_us();
        let forked = if is_apart {
            self.alone.fork_apart()?
        } else {
            self.alone.fork()?
        };
        let Some(pid) = forked else {
            return Ok(Some(Stage {
                input: self.dir.input(&member.plan.name),
                plan: member.plan.clone(),
                alone: self.alone,
                parent: Rc::clone(&self.me),
                users: self.users.clone(),
                outputs,
                failure: speaker,
                teller,
            }));
        };
        member.process = Some(Process {
            pid,
            started_us,
            failure: Some(failure),
            message: Vec::new(),
            teller: listener,
            hook: None,
            refusal: None,
        });
        Ok(None)
    }

    /// Waits until something has happened, and takes note of it.
    fn wait(&mut self) -> io::Result<()> {
        let now_ms = clock::now_ms();
        let wake_ms = [self.crew.wake_ms(), self.ask_ms];
        let wake_ms = wake_ms.into_iter().flatten().min();
        let within = wake_ms.map(|at_ms| Duration::from_millis(at_ms.saturating_sub(now_ms)));
        let processes = self.members.iter().filter_map(|one| one.process.as_ref());
        let failures = processes.filter_map(|process| process.failure.as_ref());
        let others = failures.map(AsFd::as_fd).chain([self.signals.as_fd()]);
        self.pump.wait(&others.collect::<Vec<_>>(), within);
        for who in 0..self.members.len() {
            self.listen(who);
        }
        if self.heed()? {
            self.reap()?;
        }
        if self.ask_ms.is_some_and(|at_ms| at_ms <= clock::now_ms()) {
            self.ask_ms = None;
            self.ask_all();
        }
        Ok(())
    }

    /// Hears whether a process has become its command.
    fn listen(&mut self, who: usize) {
        let Some(process) = &mut self.members[who].process else {
            return;
        };
        if !process.has_spoken() {
            return;
        }
        if process.message.is_empty() {
            if let Err(e) = self.begun(who) {
                // Without a record nobody could find the command to stop it.
                let member = &mut self.members[who];
                member.kill();
                if let Some(process) = &mut member.process {
                    let message = format!("cannot write down that the command runs: {e}");
                    process.refusal = Some(message);
                }
            }
        } else {
            process.refusal = Some(String::from_utf8_lossy(&process.message).into_owned());
        }
    }

    fn begun(&mut self, who: usize) -> io::Result<()> {
        let member = &mut self.members[who];
        let Some(process) = &member.process else {
            return Ok(());
        };
        let (mine, at_us) = (process.pid.as_raw_nonzero().get(), process.started_us);
        let child = if member.plan.own_pids {
            procs::first_child(mine)
        } else {
            None
        };
        // A command that has ended already may be gone. Its process 1 waits to be seen here.
        let command = child.and_then(|pid| procs::stat(pid).ok());
        let command = command.map_or_else(|| procs::stat(mine), Ok)?;
        member.progress.running = Some((command.pid, command.ticks));
        member.progress.started_us = Some(at_us);
        member.progress.refused = None;
        if self.is_planned {
            member.progress.restarts += u32::from(member.end.is_some());
            self.dir
                .write_progress(&member.plan.name, &member.progress)?;
        }
        if self.is_planned {
            self.note_me(at_us)?;
        } else {
            let Stat { pid, ticks, .. } = command;
            self.note(Started { pid, ticks, at_us })?;
        }
        self.crew.begun(who);
        if self.members[who].plan.hooks.started.is_some() {
            self.hooks.push((who, Hook::Started));
        }
        Ok(())
    }

    /// Notes this process as the one through which the run is stopped.
    fn note_me(&mut self, at_us: i64) -> io::Result<()> {
        if self.started.is_some() {
            return Ok(());
        }
        let Claim { pid, ticks, .. } = Claim::mine(false)?;
        self.note(Started { pid, ticks, at_us })
    }

    /// Notes that the run has begun, and tells an agent that listens by closing standard output.
    fn note(&mut self, started: Started) -> io::Result<()> {
        self.dir.write_pid(&started)?;
        rustix::stdio::dup2_stdout(File::options().write(true).open("/dev/null")?)?;
        self.started = Some(started);
        Ok(())
    }

    /// Takes note of every wish to stop that has come. Answers true when a child has ended.
    pub(super) fn heed(&mut self) -> io::Result<bool> {
        let mut has_ended = false;
        while let Some(call) = self.signals.read()? {
            match call {
                Call::Child => has_ended = true,
                Call::Stop => self.told(),
            }
        }
        Ok(has_ended)
    }

    /// The agent writes down why and by when it stops a run, before it tells the supervisor.
    fn told(&mut self) {
        if self.is_planned
            && let Ok(Some(kill)) = self.dir.killing()
        {
            self.crew.stop(kill.deadline_ms);
        } else if !self.is_stopped {
            self.is_stopped = true;
            self.ask_ms = Some(clock::now_ms() + TOLD_WITHIN_MS);
        }
    }

    fn ask_all(&mut self) {
        if self.is_planned {
            self.crew.leave(clock::now_ms());
        } else if let Some(started) = &self.started {
            kill::terminate(started, self.spec);
        }
    }

    /// Waits for every child that has ended.
    fn reap(&mut self) -> io::Result<()> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) => self.gone(pid, status.into()),
                Err(Errno::INTR) => {}
                // There may be no child between two starts.
                Ok(None) | Err(Errno::CHILD) => return Ok(()),
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn gone(&mut self, pid: Pid, fate: Fate) {
        for who in 0..self.members.len() {
            let Some(process) = &mut self.members[who].process else {
                continue;
            };
            if let Some((_, hook)) = process.hook.take_if(|hook| hook.0 == pid) {
                return self.hooked(who, hook, Ok(fate));
            }
            if process.pid == pid {
                return self.ended(who, fate);
            }
        }
    }

    fn ended(&mut self, who: usize, fate: Fate) {
        // It may have spoken a moment before its end.
        self.listen(who);
        let member = &mut self.members[who];
        let Some(mut process) = member.process.take() else {
            return;
        };
        if let Some((hook, _)) = process.hook {
            kill::each(&[hook.as_raw_nonzero().get()]);
        }
        if self.is_planned && !member.plan.own_pids {
            // What it left behind could hold the port of whoever starts next. A namespace ends by itself.
            let _nothing_left = kill_process_group(process.pid, Signal::KILL);
        }
        let ending = process.ending(fate);
        let ending = if !self.is_planned {
            ending.explained(&member.plan)
        } else if fs::remove_file(self.dir.fault(&member.plan.name)).is_ok() && ending.is_well() {
            Ending::Over(Fate::Signaled(member.plan.stop_signal))
        } else {
            ending
        };
        self.settle(who, ending);
    }

    /// Writes down how a process ended, and has the crew decide what follows.
    fn settle(&mut self, who: usize, ending: Ending) {
        let member = &mut self.members[who];
        member.progress.running = None;
        member.progress.ended = Some((ending.code(), clock::now_us()));
        member.progress.refused = ending.refusal().map(str::to_owned);
        if self.is_planned {
            // The groups are those of the whole run: what was counted before was another end.
            let starved = member.starved();
            let is_news = mem::replace(&mut self.starved, starved) < starved;
            let is_hungry = is_news && member.is_out_of_memory();
            member.progress.out_of_memory = !ending.is_well() && is_hungry;
            let written = self.dir.write_progress(&member.plan.name, &member.progress);
            if let Err(error) = written {
                complain(&format!("cannot write down how a process ended: {error}"));
            }
        }
        self.crew.ended(who, ending.is_well(), clock::now_ms());
        member.end = Some(ending);
        // A process that never became its command, and is to try again, can be stopped meanwhile.
        if self.is_planned
            && self.crew.wake_ms().is_some()
            && let Err(error) = self.note_me(clock::now_us())
        {
            complain(&format!("cannot write down that the run goes on: {error}"));
        }
    }
}
