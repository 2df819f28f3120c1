//! The supervisor: one small process for each run, which outlives the agent.
//!
//! It claims the run, starts its processes, waits, moves their output into files, kills what they leave
//! behind, and writes down how the run ended. There is one supervisor for every task, so it has no runtime
//! and one thread. What it starts begins as a copy of itself (`process/launch.rs`), and so does it, as a
//! rule: `process/nursery.rs`.

use std::ffi::OsString;
use std::io;
use std::mem;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;
use rustix::io::Errno;
use rustix::process::{WaitOptions, getpid, set_child_subreaper, setsid, wait};

use super::team::{Newborn, Team};
use super::{cgroup, enter, follow, kill, nursery};
use crate::edge::files::run::{Claim, RunDir};
use crate::edge::kernel::fork::Alone;
use crate::edge::kernel::signals::{self, Signals};
use crate::edge::kernel::{clock, closed, procs};
use crate::task::{Cause, End, Shortage, Stop};

/// Exit code when another supervisor has the run.
const CLAIMED: u8 = 75;

/// Runs the hidden subcommand with the arguments that follow its name:
///
/// - `--dir RUN` supervises a run;
/// - `--nursery DATA-DIRECTORY` makes supervisors on the word of the agent that has standard input;
/// - `--enter --dir RUN --member NAME -- COMMAND...` runs a command beside a process of a run.
///
/// Call it first in `main`, before any thread is started.
pub fn supervise(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    // Rust ignores SIGPIPE, so that a write to a closed pipe is an error like any other.
    let reset = signals::reset(&[Signal::SIGPIPE]);
    let done = reset
        .and_then(|()| Alone::check())
        .and_then(|alone| obey(&args, alone));
    done.unwrap_or_else(|error| {
        complain(&error.to_string());
        ExitCode::FAILURE
    })
}

fn obey(args: &[OsString], alone: Alone) -> io::Result<ExitCode> {
    let dir = |number: usize| RunDir::new(PathBuf::from(&args[number]));
    match args.iter().map(|arg| arg.to_str()).collect::<Vec<_>>()[..] {
        [Some("--dir"), _] => Ok(run(&dir(1), None, alone)),
        [Some("--nursery"), _] => nursery::tend(alone),
        [
            Some("--enter"),
            Some("--dir"),
            _,
            Some("--member"),
            Some(member),
            Some("--"),
            ..,
        ] => {
            closed::ensure();
            let command = args.iter().skip(6).cloned().map(OsString::into_string);
            let command: Result<Vec<String>, OsString> = command.collect();
            let odd = |word: OsString| io::Error::other(format!("{word:?} is no text"));
            enter::enter(&dir(2), member, command.map_err(odd)?, alone)
        }
        _ => {
            complain("the arguments are --dir RUN-DIRECTORY");
            Ok(ExitCode::from(2))
        }
    }
}

/// Supervises a run. `over`: a pipe that tells by its end that this process has ended.
pub(super) fn run(dir: &RunDir, over: Option<OwnedFd>, alone: Alone) -> ExitCode {
    match attend(dir, over, alone) {
        Ok(Outcome::Over) => ExitCode::SUCCESS,
        Ok(Outcome::Claimed) => ExitCode::from(CLAIMED),
        Ok(Outcome::Copy(newborn)) => newborn.run(),
        Err(e) => {
            complain(&format!("{}: {e}", dir.path().display()));
            ExitCode::FAILURE
        }
    }
}

/// What came of a run, or of this process.
enum Outcome {
    /// The run is over, and that is written down.
    Over,
    /// Another supervisor has the run.
    Claimed,
    /// This process is a copy of the supervisor.
    Copy(Newborn),
}

/// Writes to the run's `supervisor.log`.
pub(super) fn complain(message: &str) {
    use io::Write;
    let _nobody_listens = writeln!(io::stderr(), "stoa supervise: {message}");
}

