//! Watches the processes of runs that are more than a plain command: performs their checks, and tells the machine
//! how they fare.
//!
//! `life/scene.rs` decides. Each run has one [`Watch`], which sleeps until a process starts or ends, or a check is
//! due.

mod ask;
pub(crate) mod namespace;
mod tls;

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, warn};

use super::files::home::Home;
use super::files::run::RunDir;
use super::kernel::clock;
use super::kernel::closed::Closed;
use super::kernel::inotify::Changes;
use super::process::kill;
use crate::life::check::{Ask, Check, Purpose};
use crate::life::scene::{Health, Now, Question, Scene, Verdict};
use crate::task::{Event, Note, RunId, Standing};
use ask::{Asked, Place};

/// Commands that run at a time to check processes. Each costs a process of its own.
const COMMANDS_MAX: usize = 16;

/// Other checks at a time.
const CALLS_MAX: usize = 256;

/// A check that takes longer costs little by then, and lets others begin: a few tasks that hang, and may do so for an
/// hour, would keep all others from being asked.
const TURN: Duration = Duration::from_secs(2);

/// Time between asking and force where the task names none, as in Mesos.
const GRACE_MS: u64 = 3_000;

/// What a process has at least between being asked and force, however long its hook took. As the kubelet's.
const AFTER_HOOK: Duration = Duration::from_secs(2);

/// Pause before another look after an error of the machine (no descriptors left).
const RETRY: Duration = Duration::from_secs(5);

/// What the watches of all runs share.
#[derive(Debug)]
pub(crate) struct Checks {
    home: Arc<Home>,
    supervisor: Arc<[String]>,
    /// The first word of that leads here.
    _program: Option<Closed>,
    events: mpsc::Sender<Event>,
    commands: Semaphore,
    calls: Semaphore,
}

impl Checks {
    /// `supervisor`: the program that enters the surroundings of a process, and its arguments.
    pub(crate) fn new(home: Arc<Home>, supervisor: &[String], events: mpsc::Sender<Event>) -> Self {
        let program = supervisor.first();
        let program = program.map(|program| Closed::new(Path::new(program)));
        // It would start itself again from there otherwise, for each check.
        let path = program.as_ref().map(|program| program.path().display());
        let words = supervisor.iter().skip(1).cloned();
        Self {
            home,
            supervisor: path
                .map(|path| path.to_string())
                .into_iter()
                .chain(words)
                .collect(),
            _program: program,
            events,
            commands: Semaphore::new(COMMANDS_MAX),
            calls: Semaphore::new(CALLS_MAX),
        }
    }

    /// The processes of a run have been started, or are attended again after a restart of the agent: tells the
    /// machine how they fare, and watches them from here on. Call it just before the machine hears that the run
    /// has started, so that one report says both. Nothing is done for a plain command.
    pub(crate) async fn begin(self: &Arc<Self>, id: &RunId) {
        if self.home.run(id).has_plans() {
            self.tell(id).await;
            let shared = Arc::clone(self);
            let watch = Watch {
                shared,
                id: id.clone(),
            };
            tokio::spawn(watch.run());
        }
    }

    /// Tells the machine how the processes of a run fare. Call it just before the machine hears that the run is
    /// over: nothing is reported of it after that.
    pub(crate) async fn tell(&self, id: &RunId) {
        match notes(&self.home.run(id)) {
            Ok(notes) => {
                for note in notes {
                    self.send(Event::Noted(id.clone(), note)).await;
                }
            }
            Err(error) => warn!(run = %id, %error, "cannot read how its processes fare"),
        }
    }

    async fn send(&self, event: Event) {
        // The main loop is gone only when the agent stops; the disk tells the next one.
        let _stopping = self.events.send(event).await;
    }

    /// Performs a check in its turn. The wait for that is not the process's fault.
    async fn ask(&self, asked: &Asked, check: &Check) -> Result<(), String> {
        let turns = match check.ask {
            Ask::Command(_) => &self.commands,
            Ask::Http { .. } | Ask::Tcp(_) | Ask::Grpc { .. } | Ask::Never(_) => &self.calls,
        };
        // Nobody closes the semaphores.
        let turn = turns.acquire().await;
        let answer = asked.answer(check);
        tokio::pin!(answer);
        match timeout(TURN, &mut answer).await {
            Ok(answer) => answer,
            Err(_slow) => {
                drop(turn);
                answer.await
            }
        }
    }
}

