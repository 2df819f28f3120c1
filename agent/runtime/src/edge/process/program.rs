//! Looks up a command in `PATH` and executes it, as a shell would.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::getxattr;
use rustix::io::Errno;
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

use super::{cgroup, steps};
use crate::container_spec::ProcessPlan;
use crate::edge::kernel::exec::ExecArguments;
use crate::edge::kernel::host;
use crate::program::{ExecFailure, NOT_EXECUTABLE, NOT_FOUND};
use crate::{IsolationStep, capability, program};

/// Bytes read from a file to determine its type.
const PREFIX_BYTES_MAX: u64 = 4_096;

/// The interpreter for scripts without a shebang line.
const SHELL: &str = "/bin/sh";

/// Execs a plan's command in the current working directory. Only returns on failure, with an exit
/// code and a message. `argv0` replaces the program's name.
pub(super) fn exec_plan(plan: &ProcessPlan, argv0: Option<&String>) -> (u8, String) {
    let (argv, environment) = match exec_strings(plan, argv0) {
        Ok(strings) => strings,
        Err(e) => return (NOT_EXECUTABLE, format!("cannot run the command: {e}")),
    };
    let mut failure = None;
    for file in candidates(plan) {
        let error = try_exec(&file, &argv, &environment);
        // Ignore a `PATH` directory that this user cannot enter.
        let is_there = command_name(plan).contains('/') || Path::new(&file).exists();
        if is_there && failure.is_none() {
            failure = inspect(&file, &error).map(|found| ExecFailure {
                file: shown_file(plan, &file).to_owned(),
                ..found
            });
        }
    }
    let place = if plan.has_image() {
        "in the container"
    } else {
        "on this host"
    };
    if let Some(name) = &plan.secret_program
        && failure.is_none()
    {
        let message = format!("cannot run {name:?}: there is no such program {place}");
        return (NOT_FOUND, message);
    }
    program::explain(
        shown_name(plan),
        if plan.has_secret_path {
            "<hidden>"
        } else {
            search_path(plan)
        },
        &plan.working_dir.to_string_lossy(),
        place,
        failure.as_ref(),
    )
}

/// Returns the command's arguments and environment.
pub(super) fn exec_strings(
    plan: &ProcessPlan,
    argv0: Option<&String>,
) -> io::Result<(Vec<CString>, Vec<CString>)> {
    let env = plan.env.iter();
    let mut env = env.map(|(name, value)| (&**name, &**value)).collect();
    cgroup::prevent_sessions(plan, &mut env);
    let mut variables: Vec<String> = env
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    // Look up HOME now, because the image's `/etc/passwd` was not accessible before the container's
    // root was entered.
    if plan.has_image() && !plan.env.contains_key("HOME") {
        let home_dir = steps::home_dir().unwrap_or_else(|| "/".to_owned());
        variables.push(format!("HOME={home_dir}"));
    }
    let name = argv0.or(plan.command.first()).into_iter();
    let argv = c_strings(name.chain(plan.command.iter().skip(1)).cloned())?;
    Ok((argv, c_strings(variables.into_iter())?))
}

/// Returns an explanation for exit code 127 if the command is a script with Windows line endings.
/// Such line endings make `env` in the shebang line fail.
pub(super) fn diagnose_not_found(plan: &ProcessPlan) -> Option<String> {
    let has_user = plan
        .steps
        .iter()
        .any(|step| matches!(step, IsolationStep::Identity(_)));
    if plan.has_image() || plan.runs_as_namespace_user() || has_user {
        // Do not inspect the script: either the command sees different files than the host does, or
        // the supervisor could read files that the command has no permission to read.
        return None;
    }
    let mut files = candidates(plan).into_iter();
    // This process may have a different working directory than the command had.
    let file = files.find(|file| plan.working_dir.join(file).is_file())?;
    program::crlf_script_error(
        shown_name(plan),
        shown_file(plan, &file),
        &read_prefix(&plan.working_dir.join(&file)),
    )
}

