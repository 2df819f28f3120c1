//! Supervisor tests of pilots: a plan and ranges in, a journal and the files of each index out.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use stoa_manifests::kinds::{PilotRange, PilotSpec};
use stoa_runtime::container_spec::{ProcessPlan, RunContainers, RunDirectives};
use stoa_runtime::edge::files::journal::JournalReader;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::process::follow;
use stoa_runtime::exit::ToleratedInterruptions;
use stoa_runtime::isolate::INDEX_PLACEHOLDER;
use stoa_runtime::pilot::{IndexExit, IndexRunId, JournalUpdate};
use stoa_runtime::{ExitCause, IsolationStep, Kill, RunExit, RunSpec, StopReason};
use tempfile::TempDir;

use super::supervisor::SUPERVISOR;
use super::wait::until_true;

struct TestPilot {
    root: TempDir,
    dir: RunDir,
    spec: RunSpec,
}

fn one_range(indexes: &str) -> PilotSpec {
    PilotSpec {
        ranges: vec![PilotRange {
            serial: 1,
            indexes: indexes.to_owned(),
            run: 0,
        }],
        last_serial: 1,
        is_ending: true,
        ..PilotSpec::default()
    }
}

impl TestPilot {
    /// The script has its index in `$I`, and a directory outside the sandbox in `$SHARED`.
    fn new(script: &str, change: impl FnOnce(&mut RunContainers, &mut ProcessPlan)) -> Self {
        let root = tempfile::tempdir().unwrap();
        let sandbox = root.path().join("sandbox");
        fs::create_dir(&sandbox).unwrap();
        let mut containers = RunContainers {
            is_pilot: true,
            ..RunContainers::default()
        };
        let mut plan = ProcessPlan {
            name: "main".to_owned(),
            command: ["sh", "-c", script].map(str::to_owned).into(),
            env: BTreeMap::from([
                ("PATH".to_owned(), "/usr/bin:/bin".to_owned()),
                ("I".to_owned(), INDEX_PLACEHOLDER.to_owned()),
                ("SHARED".to_owned(), root.path().display().to_string()),
            ]),
            working_dir: sandbox.clone(),
            steps: vec![IsolationStep::Session],
            stop_signal: 15,
            ..ProcessPlan::default()
        };
        change(&mut containers, &mut plan);
        let spec = RunSpec {
            sandbox,
            grace_ms: Some(500),
            container_spec: Some(containers),
            ..RunSpec::default()
        };
        let dir = RunDir::new(root.path().join("run"));
        dir.create(&spec).unwrap();
        dir.write_plans(&[plan]).unwrap();
        Self { root, dir, spec }
    }

    fn direct(&self, pilot: PilotSpec) {
        let directives = RunDirectives {
            pilot: Some(pilot),
            ..RunDirectives::default()
        };
        self.dir.write_directives(&directives).unwrap();
        follow::notify_supervisor(&self.dir).unwrap();
    }

    fn start(&self, pilot: PilotSpec) -> Child {
        self.direct(pilot);
        let mut command = Command::new(SUPERVISOR);
        command.arg("--dir").arg(self.dir.path()).spawn().unwrap()
    }

    fn finish(&self, mut supervisor: Child) -> (RunExit, JournalUpdate) {
        until_true("the pilot ends", || self.dir.has_exit().unwrap());
        assert!(supervisor.wait().unwrap().success());
        let mut reader = JournalReader::open(&self.dir).unwrap().unwrap();
        let journal = reader.read_durably(&self.spec).unwrap();
        (self.dir.exit().unwrap().unwrap(), journal)
    }

    fn run(&self, indexes: &str) -> (RunExit, JournalUpdate) {
        self.finish(self.start(one_range(indexes)))
    }

