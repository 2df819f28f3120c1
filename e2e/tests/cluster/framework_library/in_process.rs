//! Schedulers that run in threads of the test: how each kind of end shows, and what a round can do.

use std::sync::mpsc;
use std::time::Duration;

use futures::channel::oneshot;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, CustomResourceExt, ResourceExt};
use serde_json::json;
use stoa_framework::{Driver, DriverError, FrameworkScheduler, Round};
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, objects, wait};
use stoa_manifests::kinds::{Framework, PREEMPTION_COST_ANNOTATION, TaskGroup};
use stoa_manifests::lifecycle::TaskState;

use super::apply;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a closure in each round, and then launches what is pending.
struct ScriptedScheduler<F>(F);

impl<F: FnMut(&mut Round<'_>)> FrameworkScheduler for ScriptedScheduler<F> {
    fn schedule(&mut self, round: &mut Round<'_>) {
        (self.0)(round);
        for unit in &round.pending {
            unit.best_fit(&mut round.offers).ok();
        }
    }
}

/// An instance of a scheduler. It stops when this is dropped.
struct SchedulerThread {
    _stop: oneshot::Sender<()>,
    /// Cancelled if it has panicked.
    ended: oneshot::Receiver<Result<(), DriverError>>,
}

impl SchedulerThread {
    fn start(driver: Driver, script: impl FnMut(&mut Round<'_>) + Send + 'static) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            let mut scheduler = ScriptedScheduler(script);
            let run = driver.run_until(&mut scheduler, async { _ = stopped.await });
            end.send(runtime.block_on(run)).ok();
        });
        Self { _stop: stop, ended }
    }
}

/// Waits until the framework has exactly these of `lost`, `ended` and the reason of a release.
async fn wait_for_marks(client: &Client, name: &str, wanted: &[&str]) -> TestResult<()> {
    let api = Api::<Framework>::default_namespaced(client.clone());
    wait::until(&format!("{name} to be {wanted:?}"), TIMEOUT, async || {
        let status = api.get(name).await?.status.unwrap_or_default();
        let mut conditions = status.conditions.iter();
        let released = conditions.find(|condition| condition.kind == "SchedulerReleased");
        let marks = [
            status.scheduler_lost_at.as_ref().map(|_| "lost"),
            status.ended_at.as_ref().map(|_| "ended"),
            released.and_then(|condition| condition.reason.as_deref()),
        ];
        let found = Vec::from_iter(marks.into_iter().flatten());
        error::ensure(found == wanted, || format!("{found:?}"))
    })
    .await
}

async fn wait_until_running(client: &Client, name: &str) -> TestResult<()> {
    objects::wait_for_state(client, name, TaskState::Running, TIMEOUT).await?;
    Ok(())
}

/// Whether the task that has the name of its framework runs.
fn runs(round: &Round<'_>, name: &str) -> bool {
    round
        .task(name)
        .is_some_and(|task| objects::state(task) == TaskState::Running)
}

#[test]
fn only_a_scheduler_that_fails_or_hangs_without_a_standby_is_torn_down() {
    host::run_test(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let client = &cluster.client(&cluster.leader().await?).await?;
        let mut all = vec![json!(objects::pool("p", 1.0))];
        for name in ["panics", "hangs", "replaced", "stops", "finishes"] {
            let mut framework = json!(objects::external_framework(name, "p"));
            framework["spec"]["failoverTeardown"] = true.into();
            framework["spec"]["failoverTimeout"] = "1s".into();
            all.extend([
                framework,
                json!(objects::task(name, name, "sleep 600", "0.1")),
            ]);
        }
        apply(&cluster, &all).await?;

        let driver = |name| Driver::new(client.clone(), name);
        let hanging = |name: &'static str| {
            let (resume, resumed) = mpsc::channel::<()>();
            let script = move |round: &mut Round<'_>| {
                if runs(round, name) {
                    resumed.recv().ok();
                }
            };
            (SchedulerThread::start(driver(name), script), resume)
        };
        let _hangs = hanging("hangs");
        let _replaced = hanging("replaced");
        let stops = SchedulerThread::start(driver("stops"), |_| {});
        let mut panics = SchedulerThread::start(driver("panics"), |round| {
            assert!(!runs(round, "panics"), "the test wants this panic");
        });
        let mut finishes = SchedulerThread::start(driver("finishes"), |round| {
            if runs(round, "finishes") {
                round.finish();
            }
        });
        wait_until_running(client, "stops").await?;
        drop(stops);
        wait_until_running(client, "replaced").await?;
        let _standby = SchedulerThread::start(driver("replaced"), |round| {
            round.create(objects::task("by-standby", "replaced", "sleep 600", "0.1"));
        });

        assert!(
            wait::timeout("the panic", TIMEOUT, &mut panics.ended)
                .await?
                .is_err()
        );
        wait::timeout("the end", TIMEOUT, &mut finishes.ended).await???;
        wait_for_marks(client, "panics", &["lost", "ended", "Failed"]).await?;
        wait_for_marks(client, "hangs", &["lost", "ended"]).await?;
        wait_until_running(client, "by-standby").await?;
        wait_for_marks(client, "replaced", &[]).await?;
        wait_for_marks(client, "stops", &["lost", "Stopped"]).await?;
        wait_for_marks(client, "finishes", &["Finished"]).await?;

        let _successor = SchedulerThread::start(driver("stops"), |_| {});
        wait_for_marks(client, "stops", &[]).await?;
        wait_until_running(client, "stops").await?;
        cluster.finish();
        Ok(())
    });
}

