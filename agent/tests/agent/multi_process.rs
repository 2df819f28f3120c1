//! Supervisor tests of runs with several processes: plans in, records and output files out.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

use stoa_runtime::container_spec::{
    ContainerRole, HookAction, LifecycleHooks, PidNamespace, ProcessPlan, ProcessRecord,
    ProcessRestartPolicy,
};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::{ExitCause, IsolationStep, Kill, RunExit, RunSpec, StopReason};
use tempfile::TempDir;

use super::supervisor::SUPERVISOR;
use super::wait::until_true;

struct MultiProcessRun {
    root: TempDir,
}

fn plan(name: &str, role: ContainerRole, script: &str) -> ProcessPlan {
    ProcessPlan {
        name: name.to_owned(),
        role,
        command: ["sh", "-c", script].map(str::to_owned).into(),
        env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        steps: vec![IsolationStep::Session],
        stop_signal: 15,
        restart: match role {
            ContainerRole::Sidecar => ProcessRestartPolicy::Always,
            ContainerRole::Init | ContainerRole::Main | ContainerRole::Ephemeral => {
                ProcessRestartPolicy::Never
            }
        },
        ..ProcessPlan::default()
    }
}

impl MultiProcessRun {
    fn from_plans(plans: impl IntoIterator<Item = ProcessPlan>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let run = Self { root };
        let spec = RunSpec {
            sandbox: run.sandbox(),
            grace_ms: Some(20_000),
            ..RunSpec::default()
        };
        let place = |plan: ProcessPlan| ProcessPlan {
            working_dir: run.sandbox(),
            ..plan
        };
        let plans: Vec<ProcessPlan> = plans.into_iter().map(place).collect();
        fs::create_dir(run.sandbox()).unwrap();
        run.records().create(&spec).unwrap();
        run.records().write_plans(&plans).unwrap();
        run
    }

    fn records(&self) -> RunDir {
        RunDir::new(self.root.path().join("run"))
    }

    fn sandbox(&self) -> PathBuf {
        self.root.path().join("sandbox")
    }

    fn record_path(&self, name: &str) -> PathBuf {
        self.root.path().join("run").join(name)
    }

    fn start(&self) -> Child {
        let mut command = Command::new(SUPERVISOR);
        command
            .arg("--dir")
            .arg(self.record_path(""))
            .spawn()
            .unwrap()
    }

    /// Supervises the run until it ends.
    fn run_to_exit(&self) -> RunExit {
        assert!(self.start().wait().unwrap().success());
        self.read_exit()
    }

    fn read_exit(&self) -> RunExit {
        self.records().exit().unwrap().unwrap()
    }

    /// Returns a process's record, once it has been written.
    fn read_record(&self, name: &str) -> Option<ProcessRecord> {
        self.records().process_record(name).unwrap()
    }

    fn file(&self, name: &str) -> String {
        fs::read_to_string(self.sandbox().join(name)).unwrap()
    }

    fn until_file(&self, name: &str) {
        let file = self.sandbox().join(name);
        until_true(name, || file.exists());
    }
}

fn exited(code: i32) -> ExitCause {
    ExitCause::Exited {
        code,
        out_of_memory: false,
    }
}

fn hook(script: &str) -> Option<HookAction> {
    let command = ["sh", "-c", script].map(str::to_owned);
    Some(HookAction::Command(command.into()))
}

/// A script that runs until it gets SIGTERM, and logs that.
fn until_sigterm(name: &str) -> String {
    format!("trap 'echo {name} >> order; exit 0' TERM; : > {name}.up; while :; do sleep 0.02; done")
}

/// A script that waits for a file and then runs a command.
fn after_file(file: &str, then: &str) -> String {
    format!("until [ -e {file} ]; do sleep 0.02; done; {then}")
}

pub(crate) fn processes_start_in_order_and_stop_in_reverse() {
    let one = until_sigterm("one");
    let two = until_sigterm("two");
    let main = after_file(
        "one.up",
        &after_file("two.up", "echo main >> order; echo hello"),
    );
    let run = MultiProcessRun::from_plans([
        plan(
            "first",
            ContainerRole::Init,
            "echo first >> order; echo out; echo err >&2",
        ),
        plan("one", ContainerRole::Sidecar, &one),
        plan("two", ContainerRole::Sidecar, &two),
        plan("second", ContainerRole::Init, "echo second >> order"),
        plan("main", ContainerRole::Main, &main),
    ]);
    assert_eq!(run.run_to_exit().cause, exited(0));
    assert_eq!(run.file("order"), "first\nsecond\nmain\ntwo\none\n");
    assert_eq!(run.file("first.stdout"), "out\n");
    assert_eq!(run.file("first.stderr"), "err\n");
    assert_eq!(run.file("stdout"), "hello\n");
    let progress = run.read_record("two").unwrap();
    assert_eq!((progress.running, progress.restarts), (None, 0));
    assert_eq!(progress.ended.unwrap().0, 0);
}

