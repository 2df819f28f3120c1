//! Runs that an agent has frozen under resource pressure.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::test_host::TestHost;
use super::wait::until_true;

/// Checks whether the cgroup v1 freezer is usable here.
pub(crate) fn can_freeze() -> Result<(), String> {
    let group = freezer()
        .ok_or("no freezer is mounted")?
        .join("stoa-test-can-pause");
    let made = fs::create_dir(&group).and_then(|()| fs::remove_dir(&group));
    made.map_err(|error| format!("{}: {error}", group.display()))
}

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

/// Freezes the command, as the agent does.
fn freeze(dir: &Path, group: &Path) {
    let origin = group.parent().unwrap();
    let record = json!({"group": group, "origin": origin});
    fs::write(dir.join("paused"), record.to_string()).unwrap();
    fs::create_dir(group).unwrap();
    fs::write(group.join("freezer.state"), "FROZEN").unwrap();
    let started: Value = serde_json::from_slice(&fs::read(dir.join("pid")).unwrap()).unwrap();
    fs::write(group.join("cgroup.procs"), started["pid"].to_string()).unwrap();
    until_true("the run to be paused", || {
        let status = fs::read_to_string(format!("/proc/{}/status", started["pid"])).unwrap();
        status.contains("State:\tD")
    });
}

pub(crate) fn a_paused_run_goes_on_with_the_next_agent_and_when_it_is_stopped() {
    let mut host = TestHost::started();
    let spec = json!({"spec": {"command": ["sleep", "1000"]}});
    host.cluster.put("t", &spec);
    host.until_state("t", "Running");
    let dir = host.run_dir("t", 0);
    let group = freezer()
        .unwrap()
        .join(format!("stoa-test-{}", std::process::id()));
    freeze(&dir, &group);
    host.kill();
    host.start();
    until_true("the run to go on", || {
        !dir.join("paused").exists() && !group.exists()
    });
    freeze(&dir, &group);
    host.cluster.put("t", &json!({"spec": {"killed": true}}));
    assert_eq!(host.until_state("t", "Killed")["signal"], 15);
    until_true("the group to be removed", || !group.exists());
}
