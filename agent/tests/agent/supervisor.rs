//! Tests of the supervisor alone: a run directory in, files out.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, ExitStatus};

use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::process::follow;
use stoa_runtime::isolate::command_steps;
use stoa_runtime::{
    DowntimeCause, ExitCause, IsolationStep, RunExit, RunSpec, Started, StopReason,
};
use tempfile::TempDir;

use super::wait::{until, until_true};

pub(crate) const SUPERVISOR: &str = env!("CARGO_BIN_EXE_stoa-supervise");

struct SupervisorTestRun {
    root: TempDir,
}

impl SupervisorTestRun {
    fn from_command(command: &[&str]) -> Self {
        Self::with_spec(command, |_| {})
    }

    fn with_spec(command: &[&str], change: impl FnOnce(&mut RunSpec)) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut spec = RunSpec {
            command: command.iter().map(|&word| word.to_owned()).collect(),
            env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
            sandbox: root.path().join("sandbox"),
            ..RunSpec::default()
        };
        change(&mut spec);
        fs::create_dir(root.path().join("sandbox")).unwrap();
        if spec.steps.is_empty() {
            spec.steps = command_steps(&spec, &stoa_agent::host_features()).unwrap();
        }
        let run = Self { root };
        run.records().create(&spec).unwrap();
        run
    }

    fn records(&self) -> RunDir {
        RunDir::new(self.root.path().join("run"))
    }

    fn started(&self) -> Result<Started, String> {
        let started = self.records().started().unwrap();
        started.ok_or_else(|| "the command has not started".to_owned())
    }

    fn supervise(&self) -> ExitStatus {
        self.command().status().unwrap()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(SUPERVISOR);
        command.arg("--dir").arg(self.root.path().join("run"));
        command
    }

    fn exit(&self) -> RunExit {
        self.records().exit().unwrap().unwrap()
    }

    fn output(&self, name: &str) -> String {
        fs::read_to_string(self.root.path().join("sandbox").join(name)).unwrap()
    }
}

fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Result<T, String> {
    let bytes = fs::read(path).map_err(|e| format!("{}: {e}", path.display()))?;
    serde_json::from_slice(&bytes).map_err(|e| format!("{}: {e}", path.display()))
}

