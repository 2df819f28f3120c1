//! Reads process information from `/proc`, and kills processes by PID.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// The fields of `/proc/PID/stat` that the agent uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcStat {
    /// The process ID.
    pub pid: i32,
    /// The parent's process ID.
    pub parent: i32,
    /// The session ID.
    pub session: i32,
    /// Start time in clock ticks since boot. Together with the PID, it identifies a process despite
    /// PID reuse.
    pub start_ticks: u64,
    /// The process has exited but has not been reaped.
    pub(crate) is_zombie: bool,
}

/// Parses the content of `/proc/PID/stat`.
///
/// The second field is the command name in parentheses. The name may itself contain spaces and
/// parentheses, so parsing resumes after the last `)`. The kernel truncates the name to 15 bytes,
/// so it may not be valid UTF-8.
fn parse(line: &[u8]) -> Option<ProcStat> {
    let opens = line.iter().position(|byte| *byte == b'(')?;
    let closes = line.iter().rposition(|byte| *byte == b')')?;
    let text = |bytes| std::str::from_utf8(bytes).ok().map(str::trim);
    let fields: Vec<&str> = text(line.get(closes + 1..)?)?.split(' ').collect();
    let number = |index: usize| fields.get(index)?.parse().ok();
    Some(ProcStat {
        pid: text(&line[..opens])?.parse().ok()?,
        parent: number(1)?,
        session: number(3)?,
        start_ticks: fields.get(19)?.parse().ok()?,
        is_zombie: matches!(*fields.first()?, "Z" | "X"),
    })
}

/// Reads `/proc/PID/stat` of a process or thread. `/proc` accepts thread IDs, although it only
/// lists processes.
pub fn stat(pid: i32) -> io::Result<ProcStat> {
    // This holds all fields that are parsed. `fs::read` would take six reads, since the size is unknown.
    let mut line = [0; 1_024];
    let length = File::open(format!("/proc/{pid}/stat"))?.read(&mut line)?;
    parse(&line[..length]).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "/proc/PID/stat"))
}

/// Returns the process with this PID, if it exists and is visible to the agent. A lookup that
/// fails, for example with EMFILE, returns an error rather than `None`. Mistaking such a failure
/// for an exit would terminate live runs.
pub(crate) fn find(pid: i32) -> io::Result<Option<ProcStat>> {
    match stat(pid).and_then(|stat| Ok((stat, thread_group(pid)?))) {
        Ok((stat, group)) => Ok((group == pid).then_some(stat)),
        Err(e) if is_absent_or_hidden(&e) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Returns the thread group ID, which equals `pid` unless `pid` is a non-leader thread.
fn thread_group(pid: i32) -> io::Result<i32> {
    let status = fs::read(format!("/proc/{pid}/status"))?;
    let mut lines = status.split(|byte| *byte == b'\n');
    let number = lines.find_map(|line| std::str::from_utf8(line.strip_prefix(b"Tgid:")?).ok());
    let number = number.and_then(|number| number.trim().parse().ok());
    number.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "/proc/PID/status"))
}

/// Returns true if `error` means that the PID is unused or belongs to another user's hidden
/// process. In both cases, the PID is not a run's supervisor.
fn is_absent_or_hidden(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    ) || error.raw_os_error() == Some(Errno::SRCH.raw_os_error())
}

/// Returns true if the process with this PID and start time is alive.
pub fn is_alive(pid: i32, ticks: u64) -> io::Result<bool> {
    let found = find(pid)?;
    Ok(found.is_some_and(|stat| stat.start_ticks == ticks && !stat.is_zombie))
}

/// Lists all processes visible to the agent. Skips those that exit during the scan.
pub fn list() -> io::Result<Vec<ProcStat>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        match stat(pid) {
            Ok(stat) => found.push(stat),
            // An unreadable `/proc` entry of an unrelated process must not keep the agent from
            // stopping a run.
            Err(e) if is_absent_or_hidden(&e) || e.kind() == ErrorKind::InvalidData => {}
            Err(e) => return Err(e),
        }
    }
    Ok(found)
}

/// Returns the children of a process, their children, and so on.
pub(crate) fn descendants(ancestor: i32) -> Vec<i32> {
    let mut others = list().unwrap_or_default();
    let mut found = vec![ancestor];
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let children = others.extract_if(.., |process| process.parent == parent);
        found.extend(children.map(|child| child.pid));
        next += 1;
    }
    found.split_off(1)
}

/// Returns the oldest living child of a process.
pub fn first_child(parent: i32) -> Option<i32> {
    if let Ok(children) = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")) {
        return children.split_whitespace().next()?.parse().ok();
    }
    // Not every kernel provides the `children` file.
    let all = list().ok()?.into_iter();
    let children = all.filter(|process| process.parent == parent);
    children
        .min_by_key(|child| child.start_ticks)
        .map(|child| child.pid)
}

/// Returns true if the process's initial environment contains all these `NAME=value` entries. The
/// environment of an exited process or of another user's process reads as empty.
pub(crate) fn has_env_vars(pid: i32, wanted: &[String]) -> bool {
    let environ = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let mut wanted = wanted.iter().map(String::as_bytes);
    wanted.all(|variable| environ.split(|byte| *byte == 0).any(|one| one == variable))
}

/// Returns the process's soft `RLIMIT_LOCKS`, or `None` if it is unlimited or the process is gone.
pub(crate) fn file_locks_limit(pid: i32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    let (_, columns) = limits.split_once("Max file locks")?;
    columns.split_whitespace().next()?.parse().ok()
}

/// Sends SIGKILL to each of these processes.
pub(crate) fn kill_all(pids: &[i32]) {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _already_gone = kill_process(pid, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_name_may_contain_any_bytes() {
        let rest = b" S 7 42 40 0 -1 4194560 1 0 0 0 0 0 0 0 20 0 1 0 12345 1 2 3\n";
        let stat = ProcStat {
            pid: 42,
            parent: 7,
            session: 40,
            start_ticks: 12345,
            is_zombie: false,
        };
        let cut = "резервирование".as_bytes();
        for name in [b"a) b (c".as_slice(), b"a b", b"", b"\n", &cut[..15]] {
            let line = [b"42 (", name, b")", rest].concat();
            assert_eq!(parse(&line), Some(stat), "{name:?}");
        }
        for line in ["42 (x) S 7", "42 (x", "(x)", ""] {
            assert_eq!(parse(line.as_bytes()), None, "{line}");
        }
    }

    #[test]
    fn this_process_is_alive_and_found() {
        let pid = i32::try_from(std::process::id()).unwrap();
        let me = stat(pid).unwrap();
        assert!(
            is_alive(pid, me.start_ticks).unwrap() && !is_alive(pid, me.start_ticks + 1).unwrap()
        );
        assert_eq!(find(i32::MAX).unwrap(), None);
        assert!(list().unwrap().iter().any(|stat| stat.pid == pid));
    }

    #[test]
    fn thread_id_is_not_found_as_a_process() {
        let look = || {
            let thread = rustix::thread::gettid().as_raw_nonzero().get();
            let ticks = stat(thread).unwrap().start_ticks;
            (find(thread).unwrap(), is_alive(thread, ticks).unwrap())
        };
        let found = std::thread::spawn(look).join().unwrap();
        assert_eq!(found, (None, false));
    }
}
