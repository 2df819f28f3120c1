//! Sends signals to the processes of a run.

use std::io;

use rustix::process::{
    Pid, PidfdFlags, Signal, getpgid, kill_process, kill_process_group, pidfd_open,
    pidfd_send_signal,
};

use super::claimant::signal_supervisor;
use super::run_markers::RunMarkers;
use super::{cgroup, freezer};
use crate::container_spec::{ContainerRole, ProcessPlan};
use crate::edge::files::data_dir::AgentDataDir;
use crate::edge::files::run::RunDir;
use crate::edge::kernel::{clock, procs};
use crate::{Kill, RunId, RunSpec, Started, StopReason};

/// Stops a run gracefully with SIGTERM. If the run has launch plans (it is not a plain command),
/// the signal goes to its supervisor, which stops the containers in order.
pub fn request_stop(dir: &RunDir, started: &Started) -> io::Result<()> {
    if dir.has_plans()? {
        signal_supervisor(dir, Signal::TERM)?;
    } else {
        terminate(started, &dir.spec_or_default()?);
    }
    freezer::resume(dir)
}

/// Whether the command has ended, so that a signal no longer changes the run's result.
pub fn has_exited(dir: &RunDir, started: &Started) -> io::Result<bool> {
    Ok(dir.has_exit()? || !procs::is_alive(started.pid, started.ticks).unwrap_or(true))
}

/// Notes that the agent is about to kill a run, unless the command has ended by itself. Any later exit
/// is the result of the kill.
///
/// SIGKILL does not wait for the stop signal, which writes the kill record. Without that record, an
/// agent that restarts would take a shell's exit code 0 for the run's result. So it is written here too.
pub fn note_forced_kill(data_dir: &AgentDataDir, id: &RunId, stop: StopReason) {
    let dir = data_dir.run(id);
    if let Ok(Some(started)) = dir.started()
        && !has_exited(&dir, &started).unwrap_or(false)
        && !have_main_containers_exited(&dir).unwrap_or(false)
    {
        data_dir.forced_kills.add(id);
        if matches!(dir.kill_record(), Ok(None)) {
            let deadline_ms = clock::now_ms();
            let _this_process_remembers = dir.write_kill(&Kill { deadline_ms, stop });
        }
    }
}

/// After that, the supervisor may still sync their results and stop the sidecars.
fn have_main_containers_exited(dir: &RunDir) -> io::Result<bool> {
    let mut plans = dir.plans()?.unwrap_or_default();
    plans.retain(|plan| plan.role == ContainerRole::Main);
    for plan in &plans {
        let record = dir.process_record(&plan.name)?.unwrap_or_default();
        let has_exited = match record.running {
            Some((pid, ticks)) => !procs::is_alive(pid, ticks)?,
            None => record.ended.is_some(),
        };
        if !has_exited {
            return Ok(false);
        }
    }
    Ok(!plans.is_empty())
}

/// Kills a run with SIGKILL. If the run's `pid` file names the supervisor, the supervisor is spared
/// so that it can record the exit.
pub fn force_kill(dir: &RunDir, started: &Started) -> io::Result<()> {
    let spec = dir.spec_or_default()?;
    if dir.has_plans()? {
        signal_containers(started, &spec, Signal::KILL)?;
    } else if spec.cgroups.is_empty() {
        // The command may have exited, and left its children to use the grace period.
        kill_orphans(Some(started), &spec)?;
    } else {
        kill_run(started, &spec);
    }
    freezer::resume(dir)
}

/// Sends SIGSTOP to a run that is about to be killed. Unlike a kill or a freeze, this writes no record,
/// and so does not wait for a busy disk.
pub fn suspend(dir: &RunDir) -> io::Result<()> {
    if let Some(started) = dir.started()? {
        let spec = dir.spec_or_default()?;
        if dir.has_plans()? {
            signal_containers(&started, &spec, Signal::STOP)?;
        } else {
            signal_run(&started, &spec, Signal::STOP);
        }
    }
    Ok(())
}

/// Sends SIGTERM to every process of a run. The run's command is expected to be alive.
pub(crate) fn terminate(started: &Started, spec: &RunSpec) {
    let members = pids(spec, is_alive(started).then_some(started));
    send_stop_signal(started, &members, Signal::TERM);
}

/// Sends SIGKILL to every process of a run. The supervisor kills any processes that are forked in
/// the meantime.
fn kill_run(started: &Started, spec: &RunSpec) {
    signal_run(started, spec, Signal::KILL);
}

/// Sends the stop signal to a command, and to the other `members` of its run or container. The caller
/// lists those first, so that a program which the command's signal handler starts gets no signal.
pub(super) fn send_stop_signal(command: &Started, members: &[i32], signal: Signal) {
    // A signal to the group also reaches the children that were forked since then.
    let group = if let Some(group) = Pid::from_raw(command.pid)
        && is_alive(command)
        && kill_process_group(group, signal).is_ok()
    {
        Some(group)
    } else {
        let _has_ended = signal_leader(command, signal);
        None
    };

    let others = members.iter().filter(|pid| **pid != command.pid);
    for pid in others.filter_map(|pid| Pid::from_raw(*pid)) {
        if getpgid(Some(pid)).ok() != group {
            let _already_gone = kill_process(pid, signal);
        }
    }
}

