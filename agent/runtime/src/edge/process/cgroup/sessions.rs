//! Keeps a run's processes out of login sessions. `su`, `runuser` and `sudo` have `pam_systemd` move
//! them into the cgroup of a new session, which has none of the run's limits and device rules.
//!
//! A variable makes logind refuse the session. If a program has dropped it, the supervisor moves the
//! processes back. Only a command on the host's files that can become root gets this far.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use super::pids;
use crate::container_spec::ProcessPlan;
use crate::edge::kernel::procs;
use crate::edge::process::supervisor_output::log_error;

/// logind rewrites a file here when it has moved the first process of a session.
const SESSIONS_DIR: &str = "/run/systemd/sessions";

/// Adds the variable by which `pam_systemd` opens no session. systemd 258 defines this class. Earlier
/// versions reject it, and distributions make the module optional.
pub(in crate::edge::process) fn prevent_sessions<'a>(
    plan: &ProcessPlan,
    env: &mut BTreeMap<&'a str, &'a str>,
) {
    if may_open_session(plan) && last_change().is_some() {
        env.insert("XDG_SESSION_CLASS", "none");
    }
}

fn may_open_session(plan: &ProcessPlan) -> bool {
    !plan.has_image() && !plan.runs_as_namespace_user()
}

/// Notices new sessions, so that most checks cost one `stat` instead of a scan of `/proc`.
#[derive(Debug)]
pub(in crate::edge::process) struct SessionWatch {
    changed_at: Option<SystemTime>,
}

impl SessionWatch {
    pub(in crate::edge::process) fn start() -> Self {
        Self {
            changed_at: last_change(),
        }
    }

    /// Moves the processes that are in a session back into the cgroups of their container. `containers`
    /// has the first process and the plan of each that runs.
    pub(in crate::edge::process) fn check<'a>(
        &mut self,
        containers: impl Iterator<Item = (i32, &'a ProcessPlan)>,
    ) {
        let containers: Vec<_> = containers
            .filter(|(_, plan)| may_open_session(plan))
            .collect();
        if containers.is_empty() {
            return;
        }
        let changed_at = last_change();
        if changed_at == self.changed_at {
            return;
        }

        let mut moved = 0;
        for (first, plan) in &containers {
            // An orphan is the supervisor's child. Among several containers, its own is unknown.
            let mut family = match containers[..] {
                [_] => procs::descendants(std::process::id().cast_signed()),
                _ => procs::descendants(*first),
            };
            family.push(*first);
            moved += move_back(&family, &plan.cgroups());
        }
        // A process may have forked before it was moved, so only a pass without a move is the last.
        if moved == 0 {
            self.changed_at = changed_at;
        }
    }
}

fn last_change() -> Option<SystemTime> {
    fs::metadata(SESSIONS_DIR).ok()?.modified().ok()
}

/// Returns the number of moves.
fn move_back(family: &[i32], cgroups: &[PathBuf]) -> usize {
    // `stoa up` itself may run in a session.
    let own = cgroups_of(std::process::id().cast_signed());
    let mut strays = family.to_vec();
    strays.retain(|pid| is_in_other_session(&cgroups_of(*pid), &own));

    let mut moved = 0;
    for cgroup in cgroups {
        let members = pids(cgroup);
        for pid in strays.iter().filter(|pid| !members.contains(pid)) {
            if fs::write(cgroup.join("cgroup.procs"), pid.to_string()).is_ok() {
                moved += 1;
                let cgroup = cgroup.display();
                log_error(&format!("moved process {pid} from a session into {cgroup}"));
            }
        }
    }
    moved
}

fn cgroups_of(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default()
}

/// Compares the contents of two `/proc/PID/cgroup`.
fn is_in_other_session(cgroups: &str, own: &str) -> bool {
    let mut sessions = cgroups
        .lines()
        .filter(|line| line.contains("/session-") && line.ends_with(".scope"));
    sessions.any(|line| !own.lines().any(|own| own == line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_session_than_the_supervisors_counts() {
        let own = "0::/user.slice/user-0.slice/session-1.scope\n";
        for (cgroups, expected) in [
            (own, false),
            ("0::/user.slice/user-1000.slice/session-c1.scope\n", true),
            ("0::/system.slice/run-u7.scope\n", false),
            ("", false),
        ] {
            assert_eq!(is_in_other_session(cgroups, own), expected, "{cgroups}");
        }
    }
}
