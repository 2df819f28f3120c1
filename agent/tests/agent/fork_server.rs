//! Supervisors are forked from one small fork server, which may die at any moment.

use std::fs;
use std::process::Command;

use serde_json::json;
use stoa_runtime::edge::process::follow;

use super::pod_host::{await_file, process};
use super::service::{is_alive, supervisor_pid};
use super::test_host::TestHost;
use super::wait::{until, until_true};

/// Returns a process's arguments and its parent's PID.
fn args_and_parent(pid: u32) -> Option<(String, u32)> {
    let words = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let parent = stat.rsplit_once(')')?.1.split_whitespace().nth(1)?;
    let words = String::from_utf8_lossy(&words).replace('\0', " ");
    Some((words, parent.parse().ok()?))
}

/// Returns a process's private memory, in KiB.
fn private_kib(pid: u32) -> u64 {
    let smaps = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let own = |line: &&str| line.starts_with("Private_Dirty:") || line.starts_with("Swap:");
    let sizes = smaps.lines().filter(own).map(|line| {
        let size = line.split_whitespace().nth(1).unwrap();
        size.parse::<u64>().unwrap()
    });
    sizes.sum()
}

/// Returns the PID of the fork server of this test's agent.
fn fork_server(host: &TestHost) -> Result<u32, String> {
    let root = host.data.path().display().to_string();
    let all = fs::read_dir("/proc").unwrap().flatten();
    let mut pids = all.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let is_it = |pid: &u32| {
        args_and_parent(*pid).is_some_and(|(words, parent)| {
            parent == std::process::id() && words.contains("--nursery") && words.contains(&root)
        })
    };
    pids.find(is_it).ok_or_else(|| "no fork server".to_owned())
}

fn kill(pid: u32) {
    let mut kill = Command::new("kill");
    kill.args(["-KILL", &pid.to_string()]);
    assert!(kill.status().unwrap().success());
}

/// The supervisor of a task's first run.
fn supervisor(host: &TestHost, name: &str) -> u32 {
    u32::try_from(supervisor_pid(host, name)).unwrap()
}

pub(crate) fn runs_outlive_the_fork_server_and_it_is_restarted() {
    let host = TestHost::started();
    let sleep = json!({"spec": {"command": ["sleep", "1000"]}});
    let mut supervisors = Vec::new();
    let mut nurseries = Vec::new();
    for name in ["first", "second", "third"] {
        host.cluster.put(name, &sleep);
        host.until_state(name, "Running");
        let (server_pid, supervisor) = (fork_server(&host).unwrap(), supervisor(&host, name));
        assert_eq!(args_and_parent(supervisor).unwrap().1, server_pid, "{name}");
        assert!(!nurseries.contains(&server_pid), "it was killed");
        let own_kib = private_kib(supervisor);
        assert!(own_kib < 1_024, "{own_kib} KiB are its own");
        nurseries.push(server_pid);
        supervisors.push(supervisor);
        kill(server_pid);
        until_true("the fork server's exit", || !is_alive(server_pid.into()));
    }
    for supervisor in supervisors {
        let (words, _) = args_and_parent(supervisor).unwrap();
        assert!(words.contains("--nursery"), "{words}");
    }
    for name in ["first", "second", "third"] {
        assert_eq!(host.cluster.task(name)["status"]["state"], "Running");
    }
}

pub(crate) fn no_run_is_lost_if_the_fork_server_dies_during_launches() {
    const COUNT: usize = 40;
    let host = TestHost::started();
    let task = json!({"spec": {"command": ["sh", "-c", "echo ran"]}});
    let names: Vec<String> = (0..COUNT).map(|n| format!("t{n}")).collect();
    for name in &names {
        host.cluster.put(name, &task);
    }
    kill(until(|| fork_server(&host)));
    for name in &names {
        host.until_state(name, "Finished");
        let output = fs::read_to_string(host.sandbox(name, 0).join("stdout")).unwrap();
        assert_eq!(output, "ran\n", "{name}");
    }
}

/// Runs short tasks until two in a row have had one supervisor, and returns that.
fn until_reused(host: &TestHost, prefix: &str) -> u32 {
    const COUNT_DESCRIPTORS: &str = "ls /proc/self/fd | wc -l";
    let inherited = Command::new("sh").args(["-c", COUNT_DESCRIPTORS]).output();
    let inherited = String::from_utf8(inherited.unwrap().stdout).unwrap();
    let mut previous = None;
    let mut number = 0;
    until(|| {
        number += 1;
        let name = format!("{prefix}{number}");
        let script = format!("echo {name}; {COUNT_DESCRIPTORS}; exit 7");
        host.cluster
            .put(&name, &json!({"spec": {"command": ["sh", "-c", script]}}));
        assert_eq!(host.until_state(&name, "Failed")["exitCode"], 7);
        let output = fs::read_to_string(host.sandbox(&name, 0).join("stdout")).unwrap();
        assert_eq!(output, format!("{name}\n{inherited}"));
        let pid = supervisor(host, &name);
        let is_reused = previous.replace(pid) == Some(pid);
        is_reused
            .then_some(pid)
            .ok_or_else(|| "a new supervisor".to_owned())
    })
}

pub(crate) fn a_supervisor_takes_further_runs_and_exits_when_idle() {
    let mut host = TestHost::started();
    let idle = until_reused(&host, "a");
    until_true("the idle supervisor's exit", || !is_alive(idle.into()));

    // The next run survives the signals for the earlier ones, and the end of its agent.
    until_reused(&host, "b");
    let script = format!("{}; exit 3", await_file("go"));
    host.cluster
        .put("p", &json!({"spec": {"command": ["sh", "-c", script]}}));
    host.until_state("p", "Running");
    for earlier in ["b1", "b2"] {
        follow::kill_supervisor(&host.records(earlier)).unwrap();
    }
    host.kill();
    host.start();
    host.touch("go");
    assert_eq!(host.until_state("p", "Failed")["exitCode"], 3);
}

pub(crate) fn a_confined_run_shares_no_supervisor() {
    let host = TestHost::started();
    let idle = until_reused(&host, "a");
    let confined = json!({"securityContext": {"allowPrivilegeEscalation": false}});
    host.start_pod(
        "Never",
        json!({"containers": [process("main", "true", confined)]}),
    );
    host.until_state("p", "Finished");
    let claim = host.records("p").read_claim().unwrap().unwrap();
    assert!(
        claim.pid.cast_unsigned() != idle && !claim.is_released,
        "{claim:?}"
    );
}

pub(crate) fn a_mesos_task_leaves_its_supervisor_to_others_unless_it_changes_user() {
    let host = TestHost::started();
    let finished_claim = |name: &str, user: Option<&str>| {
        let info = json!({"name": name, "task_id": {"value": name}});
        let spec = json!({"command": ["true"], "mesos": {"task": info, "user": user}});
        host.cluster.put(name, &json!({"spec": spec}));
        host.until_state(name, "Finished");
        let pid = supervisor(&host, name);
        until_true("the supervisor's exit", || !is_alive(pid.into()));
        host.records(name).read_claim().unwrap().unwrap()
    };
    assert!(finished_claim("own", None).is_released);
    if stoa_runtime::edge::kernel::host::features().has_host_users() {
        assert!(!finished_claim("other", Some("nobody")).is_released);
    }
}