/// Asks for a gang of this size.
#[derive(
    kube::CustomResource, Clone, Debug, serde::Deserialize, serde::Serialize, schemars::JsonSchema,
)]
#[kube(group = "example.com", version = "v1", kind = "Training", namespaced)]
struct TrainingSpec {
    ranks: u32,
}

/// Runs a gang for each Training, and gives each task the cost in the ConfigMap `costs`.
fn train(round: &mut Round<'_>) {
    for training in round.objects::<Training>() {
        let spec = objects::task("", "", "sleep 600", "1").spec;
        let ranks =
            (0..training.spec.ranks).map(|rank| json!({"name": rank.to_string(), "spec": spec}));
        let spec = json!({"framework": "", "tasks": Vec::from_iter(ranks)});
        let spec = serde_json::from_value(spec).expect("the gang is valid");
        round.create(TaskGroup::new(&training.name_any(), spec));
    }
    for group in round.groups() {
        if round.object::<Training>(&group.name_any()).is_none() {
            round.delete(group);
        }
    }
    let costs = round.object::<ConfigMap>("costs");
    for (task, cost) in costs.iter().flat_map(|map| &map.data).flatten() {
        round.set_preemption_cost(task, cost.parse().expect("the cost is a number"));
    }
}

#[test]
fn a_scheduler_follows_watched_objects_with_gangs_and_preemption_costs() {
    host::run_test(async || {
        let config = ClusterConfig::new(1, 1).resources("cpus=4;mem=4Gi");
        let cluster = TestCluster::start(config).await?;
        let client = &cluster.client(&cluster.leader().await?).await?;
        let mut pool = json!(objects::pool("p", 1.0));
        pool["spec"]["preemption"] = "LowerPriority".into();
        let frameworks = [
            objects::external_framework("mine", "p"),
            objects::framework("other", "p"),
        ];
        apply(
            &cluster,
            &[pool, json!(frameworks[0]), json!(frameworks[1])],
        )
        .await?;

        let driver = Driver::new(client.clone(), "mine")
            .watch::<Training>()
            .watch::<ConfigMap>();
        let mut early = SchedulerThread::start(driver.clone(), train);
        let ended = wait::timeout("the error", TIMEOUT, &mut early.ended).await??;
        assert!(matches!(ended, Err(DriverError::NoKind(..))), "{ended:?}");
        wait_for_marks(client, "mine", &["lost", "Failed"]).await?;

        let container = json!({"name": "c", "image": "none", "command": ["sleep", "600"], "resources": {"requests": {"cpu": "2"}}});
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"},
            "spec": {"schedulerName": "mine", "runtimeClassName": "process", "containers": [container]},
        });
        apply(&cluster, &[json!(Training::crd()), pod]).await?;
        apply(
            &cluster,
            &[json!(Training::new("job", TrainingSpec { ranks: 2 }))],
        )
        .await?;
        let _scheduler = SchedulerThread::start(driver, train);
        for name in ["job-0", "job-1", "pod"] {
            wait_until_running(client, name).await?;
        }

        // Without costs, the single Pod would yield.
        let data = json!({"job-0": "-3", "job-1": "1", "pod": "2"});
        let costs = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "costs"}, "data": data});
        apply(&cluster, &[costs]).await?;
        wait::until("the costs", TIMEOUT, async || {
            let tasks = objects::list_tasks(client).await?;
            let with_costs = tasks
                .iter()
                .filter(|task| task.annotations().contains_key(PREEMPTION_COST_ANNOTATION));
            let first_runs = with_costs
                .flat_map(|task| &task.status)
                .filter(|run| run.attempt == 0 && run.state == TaskState::Running);
            error::ensure(first_runs.count() == 3, || format!("{tasks:?}"))
        })
        .await?;
        let mut urgent = objects::task("urgent", "other", "sleep 600", "2");
        urgent.spec.priority = 9;
        objects::create(client, &urgent).await?;
        wait_until_running(client, "urgent").await?;
        let tasks = objects::list_tasks(client).await?;
        assert_eq!(objects::count(&tasks, "mine", TaskState::Running), 1);
        wait_until_running(client, "pod").await?;

        cluster
            .stoa(&["delete", "trainings.example.com", "job"])
            .await?
            .ok()?;
        wait::until("the gang's deletion", TIMEOUT, async || {
            let tasks = objects::list_tasks(client).await?;
            error::ensure(tasks.len() == 2, || format!("{tasks:?}"))
        })
        .await?;
        cluster.finish();
        Ok(())
    });
}
