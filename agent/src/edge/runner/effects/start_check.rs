//! The agent's test that it can start a run. It starts one by the path that all runs take, in a directory
//! of its own, so that nothing else takes it for a task. While it fails, the agent has the condition
//! `StartsFailing`, and gets no work.
//!
//! The run belongs to no user and needs nothing that a task can choose, so no task can make it fail.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::future::BoxFuture;
use stoa_manifests::kinds::agent::{CANNOT_START_RUNS, is_about_limits};
use stoa_manifests::resources::Resources;
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use stoa_runtime::edge::files::disk_space::measure;
use stoa_runtime::exit::ToleratedInterruptions;
use stoa_runtime::{CgroupLimits, ExitCause, RunId, RunRequests, RunSpec};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::EffectRunner;
use crate::start_remedy::remedy;
use crate::task::{Event, RunEvent};

/// The name of the test's directory and of its run.
const NAME: &str = "start-check";

/// The interval between tests while they pass. It shows a fault of a host that gets no work.
const PASSING_INTERVAL: Duration = Duration::from_secs(30);

/// The interval while they fail, which is how soon a repaired host takes work again.
const FAILING_INTERVAL: Duration = Duration::from_secs(3);

/// A test takes milliseconds, and a few seconds on an overloaded host.
const TIMEOUT: Duration = Duration::from_secs(25);

/// More than the events of one run, which are read only after its end.
const EVENTS_MAX: usize = 64;

/// The limits that the host does not enforce, or what has failed.
type CheckResult = Result<Vec<String>, String>;

/// What the agent remembers of its tests.
#[derive(Debug, Default)]
pub(super) struct StartCheck {
    last_begun: Option<Instant>,
    /// A test that has timed out. No other starts beside it.
    hung: Option<JoinHandle<CheckResult>>,
    /// Whether a test has had CPU and memory limits. A host that never had them runs tasks without.
    had_limits: bool,
}

impl EffectRunner {
    /// Tests now and then, forever.
    pub(crate) async fn check_starts_periodically(self) {
        loop {
            self.check_start().await;
            let begun = Instant::now();
            // Another caller's test may fail in the meantime.
            loop {
                sleep(FAILING_INTERVAL).await;
                if self.host_fault().is_some() || begun.elapsed() >= PASSING_INTERVAL {
                    break;
                }
            }
        }
    }

    /// Starts a test, and does not wait for it.
    pub(super) fn request_start_check(&self) {
        let this = self.clone();
        tokio::spawn(async move { this.check_start().await });
    }

    /// Turns the cause of a failed start into a fault of the host, if the test fails too.
    pub(super) async fn blame_host(&self, cause: ExitCause) -> ExitCause {
        let Some(message) = cause.start_failure().filter(|_| self.start_check.is_some()) else {
            return cause;
        };
        if self.host_fault().is_none() {
            self.check_start().await;
        }
        match self.host_fault() {
            Some(_) => ExitCause::host_fault(message),
            None => cause,
        }
    }

    fn host_fault(&self) -> Option<String> {
        self.preparer.starts_failing.message()
    }

    /// Updates the condition. Callers who wait together share one test.
    async fn check_start(&self) {
        let Some(check) = &self.start_check else {
            return;
        };
        let requested = Instant::now();
        let mut check = check.lock().await;
        if check.last_begun.is_some_and(|begun| begun > requested) {
            return;
        }

        check.last_begun = Some(Instant::now());
        let hung = check.hung.take();
        let mut test = hung.unwrap_or_else(|| tokio::spawn(self.clone().start_test_run()));
        let result = match timeout(TIMEOUT, &mut test).await {
            Ok(done) => done.unwrap_or_else(|panic| Err(panic.to_string())),
            Err(_elapsed) => {
                check.hung = Some(test);
                Err(format!(
                    "a test run has not started in {} s, so the disk hangs or the host is overloaded",
                    TIMEOUT.as_secs()
                ))
            }
        };
        let failure = match result {
            Ok(notes) => {
                let lost = notes.into_iter().find(|note| is_about_limits(note));
                check.had_limits |= lost.is_none();
                let lost = lost.filter(|_| check.had_limits);
                lost.map(|note| format!("the agent can no longer create cgroups: {note}"))
            }
            Err(failure) => Some(failure),
        };

        let dir = self.data_dir.root().display();
        self.preparer.starts_failing.set(failure.map(|failure| {
            let remedy = remedy(&failure);
            let message = format!("the agent cannot start a run in {dir}: {failure}; {remedy}");
            (CANNOT_START_RUNS, message)
        }));
    }