fn command_name(plan: &ProcessPlan) -> &str {
    plan.command.first().map_or("", String::as_str)
}

/// Returns the program's name for a message.
fn shown_name(plan: &ProcessPlan) -> &str {
    plan.secret_program.as_deref().unwrap_or(command_name(plan))
}

/// Returns one of the program's [`candidates`] for a message.
fn shown_file<'a>(plan: &'a ProcessPlan, file: &'a str) -> &'a str {
    if plan.secret_program.is_some() || plan.has_secret_path {
        shown_name(plan)
    } else {
        file
    }
}

fn search_path(plan: &ProcessPlan) -> &str {
    plan.env.get("PATH").map_or("", String::as_str)
}

/// Returns the files that the command may name, in the order in which they are tried.
pub(super) fn candidates(plan: &ProcessPlan) -> Vec<String> {
    program::candidates(command_name(plan), search_path(plan))
}

pub(super) fn c_strings(texts: impl Iterator<Item = String>) -> io::Result<Vec<CString>> {
    texts.map(|text| Ok(CString::new(text)?)).collect()
}

fn try_exec(file: &str, argv: &[CString], environment: &[CString]) -> io::Error {
    let Ok(path) = CString::new(file) else {
        return ErrorKind::InvalidInput.into();
    };
    let error = ExecArguments::new(argv, environment).exec(&path);
    let is_unknown = error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error());
    if !is_unknown || !program::is_plain_text(&read_prefix(Path::new(file))) {
        return error;
    }
    let Ok(shell) = CString::new(SHELL) else {
        return error;
    };
    let arguments = argv.iter().skip(1).cloned();
    let argv: Vec<CString> = [shell.clone(), path].into_iter().chain(arguments).collect();
    ExecArguments::new(&argv, environment).exec(&shell)
}

/// Inspects a file that could not be executed. Returns `None` if it does not exist.
fn inspect(file: &str, error: &io::Error) -> Option<ExecFailure> {
    let found = fs::metadata(file);
    if found
        .as_ref()
        .is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    {
        return None;
    }
    let found = found.ok();
    Some(ExecFailure {
        file: file.to_owned(),
        error: error.to_string(),
        is_interpreter_missing: error.kind() == ErrorKind::NotFound,
        is_directory: found.as_ref().is_some_and(fs::Metadata::is_dir),
        // A file that cannot be inspected may still be executable.
        is_executable: found.is_none_or(|found| found.permissions().mode() & 0o111 != 0),
        is_on_noexec_mount: host::is_noexec(Path::new(file)),
        missing_capabilities: missing_capabilities(file, error),
        head: read_prefix(Path::new(file)),
    })
}

/// Returns the names of the file's capabilities that are outside this process's bounding set. The
/// kernel refuses to execute such a file, with EPERM.
fn missing_capabilities(file: &str, error: &io::Error) -> Option<String> {
    if error.raw_os_error() != Some(Errno::PERM.raw_os_error()) {
        return None;
    }
    let mut xattr = [0_u8; 24];
    getxattr(file, "security.capability", &mut xattr[..]).ok()?;
    let required = capability::required_by_file(&xattr);
    let is_missing = |bit: &u64| {
        let is_allowed = capability_is_in_bounding_set(CapabilitySet::from_bits_retain(*bit));
        required & bit != 0 && is_allowed == Ok(false)
    };
    let missing: u64 = (0..u64::BITS).map(|n| 1 << n).filter(is_missing).sum();
    (missing != 0).then(|| capability::format_names(missing))
}

fn read_prefix(file: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    // Opening a FIFO would block.
    if file.is_file()
        && let Ok(file) = File::open(file)
    {
        let _unreadable = file.take(PREFIX_BYTES_MAX).read_to_end(&mut head);
    }
    head
}