/// Returns the processes of one container without an image: those in its own cgroups, or else in its session.
pub(super) fn container_pids(session: i32, plan: &ProcessPlan) -> Vec<i32> {
    if plan.limits.is_some()
        && let Some(group) = plan.cgroups().first()
    {
        return cgroup::pids(group);
    }
    let all = procs::list().unwrap_or_default();
    let members = all
        .iter()
        .filter(|process| process.session == session && !process.is_zombie);
    members.map(|process| process.pid).collect()
}

fn is_alive(command: &Started) -> bool {
    procs::is_alive(command.pid, command.ticks).unwrap_or(false)
}

fn signal_run(started: &Started, spec: &RunSpec, signal: Signal) {
    // The session ID is only known to belong to this run while the command is alive.
    let leader = signal_leader(started, signal).then_some(started);
    signal_members(started, spec, signal, leader);
}

/// Signals every process of a run but its supervisor.
fn signal_containers(started: &Started, spec: &RunSpec, signal: Signal) -> io::Result<()> {
    let is_alive = procs::is_alive(started.pid, started.ticks)?;
    signal_members(started, spec, signal, is_alive.then_some(started));
    Ok(())
}

fn signal_members(started: &Started, spec: &RunSpec, signal: Signal, leader: Option<&Started>) {
    let mut members = pids(spec, leader);
    members.retain(|pid| *pid != started.pid);
    for pid in members.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _already_gone = kill_process(pid, signal);
    }
}

/// Returns the PIDs of a run's processes. `leader` is the run's command, if that is still alive. It
/// is used to find the processes when the run has no cgroups.
pub(crate) fn pids(spec: &RunSpec, leader: Option<&Started>) -> Vec<i32> {
    let mut pids: Vec<i32> = spec
        .cgroups
        .iter()
        .flat_map(|group| cgroup::pids(group))
        .collect();
    if spec.cgroups.is_empty()
        && let Some(started) = leader
    {
        let all = procs::list().unwrap_or_default();
        pids.extend(members_among(&all, spec, started));
    }
    pids.sort_unstable();
    pids.dedup();
    pids
}

/// Returns the PIDs of those `candidates` that belong to a running run without cgroups.
pub fn members_among(candidates: &[procs::ProcStat], spec: &RunSpec, leader: &Started) -> Vec<i32> {
    // Children that started their own session are identified by the run's markers.
    let markers = RunMarkers::from_spec(spec);
    let is_marked = |pid| {
        markers
            .as_ref()
            .is_some_and(|markers| markers.matches_process(pid))
    };
    let members = candidates
        .iter()
        .filter(|p| p.session == leader.pid || is_marked(p.pid));
    members.map(|p| p.pid).collect()
}

/// Signals only the run's command. Returns true if the command was alive.
fn signal_leader(started: &Started, signal: Signal) -> bool {
    signal_process((started.pid, started.ticks), signal)
}

/// Signals the process with this PID and start time. Opens a pidfd before checking the start time,
/// which guards against PID reuse. Returns true if the process was alive.
pub fn signal_process((raw_pid, ticks): (i32, u64), signal: Signal) -> bool {
    let Some(pid) = Pid::from_raw(raw_pid) else {
        return false;
    };
    let Ok(descriptor) = pidfd_open(pid, PidfdFlags::empty()) else {
        return false;
    };
    let is_alive = procs::is_alive(raw_pid, ticks);
    is_alive.unwrap_or(false) && pidfd_send_signal(&descriptor, signal).is_ok()
}

/// Maximum number of scans of `/proc` when killing orphans. Several scans are needed, because
/// processes fork during a scan. Processes that survive all scans are stuck in the kernel or fork
/// faster than the agent can kill them.
const SCANS_MAX: u32 = 100;

/// Sends SIGKILL to the orphans of a dead supervisor: the command and every process that has the
/// run's markers. Once the command has exited, processes are no longer matched by its
/// session ID, because that PID may have been reused.
pub(crate) fn kill_orphans(started: Option<&Started>, spec: &RunSpec) -> io::Result<()> {
    if let Some(started) = started {
        kill_run(started, spec);
    }
    let Some(markers) = RunMarkers::from_spec(spec) else {
        return Ok(());
    };
    for _ in 0..SCANS_MAX {
        let mut left = procs::list()?;
        left.retain(|process| !process.is_zombie && markers.matches_process(process.pid));
        if left.is_empty() {
            break;
        }
        for process in &left {
            kill_if_matching(process, &markers);
        }
    }
    Ok(())
}