pub(crate) fn the_first_failure_ends_the_run_for_all() {
    let run = MultiProcessRun::from_plans([
        plan("web", ContainerRole::Main, &until_sigterm("web")),
        plan("job", ContainerRole::Main, &after_file("web.up", "exit 3")),
    ]);
    assert_eq!(run.run_to_exit().cause, exited(3));
    assert_eq!(run.file("order"), "web\n");
    let missing = ProcessPlan {
        command: vec!["no-such-program".to_owned()],
        secret_program: Some("$(KEY)".to_owned()),
        ..plan("init", ContainerRole::Init, "")
    };
    let run = MultiProcessRun::from_plans([missing, plan("main", ContainerRole::Main, ": > ran")]);
    let cause = run.run_to_exit().cause;
    assert!(
        matches!(cause, ExitCause::NotLaunched { code: 127, .. }),
        "{cause:?}"
    );
    let refused = run.read_record("init").unwrap().refused.unwrap();
    assert_eq!(
        refused,
        "cannot run \"$(KEY)\": there is no such program on this host"
    );
    assert!(!run.sandbox().join("ran").exists());
}

pub(crate) fn hooks_run_beside_their_process() {
    let web = ProcessPlan {
        hooks: LifecycleHooks {
            started: hook("echo hooked; pwd > draft; mv draft started"),
            stopping: hook("echo hook >> order"),
        },
        ..plan("web", ContainerRole::Main, &until_sigterm("web"))
    };
    let job = after_file("web.up", &after_file("started", "exit 4"));
    let run = MultiProcessRun::from_plans([web, plan("job", ContainerRole::Main, &job)]);
    assert_eq!(run.run_to_exit().cause, exited(4));
    let sandbox = run.sandbox().canonicalize().unwrap();
    assert_eq!(run.file("started").trim(), sandbox.to_str().unwrap());
    assert_eq!(run.file("order"), "hook\nweb\n");
    assert_eq!(run.file("web.stdout"), "hooked\n");
    let spoiled = ProcessPlan {
        hooks: LifecycleHooks {
            started: hook("exit 9"),
            stopping: None,
        },
        ..plan("web", ContainerRole::Main, "exec sleep 1000")
    };
    let cause = MultiProcessRun::from_plans([spoiled]).run_to_exit().cause;
    let ExitCause::NotLaunched { message, .. } = &cause else {
        panic!("{cause:?}");
    };
    assert!(message.contains("exit code 9"), "{message}");
}

pub(crate) fn the_agent_stops_a_run_through_its_supervisor() {
    let killed = ExitCause::Signaled {
        signal: 9,
        out_of_memory: false,
    };
    // The second deadline has already passed when the stop request arrives.
    for (deadline_ms, cause, order) in [
        (1_000_000_000_000, exited(0), "main\nside\n"),
        (1, killed, ""),
    ] {
        let run = MultiProcessRun::from_plans([
            plan("side", ContainerRole::Sidecar, &until_sigterm("side")),
            plan("main", ContainerRole::Main, &until_sigterm("main")),
        ]);
        let mut supervisor = run.start();
        run.until_file("side.up");
        run.until_file("main.up");
        let stop = StopReason::Requested;
        let kill = serde_json::to_vec(&Kill { deadline_ms, stop }).unwrap();
        fs::write(run.record_path("killing"), kill).unwrap();
        request_stop(&mut supervisor);
        let order_was = fs::read_to_string(run.sandbox().join("order")).unwrap_or_default();
        assert_eq!(order_was, order);
        let end = run.read_exit();
        assert_eq!((end.cause, end.stopped), (cause, None));
    }
}

/// Requests a supervisor to stop its run, and waits for it.
fn request_stop(supervisor: &mut Child) {
    let mut kill = Command::new("kill");
    kill.args(["-TERM", &supervisor.id().to_string()]);
    assert!(kill.status().unwrap().success());
    assert!(supervisor.wait().unwrap().success());
}

/// As after a failed liveness probe: the process counts as failed although it exits with 0.
pub(crate) fn a_process_stopped_for_a_probe_counts_as_failed() {
    let run =
        MultiProcessRun::from_plans([plan("main", ContainerRole::Main, &until_sigterm("main"))]);
    let mut supervisor = run.start();
    run.until_file("main.up");
    until_true("the start is written down", || {
        run.read_record("main").is_some()
    });
    let (command, _) = run.read_record("main").unwrap().running.unwrap();
    fs::write(run.record_path("members/main.fault"), "").unwrap();
    let mut kill = Command::new("kill");
    kill.args(["-TERM", &command.to_string()]);
    assert!(kill.status().unwrap().success());
    assert!(supervisor.wait().unwrap().success());
    let cause = run.read_exit().cause;
    assert!(
        matches!(cause, ExitCause::Signaled { signal: 15, .. }),
        "{cause:?}"
    );
}

pub(crate) fn leftover_children_are_killed_with_their_process() {
    let look = "for i in $(seq 500); do kill -0 $(cat left) 2>/dev/null || exit 0; sleep 0.02; done; exit 7";
    let run = MultiProcessRun::from_plans([
        plan("init", ContainerRole::Init, "sleep 1000 & echo $! > left"),
        plan("main", ContainerRole::Main, look),
    ]);
    assert_eq!(run.run_to_exit().cause, exited(0));
}

