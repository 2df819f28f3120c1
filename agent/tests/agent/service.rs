//! Complete agents against a fake cluster.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::test_host::TestHost;
use super::wait;

fn command(words: &[&str]) -> Value {
    json!({"spec": {"command": words}})
}

/// Runs until `go` is written in the sandbox, then exits with 7. Appends a line to `ran` on each
/// start.
const GATED: &[&str] = &[
    "sh",
    "-c",
    "echo $STOA_TASK_UID >> ran; mkfifo go; read x < go; exit 7",
];

fn open_gate(sandbox: &Path) {
    fs::write(sandbox.join("go"), "now\n").unwrap();
}

fn start_count(sandbox: &Path) -> usize {
    fs::read_to_string(sandbox.join("ran")).map_or(0, |text| text.lines().count())
}

fn until_gated(sandbox: &Path) {
    wait::until_true("the command has begun", || sandbox.join("go").exists());
}

pub(crate) fn supervisor_pid(host: &TestHost, name: &str) -> i64 {
    host.records(name).read_claim().unwrap().unwrap().pid.into()
}

pub(crate) fn started_pid(host: &TestHost, name: &str) -> i64 {
    host.records(name).started().unwrap().unwrap().pid.into()
}

pub(crate) fn send_signal(signal: &str, pid: i64) {
    assert!(
        Command::new("kill")
            .args([signal, &pid.to_string()])
            .status()
            .unwrap()
            .success()
    );
}

pub(crate) fn is_alive(pid: i64) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

pub(crate) fn an_agent_joins_registers_heartbeats_and_runs_a_task() {
    let mut host = TestHost::new();
    host.start_with(|options| {
        options
            .attributes
            .insert("rack".to_owned(), "r1".to_owned());
    });
    host.cluster.put(
        "hello",
        &command(&["sh", "-c", "echo hello $STOA_TASK; echo oops >&2"]),
    );
    let status = host.until_state("hello", "Finished");
    assert_eq!(
        (&status["exitCode"], &status["source"]),
        (&json!(0), &json!("Agent"))
    );
    let conditions = status["conditions"].as_array().unwrap();
    let names: Vec<&str> = conditions
        .iter()
        .map(|c| c["type"].as_str().unwrap())
        .collect();
    assert_eq!(names, ["Started", "Complete"]);
    // The first heartbeat follows the registration.
    wait::until_true("heartbeats", || host.cluster.heartbeats() > 2);
    let agent = host.cluster.agent().unwrap();
    assert_eq!(agent["spec"]["attributes"]["rack"], "r1");
    assert_eq!(agent["status"]["allocatable"]["ports"], "31000-32000");
    let path = &host.log_path("hello", 0);
    assert_eq!(
        host.get("stoa:servers", path),
        (200, "hello hello\noops\n".to_owned())
    );
    let followed = host.get(
        "stoa:servers",
        &format!("{path}?follow=true&stream=Stderr&tailLines=5"),
    );
    assert_eq!(followed, (200, "oops\n".to_owned()));
    assert_eq!(host.get("stoa:servers", "/healthz"), (200, "ok".to_owned()));
    for group in ["stoa:agents", "system:masters", "tenants"] {
        assert_eq!(host.get(group, path).0, 403, "{group}");
    }
    assert_eq!(host.get("stoa:servers", &host.log_path("hello", 1)).0, 404);
    assert_eq!(host.get("stoa:servers", "/v1/tasks/..%2Fpki/1/log").0, 400);
    host.stop();
}

pub(crate) fn a_run_outlives_its_agent_and_its_end_is_reported_later() {
    let mut host = TestHost::started();
    host.cluster.put("long", &command(GATED));
    let sandbox = host.sandbox("long", 0);
    until_gated(&sandbox);
    host.until_state("long", "Running");
    host.kill();
    open_gate(&sandbox);
    wait::until_true("the end on disk", || {
        host.records("long").has_exit().unwrap()
    });
    assert_eq!(host.cluster.task("long")["status"]["state"], "Running");
    host.start();
    let status = host.until_state("long", "Failed");
    assert_eq!(
        (&status["exitCode"], &status["reason"]),
        (&json!(7), &json!("CommandFailed"))
    );
    assert_eq!(start_count(&sandbox), 1);
}

