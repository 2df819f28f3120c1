//! Pods whose agent, supervisor or host goes down.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::image_host::extended;
use super::pod_host::{await_file, exec, exited, has_fields, logged, process};
use super::service::{is_alive, send_signal, supervisor_pid};
use super::test_host::TestHost;
use super::wait;

/// Kills and restarts the agent after each change to the Pod's records or status, until `is_done`.
pub(crate) fn crash_until(host: &mut TestHost, is_done: impl Fn(&TestHost) -> bool) {
    let progress = |host: &TestHost| {
        let dirs = ["", "members"].map(|dir| host.run_dir("p", 0).join(dir));
        let entries = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        let mut records: Vec<(PathBuf, Option<Vec<u8>>)> = paths
            .map(|path| (path.clone(), fs::read(path).ok()))
            .collect();
        records.sort();
        (records, host.cluster.task("p")["status"].clone())
    };
    while !is_done(host) {
        host.kill();
        let before = progress(host);
        host.start();
        wait::until(|| {
            let has_changed = is_done(host) || progress(host) != before;
            has_changed.then_some(()).ok_or(format!("{}", before.1))
        });
    }
}

/// Asserts that the ended Pod has left no process, cgroup or mount.
pub(crate) fn assert_nothing_is_left(host: &TestHost) {
    let spec = host.records("p").spec().unwrap().unwrap();
    let (uid, supervisor) = (host.cluster.uid("p"), supervisor_pid(host, "p"));
    let has_uid = |path: PathBuf| {
        fs::read(path).is_ok_and(|text| String::from_utf8_lossy(&text).contains(&uid))
    };
    wait::until_true("no supervisor", || !is_alive(supervisor));
    wait::until_true("no mounts", || !has_uid("/proc/self/mounts".into()));
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        assert!(!has_uid(entry.path().join("environ")), "{entry:?}");
    }
    assert!(!spec.cgroups.iter().any(|cgroup| cgroup.exists()));
}

pub(crate) fn no_container_runs_twice_however_often_the_agent_dies() {
    let mut host = TestHost::started();
    let probe = extended(
        exec("grep -q +side log"),
        json!({"periodSeconds": 1, "failureThreshold": 100}),
    );
    let sidecar = json!({"restartPolicy": "Always", "startupProbe": probe});
    let init = [
        process("init", "echo init >> log", json!({})),
        process("side", &logged("side"), sidecar),
    ];
    let script = format!(
        "test -e go && {{ {}; }}; echo first >> log; {}; exit 1",
        logged("main"),
        await_file("go")
    );
    let hook = json!({"lifecycle": {"preStop": exec("echo hook >> log")}});
    let main = process("main", &script, hook);
    host.start_pod(
        "Always",
        json!({"initContainers": init, "containers": [main]}),
    );
    let has = |name: &'static str, wanted: Value| {
        move |host: &TestHost| has_fields(&host.container_status(name), &wanted)
    };
    crash_until(&mut host, has("main", json!({"ready": true})));
    host.until_file("log", "init +side first");
    host.touch("go");
    crash_until(
        &mut host,
        has("main", json!({"ready": true, "restartCount": 1})),
    );
    host.until_file("log", "init +side first +main");
    let debug = json!({"container": process("debug", "echo debug >> log", json!({}))});
    host.change_pod(&json!({"pod": {"ephemeralContainers": [debug]}}));
    crash_until(&mut host, has("debug", exited(0)));
    host.delete_pod("20s");
    crash_until(&mut host, |host| host.records("p").is_reported().unwrap());
    assert_eq!(host.cluster.task("p")["status"]["state"], "Killed");
    assert_eq!(host.cluster.task("p")["status"]["exitCode"], 0);
    let log = "init +side first +main debug hook -main -side";
    assert_eq!(host.file("log"), log);
    assert_nothing_is_left(&host);
}

/// Starts a Pod with an init container, a container that has completed and one that runs.
fn start_three(host: &TestHost, policy: &str) -> Value {
    let init = process("init", "echo init >> log", json!({}));
    let containers = [
        process("done", "echo done >> done", json!({})),
        process("main", "echo +main >> log; exec sleep 1000", json!({})),
    ];
    host.start_pod(
        policy,
        json!({"initContainers": [init], "containers": containers}),
    );
    host.until_file("log", "init +main");
    host.until_container("done", &exited(0));
    host.until_instance("main", 0);
    host.until_state("p", "Running")
}

fn assert_started_again(host: &TestHost, before: &Value) -> Value {
    host.until_file("log", "init +main init +main");
    let main = host.until_instance("main", 1);
    assert_eq!(host.file("done"), "done");
    let after = &host.cluster.task("p")["status"];
    assert_eq!(after["startedAt"], before["startedAt"]);
    assert_eq!(host.cluster.states("p").last().unwrap(), "Running");
    main["lastState"]["terminated"].clone()
}

/// Kills the agent and the Pod's processes, and starts an agent that finds another boot ID.
pub(crate) fn reboot(host: &mut TestHost) {
    power_off(host);
    host.start();
}

pub(crate) fn power_off(host: &mut TestHost) {
    host.kill();
    let supervisor = supervisor_pid(host, "p");
    send_signal("-KILL", supervisor);
    wait::until_true("the supervisor's end", || !is_alive(supervisor));
    fs::write(host.data.path().join("boot"), "another").unwrap();
}

pub(crate) fn a_pod_starts_again_after_a_reboot_unless_its_policy_is_never() {
    let mut host = TestHost::started();
    let before = start_three(&host, "OnFailure");
    reboot(&mut host);
    let last = assert_started_again(&host, &before);
    assert_eq!(last["reason"], "ContainerStatusUnknown");

    let mut host = TestHost::started();
    start_three(&host, "Never");
    reboot(&mut host);
    assert_eq!(host.until_state("p", "Failed")["reason"], "AgentRebooted");
    host.until_container("main", &exited(137));
    assert_eq!(host.file("log"), "init +main");
}

pub(crate) fn a_pod_starts_again_after_the_loss_of_its_supervisor() {
    let host = TestHost::started();
    let before = start_three(&host, "OnFailure");
    send_signal("-KILL", supervisor_pid(&host, "p"));
    assert_started_again(&host, &before);
    host.delete_pod("20s");
    host.until_state("p", "Killed");
    assert_nothing_is_left(&host);
}

pub(crate) fn a_pod_that_stops_with_its_agent_starts_again_with_the_next() {
    let mut host = TestHost::new();
    host.start_with(|options| options.kill_tasks_on_exit = true);
    let before = start_three(&host, "OnFailure");
    let supervisor = supervisor_pid(&host, "p");
    host.stop();
    assert!(!is_alive(supervisor));
    host.start();
    assert_eq!(assert_started_again(&host, &before)["exitCode"], 143);
}