    /// The future is boxed because a run's end can lead to a test.
    fn start_test_run(self) -> BoxFuture<'static, CheckResult> {
        Box::pin(async move {
            let real = self.data_dir.clone();
            let opened = spawn_blocking(move || open_test_dir(&real)).await;
            let data_dir = Arc::new(opened.map_err(|panic| panic.to_string())??);
            let (events, inbox) = mpsc::channel(EVENTS_MAX);
            let runner = Self {
                data_dir: data_dir.clone(),
                events,
                start_check: None,
                ..self
            };
            let result = runner.run_to_end(inbox).await;
            // The next test reports a directory that cannot be removed.
            let _removed = spawn_blocking(move || remove_tree(data_dir.root())).await;
            result
        })
    }

    async fn run_to_end(&self, mut inbox: mpsc::Receiver<Event>) -> CheckResult {
        let id = RunId::new(NAME, 0).expect("the name is a valid uid");
        self.checkpoint(id.clone(), self.test_spec(&id)).await;
        let mut not_enforced = Vec::new();
        while let Ok(event) = inbox.try_recv() {
            if let Event::Prepared(_, notes) = event {
                not_enforced = notes;
                self.spawn(id.clone()).await;
            } else if let Event::Run(_, RunEvent::Ended(end)) = event {
                // Any exit shows that the program was executed.
                if matches!(
                    end.cause,
                    ExitCause::Exited { .. } | ExitCause::Signaled { .. }
                ) {
                    return Ok(not_enforced);
                }
                let status = end.terminal_status(None, ToleratedInterruptions::default());
                return Err(status.message.unwrap_or_default());
            }
        }
        Err("a test run has ended without a result".to_owned())
    }

    /// The program is the supervisor's own, which exits at once without arguments. A host need have no other.
    fn test_spec(&self, id: &RunId) -> RunSpec {
        let arguments = self.supervisor.iter().skip(1).cloned();
        let none = Resources::default();
        RunSpec {
            name: NAME.to_owned(),
            command: Vec::from_iter(["/proc/self/exe".to_owned()].into_iter().chain(arguments)),
            sandbox: self.data_dir.sandbox(id),
            limits: CgroupLimits::new(&none, &none, 64),
            // A critical run is in no namespace's cgroup.
            requests: Some(RunRequests {
                is_critical: true,
                ..RunRequests::default()
            }),
            ..RunSpec::default()
        }
    }
}

/// Creates the test's directory. It first reads a file that every start needs, because the errors of
/// a start do not name it.
fn open_test_dir(real: &AgentDataDir) -> Result<AgentDataDir, String> {
    let failed = |what: &'static str| move |error: io::Error| format!("cannot {what}: {error}");
    fs::read("/proc/self/stat").map_err(failed("read /proc/self/stat"))?;
    real.verify().map_err(|error| error.to_string())?;

    let path = real.root().join(NAME);
    let opened = remove_tree(&path).and_then(|()| AgentDataDir::open(&path));
    let lacks_inodes =
        || measure(real.root()).is_ok_and(|disk| disk.inodes > 0 && disk.free_inodes == 0);
    opened.map_err(|error| {
        if lacks_inodes() {
            failed("create a directory, because no inode is free")(error)
        } else {
            failed("create a directory")(error)
        }
    })
}
