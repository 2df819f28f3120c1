//! Tasks that take all they can get. A neighbour on the same agent works on, and nothing is left of them.

use std::thread::available_parallelism;
use std::time::Duration;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, VolumeMount};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use manifests::duration::Span;
use manifests::kinds::{KillPolicy, Task, Volume};
use manifests::lifecycle::TaskState;
use manifests::wire::UsageList;

use super::Options;
use super::site::{END_MAX, Site, TENANT, task};
use crate::{Fault, Outcome, connect, fault, objects, wait};

/// The task that must not notice.
const NEIGHBOUR: &str = "neighbour";
const BEATS: usize = 5;

/// How long two tasks fight for the processors, and how much more the one that asked for ten times as much must get.
const FIGHT: Duration = Duration::from_secs(3);
const ADVANTAGE: u64 = 4;

/// Until nothing more can be started.
const BOMB: &str = "while sleep 1000 & do :; done";
const EATER: &str = "all=x; while :; do all=$all$all; done";
const FILLER: &str = "dd if=/dev/zero of=/scratch/all bs=1M; sleep 1000";
const DEAF: &str = "trap '' HUP INT TERM; echo deaf; while :; do sleep 1; done";
const DAEMON: &str = "(setsid sh -c 'sleep 1000 & sleep 1000' &); sleep 0.5; echo gone";

pub(super) async fn run(options: &Options) -> Outcome<String> {
    let mut site = Site::start(options, 1, 1).await?;
    let image = site.image("hogs").await?;
    let beat = "while :; do echo beat >> beats; sleep 0.1; done";
    let neighbour = objects::task(NEIGHBOUR, TENANT, beat, "1");
    objects::create(site.client(), &neighbour).await?;
    site.reaches(NEIGHBOUR, TaskState::Running, END_MAX).await?;
    let said = [
        forks(&mut site, &image).await?,
        eats(&mut site, &image).await?,
        fills(&mut site, &image).await?,
        burns(&mut site, &image).await?,
        hears_nothing(&mut site, &image).await?,
        hides(&mut site, &image).await?,
    ];
    site.finish().await?;
    Ok(said.join("\n"))
}

/// The neighbour works on, and nothing is left of a task that is over.
async fn is_over(site: &Site, name: &str) -> Outcome<()> {
    site.delete(name).await?;
    let held = async {
        site.is_clean().await?;
        let count = async || -> Outcome<usize> {
            let said = site.exec(NEIGHBOUR, "wc -l < beats").await?;
            Ok(said.trim().parse()?)
        };
        let before = count().await?;
        wait::until("the neighbour to work on", END_MAX, async || {
            let now = count().await?;
            fault::ensure(now >= before + BEATS, || {
                format!("{before} beats, then {now}")
            })
        })
        .await
    };
    held.await.map_err(|fault| fault.while_doing(name))
}

async fn forks(site: &mut Site, image: &str) -> Outcome<String> {
    let mut bomb = task("bomb", image, BOMB);
    // The number of processes is the limit that counts here.
    bomb.spec.resources = objects::resources("cpus=0.1;mem=8Gi");
    // Few enough for an emulated machine.
    bomb.spec.limits = objects::resources("pids=256");
    site.create(&bomb).await?;
    site.reaches("bomb", TaskState::Failed, END_MAX).await?;
    let said = site.log("bomb").await?;
    fault::ensure(said.contains("can't fork"), || {
        format!("the bomb said {said:?}")
    })?;
    is_over(site, "bomb").await?;
    Ok("fork bomb: it could start no more processes".to_owned())
}

async fn eats(site: &mut Site, image: &str) -> Outcome<String> {
    site.create(&task("eater", image, EATER)).await?;
    let task = site.reaches("eater", TaskState::Failed, END_MAX).await?;
    let status = task.status.unwrap_or_default();
    fault::ensure(status.reason.as_deref() == Some("MemoryLimit"), || {
        format!("the eater ended so: {status:?}")
    })?;
    is_over(site, "eater").await?;
    let message = status.message.unwrap_or_default();
    Ok(format!("memory hog: {message}"))
}

async fn fills(site: &mut Site, image: &str) -> Outcome<String> {
    let mut filler = task("filler", image, FILLER);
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
    site.create(&filler).await?;
    wait::until("the end of the room", END_MAX, async || {
        let said = site.log("filler").await?;
        fault::ensure(said.contains("No space left on device"), || said)
    })
    .await?;
    is_over(site, "filler").await?;
    Ok("disk filler: its own 16 MiB were full".to_owned())
}

/// Two tasks want all processors. One has asked for ten times as much as the other.
async fn burns(site: &mut Site, image: &str) -> Outcome<String> {
    let loops = available_parallelism()?;
    let burn = format!("for n in $(seq {loops}); do while :; do :; done & done; wait");
    let mut needy = objects::task("needy", TENANT, &burn, "1");
    needy.spec.resources = objects::resources("cpus=1;mem=32Mi");
    site.create(&needy).await?;
    site.create(&task("burner", image, &burn)).await?;
    for name in ["needy", "burner"] {
        site.reaches(name, TaskState::Running, END_MAX).await?;
    }
    let before = [used(site, "needy").await?, used(site, "burner").await?];
    tokio::time::sleep(FIGHT).await;
    let after = [used(site, "needy").await?, used(site, "burner").await?];
    let [needy, burner] = [after[0] - before[0], after[1] - before[1]];
    fault::ensure(needy >= burner * ADVANTAGE, || {
        format!(
            "in {FIGHT:?}, the burner had {burner} µs of processor time, and the needy one {needy}"
        )
    })?;
    site.delete("needy").await?;
    is_over(site, "burner").await?;
    let share = needy / burner.max(1);
    Ok(format!(
        "cpu burner: a task that asked for 10 times as much got {share} times as much"
    ))
}

/// Microseconds of processor time that a task has had.
async fn used(site: &Site, name: &str) -> Outcome<u64> {
    let path = "/apis/stoa.dev/v1/namespaces/default/usage";
    let text = connect::get_text(site.client(), path).await?;
    let list: UsageList = serde_json::from_str(&text)?;
    let mut tasks = list.agents.iter().flat_map(|agent| &agent.tasks);
    let found = tasks.find(|task| task.name == name);
    found
        .map(|task| task.usage.cpu_us)
        .ok_or_else(|| Fault::new(format!("{name} is not accounted: {text}")))
}

async fn hears_nothing(site: &mut Site, image: &str) -> Outcome<String> {
    let mut deaf = task("deaf", image, DEAF);
    deaf.spec.kill_policy = Some(KillPolicy {
        grace_period: Some(Span::from_ms(1_000)),
    });
    site.create(&deaf).await?;
    wait::until("the task to stop its ears", END_MAX, async || {
        let said = site.log("deaf").await?;
        fault::ensure(said.contains("deaf"), || said)
    })
    .await?;
    is_over(site, "deaf").await?;
    Ok("deaf process: killed after its grace period".to_owned())
}

/// A process that leaves its parents and its session ends with its task all the same, without an image too.
async fn hides(site: &mut Site, image: &str) -> Outcome<String> {
    let with_image: Task = task("daemon", image, DAEMON);
    let plain = objects::task("plain-daemon", TENANT, DAEMON, "0.1");
    for one in [with_image, plain] {
        site.create(&one).await?;
        let name = one.metadata.name.unwrap_or_default();
        site.reaches(&name, TaskState::Finished, END_MAX).await?;
        site.is_clean().await?;
        is_over(site, &name).await?;
    }
    Ok("daemon: ended with its task".to_owned())
}
