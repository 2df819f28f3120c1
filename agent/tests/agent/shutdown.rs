//! The shutdown of a host: with the agent, without it, and by a SIGTERM to all processes.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_agent::{GRACE_MAX_DEFAULT, stop_tasks};

use super::pod_host::{await_file, exec, exited, logged, process};
use super::service::{is_alive, send_signal, started_pid, supervisor_pid};
use super::test_host::TestHost;
use super::wait;

/// Starts a Pod that exits with 0 on SIGTERM. Its preStop hook waits for the file `go`.
fn start_pod(policy: &str) -> TestHost {
    let host = TestHost::started();
    let hook = exec(&format!("echo hook >> log; {}", await_file("go")));
    let main = process(
        "main",
        &logged("main"),
        json!({"lifecycle": {"preStop": hook}}),
    );
    host.start_pod(policy, json!({"containers": [main]}));
    host.until_file("log", "+main");
    host.until_instance("main", 0);
    host.until_state("p", "Running");
    host
}

fn ready_reason(host: &TestHost) -> Value {
    let agent = host.cluster.agent().unwrap();
    let mut all = agent["status"]["conditions"].as_array().unwrap().iter();
    all.find(|one| one["type"] == "Ready").unwrap()["reason"].clone()
}

pub(crate) fn a_shutdown_is_announced_and_its_work_returns_with_the_next_agent() {
    let mut host = start_pod("OnFailure");
    let data_dir = host.data.path().to_path_buf();
    let stopping = thread::spawn(move || stop_tasks(&data_dir, GRACE_MAX_DEFAULT));
    host.until_file("log", "+main hook");
    assert_eq!(ready_reason(&host), "ShuttingDown");
    host.cluster
        .put("late", &json!({"spec": {"command": ["true"]}}));
    host.touch("go");
    stopping.join().unwrap().unwrap();
    assert_eq!(host.file("log"), "+main hook -main");
    assert_eq!(ready_reason(&host), "Stopped");
    assert_eq!(host.cluster.task("p")["status"]["reason"], "AgentStopped");
    assert_eq!(host.container_status("main")["ready"], false);
    assert_eq!(host.cluster.states("late"), ["Staging"]);
    stop_tasks(host.data.path(), GRACE_MAX_DEFAULT).unwrap();
    host.stop();
    host.start();
    host.until_instance("main", 1);
    host.until_state("late", "Finished");
}

pub(crate) fn a_shutdown_needs_no_server() {
    let host = start_pod("Never");
    host.touch("go");
    host.cluster.set_down(true);
    stop_tasks(host.data.path(), GRACE_MAX_DEFAULT).unwrap();
    assert_eq!(host.file("log"), "+main hook -main");
}

pub(crate) fn a_system_pod_stops_last_with_or_without_the_agent() {
    for has_agent in [true, false] {
        let mut host = TestHost::started();
        let storage = process("storage", &logged("storage"), json!({}));
        host.start_pod(
            "Always",
            json!({"priority": 2_000_001_000, "containers": [storage]}),
        );
        host.until_file("log", "+storage");
        // The application takes a while to flush.
        let script = logged("app").replace("trap '", "trap 'sleep 0.3; ");
        let script = format!("cd {}; {script}", host.sandbox("p", 0).display());
        let app = json!({"command": ["sh", "-c", script], "killPolicy": {"gracePeriod": "1m"}});
        host.cluster.put("app", &json!({"spec": app}));
        host.until_file("log", "+storage +app");
        host.until_state("app", "Running");
        if !has_agent {
            host.kill();
        }
        stop_tasks(host.data.path(), GRACE_MAX_DEFAULT).unwrap();
        assert_eq!(host.file("log"), "+storage +app -app -storage");
    }
}

pub(crate) fn a_shutdown_limits_the_grace_period_with_or_without_the_agent() {
    for has_agent in [true, false] {
        let mut host = TestHost::started();
        let script = "trap 'echo term >> log' TERM; echo up >> log; while :; do sleep 0.1; done";
        host.change_pod(
            &json!({"command": ["sh", "-c", script], "killPolicy": {"gracePeriod": "1h"}}),
        );
        host.until_file("log", "up");
        host.until_state("p", "Running");
        if !has_agent {
            host.kill();
        }
        stop_tasks(host.data.path(), Duration::from_secs(3)).unwrap();
        assert!(!is_alive(started_pid(&host, "p")));
        assert_eq!(host.file("log"), "up term");
        if !has_agent {
            host.start();
        }
        assert_eq!(host.until_state("p", "Killed")["reason"], "AgentStopped");
    }
}

pub(crate) fn an_exit_with_0_after_sigterm_to_all_processes_is_no_success() {
    for policy in ["Never", "OnFailure"] {
        let mut host = start_pod(policy);
        host.stop();
        let record = host.records("p").process_record("main").unwrap().unwrap();
        let supervisor = supervisor_pid(&host, "p");
        send_signal("-STOP", supervisor);
        send_signal("-TERM", supervisor);
        send_signal("-TERM", record.running.unwrap().0.into());
        host.until_file("log", "+main -main");
        send_signal("-CONT", supervisor);
        wait::until_true("the supervisor's end", || !is_alive(supervisor));
        host.start();
        if policy == "Never" {
            assert_eq!(host.until_state("p", "Failed")["reason"], "AgentStopped");
            host.until_container("main", &exited(143));
        } else {
            host.until_instance("main", 1);
        }
    }
}