pub(crate) fn a_live_run_is_adopted_and_its_exit_reported() {
    let mut host = TestHost::started();
    host.cluster.put("long", &command(GATED));
    let sandbox = host.sandbox("long", 0);
    until_gated(&sandbox);
    let before = host.until_state("long", "Running");
    host.stop();
    host.start();
    host.kill();
    host.start();
    open_gate(&sandbox);
    let after = host.until_state("long", "Failed");
    assert_eq!(
        (start_count(&sandbox), &after["startedAt"]),
        (1, &before["startedAt"])
    );
    let states = host.cluster.states("long").join(" ");
    // A launch that takes longer than 200 ms is reported as Starting.
    let states = states.replace("Staging Starting", "Staging");
    assert_eq!(states, "Staging Running Failed");
}

pub(crate) fn however_often_the_agent_dies_each_task_runs_once() {
    let mut host = TestHost::started();
    let shared = host.data.path().join("ran");
    let script = format!("echo $STOA_TASK >> {}", shared.display());
    let names: Vec<String> = (0..40).map(|n| format!("t{n}")).collect();
    for (index, name) in names.iter().enumerate() {
        host.cluster.put(name, &command(&["sh", "-c", &script]));
        if index % 8 == 7 {
            host.kill();
            host.start();
        }
    }
    for name in &names {
        host.until_state(name, "Finished");
    }
    let mut ran: Vec<String> = fs::read_to_string(&shared)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect();
    ran.sort();
    let mut wanted = names.clone();
    wanted.sort();
    assert_eq!(ran, wanted);
    let transactions = host.cluster.transactions();
    assert!(
        transactions <= 90,
        "{transactions} transactions for 40 tasks: they ought to share"
    );
}

pub(crate) fn a_kill_sends_sigterm_and_then_sigkill_after_the_grace() {
    let host = TestHost::started();
    let kill =
        |grace: &str| json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": grace}}});
    let stubborn = "trap 'echo term' TERM; : > ready; while :; do sleep 0.05; done";
    let polite = "trap 'echo bye; exit 0' TERM; : > ready; while :; do sleep 0.05; done";
    for (name, script) in [("stubborn", stubborn), ("polite", polite)] {
        host.cluster.put(name, &command(&["sh", "-c", script]));
        wait::until_true(name, || host.sandbox(name, 0).join("ready").exists());
        host.until_state(name, "Running");
        host.cluster.put(name, &kill("10m"));
    }
    let stdout = host.sandbox("stubborn", 0).join("stdout");
    wait::until_true("the trap", || {
        fs::read_to_string(&stdout).unwrap() == "term\n"
    });
    host.until_state("stubborn", "Killing");
    host.cluster.put("stubborn", &kill("200ms"));
    let forced = host.until_state("stubborn", "Killed");
    assert_eq!(
        (&forced["signal"], &forced["exitCode"]),
        (&json!(9), &json!(137))
    );
    assert_eq!(fs::read_to_string(&stdout).unwrap(), "term\n");
    let left = host.until_state("polite", "Killed");
    assert_eq!(
        (&left["exitCode"], &left["reason"]),
        (&json!(0), &json!("KillRequested"))
    );
}

pub(crate) fn a_kill_resumes_after_an_agent_crash() {
    let mut host = TestHost::started();
    let stubborn = "trap '' TERM; : > ready; while :; do sleep 0.05; done";
    host.cluster.put("t", &command(&["sh", "-c", stubborn]));
    wait::until_true("ready", || host.sandbox("t", 0).join("ready").exists());
    host.until_state("t", "Running");
    host.cluster.put(
        "t",
        &json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": "1s"}}}),
    );
    wait::until_true("the kill on disk", || {
        host.records("t").kill_record().unwrap().is_some()
    });
    host.kill();
    host.start();
    assert_eq!(host.until_state("t", "Killed")["signal"], 9);
}

