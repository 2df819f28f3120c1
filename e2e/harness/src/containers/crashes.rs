//! Kills the agent after each step of a run. The agent's files on disk show which step it has
//! reached.
//!
//! The agent is killed again during its recovery. Each task must run once, and be reported once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::StreamExt;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Secret, SecretVolumeSource, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{Patch, PatchParams};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, ResourceExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use stoa_manifests::kinds::{Task, Volume};
use stoa_manifests::lifecycle::TaskState;
use tokio::task::JoinSet;

use super::Options;
use super::fixture::{ContainerFixture, TASK_TIMEOUT, bridge_network, published_port, task};
use crate::{TestError, TestResult, error, objects, wait};

const AGENT: &str = "a1";

/// Maximum delay from a step to the first kill, and from the restart to the second kill.
const FIRST_KILL_DELAY_MAX: Duration = Duration::from_millis(10);
const SECOND_KILL_DELAY_MAX: Duration = Duration::from_millis(600);

/// Appends a line each time it runs.
const SCRIPT: &str = "echo ran >> /mnt/stoa/sandbox/ran; ls /keys /scratch; sleep 0.5";

/// A step of a run, as visible in the agent's data directory, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CrashPoint {
    Pulling,
    Recorded,
    Connected,
    Prepared,
    Planned,
    Started,
    Killing,
    Ended,
    Released,
    Reported,
}

impl CrashPoint {
    const ALL: [Self; 10] = [
        Self::Pulling,
        Self::Recorded,
        Self::Connected,
        Self::Prepared,
        Self::Planned,
        Self::Started,
        Self::Killing,
        Self::Ended,
        Self::Released,
        Self::Reported,
    ];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn is_reached(self, agent: &Path, run: &str) -> bool {
        let dir = agent.join("tasks").join(run);
        let slots = fs::read_to_string(dir.join("record")).unwrap_or_default();
        let record = |name: &str| {
            let mut slots = slots.split(['\0', '\n']);
            slots.any(|slot| slot.split(' ').next() == Some(name)) || dir.join(name).exists()
        };
        let is_connected = || agent.join("networks").join(run).exists();
        match self {
            Self::Pulling => {
                let drafts = fs::read_dir(agent.join("images/drafts"));
                drafts.is_ok_and(|mut drafts| drafts.next().is_some())
            }
            Self::Recorded => record("spec.json"),
            Self::Connected => is_connected(),
            Self::Prepared => record("gathered.json"),
            Self::Planned => record("plans.json"),
            Self::Started => record("pid"),
            Self::Killing => record("killing"),
            Self::Ended => record("exit"),
            Self::Released => record("exit") && !is_connected(),
            Self::Reported => record("reported"),
        }
    }
}

pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    objects::create(fixture.client(), &keys_secret()).await?;
    let reports = StatusRecorder::start(fixture.client().clone());
    let mut random = StdRng::seed_from_u64(options.seed);
    let known = fixture.build_image("known").await?;
    for crash_point in CrashPoint::ALL {
        let name = crash_point.name();
        // Use a new image, since a cached one is not pulled.
        let image = if crash_point == CrashPoint::Pulling {
            fixture.build_image(&name).await?
        } else {
            known.clone()
        };
        let result = Box::pin(run_with_crashes(
            &mut fixture,
            crash_point,
            &image,
            &mut random,
        ))
        .await;
        result.map_err(|error| error.context(&format!("killed at \"{name}\"")))?;
    }
    reports
        .check_reported_once(&CrashPoint::ALL.map(CrashPoint::name))
        .await?;
    fixture.finish().await?;
    Ok(format!(
        "{} runs, with the agent killed twice during each: each ran once, was reported once and \
         leaked nothing",
        CrashPoint::ALL.len()
    ))
}

/// Returns a task that uses every kind of resource that an agent has to clean up.
fn task_with_all_resources(name: &str, image: &str, script: &str) -> Task {
    let mut task = task(name, image, script);
    task.spec.network = bridge_network();
    task.spec.ports = published_port(80);
    let secret = SecretVolumeSource {
        secret_name: Some("keys".to_owned()),
        ..SecretVolumeSource::default()
    };
    let scratch = EmptyDirVolumeSource {
        size_limit: Some(Quantity("16Mi".to_owned())),
        ..EmptyDirVolumeSource::default()
    };
    task.spec.volumes = vec![
        Volume {
            name: "keys".to_owned(),
            secret: Some(secret),
            ..Volume::default()
        },
        Volume {
            name: "scratch".to_owned(),
            empty_dir: Some(scratch),
            ..Volume::default()
        },
    ];
    let mount = |name: &str| VolumeMount {
        name: name.to_owned(),
        mount_path: format!("/{name}"),
        ..VolumeMount::default()
    };
    task.spec.volume_mounts = vec![mount("keys"), mount("scratch")];
    task
}