fn is_alive(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

pub(crate) fn exit_causes_are_distinguished() {
    let exited = |code| ExitCause::Exited {
        code,
        out_of_memory: false,
    };
    let signaled = |signal| ExitCause::Signaled {
        signal,
        out_of_memory: false,
    };
    let missing = ExitCause::NotLaunched {
        code: 127,
        message: "cannot run \"no-such-program\": there is no program of this name in \
                  PATH=/usr/bin:/bin"
            .to_owned(),
    };
    let table: [(&[&str], ExitCause); 6] = [
        (&["true"], exited(0)),
        (&["sh", "-c", "exit 7"], exited(7)),
        (&["sh", "-c", "exit 127"], exited(127)),
        (&["sh", "-c", "kill -TERM $$"], signaled(15)),
        (&["sh", "-c", "kill -KILL $$"], signaled(9)),
        (&["no-such-program"], missing),
    ];
    for (command, cause) in table {
        let run = SupervisorTestRun::from_command(command);
        assert!(run.supervise().success(), "{command:?}");
        let end = run.exit();
        assert_eq!(end.cause, cause, "{command:?}");
        let launched = !matches!(end.cause, ExitCause::NotLaunched { .. });
        assert_eq!(end.started_us.is_some(), launched, "{command:?}");
        assert_eq!(run.started().is_ok(), launched, "{command:?}");
    }
}

/// Returns a native binary with some bytes replaced.
fn patched(at: impl Fn(&[u8]) -> usize, bytes: &[u8]) -> Vec<u8> {
    let mut program = fs::read("/bin/true").unwrap();
    let at = at(&program);
    program[at..at + bytes.len()].copy_from_slice(bytes);
    program
}

/// Each kind of non-executable file gets a shell's exit code and a helpful message.
#[expect(clippy::too_many_lines, reason = "one table, one row for each fault")]
pub(crate) fn exec_failures_are_explained() {
    // The loader's path is delimited by NULs. Change its second character.
    let loader = |program: &[u8]| {
        let found = program.windows(4).position(|bytes| bytes == b"/ld-");
        let before = &program[..found.expect("/bin/true has a loader")];
        before.iter().rposition(|byte| *byte == 0).unwrap() + 2
    };
    let other_cpu = patched(|_| 18, &[0xf7, 0]);
    let no_loader = patched(loader, b"x");
    let utf16: Vec<u8> = "\u{feff}echo hi\n"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    let table: [(&str, &[u8], u32, i32, &str); 12] = [
        (
            "./windows",
            b"#!/bin/sh\r\necho hi\r\n",
            0o755,
            127,
            "Windows line endings",
        ),
        (
            "./env",
            b"#!/usr/bin/env sh\r\necho hi\r\n",
            0o755,
            127,
            "sed -i 's/\\r$//' ./env",
        ),
        (
            "./python",
            b"#! /opt/python9 -u\nhi\n",
            0o755,
            127,
            "its interpreter /opt/python9 is not",
        ),
        (
            "./loader",
            &no_loader,
            0o755,
            127,
            "built for another C library",
        ),
        ("./closed", b"#!/bin/sh\n", 0o644, 126, "chmod +x ./closed"),
        (
            "./arch",
            &other_cpu,
            0o755,
            126,
            "it was built for the other architecture",
        ),
        (
            "./noise",
            b"\x01\x00\x02\x00",
            0o755,
            126,
            "Exec format error",
        ),
        ("./utf16", &utf16, 0o755, 126, "UTF-16 text"),
        // As in a shell, a text file without a shebang is run by /bin/sh.
        ("./text", b"exit $#\n", 0o755, 1, ""),
        (
            "./no/such/file",
            b"",
            0,
            127,
            "where the command starts; name it by its full path",
        ),
        (
            "/no/such/file",
            b"",
            0,
            127,
            "there is no such file on this host",
        ),
        (
            "echo hello",
            b"",
            0,
            127,
            "each argument must be a separate item",
        ),
    ];
    for (program, content, mode, code, words) in table {
        let run = SupervisorTestRun::from_command(&[program, "argument"]);
        if mode > 0 {
            let file = run.root.path().join("sandbox").join(program);
            fs::write(&file, content).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        }
        assert!(run.supervise().success(), "{program}");
        let end = run.exit();
        let (found, message) = if let ExitCause::NotLaunched { code, message } = &end.cause {
            (*code, message.as_str())
        } else if let ExitCause::Exited { code, .. } = end.cause {
            (code, "")
        } else {
            panic!("{program}: {:?}", end.cause);
        };
        assert_eq!(found, code, "{program}: {message}");
        assert!(message.contains(words), "{program}: {message}");
        assert_eq!(message.is_empty(), words.is_empty(), "{program}: {message}");
    }
    let run = SupervisorTestRun::from_command(&["/etc"]);
    run.supervise();
    let message = "cannot run \"/etc\": /etc is a directory".to_owned();
    let cause = ExitCause::NotLaunched { code: 126, message };
    assert_eq!(run.exit().cause, cause);
}

/// Ignored and blocked signals are inherited, for example from a script's `&`, `nohup` or Rust's
/// runtime.
pub(crate) fn a_command_starts_with_default_signal_handling() {
    let run =
        SupervisorTestRun::from_command(&["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"]);
    let supervisor = run.command();
    let mut command = Command::new("env");
    command
        .args(["--ignore-signal", "--block-signal"])
        .arg(supervisor.get_program())
        .args(supervisor.get_args());
    assert!(command.status().unwrap().success());
    assert_eq!(
        run.output("stdout"),
        "SigBlk:\t0000000000000000\nSigIgn:\t0000000000000000\n"
    );
}

/// A parent may ignore SIGCHLD, and its children inherit that.
pub(crate) fn an_exit_is_seen_even_if_sigchld_was_ignored() {
    let run = SupervisorTestRun::from_command(&["sh", "-c", "exit 3"]);
    let supervisor = run.command();
    let mut command = Command::new("timeout");
    command.args(["-s", "KILL", "60", "env", "--ignore-signal=CHLD"]);
    command
        .arg(supervisor.get_program())
        .args(supervisor.get_args());
    assert!(command.status().unwrap().success());
    let cause = run.exit().cause;
    assert!(
        matches!(cause, ExitCause::Exited { code: 3, .. }),
        "{cause:?}"
    );
}

/// A host or service shutdown sends SIGTERM to every process, including supervisors.
pub(crate) fn a_supervisor_that_gets_sigterm_lets_its_command_finish() {
    let polite = "trap 'echo bye; exit 0' TERM; : > ready; while :; do sleep 0.05; done";
    for signal in ["-TERM", "-INT"] {
        let run = SupervisorTestRun::from_command(&["sh", "-c", polite]);
        let mut supervisor = run.command().spawn().unwrap();
        let ready = run.root.path().join("sandbox/ready");
        until_true("the command is ready", || ready.exists());
        let mut kill = Command::new("kill");
        kill.args([signal, &supervisor.id().to_string()]);
        assert!(kill.status().unwrap().success());
        assert!(supervisor.wait().unwrap().success());
        let end = run.exit();
        assert_eq!(run.output("stdout"), "bye\n");
        assert_eq!(end.stopped, Some(StopReason::AgentStopped), "{end:?}");
    }
}

pub(crate) fn a_command_has_its_sandbox_outputs_session_and_nothing_else() {
    let script = "echo out; echo err >&2; pwd; cut -d' ' -f1,5,6 /proc/$$/stat; ls /proc/self/fd | wc -l; env";
    let run = SupervisorTestRun::from_command(&["sh", "-c", script]);
    run.supervise();
    assert_eq!(run.output("stderr"), "err\n");
    let started = run.started().unwrap();
    let stdout = run.output("stdout");
    let lines: Vec<&str> = stdout.lines().collect();
    let pid = started.pid;
    assert_eq!(lines[0], "out");
    assert_eq!(Path::new(lines[1]), run.root.path().join("sandbox"));
    assert_eq!(
        lines[2],
        format!("{pid} {pid} {pid}"),
        "leads its group and its session"
    );
    let plain = Command::new("sh")
        .args(["-c", "ls /proc/self/fd | wc -l"])
        .output()
        .unwrap();
    let plain = String::from_utf8(plain.stdout).unwrap();
    assert_eq!(
        lines[3],
        plain.trim(),
        "has no descriptor that this test would not pass on too"
    );
    let extra = lines[4..].iter().filter(|line| {
        // The last is set on a host with logind.
        ![
            "PATH=",
            "PWD=",
            "SHLVL=",
            "_=",
            "OLDPWD=",
            "XDG_SESSION_CLASS=",
        ]
        .iter()
        .any(|v| line.starts_with(v))
    });
    assert_eq!(extra.count(), 0, "{stdout}");
}

pub(crate) fn a_run_is_never_started_twice() {
    let run = SupervisorTestRun::from_command(&["sh", "-c", "echo ran; exit 3"]);
    assert!(run.supervise().success());
    let first = run.exit();
    for _ in 0..3 {
        assert_eq!(run.supervise().code(), Some(75));
    }
    assert_eq!(
        (run.output("stdout").as_str(), run.exit()),
        ("ran\n", first)
    );
}

pub(crate) fn only_one_of_many_supervisors_starts_the_command() {
    let run = SupervisorTestRun::from_command(&["sh", "-c", "echo ran"]);
    let children: Vec<_> = (0..8).map(|_| run.command().spawn().unwrap()).collect();
    let codes = children
        .into_iter()
        .map(|mut child| child.wait().unwrap().code());
    let mut codes: Vec<_> = codes.collect();
    codes.sort_unstable();
    assert_eq!(
        (codes[0], codes[1], codes[7]),
        (Some(0), Some(75), Some(75))
    );
    assert_eq!(run.output("stdout"), "ran\n");
}

pub(crate) fn nothing_outlives_the_command() {
    // A daemon in its own session, and a child in the command's session.
    let script = "sleep 1000 & echo $!; setsid sh -c 'echo $$; : > up; exec sleep 1000' & \
        until [ -e up ]; do sleep 0.01; done; exit 5";
    let run = SupervisorTestRun::from_command(&["sh", "-c", script]);
    run.supervise();
    assert_eq!(
        run.exit().cause,
        ExitCause::Exited {
            code: 5,
            out_of_memory: false
        }
    );
    let left: Vec<i32> = run
        .output("stdout")
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    assert_eq!(left.len(), 2);
    for pid in left {
        assert!(!is_alive(pid), "{pid}");
    }
}

pub(crate) fn a_command_dies_with_its_supervisor() {
    let run = SupervisorTestRun::from_command(&["sleep", "1000"]);
    let mut supervisor = run.command().spawn().unwrap();
    let started = until(|| run.started());
    supervisor.kill().unwrap();
    supervisor.wait().unwrap();
    until(|| {
        if is_alive(started.pid) {
            Err("the command lives".to_owned())
        } else {
            Ok(())
        }
    });
    assert!(!run.records().has_exit().unwrap());
    assert_eq!(
        run.supervise().code(),
        Some(75),
        "not again, whatever became of it"
    );
}

pub(crate) fn without_cgroups_a_daemon_dies_with_its_own_lost_run() {
    let script = "setsid env -i /bin/sh -c 'echo $$ > daemon; exec /bin/sleep 1000' & wait";
    let start = |attempt: &str, steps: Vec<IsolationStep>| {
        let run = SupervisorTestRun::with_spec(&["sh", "-c", script], |spec| {
            let uid = format!("daemon-{}", std::process::id());
            spec.env.insert("STOA_TASK_UID".into(), uid);
            spec.env.insert("STOA_ATTEMPT".into(), attempt.to_owned());
            spec.steps = steps;
        });
        let mut supervisor = run.command().spawn().unwrap();
        let daemon: i32 = until(|| read(&run.root.path().join("sandbox/daemon")));
        supervisor.kill().unwrap();
        supervisor.wait().unwrap();
        (run, daemon)
    };
    let spawned = start("0", vec![IsolationStep::Session]);
    let confined = vec![IsolationStep::Session, IsolationStep::NoNewPrivileges];
    let forked = start("1", confined);

    for (run, daemon) in [spawned, forked] {
        assert!(is_alive(daemon), "another run's end has killed it");
        let dir = run.records();
        follow::resolve_exit(&dir, DowntimeCause::Crashed).unwrap();
        until_true("the daemon's exit", || !is_alive(daemon));
    }
}

/// Needs the host's root.
pub(crate) fn a_device_is_denied_without_a_cgroup_that_filters() {
    let script = "head -c 1 /dev/zero | wc -c; head -c 1 /dev/full | wc -c";
    let run = SupervisorTestRun::with_spec(&["sh", "-c", script], |spec| {
        spec.steps = vec![IsolationStep::DenyDevices {
            files: vec!["/dev/full".into()],
            cgroups: vec![],
        }];
    });
    assert!(run.supervise().success());
    assert_eq!(run.output("stdout"), "1\n0\n");
    assert!(fs::File::open("/dev/full").is_ok(), "the host keeps it");
}

pub(crate) fn without_cgroups_a_daemon_of_exec_dies_with_its_run() {
    let run = SupervisorTestRun::with_spec(
        &["sh", "-c", "until [ -e end ]; do sleep 0.01; done"],
        |spec| {
            let uid = format!("exec-{}", std::process::id());
            spec.env.insert("STOA_TASK_UID".into(), uid);
            spec.env.insert("STOA_ATTEMPT".into(), "0".into());
            spec.steps = vec![IsolationStep::Session];
        },
    );
    let mut supervisor = run.command().spawn().unwrap();
    let dir = run.records();
    until_true("the start", || matches!(dir.started(), Ok(Some(_))));
    let script = "setsid env -i /bin/sh -c 'echo $$ > daemon; exec /bin/sleep 1000' &";
    let mut exec = Command::new(SUPERVISOR);
    exec.args(["--enter", "--dir"]).arg(dir.path());
    exec.args(["--member", "main", "--", "sh", "-c", script]);
    assert!(exec.status().unwrap().success());
    let daemon: i32 = until(|| read(&run.root.path().join("sandbox/daemon")));
    assert!(is_alive(daemon));

    fs::write(run.root.path().join("sandbox/end"), "").unwrap();
    assert!(supervisor.wait().unwrap().success());
    until_true("the daemon's exit", || !is_alive(daemon));
}

pub(crate) fn supervisors_are_small() {
    let run = SupervisorTestRun::from_command(&["sleep", "1000"]);
    let mut supervisor = run.command().spawn().unwrap();
    let started = until(|| run.started());
    let smaps = fs::read_to_string(format!("/proc/{}/smaps_rollup", supervisor.id())).unwrap();
    let own = smaps
        .lines()
        .filter(|line| line.starts_with("Private_Dirty:") || line.starts_with("Swap:"));
    let own_kib: u64 = own
        .map(|line| {
            line.split_whitespace()
                .nth(1)
                .unwrap()
                .parse::<u64>()
                .unwrap()
        })
        .sum();
    assert!(own_kib < 2048, "{own_kib} KiB are its own");
    Command::new("kill")
        .arg(started.pid.to_string())
        .status()
        .unwrap();
    supervisor.wait().unwrap();
}
