//! Freezes and thaws the processes of a run with the cgroup freezer.
//!
//! Cgroup v2 can freeze any cgroup, but v1 needs the freezer controller. Runs normally have no
//! cgroup under that controller, because creating one would slow down every start. A run's
//! processes are therefore moved into a freezer cgroup to be frozen, and moved back afterwards.
//!
//! A freeze record is written to disk before freezing. On v1, a frozen process does not even act on
//! SIGKILL, so the agent calls [`resume`] when it stops a run and when it starts up. If the
//! agent dies, the run's supervisor thaws the run.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Signal, getpid};
use tracing::warn;

use super::claimant::signal_supervisor;
use super::{cgroup, kill};
use crate::RunSpec;
use crate::edge::files::run::{FreezeRecord, RunDir};
use crate::edge::files::unless_corrupt;
use crate::edge::kernel::procs;

/// Maximum number of passes when moving a run's processes between cgroups. Later passes catch
/// processes that were forked during an earlier one. Frozen processes cannot fork.
const PASSES_MAX: u32 = 100;

/// Retry interval for removing the freezer cgroup. A killed process leaves the cgroup shortly after
/// being thawed.
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Freezes a run's processes. The run's supervisor keeps running.
///
/// # Errors
/// The host cannot freeze the run. The run then keeps running.
pub fn pause(dir: &RunDir, spec: &RunSpec) -> io::Result<()> {
    let agent = procs::stat(getpid().as_raw_nonzero().get())?;
    let paused = FreezeRecord {
        agent: Some((agent.pid, agent.start_ticks)),
        ..choose_cgroup(spec)?
    };
    dir.write_paused(&paused)?;
    // The supervisor must know of the record before anything is frozen.
    let done = signal_supervisor(dir, Signal::CHILD).and_then(|()| freeze(&paused, spec));
    // A concurrent kill writes its kill record before it thaws the run. Either that kill or this
    // function therefore always thaws the run.
    if done.is_err() || dir.kill_record()?.is_some() || dir.is_finished()? {
        resume(dir)?;
    }
    done
}

/// Thaws a run. Does nothing if it is not frozen.
pub fn resume(dir: &RunDir) -> io::Result<()> {
    if !dir.is_paused() {
        return Ok(());
    }
    // A partially written freeze record means that nothing was frozen yet.
    if let Some(paused) = unless_corrupt(dir.paused())?.flatten() {
        thaw(&paused)?;
    }
    dir.clear_paused()
}

/// Thaws a run if the agent that froze it has died. Returns true if a live agent keeps it frozen.
pub(super) fn resume_if_abandoned(dir: &RunDir) -> io::Result<bool> {
    if !dir.is_paused() {
        return Ok(false);
    }
    let paused = unless_corrupt(dir.paused())?.flatten();
    let Some((pid, ticks)) = paused.and_then(|paused| paused.agent) else {
        return Ok(false);
    };
    if procs::is_alive(pid, ticks)? {
        return Ok(true);
    }
    resume(dir).map(|()| false)
}

/// Checks that a command can start in a run.
///
/// # Errors
/// The run is frozen. The command would freeze with it, and its client would wait without a word.
pub fn refuse_if_frozen(dir: &RunDir) -> io::Result<()> {
    if !dir.is_paused() {
        return Ok(());
    }
    Err(io::Error::new(
        ErrorKind::ResourceBusy,
        "the task is frozen, because its host is short of CPU or memory: try again when its \
         status no longer has the reason Paused",
    ))
}

/// Thaws and removes leftover v1 freezer cgroups. `parent` is the agent's parent cgroup under any
/// controller.
pub(super) fn remove_leftovers(parent: &Path) {
    let mounts = fs::read("/proc/self/mounts").unwrap_or_default();
    let Some(freezer) = freezer_path(&String::from_utf8_lossy(&mounts), parent) else {
        return;
    };
    for entry in fs::read_dir(&freezer.group).into_iter().flatten().flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        let left = FreezeRecord {
            group: entry.path(),
            origin: Some(freezer.mount.clone()),
            agent: None,
        };
        if let Err(error) = thaw(&left) {
            warn!(%error, "cannot thaw cgroup {}", left.group.display());
        }
    }
    let _not_there = fs::remove_dir(&freezer.group);
}