fn keys_secret() -> Secret {
    let data = BTreeMap::from([("key".to_owned(), "value".to_owned())]);
    let mut secret = Secret {
        string_data: Some(data),
        ..Secret::default()
    };
    secret.metadata.name = Some("keys".to_owned());
    secret
}

/// Runs a task, and kills the agent at the crash point and again while it recovers.
async fn run_with_crashes(
    fixture: &mut ContainerFixture,
    crash_point: CrashPoint,
    image: &str,
    random: &mut StdRng,
) -> TestResult<()> {
    let name = crash_point.name();
    let is_stopped = crash_point == CrashPoint::Killing;
    let script = if is_stopped {
        SCRIPT.replace("0.5", "1000")
    } else {
        SCRIPT.to_owned()
    };
    let uid = fixture
        .create(&task_with_all_resources(&name, image, &script))
        .await?;
    let (run, agent) = (format!("{uid}.0"), fixture.cluster.data_dir(AGENT));
    if is_stopped {
        fixture
            .wait_for_state(&name, TaskState::Running, TASK_TIMEOUT)
            .await?;
        let patch = Patch::Merge(json!({"spec": {"killed": true}}));
        let tasks = objects::tasks(fixture.client());
        tasks.patch(&name, &PatchParams::default(), &patch).await?;
    }
    wait_for_crash_point(crash_point, &agent, &run).await?;
    for longest in [FIRST_KILL_DELAY_MAX, SECOND_KILL_DELAY_MAX] {
        let delay = longest.mul_f64(random.random());
        tokio::time::sleep(delay).await;
        fixture.cluster.kill(AGENT).await?;
        fixture.cluster.restart(AGENT)?;
    }
    let end = if is_stopped {
        TaskState::Killed
    } else {
        TaskState::Finished
    };
    let ended = fixture.wait_for_state(&name, end, TASK_TIMEOUT).await;
    let task = ended
        .map_err(|error| TestError::new(format!("{error}\n{}", fixture.agent_log_tail(AGENT))))?;
    let attempt = task.status.unwrap_or_default().attempt;
    let ran = fs::read_to_string(agent.join("sandboxes").join(&run).join("ran"))?;
    error::ensure(ran == "ran\n" && attempt == 0, || {
        format!(
            "it ran {} times, in {} runs",
            ran.lines().count(),
            attempt + 1
        )
    })?;
    fixture.check_no_leaks().await
}

/// Polls for the crash point, often enough not to miss it.
async fn wait_for_crash_point(crash_point: CrashPoint, agent: &Path, run: &str) -> TestResult<()> {
    let started = Instant::now();
    while !crash_point.is_reached(agent, run) {
        let waited = started.elapsed();
        error::ensure(waited < TASK_TIMEOUT, || {
            format!("the step was not reached in {waited:?}")
        })?;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// The distinct terminal statuses seen for each task, by task name.
type TerminalStatuses = Arc<Mutex<BTreeMap<String, BTreeSet<String>>>>;

/// Watches all tasks until dropped.
struct StatusRecorder {
    statuses: TerminalStatuses,
    #[expect(dead_code, reason = "dropping it stops the watch")]
    watch: JoinSet<()>,
}

impl StatusRecorder {
    fn start(client: Client) -> Self {
        let (statuses, mut watch) = (TerminalStatuses::default(), JoinSet::new());
        watch.spawn(record_statuses(client, Arc::clone(&statuses)));
        Self { statuses, watch }
    }

    /// Checks that each of these tasks reported exactly one terminal status.
    async fn check_reported_once(&self, names: &[String]) -> TestResult<()> {
        wait::until(
            "the watch to show all terminal statuses",
            TASK_TIMEOUT,
            async || {
                let ends = self.statuses.lock().unwrap_or_else(PoisonError::into_inner);
                let missing = names.iter().find(|name| !ends.contains_key(*name));
                error::ensure(missing.is_none(), || format!("none of {missing:?}"))
            },
        )
        .await?;
        let ends = self.statuses.lock().unwrap_or_else(PoisonError::into_inner);
        let twice = ends.iter().find(|(_, statuses)| statuses.len() > 1);
        error::ensure(twice.is_none(), || {
            format!("more than one terminal status: {twice:?}")
        })
    }
}

async fn record_statuses(client: Client, ends: TerminalStatuses) {
    let tasks = watcher(objects::tasks(&client), watcher::Config::default());
    let mut tasks = tasks.default_backoff().applied_objects().boxed();
    while let Some(task) = tasks.next().await {
        // The watcher reconnects by itself after an error.
        let Ok(task) = task else { continue };
        let status = task.status.clone().unwrap_or_default();
        if status.state.is_terminal() {
            let summary = format!(
                "{} {:?} {:?}",
                status.state, status.exit_code, status.finished_at
            );
            let mut ends = ends.lock().unwrap_or_else(PoisonError::into_inner);
            ends.entry(task.name_any()).or_default().insert(summary);
        }
    }
}