    fn shared(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn file(&self, index: i32, name: &str) -> String {
        let files = self.dir.index_files(IndexRunId { index, run: 0 });
        fs::read_to_string(files.join(name)).unwrap()
    }
}

/// Returns the index of each row, with the reason why it is no success.
fn results(journal: &JournalUpdate) -> Vec<(i32, Option<&'static str>)> {
    let result = |row: &IndexExit| {
        let tolerated = ToleratedInterruptions::default();
        let status = row.exit.terminal_status(row.killed, tolerated);
        (row.id.index, status.reason)
    };
    journal.ended.iter().map(result).collect()
}

pub(crate) fn each_index_has_its_own_result_files_and_processes() {
    let script = r#"
        found=$(ls -A); echo "$found" > found
        if [ $I = 1 ]; then setsid sleep 1000 & echo $! > $SHARED/daemon; fi
        if [ $I = 2 ] && kill -0 $(cat $SHARED/daemon); then exit 1; fi
        [ $I != 4 ]"#;
    let pilot = TestPilot::new(script, |_, _| {});
    let (exit, journal) = pilot.run("1-2,4-5");

    assert!(exit.is_success(), "{exit:?}");
    let failed = Some("CommandFailed");
    assert_eq!(
        results(&journal),
        [(1, None), (2, None), (4, failed), (5, None)]
    );
    assert_eq!((journal.running, journal.closed_serial), (None, 1));
    for index in [1, 2, 4, 5] {
        assert_eq!(pilot.file(index, "found"), "\n");
    }
    let daemon = fs::read_to_string(pilot.shared("daemon")).unwrap();
    assert!(!Path::new("/proc").join(daemon.trim()).exists());
}

pub(crate) fn the_time_limit_applies_to_each_index() {
    let script = "[ $I = 1 ] || exit 0; trap '' TERM; sleep 1000";
    let pilot = TestPilot::new(script, |run, _| run.run_max_ms = Some(2_000));
    let (exit, journal) = pilot.run("0-2");

    assert!(exit.is_success(), "{exit:?}");
    let late = Some("DeadlineExceeded");
    assert_eq!(results(&journal), [(0, None), (1, late), (2, None)]);
}

/// The first index waits, and exits with 0 on SIGTERM.
const SAVES_ON_SIGTERM: &str =
    "[ $I = 0 ] || exit 0; trap 'exit 0' TERM; sleep 1000 & : > $SHARED/up; wait";

pub(crate) fn cancelled_indexes_are_stopped_or_skipped() {
    let pilot = TestPilot::new(SAVES_ON_SIGTERM, |_, _| {});
    let supervisor = pilot.start(one_range("0-2"));
    until_true("the index runs", || pilot.shared("up").exists());
    pilot.direct(PilotSpec {
        cancelled: "0-1".to_owned(),
        ..one_range("0-2")
    });
    let (exit, journal) = pilot.finish(supervisor);

    assert!(exit.is_success(), "{exit:?}");
    let killed = Some(StopReason::Requested.reason());
    assert_eq!(results(&journal), [(0, killed), (2, None)]);
}

pub(crate) fn a_stopped_pilot_stops_its_index_and_starts_no_other() {
    let pilot = TestPilot::new(SAVES_ON_SIGTERM, |_, _| {});
    let supervisor = pilot.start(one_range("0-2"));
    until_true("the index runs", || pilot.shared("up").exists());
    let stop = StopReason::SpecChanged;
    let deadline_ms = clock::now_ms() + 2_000;
    pilot.dir.write_kill(&Kill { deadline_ms, stop }).unwrap();
    follow::interrupt_supervisor(&pilot.dir).unwrap();
    let (exit, journal) = pilot.finish(supervisor);

    assert_eq!(exit.effective_stop(Some(stop)), Some(stop));
    assert_eq!(results(&journal), [(0, Some(stop.reason()))]);
}

pub(crate) fn a_missing_program_fails_the_index_and_a_missing_directory_the_pilot() {
    let pilot = TestPilot::new("", |_, plan| plan.command[0] = "no-such-program".to_owned());
    let (exit, journal) = pilot.run("0-1");
    assert!(exit.is_success(), "{exit:?}");
    assert_eq!(journal.ended.len(), 2);
    for row in journal.ended {
        assert!(
            matches!(row.exit.cause, ExitCause::NotLaunched { code: 127, .. }),
            "{row:?}"
        );
    }

    let pilot = TestPilot::new("", |_, plan| plan.working_dir.push("missing"));
    let (exit, journal) = pilot.run("0-1");
    assert!(
        matches!(exit.cause, ExitCause::NotLaunched { .. }),
        "{exit:?}"
    );
    assert_eq!((journal.ended.len(), journal.running), (0, None));
}

pub(crate) fn an_index_whose_launcher_dies_is_no_success() {
    let pilot = TestPilot::new("kill -KILL $PPID", |_, _| {});
    let (exit, journal) = pilot.run("0-1");

    assert!(
        matches!(exit.cause, ExitCause::Signaled { signal: 9, .. }),
        "{exit:?}"
    );
    assert!(journal.ended.is_empty());
    assert_eq!(journal.running.map(|(id, _)| id.index), Some(0));
}
