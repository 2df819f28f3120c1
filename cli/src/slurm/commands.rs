//! Slurm's commands inside a job. The agent links their names to this program. A call is honoured, or
//! the supervisor fails the run: scripts ignore exit codes, and would go on without the call's work.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::iter::successors;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stoa_agent::procs;
use stoa_agent::script::{DIR_VARIABLE, REQUESTS, SLURM_COMMANDS, SLURM_VERB, ScriptRequest};

use super::step;
use super::unsupported::Unsupported;
use crate::output;

/// Leaves space for escapes in one atomic write to a pipe.
const MESSAGE_CHARS_MAX: usize = 500;

/// Runs the command, if this program was called as one of Slurm's.
pub(crate) fn main() -> Option<ExitCode> {
    let mut words = std::env::args_os().peekable();
    let mut name = words.next()?;
    if words.next_if(|word| word == SLURM_VERB).is_some() {
        name = words.next()?;
    }
    let name = Path::new(&name).file_name()?;
    let name = SLURM_COMMANDS.into_iter().find(|known| name == *known)?;
    let words = Vec::from_iter(words);

    let outcome = match name {
        // Programs ask this to find out whether Slurm is there. It does no work.
        _ if matches!(&words[..], [only] if only == "--version" || only == "-V") => {
            Ok(print(&["slurm 22.05.0"]))
        }
        "srun" => step::run(&words),
        "scontrol" => scontrol(&words),
        "sbatch" | "salloc" => Err(Unsupported(
            "a job cannot submit another; submit that step with `stoa run --after`".to_owned(),
        )),
        "sbcast" => Err(Unsupported(
            "Stoa does not have this command; use cp".to_owned(),
        )),
        _ => Err(Unsupported(
            "Stoa does not have this command; remove it from the script".to_owned(),
        )),
    };
    Some(outcome.unwrap_or_else(|Unsupported(problem)| fail_run(&format!("{name}: {problem}"))))
}

fn scontrol(words: &[OsString]) -> Result<ExitCode, Unsupported> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let own_hosts = variable("SLURM_JOB_NODELIST");
    let own_ids = [
        variable("SLURM_JOB_ID"),
        format!(
            "{}_{}",
            variable("SLURM_ARRAY_JOB_ID"),
            variable("SLURM_ARRAY_TASK_ID")
        ),
    ];
    let words = Vec::from_iter(words.iter().map(|word| word.to_str().unwrap_or_default()));
    match words[..] {
        ["show", "hostname" | "hostnames"] => Ok(print(&Vec::from_iter(own_hosts.split(',')))),
        // Stoa's own lists have no ranges.
        ["show", "hostname" | "hostnames", hosts] if !hosts.contains('[') => {
            Ok(print(&Vec::from_iter(hosts.split(','))))
        }
        ["requeue", id] if own_ids.iter().any(|own| own == id) => {
            send(&ScriptRequest::Requeue)?;
            Ok(ExitCode::SUCCESS)
        }
        _ => Err(Unsupported(
            "a job can only call `show hostnames`, and `requeue` with its own id; remove this call"
                .to_owned(),
        )),
    }
}

fn print(lines: &[&str]) -> ExitCode {
    let printed = lines.iter().try_for_each(|line| output::raw_line(line));
    // The reader may be `head`, which is no reason to fail the run.
    printed.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Waits to be stopped with the run, so that the script does not get to its next line.
fn fail_run(message: &str) -> ExitCode {
    output::note(message);
    let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
    if let Err(error) = send(&ScriptRequest::Fail(message)) {
        output::note(&format!("cannot fail the run: {error}"));
        return ExitCode::FAILURE;
    }
    stoa_agent::unblock_signals();
    loop {
        std::thread::park();
    }
}

fn send(request: &ScriptRequest) -> io::Result<()> {
    let dir = script_dir().ok_or_else(|| io::Error::other("this process is not part of a job"))?;
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    File::options()
        .write(true)
        .open(dir.join(REQUESTS))?
        .write_all(&line)
}

/// A caller may have cleared this process's variables, but the script's own process has them.
fn script_dir() -> Option<PathBuf> {
    let prefix = format!("{DIR_VARIABLE}=");
    let parent = |pid: &i32| Some(procs::stat(*pid).ok()?.parent);
    successors(Some(std::process::id().cast_signed()), parent).find_map(|pid| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
        let value = variables
            .split(|byte| *byte == 0)
            .find_map(|entry| entry.strip_prefix(prefix.as_bytes()))?;
        Some(OsStr::from_bytes(value).into())
    })
}