/// Chooses the cgroup in which to freeze a run.
fn choose_cgroup(spec: &RunSpec) -> io::Result<FreezeRecord> {
    let mut groups = spec.cgroups.iter();
    if let Some(group) = groups.find(|group| group.join(V2_FREEZE_FILE).exists()) {
        let group = group.clone();
        return Ok(FreezeRecord {
            group,
            origin: None,
            agent: None,
        });
    }
    let unable = || {
        io::Error::new(
            ErrorKind::Unsupported,
            "no cgroup freezer is available for the run",
        )
    };
    let known = spec.cgroups.first().ok_or_else(unable)?;
    let mounts = fs::read("/proc/self/mounts")?;
    let freezer = freezer_path(&String::from_utf8_lossy(&mounts), known).ok_or_else(unable)?;
    let pid = *kill::pids(spec, None).first().ok_or_else(unable)?;
    let text = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let origin = current_freezer_cgroup(&text, &freezer.mount);
    let origin = origin.filter(|origin| origin.is_dir() && *origin != freezer.group);
    Ok(FreezeRecord {
        group: freezer.group,
        origin: Some(origin.unwrap_or(freezer.mount)),
        agent: None,
    })
}

/// The cgroup v2 control file. Writing 1 freezes the cgroup.
const V2_FREEZE_FILE: &str = "cgroup.freeze";

/// The cgroup v1 control file.
const V1_STATE_FILE: &str = "freezer.state";

/// The location of a run's cgroup in the v1 freezer hierarchy.
#[derive(Debug, PartialEq, Eq)]
struct FreezerPath {
    mount: PathBuf,
    group: PathBuf,
}

/// Returns the cgroup in the v1 freezer hierarchy that has the same relative path as `group`, a
/// cgroup under another controller. `mounts` is the content of `/proc/self/mounts`.
fn freezer_path(mounts: &str, group: &Path) -> Option<FreezerPath> {
    let lines = mounts
        .lines()
        .map(|line| line.split(' ').collect::<Vec<_>>());
    let mut below = None;
    let mut freezer = None;
    for fields in lines {
        let [_, mount, "cgroup", options, ..] = fields[..] else {
            continue;
        };
        below = below.or_else(|| group.strip_prefix(mount).ok());
        if options.split(',').any(|option| option == "freezer") {
            freezer = freezer.or(Some(mount));
        }
    }
    let mount = PathBuf::from(freezer?);
    let group = mount.join(below?);
    Some(FreezerPath { mount, group })
}

/// Returns a process's cgroup in the freezer hierarchy, given the content of its
/// `/proc/PID/cgroup`.
fn current_freezer_cgroup(text: &str, mount: &Path) -> Option<PathBuf> {
    text.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let is_freezer = controllers.split(',').any(|name| name == "freezer");
        is_freezer.then(|| mount.join(path.trim_start_matches('/')))
    })
}

fn freeze(paused: &FreezeRecord, spec: &RunSpec) -> io::Result<()> {
    if paused.origin.is_none() {
        return fs::write(paused.group.join(V2_FREEZE_FILE), "1");
    }
    fs::create_dir_all(&paused.group)?;
    // From now on, any process moved into the cgroup is frozen immediately.
    fs::write(paused.group.join(V1_STATE_FILE), "FROZEN")?;
    for _ in 0..PASSES_MAX {
        let there: BTreeSet<i32> = cgroup::pids(&paused.group).into_iter().collect();
        let mut left = kill::pids(spec, None);
        left.retain(|pid| !there.contains(pid));
        if left.is_empty() {
            return Ok(());
        }
        move_to(&paused.group, &left);
    }
    Err(io::Error::other(
        "its processes fork faster than they can be frozen",
    ))
}

