//! End-to-end tests of the binary: help, usage errors, completion, and a whole cluster's lifecycle.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]
#![allow(
    clippy::disallowed_methods,
    reason = "the test starts the program it is about"
)]

#[path = "cli/apply.rs"]
mod apply;
#[path = "cli/credentials.rs"]
mod credentials;
#[path = "cli/destructive.rs"]
mod destructive;
#[path = "cli/ends.rs"]
mod ends;
#[path = "cli/kubectl.rs"]
mod kubectl;
#[path = "cli/local_cluster.rs"]
mod local_cluster;
#[path = "cli/offers.rs"]
mod offers;
#[path = "cli/output.rs"]
mod output;
#[path = "cli/rootless.rs"]
mod rootless;
#[path = "cli/scripts.rs"]
mod scripts;
#[path = "cli/service.rs"]
mod service;
#[path = "cli/tour.rs"]
mod tour;
#[path = "cli/ways.rs"]
mod ways;

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Timeout for asynchronous effects.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Every command that has its own help page.
const COMMANDS: &[&str] = &[
    "up",
    "down",
    "status",
    "run",
    "apply",
    "create",
    "create tenant",
    "create secret generic",
    "expose",
    "set image",
    "taint",
    "config view",
    "proxy",
    "get",
    "describe",
    "why",
    "queue",
    "console",
    "logs",
    "events",
    "wait",
    "patch",
    "rollout",
    "rollout status",
    "rollout undo",
    "offer accept",
    "offer decline",
    "convert",
    "hello-server",
    "delete",
    "cordon",
    "drain",
    "uncordon",
    "member",
    "member list",
    "member promote",
    "member remove",
    "member transfer",
    "member recover",
    "member resolve",
    "snapshot",
    "snapshot save",
    "snapshot verify",
    "snapshot export",
    "snapshot restore",
    "backup",
    "backup create",
    "backup restore",
    "api-resources",
    "server",
    "agent",
    "token",
    "token create",
    "completion",
    "version",
];

/// Returns a `stoa` command that is isolated from the user's cluster and from other tests.
fn stoa(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_stoa"));
    command
        .args(line.split_whitespace())
        .current_dir(dir)
        .env("HOME", dir);
    for name in [
        "KUBECONFIG",
        "STOA_KUBECONFIG",
        "RUST_LOG",
        "XDG_STATE_HOME",
    ] {
        command.env_remove(name);
    }
    command
}

struct CliOutput {
    code: Option<i32>,
    out: String,
    err: String,
}

fn run(dir: &Path, line: &str) -> CliOutput {
    captured(&stoa(dir, line).stdin(Stdio::null()).output().unwrap())
}

fn captured(output: &Output) -> CliOutput {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    CliOutput {
        code: output.status.code(),
        out: text(&output.stdout),
        err: text(&output.stderr),
    }
}

fn piped(dir: &Path, line: &str, input: &str) -> CliOutput {
    let mut command = stoa(dir, line);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    captured(&child.wait_with_output().unwrap())
}

fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../manifests/examples")
        .join(name)
}

#[test]
fn every_command_has_help() {
    let dir = tempfile::tempdir().unwrap();
    let overview = run(dir.path(), "--help");
    for command in COMMANDS {
        let said = run(dir.path(), &format!("{command} --help"));
        assert_eq!(said.code, Some(0), "{command}: {}", said.err);
        assert!(said.out.contains("Usage: stoa "), "{command}: {}", said.out);
        let first = command.split(' ').next().unwrap();
        assert!(
            overview.out.contains(&format!("  {first} ")),
            "{first} is not in the overview"
        );
    }
}

