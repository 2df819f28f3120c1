//! Finds the program of a run's command and becomes it, as a shell would.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::io::Errno;

use super::steps;
use crate::edge::kernel::exec::exec;
use crate::task::pod::Plan;
use crate::task::program::{self, NOT_EXECUTABLE, Refused};

/// Enough of a file to tell what it is.
const HEAD_MAX: u64 = 4_096;

/// Runs a text that names no interpreter.
const SHELL: &str = "/bin/sh";

/// Becomes the command of a plan, in the working directory of this process. Returns only when that
/// fails, with an exit code and the reason.
pub(super) fn start(plan: &Plan) -> (u8, String) {
    let mut variables: Vec<String> = plan
        .env
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    // Only here is it known which users an image has.
    if plan.own_pids && !plan.env.contains_key("HOME") {
        let home = steps::home().unwrap_or_else(|| "/".to_owned());
        variables.push(format!("HOME={home}"));
    }
    let strings = strings(plan.command.iter().cloned())
        .and_then(|words| Ok((words, self::strings(variables.into_iter())?)));
    let (words, environment) = match strings {
        Ok(strings) => strings,
        Err(e) => return (NOT_EXECUTABLE, format!("cannot run the command: {e}")),
    };
    let mut refused = None;
    for file in places(plan) {
        let error = attempt(&file, &words, &environment);
        // A folder of PATH that is closed to this user holds no program for it.
        let is_there = name(plan).contains('/') || Path::new(&file).exists();
        refused = refused.or_else(|| look(&file, &error).filter(|_| is_there));
    }
    program::explain(
        name(plan),
        path(plan),
        &plan.working_dir.to_string_lossy(),
        refused.as_ref(),
    )
}

/// Why a command that ended with 127 may have done so. `env` in a script's first line does that when
/// the line ends as on Windows.
pub(super) fn afterthought(plan: &Plan) -> Option<String> {
    if plan.own_pids || plan.runs_as_namespace_user() {
        // Its files are not the host's, or the supervisor could read more of them than the command.
        return None;
    }
    let mut files = places(plan).into_iter();
    // This process may be in another directory than the command was.
    let file = files.find(|file| plan.working_dir.join(file).is_file())?;
    program::windows_script(name(plan), &file, &head(&plan.working_dir.join(&file)))
}

fn name(plan: &Plan) -> &str {
    plan.command.first().map_or("", String::as_str)
}

fn path(plan: &Plan) -> &str {
    plan.env.get("PATH").map_or("", String::as_str)
}

fn places(plan: &Plan) -> Vec<String> {
    program::places(name(plan), path(plan))
}

fn strings(texts: impl Iterator<Item = String>) -> io::Result<Vec<CString>> {
    texts.map(|text| Ok(CString::new(text)?)).collect()
}

fn attempt(file: &str, words: &[CString], environment: &[CString]) -> io::Error {
    let Ok(path) = CString::new(file) else {
        return ErrorKind::InvalidInput.into();
    };
    let error = exec(&path, words, environment);
    let is_unknown = error.raw_os_error() == Some(Errno::NOEXEC.raw_os_error());
    if !is_unknown || !program::is_plain_text(&head(Path::new(file))) {
        return error;
    }
    let Ok(shell) = CString::new(SHELL) else {
        return error;
    };
    let arguments = words.iter().skip(1).cloned();
    let words: Vec<CString> = [shell.clone(), path].into_iter().chain(arguments).collect();
    exec(&shell, &words, environment)
}

/// What is known of a file that was not started; `None` if it is not there.
fn look(file: &str, error: &io::Error) -> Option<Refused> {
    let found = fs::metadata(file);
    if found
        .as_ref()
        .is_err_and(|e| matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    {
        return None;
    }
    let found = found.ok();
    Some(Refused {
        file: file.to_owned(),
        error: error.to_string(),
        is_part_missing: error.kind() == ErrorKind::NotFound,
        is_directory: found.as_ref().is_some_and(fs::Metadata::is_dir),
        // A file that nobody may look at may well be executable.
        is_executable: found.is_none_or(|found| found.permissions().mode() & 0o111 != 0),
        head: head(Path::new(file)),
    })
}

fn head(file: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    // To open a pipe would mean to wait for its other end.
    if file.is_file()
        && let Ok(file) = File::open(file)
    {
        let _unreadable = file.take(HEAD_MAX).read_to_end(&mut head);
    }
    head
}
