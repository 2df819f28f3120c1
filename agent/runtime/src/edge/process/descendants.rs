//! Kills what a run's processes have left behind.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use rustix::process::getpid;

use super::cgroup;
use super::run_meter::ProcessUsage;
use crate::edge::kernel::procs;
use crate::edge::kernel::raw::{self, ChildWait};

/// Retry interval while `/proc` cannot be scanned.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Kills processes until this process has no descendants left. Returns what they have used.
///
/// This process is a subreaper, so it inherits all orphans. Once it has no children, it therefore
/// has no descendants in any session or process group.
pub(super) fn kill_descendants(cgroups: &[PathBuf]) -> ProcessUsage {
    let me = getpid().as_raw_nonzero().get();
    let mut usage = ProcessUsage::default();
    let mut has_killed = false;
    loop {
        match raw::reap_child(std::mem::take(&mut has_killed)) {
            Ok(ChildWait::Reaped(child)) => {
                usage.add(&child);
                continue;
            }
            Ok(ChildWait::AllRunning) => {}
            Ok(ChildWait::NoChildren) | Err(_) => return usage,
        }
        let Ok(all) = procs::list() else {
            // `/proc` cannot be scanned right now, so sleep and retry. Waiting for children without
            // killing them first could hang forever.
            thread::sleep(RETRY_INTERVAL);
            continue;
        };
        let mut rest: Vec<i32> = cgroups
            .iter()
            .flat_map(|group| cgroup::pids(group))
            .collect();
        let children = all.iter().filter(|process| process.parent == me);
        rest.extend(children.map(|process| process.pid));
        procs::kill_all(&rest);
        has_killed = true;
    }
}