pub(crate) fn a_failed_process_is_restarted() {
    let script = "echo ran; [ -e once ] && exit 0; : > once; exit 1";
    let main = ProcessPlan {
        restart: ProcessRestartPolicy::OnFailure,
        ..plan("main", ContainerRole::Main, script)
    };
    let run = MultiProcessRun::from_plans([main]);
    assert_eq!(run.run_to_exit().cause, exited(0));
    assert_eq!(run.file("stdout"), "ran\nran\n");
    assert_eq!(run.read_record("main").unwrap().restarts, 1);
}

pub(crate) fn exec_joins_the_environment_of_the_process() {
    let run =
        MultiProcessRun::from_plans([plan("main", ContainerRole::Main, &until_sigterm("main"))]);
    let mut supervisor = run.start();
    run.until_file("main.up");
    until_true("the start is written down", || {
        run.read_record("main").is_some()
    });
    let enter = |member: &str, script: &str| {
        let mut command = Command::new(SUPERVISOR);
        command.arg("--enter").arg("--dir").arg(run.record_path(""));
        command.args(["--member", member, "--", "sh", "-c", script]);
        command.output().unwrap()
    };
    let output = enter("main", "pwd; exit 3");
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let sandbox = run.sandbox().canonicalize().unwrap();
    let seen = String::from_utf8(output.stdout).unwrap();
    assert_eq!(seen.trim(), sandbox.to_str().unwrap());
    let output = enter("other", "true");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains("there is no process \"other\""), "{said}");
    fs::write(run.record_path("paused"), "").unwrap();
    let said = String::from_utf8(enter("main", "true").stderr).unwrap();
    assert!(said.contains("the task is frozen"), "{said}");
    fs::remove_file(run.record_path("paused")).unwrap();
    let mut command = Command::new(SUPERVISOR);
    command.arg("--enter").arg("--dir").arg(run.record_path(""));
    command.args(["--member", "main", "--", "sh", "-c"]);
    let mut visitor = command
        .arg("sleep 1000 & echo $! > child.new; mv child.new child; wait")
        .spawn()
        .unwrap();
    run.until_file("child");
    let mut kill = Command::new("kill");
    kill.args(["-TERM", &visitor.id().to_string()]);
    assert!(kill.status().unwrap().success());
    assert_eq!(visitor.wait().unwrap().code(), Some(137));
    let child = format!("/proc/{}/stat", run.file("child").trim());
    until_true("what the visitor started has ended", || {
        fs::read_to_string(&child).map_or(true, |stat| stat.contains(") Z "))
    });
    request_stop(&mut supervisor);
}

/// Checks whether this host lets this user create PID namespaces.
pub(crate) fn can_create_pid_namespaces() -> Result<(), String> {
    let tried = Command::new("unshare")
        .args(["--pid", "--fork", "true"])
        .output();
    match tried {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(e) => Err(format!("unshare: {e}")),
    }
}

pub(crate) fn a_process_joins_the_pid_namespace_of_another() {
    let record = "readlink /proc/self/ns/pid";
    let script = format!("echo $$ $({record}); {}", until_sigterm("target"));
    let target = ProcessPlan {
        pid_namespace: Some(PidNamespace::Private),
        ..plan("target", ContainerRole::Sidecar, &script)
    };
    let joining = ProcessPlan {
        pid_namespace: Some(PidNamespace::Container("target".to_owned())),
        ..plan(
            "main",
            ContainerRole::Main,
            &after_file("target.up", record),
        )
    };
    let run = MultiProcessRun::from_plans([target, joining.clone()]);
    assert_eq!(run.run_to_exit().cause, exited(0));
    assert_eq!(
        run.file("target.stdout"),
        format!("1 {}", run.file("stdout"))
    );
    let cause = MultiProcessRun::from_plans([joining]).run_to_exit().cause;
    assert!(format!("{cause:?}").contains("is not running"), "{cause:?}");
}

pub(crate) fn pid_1_forwards_signals_and_reports_the_exit() {
    let apart = |script: &str| ProcessPlan {
        own_pids: true,
        ..plan("main", ContainerRole::Main, script)
    };
    let trapping =
        "trap 'echo term; exit 5' TERM; echo $$; kill -TERM 1; while :; do sleep 0.02; done";
    let run = MultiProcessRun::from_plans([apart(trapping)]);
    assert_eq!(run.run_to_exit().cause, exited(5));
    assert_eq!(run.file("stdout"), "2\nterm\n");
    let run = MultiProcessRun::from_plans([apart("sleep 1000 & kill -KILL $$")]);
    let signaled = ExitCause::Signaled {
        signal: 9,
        out_of_memory: false,
    };
    assert_eq!(run.run_to_exit().cause, signaled);
    // Each start needs its own namespace.
    let twice = "[ -e once ] && exit 0; : > once; exit 1";
    let again = ProcessPlan {
        restart: ProcessRestartPolicy::OnFailure,
        ..apart(twice)
    };
    assert_eq!(
        MultiProcessRun::from_plans([again]).run_to_exit().cause,
        exited(0)
    );
}