pub(crate) fn a_killed_run_that_saves_during_an_agent_restart_is_no_success() {
    let mut host = TestHost::started();
    let saves = "trap '' TERM; : > ready; until [ -e go ]; do sleep 0.05; done";
    let script = format!("trap 'exit 0' TERM; ({saves}) & wait");
    host.cluster.put("t", &command(&["sh", "-c", &script]));
    wait::until_true("ready", || host.sandbox("t", 0).join("ready").exists());
    host.until_state("t", "Running");
    let shell = started_pid(&host, "t");
    let kill = json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": "10m"}}});
    host.cluster.put("t", &kill);
    wait::until_true("the shell's exit", || !is_alive(shell));

    host.kill();
    host.start();
    // The new agent repeats the stop before it starts any task.
    host.cluster.put("later", &command(&["true"]));
    host.until_state("later", "Finished");
    fs::write(host.sandbox("t", 0).join("go"), "").unwrap();
    let status = host.until_state("t", "Killed");
    assert_eq!(status["exitCode"], 0, "{status}");
}

pub(crate) fn a_run_whose_supervisor_died_fails_and_leaves_nothing() {
    let host = TestHost::started();
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    let pid = started_pid(&host, "t");
    send_signal("-KILL", supervisor_pid(&host, "t"));
    assert_eq!(host.until_state("t", "Failed")["reason"], "SupervisorLost");
    assert!(!is_alive(pid));
    assert_eq!(start_count(&host.sandbox("t", 0)), 1);
}

pub(crate) fn a_run_from_before_a_reboot_counts_as_ended() {
    let mut host = TestHost::started();
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    host.kill();
    let (pid, supervisor) = (started_pid(&host, "t"), supervisor_pid(&host, "t"));
    fs::write(host.data.path().join("boot"), "another").unwrap();
    fs::write(host.run_dir("t", 0).join("record"), "").unwrap();
    host.start();
    assert_eq!(host.until_state("t", "Killed")["reason"], "AgentRebooted");
    host.stop();
    host.start();
    // Where the run had cgroups, their removal has already ended the command and its supervisor.
    let _may_be_gone = Command::new("kill")
        .args(["-KILL", &supervisor.to_string()])
        .output();
    wait::until_true("the end of the command", || !is_alive(pid));
}

pub(crate) fn statuses_are_kept_until_the_servers_are_back() {
    let host = TestHost::started();
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    host.cluster.set_down(true);
    open_gate(&host.sandbox("t", 0));
    wait::until_true("the end on disk", || host.records("t").has_exit().unwrap());
    host.cluster.set_down(false);
    assert_eq!(host.until_state("t", "Failed")["exitCode"], 7);
    wait::until_true("the mark", || host.records("t").is_reported().unwrap());
}

pub(crate) fn a_rejected_status_blocks_no_other() {
    for code in [422, 500, 503] {
        let host = TestHost::started();
        host.cluster.reject_reports(Some(("bad", code)));
        host.cluster.put("bad", &command(&["true"]));
        for name in ["good1", "good2", "good3"] {
            host.cluster.put(name, &command(&["true"]));
        }
        for name in ["good1", "good2", "good3"] {
            host.until_state(name, "Finished");
        }
        assert_eq!(host.cluster.states("bad"), ["Staging"], "{code}");
        host.cluster.reject_reports(None);
        host.until_state("bad", "Finished");
    }
}

pub(crate) fn one_bad_status_among_many_is_found_in_a_few_steps() {
    let host = TestHost::started();
    let gate = host.data.path().join("gate");
    let script = format!("until [ -e {} ]; do sleep 0.05; done", gate.display());
    let names: Vec<String> = (0..32).map(|n| format!("t{n}")).collect();
    for name in &names {
        host.cluster.put(name, &command(&["sh", "-c", &script]));
    }
    for name in &names {
        host.until_state(name, "Running");
    }
    // All of them exit while the servers are down, so that one batch holds most of the statuses.
    host.cluster.set_down(true);
    fs::write(gate, "").unwrap();
    for name in &names {
        wait::until_true("the end on disk", || host.records(name).has_exit().unwrap());
    }
    host.cluster.reject_reports(Some(("t7", 422)));
    let before = host.cluster.transactions();
    host.cluster.set_down(false);
    for name in names.iter().filter(|name| *name != "t7") {
        host.until_state(name, "Finished");
    }
    let transactions = host.cluster.transactions() - before;
    assert!(transactions < 24, "{transactions} for 32 ends");
}