/// What the files of a run say of its processes. After a restart of the agent, runs that have ended meanwhile need
/// it, too. Empty for a plain command.
///
/// # Errors
/// When the files cannot be read.
pub(crate) fn notes(dir: &RunDir) -> io::Result<Vec<Note>> {
    let Some(Opened { mut scene, .. }) = open(dir, 0)? else {
        return Ok(vec![]);
    };
    look(&mut scene, dir)?;
    let fault = scene.health().fault.map(Note::Fault);
    let standing = scene.standing(dir.end()?.is_some(), now());
    let standing = Note::Standing(Arc::new(standing));
    Ok(fault.into_iter().chain([standing]).collect())
}

/// Watches one run until it is over.
#[derive(Debug)]
pub(crate) struct Watch {
    shared: Arc<Checks>,
    id: RunId,
}

/// What the machine was told last, and the next agent.
#[derive(Debug)]
struct Told {
    standing: Arc<Standing>,
    health: Health,
}

impl Watch {
    /// Returns when the run is over, and at once for a plain command.
    pub(crate) async fn run(self) {
        let dir = self.shared.home.run(&self.id);
        while let Err(error) = self.follow(&dir).await {
            if !dir.path().exists() {
                return;
            }
            warn!(run = %self.id, %error, "cannot watch the processes of a run; trying again");
            sleep(RETRY).await;
        }
    }

    async fn follow(&self, dir: &RunDir) -> io::Result<()> {
        let mut hasher = DefaultHasher::new();
        self.id.to_string().hash(&mut hasher);
        let Some(opened) = open(dir, hasher.finish())? else {
            return Ok(());
        };
        let Opened {
            mut scene,
            place,
            grace_ms,
        } = opened;
        dir.ensure_members()?;
        let changes = Changes::new();
        changes.add_dir(dir.path())?;
        changes.add_dir(&dir.path().join("members"))?;
        let (mut answers, mut stops) = (JoinSet::new(), JoinSet::new());
        let mut told = None;
        look(&mut scene, dir)?;
        while !is_over(dir)? {
            let overtime = scene.overtime(now());
            for question in scene.questions(now()) {
                answers.spawn(self.ask(&place, dir, question));
            }
            self.tell(&mut scene, dir, &mut told).await;
            if let Some(fault) = overtime {
                self.shared
                    .send(Event::Failing(self.id.clone(), fault))
                    .await;
            }
            let answered = tokio::select! {
                () = changes.wait() => {
                    look(&mut scene, dir)?;
                    continue;
                }
                () = clock::until(scene.wake_ms()) => continue,
                Some(answered) = answers.join_next() => answered,
                Some(_stopped) = stops.join_next() => continue,
            };
            let (question, answer) = answered.map_err(io::Error::other)?;
            debug!(run = %self.id, process = question.name, ?answer, "a check");
            match scene.answered(&question, answer, now()) {
                None => {}
                Some(Verdict::Run(fault)) => {
                    // The next agent has to know why, too.
                    self.tell(&mut scene, dir, &mut told).await;
                    self.shared
                        .send(Event::Failing(self.id.clone(), fault))
                        .await;
                }
                Some(Verdict::Process {
                    running,
                    grace_ms: own_ms,
                }) => {
                    let grace = Duration::from_millis(own_ms.unwrap_or(grace_ms));
                    let asked = self.asked(&place, dir, &question.name);
                    stops.spawn(stop(asked, running, grace));
                }
            }
        }
        Ok(())
    }

    fn asked(&self, place: &Place, dir: &RunDir, name: &str) -> Asked {
        Asked {
            place: place.clone(),
            dir: dir.clone(),
            name: name.to_owned(),
            supervisor: Arc::clone(&self.shared.supervisor),
        }
    }

