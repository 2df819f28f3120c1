//! This agent adopts a Task and a Pod of Stoa 0.1. `records/*-0.1.txt` hold the records that 0.1
//! wrote, one file per line, cut down to one container without cgroups. `sleep` stands in for the
//! container and for its supervisor, so the signal that ends each shows what the agent has sent.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::pod_host::waiting;
use super::test_host::TestHost;
use super::wait;

/// A process that is killed on drop.
struct StandIn(Child);

impl StandIn {
    /// Starts `sleep` after a shell command, and fills its placeholders in the records.
    fn start(setup: &str, role: &str, records: &mut String) -> Self {
        let script = format!("{setup}; exec sleep 1000");
        let process = Self(Command::new("sh").args(["-c", &script]).spawn().unwrap());
        let pid = process.0.id().to_string();
        let stat = || fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        wait::until_true("the exec", || stat().contains("(sleep)"));
        *records = records
            .replace(&format!("{role}_PID"), &pid)
            .replace(&format!("{role}_TICKS"), stat().split(' ').nth(21).unwrap());
        process
    }

    fn until_sigterm(&mut self) {
        let status = wait::until(|| self.0.try_wait().unwrap().ok_or("it runs".to_owned()));
        assert_eq!(status.signal(), Some(Signal::TERM.as_raw()));
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Starts an agent on the records and checks that it probes. Returns the supervisor and the command.
fn adopt(records: &str, supervisor_setup: &str) -> (TestHost, StandIn, StandIn) {
    let (mut host, mut records) = (TestHost::new(), records.to_owned());
    let supervisor = StandIn::start(supervisor_setup, "SUPERVISOR", &mut records);
    let command = StandIn::start(":", "COMMAND", &mut records);
    let files = || records.lines().map(|line| line.split_once(' ').unwrap());
    let checkpoint: Value = serde_json::from_str(files().next().unwrap().1).unwrap();
    let run = &checkpoint["pod"];
    let spec = json!({"containers": [run["members"][0]["container"]], "pod": run["pod"]});
    host.cluster
        .put("p", &json!({"spec": spec, "status": {"state": "Running"}}));
    let (dir, sandbox) = (host.run_dir("p", 0), host.sandbox("p", 0));
    fs::create_dir_all(dir.join("members")).unwrap();
    fs::create_dir_all(&sandbox).unwrap();
    for (name, text) in files() {
        let text = text.replace("RUN", dir.to_str().unwrap());
        fs::write(
            dir.join(name),
            text.replace("SANDBOX", sandbox.to_str().unwrap()),
        )
        .unwrap();
    }
    host.start();
    host.until_container("main", &json!({"ready": true, "restartCount": 0}));
    host.touch("unready");
    host.until_container("main", &json!({"ready": false, "state": {"running": {}}}));
    (host, supervisor, command)
}

pub(crate) fn the_agent_itself_stops_the_unhealthy_container_of_an_old_task() {
    let (host, mut supervisor, mut command) = adopt(include_str!("records/task-0.1.txt"), ":");
    host.touch("sick");
    command.until_sigterm();
    assert_eq!(host.file("log"), "h", "the preStop hook came first");
    let members = host.run_dir("p", 0).join("members");
    assert!(members.join("main.fault").exists());
    let ended = r#"{"running":null,"startedUs":1,"ended":[143,2],"outOfMemory":false,"refused":null,"restarts":1}"#;
    fs::write(members.join("draft"), ended).unwrap();
    fs::rename(members.join("draft"), members.join("main.json")).unwrap();
    let status = host.until_container("main", &waiting("CrashLoopBackOff"));
    assert_eq!(status["lastState"]["terminated"]["signal"], 15, "{status}");
    host.delete_pod("20s");
    supervisor.until_sigterm();
}

pub(crate) fn the_supervisor_of_an_old_pod_gets_directives() {
    let (host, mut supervisor, mut command) =
        adopt(include_str!("records/pod-0.1.txt"), "trap '' USR1");
    host.touch("sick");
    let directive = r#""unhealthy":{"instance":0,"graceMs":null}"#;
    wait::until_true(directive, || host.file("../pod.json").contains(directive));
    assert_eq!(command.0.try_wait().unwrap(), None);
    host.delete_pod("20s");
    supervisor.until_sigterm();
}