#[test]
fn usage_errors_exit_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let lines = [
        "",
        "frobnicate",
        "get",
        "get tasks -o xml",
        "run x",
        "run x -p http:80 -- true",
        "wait task/x --for=ready",
        "patch task/x",
        "apply",
        "offer accept o",
        "offer accept o --task t --agent a",
        "offer accept task/t --task t",
        "offer accept --task t --dry-run=client",
        "offer decline",
        "offer decline o --framework f",
        "offer decline o --refuse-for soon",
        "up --replicas 0",
        "up --agent-resources cpus=many",
        "agent --resources cpus=-1",
        "server --join https://x:1",
        "server --initial-cluster a=nowhere --data-dir d",
        "completion tcl",
        "logs agent/x --kubeconfig no-such-file",
    ];
    for line in lines {
        let said = run(dir.path(), line);
        let expected = if line.starts_with("logs") { 1 } else { 2 };
        assert_eq!(
            said.code,
            Some(expected),
            "{line}: {}{}",
            said.out,
            said.err
        );
        assert!(!said.err.is_empty(), "{line} says nothing");
    }
}

#[test]
fn completion_lists_the_commands() {
    let dir = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let said = run(dir.path(), &format!("completion {shell}"));
        assert_eq!(said.code, Some(0), "{shell}: {}", said.err);
        assert!(said.out.contains("describe"), "{shell}");
        assert!(said.out.contains("refuse-for"), "{shell}");
    }
}

#[test]
fn missing_cluster_error_suggests_stoa_up() {
    let dir = tempfile::tempdir().unwrap();
    let nowhere = run(dir.path(), "get tasks");
    assert_eq!(nowhere.code, Some(1));
    assert!(nowhere.err.contains("stoa up"), "{}", nowhere.err);
    let config = "apiVersion: v1\nkind: Config\ncurrent-context: c\n\
        contexts: [{name: c, context: {cluster: c, user: u}}]\n\
        clusters: [{name: c, cluster: {server: 'https://127.0.0.1:1'}}]\nusers: [{name: u, user: {}}]\n";
    std::fs::write(dir.path().join("config"), config).unwrap();
    let dead = run(dir.path(), "get tasks --kubeconfig config");
    assert_eq!(dead.code, Some(1));
    for word in ["127.0.0.1:1", "config", "stoa up"] {
        assert!(dead.err.contains(word), "{word}: {}", dead.err);
    }
    assert_eq!(run(dir.path(), "version --client").code, Some(0));
}

#[test]
fn bad_manifests_are_reported_with_locations_and_need_no_server() {
    let dir = tempfile::tempdir().unwrap();
    let good = "apiVersion: stoa.dev/v1\nkind: Task\nmetadata: {name: good}\n\
        spec: {framework: f, command: [\"true\"], resources: {cpus: \"1\"}}\n";
    let bad = good.replace("good", "bad").replace("command", "comand");
    let text = format!(
        "{good}---\n{bad}---\n: [\n---\n{}",
        good.replace("good", "fine")
    );
    let said = piped(dir.path(), "apply -f - --dry-run=client", &text);
    assert_eq!(said.code, Some(1), "{}{}", said.out, said.err);
    for word in [
        "document 2",
        "spec.comand",
        "document 3",
        "line 9",
        "line 11",
        "nothing was applied",
    ] {
        assert!(said.err.contains(word), "{word:?} is not in: {}", said.err);
    }
    assert!(said.out.is_empty(), "{}", said.out);
    let line = "apply -f - --dry-run=client --continue-on-error";
    let said = piped(dir.path(), line, &text);
    assert_eq!(said.code, Some(1));
    assert!(said.out.contains("task.stoa.dev/good") && said.out.contains("task.stoa.dev/fine"));
    assert!(!said.out.contains("bad"), "{}", said.out);
}

#[test]
fn up_runs_the_quickstart_and_exits() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!(
        "up -f {} --exit-when-done --data-dir data --timeout 120s",
        example("quickstart.yaml").display()
    );
    let said = run(dir.path(), &line);
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    for word in [
        "Pending",
        "Finished",
        "kubeconfig",
        "logs",
        "/console/#/login?code=",
    ] {
        assert!(said.out.contains(word), "{word} is not in: {}", said.out);
    }
    assert!(dir.path().join("data/kubeconfig").is_file());
}