pub(crate) fn a_launch_failure_is_reported_with_its_cause() {
    let host = TestHost::started();
    host.cluster
        .put("typo", &command(&["no-such-program", "-x"]));
    let status = host.until_state("typo", "Failed");
    assert_eq!(
        (&status["reason"], &status["exitCode"]),
        (&json!("LaunchFailed"), &json!(127))
    );
    let message = status["message"].as_str().unwrap();
    assert!(
        message.contains("no-such-program") && message.contains("no program of this name"),
        "{message}"
    );
    host.cluster.put(
        "bad",
        &json!({"spec": {"command": ["true"], "resources": {"cpus": "lots"}}}),
    );
    let status = host.until_state("bad", "Error");
    assert!(
        status["message"]
            .as_str()
            .unwrap()
            .starts_with("spec.resources.cpus:"),
        "{status}"
    );
}

pub(crate) fn a_task_that_is_gone_is_stopped_and_collected() {
    let mut host = TestHost::new();
    host.start_with(|options| options.retention_ms = 0);
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    let pid = started_pid(&host, "t");
    host.cluster.delete("t");
    wait::until_true("the end of the command", || !is_alive(pid));
    wait::until_true("no files", || {
        !host.run_dir("t", 0).exists() && !host.sandbox("t", 0).exists()
    });
}

pub(crate) fn a_retry_is_a_separate_run() {
    let host = TestHost::started();
    host.cluster.put(
        "t",
        &command(&["sh", "-c", "echo $STOA_ATTEMPT; exit $((1 - STOA_ATTEMPT))"]),
    );
    host.until_state("t", "Failed");
    host.cluster
        .put("t", &json!({"status": {"state": "Staging", "attempt": 1}}));
    host.until_state("t", "Finished");
    let path = |attempt| format!("{}?tailLines=1", host.log_path("t", attempt));
    assert_eq!(host.get("stoa:servers", &path(0)), (200, "0\n".to_owned()));
    assert_eq!(host.get("stoa:servers", &path(1)), (200, "1\n".to_owned()));
}

pub(crate) fn kill_tasks_on_exit_stops_the_tasks() {
    let mut host = TestHost::new();
    host.start_with(|options| options.kill_tasks_on_exit = true);
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    let pid = started_pid(&host, "t");
    host.stop();
    assert!(!is_alive(pid));
    let status = &host.cluster.task("t")["status"];
    assert_eq!(
        (&status["state"], &status["reason"]),
        (&json!("Killed"), &json!("AgentStopped"))
    );
    let ready = |host: &TestHost| {
        let conditions = host.cluster.agent().unwrap()["status"]["conditions"].clone();
        let mut conditions = conditions.as_array().cloned().into_iter().flatten();
        conditions.find(|one| one["type"] == "Ready").unwrap()
    };
    assert_eq!(
        (&ready(&host)["status"], &ready(&host)["reason"]),
        (&json!("False"), &json!("Stopped"))
    );
    host.start();
    wait::until_true("it takes its last word back", || {
        ready(&host)["reason"] != "Stopped"
    });
}

/// All processes of the agent's service get SIGTERM at once, as systemd does by default.
pub(crate) fn a_run_stopped_with_its_agent_reports_that_reason() {
    let polite = "trap 'exit 0' TERM; mkfifo go; while :; do sleep 0.05; done";
    let stubborn = "trap '' TERM; mkfifo go; while :; do sleep 0.05; done";
    for (script, signals) in [(polite, vec!["-TERM"]), (stubborn, vec!["-TERM", "-KILL"])] {
        let mut host = TestHost::started();
        host.cluster.put("t", &command(&["sh", "-c", script]));
        until_gated(&host.sandbox("t", 0));
        host.until_state("t", "Running");
        let (pid, supervisor) = (started_pid(&host, "t"), supervisor_pid(&host, "t"));
        host.stop();
        for signal in signals {
            send_signal(signal, supervisor);
        }
        wait::until_true("the end of both", || {
            !is_alive(pid) && !is_alive(supervisor)
        });
        host.start();
        let status = host.until_state("t", "Killed");
        assert_eq!(status["reason"], "AgentStopped", "{script}: {status}");
    }
}