    /// Performs a check.
    fn ask(
        &self,
        place: &Place,
        dir: &RunDir,
        question: Question,
    ) -> impl Future<Output = (Question, Result<(), String>)> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        let asked = self.asked(place, dir, &question.name);
        let was_paused = dir.is_paused();
        async move {
            // A command beside a process that the agent has paused would be paused with it, and stay.
            let answer = if was_paused {
                Err("the agent has paused it".to_owned())
            } else {
                shared.ask(&asked, &question.check).await
            };
            // It cannot answer, and takes no requests then, but has no fault.
            let is_paused = was_paused || asked.dir.is_paused();
            if is_paused && question.check.purpose != Purpose::Readiness {
                return (question, Ok(()));
            }
            (question, answer)
        }
    }

    /// Writes down what the next agent has to know, and tells the machine what has changed.
    async fn tell(&self, scene: &mut Scene, dir: &RunDir, told: &mut Option<Told>) {
        if !scene.has_begun() {
            return;
        }
        let (standing, health) = (scene.standing(false, now()), scene.health());
        let before = told.as_ref();
        if before.is_none_or(|before| before.health != health)
            && let Err(error) = dir.write_health(&health)
        {
            debug!(run = %self.id, %error, "cannot write down what the checks have shown");
        }
        let is_news = before.is_none_or(|before| *before.standing != standing);
        let standing = Arc::new(standing);
        if is_news {
            let note = Note::Standing(Arc::clone(&standing));
            self.shared.send(Event::Noted(self.id.clone(), note)).await;
        }
        *told = Some(Told { standing, health });
    }
}

/// A run with more than a plain command.
struct Opened {
    scene: Scene,
    place: Place,
    /// Time between asking a process to stop and force.
    grace_ms: u64,
}

/// `None` for a plain command.
fn open(dir: &RunDir, spread: u64) -> io::Result<Option<Opened>> {
    // There are thousands of plain commands, and this is less than to read what they are.
    if !dir.has_plans() {
        return Ok(None);
    }
    let spec = dir.spec()?.unwrap_or_default();
    let Some(pod) = spec.pod else {
        return Ok(None);
    };
    let gathered = dir.gathered()?.unwrap_or_default();
    let place = Place::of(gathered.network.as_ref());
    let earlier = dir.health()?.unwrap_or_default();
    Ok(Some(Opened {
        scene: Scene::new(pod, gathered, earlier, spread),
        place,
        grace_ms: spec.grace_ms.unwrap_or(GRACE_MS),
    }))
}

/// Shows the scene what the supervisor has written down.
fn look(scene: &mut Scene, dir: &RunDir) -> io::Result<()> {
    if let Some(started) = dir.started()? {
        scene.began(started.at_us, now());
    }
    if dir.killing()?.is_some() {
        scene.stops();
    }
    for name in scene.names() {
        let progress = dir.progress(&name)?.unwrap_or_default();
        scene.saw(&name, progress, now());
    }
    Ok(())
}

/// True as well if the run is gone: its end was told from memory, since the disk took nothing.
fn is_over(dir: &RunDir) -> io::Result<bool> {
    Ok(dir.end()?.is_some() || !dir.path().exists())
}

/// Stops a process whose check has failed: its hook runs, it is asked, and it is killed if it has not ended in time.
/// A file tells its supervisor that its end is a failure, even if it exits with 0.
async fn stop(asked: Asked, running: (i32, u64), grace: Duration) {
    let deadline = Instant::now() + grace;
    let fault = asked.dir.fault(&asked.name);
    if let Err(error) = File::create(&fault) {
        warn!(file = %fault.display(), %error, "cannot write down that a check failed");
    }
    let plans = asked.dir.plans().ok().flatten().unwrap_or_default();
    let plan = plans.into_iter().find(|plan| plan.name == asked.name);
    let plan = plan.unwrap_or_default();
    let mut last = deadline;
    if let Some(hook) = &plan.hooks.stopping {
        if let Err(why) = prepare(&asked, hook, deadline).await {
            let process = &asked.name;
            warn!(run = %asked.dir.path().display(), process, why, "the hook before a stop failed");
        }
        last = deadline.max(Instant::now() + AFTER_HOOK);
    }
    let signal = Signal::from_named_raw(plan.stop_signal).unwrap_or(Signal::TERM);
    if kill::exactly(running, signal) {
        sleep_until(last).await;
        let _has_ended = kill::exactly(running, Signal::KILL);
    } else {
        // It had ended by itself, and the next one has done nothing.
        let _read_by_now = fs::remove_file(&fault);
    }
}

