//! Runs tasks that exhaust their resources. A neighbour on the same agent must keep running, and
//! they must leak nothing.
//!
//! The tasks are a fork bomb, a memory hog, a disk filler, a CPU burner, a process that ignores
//! signals, and a daemon.

use std::thread::available_parallelism;
use std::time::Duration;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{KillPolicy, Task, Volume};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::wire::UsageList;

use super::Options;
use super::fixture::{ContainerFixture, TASK_TIMEOUT, TENANT, task};
use crate::{TestError, TestResult, connect, error, objects, wait};

/// The task that must be unaffected.
const NEIGHBOUR: &str = "neighbour";
const HEARTBEATS_MIN: usize = 5;

/// How long two tasks compete for CPU, and the minimum ratio of CPU time that a ten times larger
/// request must get.
const CONTENTION_TIME: Duration = Duration::from_secs(3);
const CPU_RATIO_MIN: u64 = 4;

/// Forks until fork fails.
const FORK_BOMB: &str = "while sleep 1000 & do :; done";
const MEMORY_HOG: &str = "all=x; while :; do all=$all$all; done";
const DISK_FILLER: &str = "dd if=/dev/zero of=/scratch/all bs=1M; sleep 1000";
const IGNORES_SIGNALS: &str = "trap '' HUP INT TERM; echo deaf; while :; do sleep 1; done";
const DAEMON: &str = "(setsid sh -c 'sleep 1000 & sleep 1000' &); sleep 0.5; echo gone";

pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    let image = fixture.build_image("hogs").await?;
    let beat = "while :; do echo beat >> beats; sleep 0.1; done";
    let neighbour = objects::task(NEIGHBOUR, TENANT, beat, "1");
    objects::create(fixture.client(), &neighbour).await?;
    fixture
        .wait_for_state(NEIGHBOUR, TaskState::Running, TASK_TIMEOUT)
        .await?;
    let output = [
        fork_bomb(&mut fixture, &image).await?,
        memory_hog(&mut fixture, &image).await?,
        disk_filler(&mut fixture, &image).await?,
        cpu_burner(&mut fixture, &image).await?,
        ignores_signals(&mut fixture, &image).await?,
        daemonises(&mut fixture, &image).await?,
    ];
    fixture.finish().await?;
    Ok(output.join("\n"))
}

/// Deletes the task and checks that it leaked nothing and that the neighbour still runs.
async fn delete_and_check(fixture: &ContainerFixture, name: &str) -> TestResult<()> {
    fixture.delete(name).await?;
    let checks = async {
        fixture.check_no_leaks().await?;
        let count = async || -> TestResult<usize> {
            let output = fixture.exec(NEIGHBOUR, "wc -l < beats").await?;
            Ok(output.trim().parse()?)
        };
        let before = count().await?;
        wait::until("the neighbour to keep running", TASK_TIMEOUT, async || {
            let now = count().await?;
            error::ensure(now >= before + HEARTBEATS_MIN, || {
                format!("{before} beats, then {now}")
            })
        })
        .await
    };
    checks.await.map_err(|error| error.context(name))
}

async fn fork_bomb(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    let mut bomb = task("bomb", image, FORK_BOMB);
    // Ample memory, so that the PID limit is hit first.
    bomb.spec.resources = objects::resources("cpus=0.1;mem=8Gi");
    // Low enough for an emulated host.
    bomb.spec.limits = objects::resources("pids=256");
    fixture.create(&bomb).await?;
    fixture
        .wait_for_state("bomb", TaskState::Failed, TASK_TIMEOUT)
        .await?;
    let output = fixture.log("bomb").await?;
    error::ensure(output.contains("can't fork"), || {
        format!("unexpected output of the fork bomb: {output:?}")
    })?;
    delete_and_check(fixture, "bomb").await?;
    Ok("fork bomb: it could start no more processes".to_owned())
}

async fn memory_hog(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    fixture.create(&task("eater", image, MEMORY_HOG)).await?;
    let task = fixture
        .wait_for_state("eater", TaskState::Failed, TASK_TIMEOUT)
        .await?;
    let status = task.status.unwrap_or_default();
    error::ensure(status.reason.as_deref() == Some("MemoryLimit"), || {
        format!("unexpected status of the memory hog: {status:?}")
    })?;
    delete_and_check(fixture, "eater").await?;
    let message = status.message.unwrap_or_default();
    Ok(format!("memory hog: {message}"))
}