/// A running `stoa up` in a directory, ready for commands. Stopped with Ctrl-C.
struct UpProcess {
    child: Child,
    /// Its output up to the point where it is ready.
    line: String,
}

impl UpProcess {
    fn start(dir: &Path) -> Self {
        Self::spawn(&mut stoa(dir, "up"))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut lines = lines.map(Result::unwrap);
        let line = lines.find(|line| line.contains("until Ctrl-C"));
        let line = line.expect("it gets ready");
        Self { child, line }
    }

    fn interrupt(mut self) -> Option<i32> {
        let pid = self.child.id().to_string();
        assert!(
            Command::new("kill")
                .args(["-INT", &pid])
                .status()
                .unwrap()
                .success()
        );
        self.child.wait().unwrap().code()
    }
}

/// A failing test leaves no cluster behind, because servers and agents exit with their parent.
impl Drop for UpProcess {
    fn drop(&mut self) {
        let _has_ended = self.child.kill();
        let _is_reaped = self.child.wait();
    }
}

/// Runs the command until its output contains `word`.
fn eventually(dir: &Path, line: &str, word: &str) {
    let start = Instant::now();
    loop {
        let said = run(dir, line);
        if said.out.contains(word) {
            return;
        }
        let in_time = start.elapsed() < TIMEOUT;
        assert!(
            in_time,
            "{line}: {word:?} is not in: {}{}",
            said.out, said.err
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the processes whose command line contains the directory.
fn leftovers(dir: &Path) -> Vec<String> {
    let name = dir.display().to_string();
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = entries.filter_map(|e| std::fs::read_to_string(e.path().join("cmdline")).ok());
    lines.filter(|line| line.contains(&name)).collect()
}

const OBJECTS: &str = "\
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: p}, spec: {}}
---
{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: f}, spec: {pool: p}}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: t, labels: {app: test}}
spec: {framework: f, command: [sh, -c, echo out; echo err >&2], resources: {cpus: \"0.1\"}}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: large, labels: {app: test}}
spec: {framework: f, command: [\"true\"], resources: {cpus: \"5000\"}}
---
apiVersion: stoa.dev/v1
kind: Task
metadata: {name: long, labels: {app: test}}
spec: {framework: f, command: [sleep, \"600\"], resources: {cpus: \"0.1\"}}
";

/// The command, its exit code, and the expected output.
const SESSION_STEPS: &[(&str, i32, &str)] = &[
    // `up` reports ready once its agents are.
    ("get agent a1 -o jsonpath={.status.phase}", 0, "Ready"),
    ("get pools", 0, "No resources"),
    ("apply -f o.yaml --atomic", 0, "task.stoa.dev/t created"),
    ("apply -f o.yaml", 0, "task.stoa.dev/t unchanged"),
    ("create -f o.yaml", 1, "already exists"),
    ("wait task/t --for=condition=Complete", 0, "condition met"),
    (
        "wait task/t --for=jsonpath={.status.state}=Finished",
        0,
        "condition met",
    ),
    (
        "wait task/nobody --for=condition=Complete",
        3,
        "does not exist",
    ),
    (
        "wait task/long --for=condition=Complete --timeout 100ms",
        124,
        "timed out",
    ),
    (
        "wait task/t --for=condition=Complete --timeout 0s",
        0,
        "condition met",
    ),
    (
        "wait task/long --for=condition=Complete --timeout 0",
        124,
        "timed out",
    ),
    (
        "wait task/nobody --for=condition=Complete --timeout 0s",
        3,
        "does not exist",
    ),
    ("wait task/nobody --for=delete --timeout 0s", 0, "deleted"),
    // Each one is reported.
    (
        "wait task/t task/long --for=condition=Complete --timeout 0s",
        124,
        "task.stoa.dev/t condition met",
    ),
    (
        "wait task/long --for=condition=Ready --timeout 0s",
        124,
        "a task has no condition Ready; it has Scheduled",
    ),
    (
        "wait -f o.yaml --for=jsonpath={.metadata.name} --timeout -1s",
        0,
        "framework.stoa.dev/f condition met",
    ),
    (
        "wait task/long --for=jsonpath={.status.state}=Running",
        0,
        "condition met",
    ),
    (
        "wait task/large --for=jsonpath={.status.waiting.summary}",
        0,
        "condition met",
    ),
    ("get tasks", 0, "Finished"),
    ("get task t large -o name", 0, "task.stoa.dev/large"),
    ("get tk/t -o yaml", 0, "exitCode: 0"),
    (
        "get tasks -l app=test,app!=x -o json",
        0,
        "\"kind\": \"List\"",
    ),
    ("get tasks -A", 0, "NAMESPACE"),
    ("-n nowhere get tasks", 0, "No resources found in nowhere"),
    ("get task nobody", 3, "not found"),
    ("get frobs", 1, "api-resources"),
    ("describe task t", 0, "Complete"),
    ("why task/large", 0, "5000 cpus"),
    ("why task/t agent/a1", 0, "succeeded"),
    ("logs t", 0, "out\nerr"),
    ("logs task/t --stream stderr", 0, "err"),
    ("logs nobody", 3, "not found"),
    ("events --for task/nobody", 0, "No events found"),
    (
        "patch task t -p {\"metadata\":{\"labels\":{\"x\":\"y\"}}}",
        0,
        "patched",
    ),
    (
        "patch task t -p {\"spec\":{\"framework\":\"g\"}}",
        1,
        "immutable",
    ),
    ("cordon a1", 0, "cordoned"),
    ("uncordon a1", 0, "uncordoned"),
    ("drain nobody", 3, "not found"),
    (
        "drain a1 --force --reason disk --deadline 1s --timeout 1m",
        0,
        "drained",
    ),
    ("uncordon a1", 0, "uncordoned"),
    ("member list", 0, "Leader"),
    ("snapshot save s.stoa", 0, "saved: revision"),
    ("snapshot save s.stoa", 1, "--overwrite"),
    ("snapshot save s.stoa --overwrite", 0, "saved: revision"),
    ("snapshot verify s.stoa", 0, "is valid: revision"),
    ("snapshot export s.stoa -n default", 1, "lacks: results/"),
    (
        "snapshot export s.stoa -n default --exclude results,secrets",
        0,
        "kind: Namespace",
    ),
    ("snapshot export s.stoa -n none", 1, "has no namespace"),
    ("snapshot verify o.yaml", 1, "is not a valid snapshot"),
    (
        "snapshot restore s.stoa --data-dir new --name a --initial-cluster b=h:1",
        2,
        "does not name a",
    ),
    (
        "snapshot restore s.stoa --data-dir new --name a --initial-cluster a=h:1",
        0,
        "restored: revision",
    ),
    (
        "snapshot restore s.stoa --data-dir new --name a --initial-cluster a=h:1",
        1,
        "new",
    ),
    ("version", 0, "Server Version"),
    ("api-resources", 0, "taskgroups"),
    ("delete task t", 0, "deleted"),
    ("delete task t", 3, "does not exist"),
    ("delete task t --ignore-not-found", 0, ""),
    ("up", 1, "another `stoa up`"),
];

#[test]
fn typical_cli_session_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("o.yaml"), OBJECTS).unwrap();
    let up = UpProcess::start(dir.path());
    for (line, code, word) in SESSION_STEPS {
        if *line == "cordon a1" {
            // A pending reason is printed once, as of that moment.
            eventually(dir.path(), "events --for task/large", "5000 cpus");
        }
        let said = run(dir.path(), line);
        assert_eq!(said.code, Some(*code), "{line}: {}{}", said.out, said.err);
        let all = format!("{}{}", said.out, said.err);
        assert!(all.contains(word), "{line}: {word:?} is not in: {all}");
    }
    // Events are written after what they describe, and outlive the object.
    eventually(dir.path(), "events --for task/t", "Finished");
    eventually(dir.path(), "events --for task/large", "5000 cpus");
    assert_eq!(up.interrupt(), Some(0));
    assert_eq!(leftovers(dir.path()), Vec::<String>::new(), "left running");
}