/// Runs the hook that comes before a stop.
async fn prepare(asked: &Asked, hook: &[String], deadline: Instant) -> Result<(), String> {
    match timeout_at(deadline, asked.run(hook)).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => Err(format!("cannot run its command: {error}")),
        Err(_elapsed) => Err("it took all the time that the process has to stop".to_owned()),
    }
}

fn now() -> Now {
    Now {
        ms: clock::now_ms(),
        us: clock::now_us(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command};

    use rustix::process::getpid;
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;
    use crate::edge::kernel::procs;
    use crate::life::check::checks;
    use crate::task::pod::{Hooks, Plan, Pod, Progress};
    use crate::task::{Cause, End, RunSpec, Stop};

    /// Longer than any machine needs.
    const BOUND: Duration = Duration::from_secs(60);

    struct Stage {
        home: Arc<Home>,
        id: RunId,
        inbox: mpsc::Receiver<Event>,
        _root: tempfile::TempDir,
    }

    impl Stage {
        /// A run whose processes are watched, and have not started.
        fn new(members: &serde_json::Value) -> (Self, Watch) {
            let root = tempfile::tempdir().unwrap();
            let home = Arc::new(Home::open(root.path()).unwrap());
            let id = RunId::new("u", 0).unwrap();
            let pod: Pod = serde_json::from_value(json!({"members": members})).unwrap();
            let spec = RunSpec {
                pod: Some(pod),
                ..RunSpec::default()
            };
            home.run(&id).create(&spec).unwrap();
            home.run(&id).write_plans(&[]).unwrap();
            home.run(&id).ensure_members().unwrap();
            let (events, inbox) = mpsc::channel(64);
            let shared = Arc::new(Checks::new(Arc::clone(&home), &[], events));
            let watch = Watch {
                shared,
                id: id.clone(),
            };
            let stage = Self {
                home,
                id,
                inbox,
                _root: root,
            };
            (stage, watch)
        }

        fn started(&self, name: &str, pid: i32) {
            let progress = Progress {
                running: Some((pid, procs::stat(pid).unwrap().ticks)),
                started_us: Some(clock::now_us()),
                ..Progress::default()
            };
            self.home
                .run(&self.id)
                .write_progress(name, &progress)
                .unwrap();
        }

        /// The first event of which `is_it` says so.
        async fn until(&mut self, is_it: impl Fn(&Event) -> bool) -> Event {
            let found = timeout(BOUND, async {
                loop {
                    let event = self.inbox.recv().await.unwrap();
                    if is_it(&event) {
                        return event;
                    }
                }
            });
            found.await.unwrap()
        }
    }

    fn is_ready(event: &Event, wanted: bool) -> bool {
        let Event::Noted(_, Note::Standing(standing)) = event else {
            return false;
        };
        standing
            .ready
            .as_ref()
            .is_some_and(|ready| ready.is_ready == wanted)
    }

    #[tokio::test]
    async fn a_server_is_ready_while_it_answers_and_its_run_ends_when_it_does_not() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let check = json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": 1});
        let container = json!({"name": "main", "readinessProbe": check, "livenessProbe": check});
        let (mut stage, watch) = Stage::new(&json!([{"role": "main", "container": container}]));
        let watch = tokio::spawn(watch.run());
        stage.started("main", getpid().as_raw_nonzero().get());
        stage.until(|event| is_ready(event, true)).await;
        drop(server);
        let fault = stage
            .until(|event| matches!(event, Event::Failing(..)))
            .await;
        let Event::Failing(_, fault) = fault else {
            unreachable!()
        };
        assert_eq!(fault.stop, Stop::Unhealthy);
        assert!(
            fault.message.contains("cannot connect to 127.0.0.1"),
            "{fault:?}"
        );
        let dir = stage.home.run(&stage.id);
        let notes = notes(&dir).unwrap();
        assert_eq!(
            notes[0],
            Note::Fault(fault.message),
            "the next agent knows, too"
        );
        let end = End::without_start(Cause::SupervisorLost, 0);
        dir.write_end(&end).unwrap();
        timeout(BOUND, watch).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn checks_that_hang_hold_up_no_other() {
        // It takes connections, and answers none.
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let taking = async move {
            let mut taken = Vec::new();
            while let Ok((stream, _)) = server.accept().await {
                taken.push(stream);
            }
        };
        tokio::spawn(taking);
        let hangs = json!({"httpGet": {"port": port}, "timeoutSeconds": 3_600});
        let answers = json!({"tcpSocket": {"port": port}, "timeoutSeconds": 60});
        let (_stage, watch) = Stage::new(&json!([]));
        let ask = |probe: &serde_json::Value| {
            let container = json!({"name": "main", "livenessProbe": probe});
            let container = serde_json::from_value(container).unwrap();
            let check = checks(&container, &[], true).remove(0);
            let shared = Arc::clone(&watch.shared);
            let asked = Asked {
                place: Place::of(None),
                dir: shared.home.run(&watch.id),
                name: "main".to_owned(),
                supervisor: Arc::new([]),
            };
            async move { shared.ask(&asked, &check).await }
        };
        let mut hanging = JoinSet::new();
        for _ in 0..CALLS_MAX {
            hanging.spawn(ask(&hangs));
        }
        // They have their turns before anybody else asks.
        while watch.shared.calls.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(timeout(BOUND, ask(&answers)).await.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_sidecar_is_stopped_alone_and_its_supervisor_knows_why() {
        let check = json!({"exec": {}, "periodSeconds": 1, "failureThreshold": 1});
        let container = json!({"name": "beside", "livenessProbe": check});
        let (stage, watch) = Stage::new(&json!([{"role": "sidecar", "container": container}]));
        let mut sidecar = Ended(Command::new("sleep").arg("1000").spawn().unwrap());
        stage.started("beside", i32::try_from(sidecar.0.id()).unwrap());
        let watch = tokio::spawn(watch.run());
        let ended = tokio::task::spawn_blocking(move || sidecar.0.wait().unwrap());
        let ended = timeout(BOUND, ended).await.unwrap().unwrap();
        assert!(!ended.success());
        assert!(stage.home.run(&stage.id).fault("beside").exists());
        watch.abort();
    }

    #[tokio::test]
    async fn a_hook_runs_before_a_process_is_stopped_for_a_check() {
        let (stage, watch) = Stage::new(&json!([]));
        let dir = stage.home.run(&stage.id);
        let mark = dir.path().join("mark");
        let plan = Plan {
            name: "main".to_owned(),
            // SIGUSR1. `sleep` would inherit an ignored SIGINT from tests that were started with `&`.
            stop_signal: 10,
            hooks: Hooks {
                stopping: Some(vec![mark.display().to_string()]),
                ..Hooks::default()
            },
            ..Plan::default()
        };
        dir.write_plans(&[plan]).unwrap();
        let mut asked = watch.asked(&Place::of(None), &dir, "main");
        // In place of the supervisor's program: it makes the file that the last word names.
        let script = r#"for word; do :; done; echo > "$word""#;
        asked.supervisor = Arc::new(["/bin/sh", "-c", script].map(str::to_owned));
        let mut process = Ended(Command::new("sleep").arg("1000").spawn().unwrap());
        let pid = i32::try_from(process.0.id()).unwrap();
        let running = (pid, procs::stat(pid).unwrap().ticks);
        let stopping = tokio::spawn(stop(asked, running, BOUND));
        let ended = tokio::task::spawn_blocking(move || process.0.wait().unwrap());
        let ended = timeout(BOUND, ended).await.unwrap().unwrap();
        assert_eq!(
            ended.signal(),
            Some(10),
            "the signal that the process wants"
        );
        assert!(mark.exists(), "the hook came first");
        stopping.abort();
    }

    /// A process that does not outlive its test.
    struct Ended(Child);

    impl Drop for Ended {
        fn drop(&mut self) {
            let _has_ended = self.0.kill();
        }
    }
}