async fn disk_filler(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    let mut filler = task("filler", image, DISK_FILLER);
    filler.spec.volumes = vec![Volume {
        name: "scratch".to_owned(),
        empty_dir: Some(EmptyDirVolumeSource {
            size_limit: Some(Quantity("16Mi".to_owned())),
            ..EmptyDirVolumeSource::default()
        }),
        ..Volume::default()
    }];
    filler.spec.volume_mounts = vec![VolumeMount {
        name: "scratch".to_owned(),
        mount_path: "/scratch".to_owned(),
        ..VolumeMount::default()
    }];
    fixture.create(&filler).await?;
    wait::until("the volume to fill up", TASK_TIMEOUT, async || {
        let output = fixture.log("filler").await?;
        error::ensure(output.contains("No space left on device"), || output)
    })
    .await?;
    delete_and_check(fixture, "filler").await?;
    Ok("disk filler: it filled only its own 16 MiB".to_owned())
}

/// Two tasks compete for all CPUs. One has requested ten times as much as the other.
async fn cpu_burner(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    let loops = available_parallelism()?;
    let burn = format!("for n in $(seq {loops}); do while :; do :; done & done; wait");
    let mut needy = objects::task("needy", TENANT, &burn, "1");
    needy.spec.resources = objects::resources("cpus=1;mem=32Mi");
    fixture.create(&needy).await?;
    fixture.create(&task("burner", image, &burn)).await?;
    for name in ["needy", "burner"] {
        fixture
            .wait_for_state(name, TaskState::Running, TASK_TIMEOUT)
            .await?;
    }
    let before = [
        cpu_time_us(fixture, "needy").await?,
        cpu_time_us(fixture, "burner").await?,
    ];
    tokio::time::sleep(CONTENTION_TIME).await;
    let after = [
        cpu_time_us(fixture, "needy").await?,
        cpu_time_us(fixture, "burner").await?,
    ];
    let [needy, burner] = [after[0] - before[0], after[1] - before[1]];
    error::ensure(needy >= burner * CPU_RATIO_MIN, || {
        format!(
            "in {CONTENTION_TIME:?}, the burner got {burner} µs of CPU time and the task with the \
             larger request {needy}"
        )
    })?;
    fixture.delete("needy").await?;
    delete_and_check(fixture, "burner").await?;
    let share = needy / burner.max(1);
    Ok(format!(
        "cpu burner: a task that requested 10 times as much CPU got {share} times as much"
    ))
}

/// Returns a task's CPU time in microseconds.
async fn cpu_time_us(fixture: &ContainerFixture, name: &str) -> TestResult<u64> {
    let path = "/apis/stoa.dev/v1/namespaces/default/usage";
    let text = connect::get_text(fixture.client(), path).await?;
    let list: UsageList = serde_json::from_str(&text)?;
    let mut tasks = list.agents.iter().flat_map(|agent| &agent.tasks);
    let found = tasks.find(|task| task.name == name);
    found
        .map(|task| task.usage.cpu_us)
        .ok_or_else(|| TestError::new(format!("{name} is missing from the usage list: {text}")))
}

async fn ignores_signals(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    let mut deaf = task("deaf", image, IGNORES_SIGNALS);
    deaf.spec.kill_policy = Some(KillPolicy {
        grace_period: Some(Span::from_ms(1_000)),
    });
    fixture.create(&deaf).await?;
    wait::until(
        "the task to start ignoring signals",
        TASK_TIMEOUT,
        async || {
            let output = fixture.log("deaf").await?;
            error::ensure(output.contains("deaf"), || output)
        },
    )
    .await?;
    delete_and_check(fixture, "deaf").await?;
    Ok("process that ignores SIGTERM: killed after its grace period".to_owned())
}

/// A daemonised process is killed with its task, with or without an image.
async fn daemonises(fixture: &mut ContainerFixture, image: &str) -> TestResult<String> {
    let with_image: Task = task("daemon", image, DAEMON);
    let plain = objects::task("plain-daemon", TENANT, DAEMON, "0.1");
    for one in [with_image, plain] {
        fixture.create(&one).await?;
        let name = one.metadata.name.unwrap_or_default();
        fixture
            .wait_for_state(&name, TaskState::Finished, TASK_TIMEOUT)
            .await?;
        fixture.check_no_leaks().await?;
        delete_and_check(fixture, &name).await?;
    }
    Ok("daemon: killed with its task".to_owned())
}
