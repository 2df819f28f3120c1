//! This agent adopts a Task and a Pod of Stoa 0.1, and a command of 0.4. `records/*.txt` hold the
//! records that they wrote, one file per line, cut down to one process without cgroups. `sleep` stands
//! in for that process and for its supervisor, so the signal that ends each shows what the agent has sent.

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

fn files(records: &str) -> impl Iterator<Item = (&str, &str)> {
    records.lines().map(|line| line.split_once(' ').unwrap())
}

fn write_records(host: &TestHost, records: &str) {
    let (dir, sandbox) = (host.run_dir("p", 0), host.sandbox("p", 0));
    fs::create_dir_all(dir.join("members")).unwrap();
    fs::create_dir_all(&sandbox).unwrap();
    for (name, text) in files(records) {
        let text = text.replace("RUN", dir.to_str().unwrap());
        fs::write(
            dir.join(name),
            text.replace("SANDBOX", sandbox.to_str().unwrap()),
        )
        .unwrap();
    }
}

/// Starts an agent on the records and checks that it probes. Returns the supervisor and the command.
fn adopt(records: &str, supervisor_setup: &str) -> (TestHost, StandIn, StandIn) {
    let (mut host, mut records) = (TestHost::new(), records.to_owned());
    let supervisor = StandIn::start(supervisor_setup, "SUPERVISOR", &mut records);
    let command = StandIn::start(":", "COMMAND", &mut records);
    let checkpoint: Value = serde_json::from_str(files(&records).next().unwrap().1).unwrap();
    let run = &checkpoint["pod"];
    let spec = json!({"containers": [run["members"][0]["container"]], "pod": run["pod"]});
    host.cluster
        .put("p", &json!({"spec": spec, "status": {"state": "Running"}}));
    write_records(&host, &records);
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

/// That supervisor reads and writes only separate files.
pub(crate) fn a_running_command_of_0_4_is_stopped_and_reported_with_its_log() {
    const EXIT: &str = r#"{"cause":{"type":"exited","code":3,"outOfMemory":false},"startedUs":1799043230623679,"finishedUs":1799043231347542}"#;
    let mut host = TestHost::new();
    let mut records = include_str!("records/command-0.4.txt").to_owned();
    let supervisor = StandIn::start(":", "SUPERVISOR", &mut records);
    let mut command = StandIn::start(":", "COMMAND", &mut records);
    let running = json!({"spec": {"command": ["sleep", "1000"]}, "status": {"state": "Running"}});
    host.cluster.put("p", &running);
    write_records(&host, &records);
    let dir = host.run_dir("p", 0);
    fs::write(host.sandbox("p", 0).join("stdout"), "up\n").unwrap();
    fs::write(dir.join("stdout.1.times"), "").unwrap();
    host.start();

    host.cluster.put("p", &json!({"spec": {"killed": true}}));
    command.until_sigterm();
    assert!(host.file("../killing").contains("deadlineMs"));
    fs::write(dir.join("exit"), EXIT).unwrap();
    drop(supervisor);
    assert_eq!(host.until_state("p", "Killed")["exitCode"], 3);
    host.until_file("../reported", "true");
    assert_eq!(host.get("stoa:servers", &host.log_path("p", 0)).1, "up\n");
    assert!(!dir.join("record").exists());
}