/// After a container restart no process is left, although the host has not rebooted.
pub(crate) fn a_run_whose_container_was_restarted_reports_that_reason() {
    let mut host = TestHost::started();
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    host.kill();
    let supervisor = supervisor_pid(&host, "t");
    send_signal("-KILL", supervisor);
    wait::until_true("its end", || !is_alive(supervisor));
    fs::write(host.data.path().join("first"), "another").unwrap();
    host.start();
    let status = host.until_state("t", "Killed");
    assert_eq!(status["reason"], "AgentRebooted", "{status}");
}

/// A corrupt record does not keep the agent from starting.
pub(crate) fn a_corrupt_record_affects_only_its_own_run() {
    for (damaged, offset) in [
        ("spec", 4_096),
        ("claim", 0),
        ("pid", 128),
        ("killing", 256),
        ("reported", 384),
    ] {
        let mut host = TestHost::started();
        for name in ["t", "other"] {
            host.cluster.put(name, &command(GATED));
            until_gated(&host.sandbox(name, 0));
            host.until_state(name, "Running");
        }
        let pid = started_pid(&host, "t");
        host.kill();
        let record = host.run_dir("t", 0).join("record");
        let record = fs::File::options().write(true).open(record).unwrap();
        record.write_all_at(b"{", offset).unwrap();
        host.start();
        open_gate(&host.sandbox("other", 0));
        assert_eq!(host.until_state("other", "Failed")["exitCode"], 7);
        host.cluster.put("t", &json!({"spec": {"killed": true}}));
        wait::until_true(damaged, || !is_alive(pid));
        wait::until_true(damaged, || {
            let state = host.cluster.task("t")["status"]["state"].clone();
            state == "Killed" || state == "Failed"
        });
    }
}

pub(crate) fn a_spec_change_stops_the_current_run() {
    let host = TestHost::started();
    host.cluster.put("t", &command(GATED));
    until_gated(&host.sandbox("t", 0));
    host.until_state("t", "Running");
    let change = json!({"status": {"process": {"digest": "of another command"}}});
    host.cluster.put("t", &change);
    let status = host.until_state("t", "Killed");
    assert_eq!(status["reason"], "SpecChanged", "{status}");
}

pub(crate) fn two_agents_do_not_share_a_data_directory() {
    let host = TestHost::started();
    let options = stoa_agent::Options {
        name: "a2".to_owned(),
        data_dir: host.data.path().to_path_buf(),
        servers: vec!["https://127.0.0.1:1".to_owned()],
        listen: "127.0.0.1:0".parse().unwrap(),
        supervisor: vec!["true".to_owned()],
        ..stoa_agent::Options::default()
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let error = runtime
        .block_on(stoa_agent::Service::start(options))
        .unwrap_err();
    assert!(
        matches!(error, stoa_agent::AgentStartError::Locked { .. }),
        "{error}"
    );
}

/// Needs a host that lets a test limit memory.
pub(crate) fn a_lack_of_memory_of_the_host_is_not_blamed_on_the_task() {
    let mut host = TestHost::new();
    host.groups.limit_all(48 << 20);
    host.start();
    let hog = "x=x; while :; do x=$x$x; done";
    host.cluster.put("hog", &command(&["sh", "-c", hog]));
    let status = host.until_state("hog", "Failed");
    assert_eq!(status["reason"], "MachineOutOfMemory", "{status}");
}

/// Needs a host that lets a test limit memory.
pub(crate) fn memory_beyond_the_limit_fails_the_task_for_that_reason() {
    let host = TestHost::started();
    let hog = "x=x; while :; do x=$x$x; done";
    let mut task = command(&["sh", "-c", hog]);
    task["spec"]["resources"] = json!({"cpus": "0.1", "mem": "32Mi"});
    host.cluster.put("hog", &task);
    assert_eq!(host.until_state("hog", "Failed")["reason"], "MemoryLimit");
}

pub(crate) fn a_run_without_output_leaves_five_inodes() {
    let host = TestHost::started();
    host.cluster.put("t", &command(&["true"]));
    host.until_state("t", "Finished");
    wait::until_true("the mark", || host.records("t").is_reported().unwrap());
    let names = |dir| {
        let entries = fs::read_dir(dir).unwrap();
        let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name()));
        names.sort();
        names
    };
    assert_eq!(names(host.run_dir("t", 0)), ["record"]);
    assert_eq!(names(host.sandbox("t", 0)), ["stderr", "stdout"]);
}
