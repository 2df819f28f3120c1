//! Runs that an agent has frozen under resource pressure.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::process::freezer::pause;

use super::test_host::TestHost;
use super::wait::until_true;

/// Checks whether this host can freeze a cgroup.
pub(crate) fn can_freeze() -> Result<(), String> {
    let v2 = super::limits::is_v2().then(|| PathBuf::from("/sys/fs/cgroup"));
    let mount = freezer().or(v2).ok_or("no freezer is mounted")?;
    // Several test processes may check at once.
    let group = mount.join(format!("stoa-test-can-pause-{}", std::process::id()));
    let made = fs::create_dir(&group).and_then(|()| fs::remove_dir(&group));
    made.map_err(|error| format!("{}: {error}", group.display()))
}

/// Returns the mount point of the cgroup v1 freezer.
fn freezer() -> Option<PathBuf> {
    let text = fs::read_to_string("/proc/self/mounts").unwrap();
    text.lines()
        .find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, path, "cgroup", options, ..] => {
                let is_it = options.split(',').any(|option| option == "freezer");
                is_it.then(|| PathBuf::from(path))
            }
            _ => None,
        })
}

/// Freezes the command, as the agent does, and returns the frozen cgroup.
fn freeze(dir: &Path) -> PathBuf {
    match freezer() {
        Some(mount) => freeze_v1(dir, &mount),
        None => freeze_v2(dir),
    }
}

/// Freezes the run's own cgroup.
fn freeze_v2(dir: &Path) -> PathBuf {
    let spec = RunDir::new(dir.to_owned()).spec().unwrap().unwrap();
    let group = spec.cgroups[0].clone();
    fs::write(dir.join("paused"), json!({"group": group}).to_string()).unwrap();
    fs::write(group.join("cgroup.freeze"), "1").unwrap();
    until_true("the run to be paused", || !is_thawed(&group));
    group
}

fn is_thawed(group: &Path) -> bool {
    // On v1, the agent removes the freezer cgroup when it thaws the run.
    if freezer().is_some() {
        return !group.exists();
    }
    let events = fs::read_to_string(group.join("cgroup.events")).unwrap();
    events.contains("frozen 0")
}

/// Moves the command to a new, frozen cgroup.
fn freeze_v1(dir: &Path, origin: &Path) -> PathBuf {
    let group = origin.join(format!("stoa-test-{}", std::process::id()));
    let record = json!({"group": group, "origin": origin});
    fs::write(dir.join("paused"), record.to_string()).unwrap();
    fs::create_dir(&group).unwrap();
    fs::write(group.join("freezer.state"), "FROZEN").unwrap();
    let started = RunDir::new(dir.to_owned()).started().unwrap().unwrap();
    fs::write(group.join("cgroup.procs"), started.pid.to_string()).unwrap();
    until_true("the run to be paused", || {
        let status = fs::read_to_string(format!("/proc/{}/status", started.pid)).unwrap();
        status.contains("State:\tD")
    });
    group
}

/// The agent of a test is no process of its own, so another start time stands for its death.
fn assert_supervisor_thaws_without_agent(dir: &Path) {
    let run = RunDir::new(dir.to_owned());
    let spec = run.spec().unwrap().unwrap();
    if spec.cgroups.is_empty() {
        // No agent freezes such a run.
        return;
    }
    pause(&run, &spec).unwrap();
    let mut record: Value = serde_json::from_slice(&fs::read(dir.join("paused")).unwrap()).unwrap();
    record["agent"][1] = json!(0);
    fs::write(dir.join("paused.new"), record.to_string()).unwrap();
    fs::rename(dir.join("paused.new"), dir.join("paused")).unwrap();
    let group = PathBuf::from(record["group"].as_str().unwrap());
    until_true("the supervisor to thaw the run", || {
        !run.is_paused() && is_thawed(&group)
    });
    if freezer().is_some() {
        // `TestCgroups` does not cover this hierarchy.
        let is_of_test = |parent: &&Path| parent.to_string_lossy().contains("/stoa-test-");
        for parent in group.ancestors().skip(1).take_while(is_of_test) {
            let _occupied = fs::remove_dir(parent);
        }
    }
}

pub(crate) fn a_paused_run_goes_on_with_the_next_agent_and_when_it_is_stopped() {
    let mut host = TestHost::started();
    // On v2, a signal without a handler would end even a frozen process.
    let script = "trap 'trap - TERM; kill $$' TERM; while :; do sleep 1000 & wait; done";
    let spec = json!({"spec": {"command": ["sh", "-c", script]}});
    host.cluster.put("t", &spec);
    host.until_state("t", "Running");
    let dir = host.run_dir("t", 0);
    let group = freeze(&dir);
    host.kill();
    host.start();
    until_true("the run to go on", || {
        !dir.join("paused").exists() && is_thawed(&group)
    });
    // The agent's recovery ends by removing all freezer cgroups. It starts no task before that.
    host.cluster
        .put("later", &json!({"spec": {"command": ["true"]}}));
    host.until_state("later", "Finished");
    assert_supervisor_thaws_without_agent(&dir);
    freeze(&dir);
    host.cluster.put("t", &json!({"spec": {"killed": true}}));
    assert_eq!(host.until_state("t", "Killed")["signal"], 15);
    until_true("the group to be removed", || !group.exists());
}