fn attend(dir: &RunDir, over: Option<OwnedFd>, alone: Alone) -> io::Result<Outcome> {
    // A leader of a process group cannot leave its session; then it has one of its own already.
    let _already_leads = setsid();
    set_child_subreaper(Some(getpid()))?;
    let signals = Signals::take()?;
    let spec = dir
        .spec()?
        .ok_or_else(|| io::Error::other("there is no spec.json"))?;
    if !dir.claim(&Claim::mine(false)?)? {
        return Ok(Outcome::Claimed);
    }
    let end = match Team::new(dir, &spec, alone, signals) {
        Ok(mut team) => {
            if let Some(newborn) = team.work()? {
                return Ok(Outcome::Copy(newborn));
            }
            finish(team, &spec.cgroups)?
        }
        Err(e) => {
            let message = format!("the supervisor cannot start a process: {e}");
            End::without_start(Cause::NotPrepared { message }, clock::now_us())
        }
    };
    write_down(dir, &end)?;
    // The agent looks for the end once this is closed, and believes it once this process is gone. So the
    // kernel closes it, together with everything else.
    mem::forget(over);
    Ok(Outcome::Over)
}

/// Ends everything that the processes left behind. Answers with how the run ended.
fn finish(mut team: Team<'_>, groups: &[PathBuf]) -> io::Result<End> {
    // Groups of single processes lie within those of the run.
    let own = team.members.iter().flat_map(|member| member.groups());
    let own = own.filter(|group| !groups.contains(group)).cloned();
    let all: Vec<PathBuf> = own.chain(groups.iter().cloned()).collect();
    kill_rest(&all);
    let shortage = groups.iter().find_map(|group| cgroup::out_of_memory(group));
    cgroup::clear(&all);
    // The word to this process may come a moment after that to the command.
    let _all_have = team.heed()?;
    let last = team.crew.verdict().and_then(|who| team.members.get(who));
    let is_limit = match last {
        Some(last) if team.is_planned => last.progress.out_of_memory,
        Some(_) | None => shortage == Some(Shortage::Limit),
    };
    let cause = last.and_then(|last| Some(last.end.as_ref()?.cause(is_limit)));
    let cause = cause.unwrap_or_else(|| Cause::NotPrepared {
        message: "the run has no process of its own".to_owned(),
    });
    let started_us = team.started.as_ref().map(|started| started.at_us);
    let end = End {
        stopped: team.is_stopped.then_some(Stop::AgentStopped),
        machine_out_of_memory: shortage == Some(Shortage::Machine),
        ..End::new(cause, started_us, clock::now_us())
    };
    team.pump.finish();
    Ok(end)
}

/// Kills until no descendant is left. Orphans become children of this process, which is their
/// subreaper: when it has no child, it has no descendant, in any session or group.
fn kill_rest(cgroups: &[PathBuf]) {
    let me = getpid().as_raw_nonzero().get();
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) | Err(Errno::INTR) => continue,
            Ok(None) => {}
            Err(_no_child) => return,
        }
        let Ok(all) = procs::all() else {
            // The machine lacks something to look with. To wait now could mean for ever.
            thread::sleep(PAUSE);
            continue;
        };
        let mut rest: Vec<i32> = cgroups
            .iter()
            .flat_map(|group| cgroup::members(group))
            .collect();
        let children = all.iter().filter(|process| process.parent == me);
        rest.extend(children.map(|process| process.pid));
        kill::each(&rest);
        let _one_of_them = wait(WaitOptions::empty());
    }
}

/// Pause before another try at what the machine had no means for.
const PAUSE: Duration = Duration::from_millis(100);

/// How often the end is written before it is given up: the agent makes room on a full disk.
const WRITES_MAX: u32 = 100;

fn write_down(dir: &RunDir, end: &End) -> io::Result<()> {
    for _ in 1..WRITES_MAX {
        match dir.write_end(end) {
            Err(e) if follow::is_full(&e) => thread::sleep(PAUSE),
            other => return other,
        }
    }
    dir.write_end(end)
}