/// Kills a process through a pidfd. Verifies the process's identity after opening the pidfd, to
/// guard against PID reuse.
fn kill_if_matching(process: &procs::ProcStat, markers: &RunMarkers) {
    let Some(descriptor) =
        Pid::from_raw(process.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
    else {
        return;
    };
    let is_alive = procs::is_alive(process.pid, process.start_ticks).unwrap_or(false);
    if is_alive && markers.matches_process(process.pid) {
        let _already_gone = pidfd_send_signal(&descriptor, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read};
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::container_spec::ProcessRecord;

    #[test]
    fn a_forced_kill_counts_until_the_main_containers_have_exited() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let pid = i32::try_from(std::process::id()).unwrap();
        let ticks = procs::stat(pid).unwrap().start_ticks;
        // Another start time stands for a process that has died.
        let (alive, dead) = (Some((pid, ticks)), Some((pid, ticks + 1)));
        let cases = [
            ("waits", None, None, true),
            ("runs", alive, None, true),
            ("syncs", dead, None, false),
            ("ended", None, Some((0, 1)), false),
        ];
        for (name, running, ended, counts) in cases {
            let id = RunId::new(name, 0).unwrap();
            let dir = data_dir.run(&id);
            dir.create(&RunSpec::default()).unwrap();
            let supervisor = Started {
                pid,
                ticks,
                at_us: 0,
            };
            dir.write_pid(&supervisor).unwrap();
            let plan = |name: &str, role| ProcessPlan {
                name: name.to_owned(),
                role,
                ..ProcessPlan::default()
            };
            let plans = [
                plan("main", ContainerRole::Main),
                plan("proxy", ContainerRole::Sidecar),
            ];
            dir.write_plans(&plans).unwrap();
            dir.ensure_process_dir().unwrap();
            let record = ProcessRecord {
                running,
                ended,
                ..ProcessRecord::default()
            };
            dir.write_process_record("main", &record).unwrap();

            note_forced_kill(&data_dir, &id, StopReason::Evicted);
            assert_eq!(data_dir.forced_kills.contains(&id), counts, "{name}");
            let recorded = dir.kill_record().unwrap().map(|kill| kill.stop);
            assert_eq!(recorded, counts.then_some(StopReason::Evicted), "{name}");
        }
    }

    fn spec(attempt: &str) -> RunSpec {
        let env = [("STOA_TASK_UID", "kill-test"), ("STOA_ATTEMPT", attempt)];
        let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        RunSpec {
            env: env.into(),
            ..RunSpec::default()
        }
    }

    /// Starts a command that exits and leaves a child behind. Returns the command, the child's PID,
    /// and the child's stdout, which closes when it exits.
    fn spawn_orphan(child: &str, attempt: &str) -> (Started, i32, impl Read) {
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", &format!("{child} & exit 0")]);
        command.envs(&spec(attempt).env).stdout(Stdio::piped());
        let mut leader = command.spawn().unwrap();
        let pid = i32::try_from(leader.id()).unwrap();
        let mut output = BufReader::new(leader.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        leader.wait().unwrap();
        let started = Started {
            pid,
            ticks: 0,
            at_us: 0,
        };
        (started, line.trim().parse().unwrap(), output)
    }

    #[test]
    fn orphans_without_the_rlimit_are_identified_only_by_environment_variables() {
        // A child must not exec after it has printed: its environment reads as empty meanwhile.
        let same = "sh -c 'echo $$; kill -STOP $$'";
        let own = "setsid sh -c 'echo $$; kill -STOP $$'";
        let cleared = "env -i sh -c 'echo $$; kill -STOP $$'";
        for (child, attempt, dies) in [
            (same, "sweep", true),
            (own, "sweep", true),
            (same, "another", false),
            (cleared, "sweep", false),
        ] {
            let (started, pid, mut output) = spawn_orphan(child, attempt);
            let is_of_session = procs::stat(pid).unwrap().session == started.pid;
            assert_eq!(is_of_session, child != own, "{child}");
            kill_orphans(Some(&started), &RunSpec::default()).unwrap();
            assert!(procs::find(pid).unwrap().is_some(), "unknown variables");
            kill_orphans(Some(&started), &spec("sweep")).unwrap();
            if !dies {
                assert!(!procs::stat(pid).unwrap().is_zombie, "{child} {attempt}");
                procs::kill_all(&[pid]);
            }
            output.read_to_end(&mut vec![]).unwrap();
        }
    }

    #[test]
    fn process_that_reuses_a_dead_session_id_is_not_killed() {
        let mut command = Command::new("setsid");
        command.args(["sh", "-c", "echo up; exec sleep 1000"]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut up = [0; 3];
        child.stdout.take().unwrap().read_exact(&mut up).unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        let stat = procs::stat(pid).unwrap();
        assert_eq!(stat.session, pid);
        let started = |ticks| Started {
            pid,
            ticks,
            at_us: 0,
        };
        kill_orphans(Some(&started(stat.start_ticks - 1)), &spec("0")).unwrap();
        assert!(procs::is_alive(pid, stat.start_ticks).unwrap());
        assert_eq!(child.try_wait().unwrap(), None);
        kill_orphans(Some(&started(stat.start_ticks)), &spec("0")).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(9));
    }
}