fn thaw(paused: &FreezeRecord) -> io::Result<()> {
    let Some(origin) = &paused.origin else {
        return ignore_not_found(fs::write(paused.group.join(V2_FREEZE_FILE), "0"));
    };
    ignore_not_found(fs::write(paused.group.join(V1_STATE_FILE), "THAWED"))?;
    for _ in 0..PASSES_MAX {
        move_to(origin, &cgroup::pids(&paused.group));
        match fs::remove_dir(&paused.group) {
            // The cgroup is not empty yet: a process was forked in it in the meantime, or is still
            // exiting.
            Err(e) if e.kind() == ErrorKind::ResourceBusy => thread::sleep(REMOVE_RETRY_INTERVAL),
            removed => return ignore_not_found(removed),
        }
    }
    // The processes are thawed, and a leftover cgroup is harmless.
    Ok(())
}

fn move_to(group: &Path, pids: &[i32]) {
    for pid in pids {
        let _has_ended = fs::write(group.join("cgroup.procs"), pid.to_string());
    }
}

fn ignore_not_found(done: io::Result<()>) -> io::Result<()> {
    match done {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "tmpfs /c tmpfs rw 0 0\ncgroup /c/pids cgroup rw,pids 0 0\n\
        cgroup /c/freezer cgroup rw,nosuid,freezer 0 0\ncgroup2 /c/unified cgroup2 rw 0 0\n";

    #[test]
    fn freezer_path_mirrors_the_path_under_other_controllers() {
        let group = Path::new("/c/pids/ci/stoa/a1/u.0");
        let found = FreezerPath {
            mount: "/c/freezer".into(),
            group: "/c/freezer/ci/stoa/a1/u.0".into(),
        };
        assert_eq!(freezer_path(MOUNTS, group), Some(found));
        assert_eq!(freezer_path(MOUNTS, Path::new("/elsewhere/u.0")), None);
        assert_eq!(freezer_path(&MOUNTS.replace(",freezer", ""), group), None);
    }

    #[test]
    fn original_freezer_cgroup_is_read_from_proc() {
        let text = "8:pids:/stoa/u.0\n6:freezer:/docker/x\n0::/\n";
        for (text, expected) in [
            (text, Some("/m/docker/x")),
            ("6:freezer:/\n", Some("/m/")),
            ("0::/x\n", None),
            ("", None),
        ] {
            let found = current_freezer_cgroup(text, Path::new("/m"));
            assert_eq!(found, expected.map(PathBuf::from), "{text}");
        }
    }

    /// Uses plain files in place of a cgroup v2 hierarchy.
    #[test]
    fn run_is_frozen_and_thawed() {
        let root = tempfile::tempdir().unwrap();
        let dir = RunDir::new(root.path().join("u.0"));
        let group = root.path().join("group");
        fs::create_dir(&group).unwrap();
        let state = || fs::read_to_string(group.join(V2_FREEZE_FILE)).unwrap();
        let spec = RunSpec {
            cgroups: vec![group.clone()],
            ..RunSpec::default()
        };
        dir.create(&spec).unwrap();
        fs::write(group.join(V2_FREEZE_FILE), "0").unwrap();
        pause(&dir, &spec).unwrap();
        assert!(resume_if_abandoned(&dir).unwrap(), "its agent is alive");
        assert_eq!((state().as_str(), dir.is_paused()), ("1", true));
        resume(&dir).unwrap();
        assert_eq!((state().as_str(), dir.is_paused()), ("0", false));
        // A run that is being stopped must be able to receive the signal.
        let stop = crate::StopReason::Requested;
        let deadline_ms = 0;
        dir.write_kill(&crate::Kill { deadline_ms, stop }).unwrap();
        pause(&dir, &spec).unwrap();
        assert_eq!((state().as_str(), dir.is_paused()), ("0", false));
        resume(&dir).unwrap();
    }
}
