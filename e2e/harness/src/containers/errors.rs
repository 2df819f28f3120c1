//! Checks the status message and the retry rate of tasks that cannot run.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use k8s_openapi::api::core::v1::{SecretVolumeSource, VolumeMount};
use kube::ResourceExt;
use stoa_manifests::kinds::{Constraint, ConstraintOperator, RestartPolicy, Task, Volume};

use super::Options;
use super::fixture::{ContainerFixture, TASK_TIMEOUT, bridge_network, published_port, task};
use crate::nemesis::LoopDisk;
use crate::{TestResult, error, objects, wait};

/// How long the tasks are observed, and the limits on retries during that time. The backoff doubles
/// from one second.
const OBSERVATION_TIME: Duration = Duration::from_secs(10);
const ATTEMPTS_MAX: u32 = 6;
const REQUESTS_MAX: usize = 40;

/// An agent whose disk is smaller than an image.
const SMALL_DISK_AGENT: &str = "a2";
const DISK_MIB: u64 = 32;
const LARGE_BYTES: u64 = 40 << 20;

/// A host port that this process occupies.
const OCCUPIED_PORT: i32 = 31_150;

/// A task that cannot run, and the text expected in its status message.
struct FailingTaskCase {
    task: Task,
    message: &'static str,
}

pub(super) async fn run(options: &Options) -> TestResult<String> {
    // Outside the cluster's directory, which is removed while the disk is still mounted.
    let dir = tempfile::tempdir()?;
    let disk = LoopDisk::create(dir.path(), SMALL_DISK_AGENT, DISK_MIB)?;
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    symlink(disk.path(), fixture.cluster.data_dir(SMALL_DISK_AGENT))?;
    fixture.add_agent(2)?;
    fixture.cluster.wait_agents_ready().await?;
    let _taken = TcpListener::bind(("0.0.0.0", u16::try_from(OCCUPIED_PORT)?))?;
    let cases = cases(&fixture).await?;
    for case in &cases {
        fixture.create(&case.task).await?;
    }
    let mut messages = Vec::new();
    for case in &cases {
        messages.push(wait_for_message(&fixture, case).await?);
    }
    let before = registry_requests(&fixture);
    tokio::time::sleep(OBSERVATION_TIME).await;
    check_backoff(&fixture, before).await?;
    fixture.finish().await?;
    Ok(messages.join("\n"))
}

async fn cases(fixture: &ContainerFixture) -> TestResult<Vec<FailingTaskCase>> {
    let good = fixture.build_image("good").await?;
    let damaged = fixture.build_image("damaged").await?;
    corrupt_layer(&fixture.layout_dir("damaged"))?;
    let unknown = fixture.registry.reference("unknown");
    let mut port = task("port", &good, "sleep 1000");
    port.spec.network = bridge_network();
    port.spec.ports = published_port(80);
    port.spec.ports[0].host_port = Some(OCCUPIED_PORT);
    let mut cases = vec![
        case(task("unknown", &unknown, "true"), "no such image"),
        case(task("damaged", &damaged, "true"), "digest"),
        case(
            task_with_program("command", &good, "no-such-program"),
            "there is no program of this name",
        ),
        case(
            task_with_program("permission", &good, "/etc/mark"),
            "has no execute permission",
        ),
        case(port, "in use by another task or program on this host"),
        case(
            with_missing_secret(&good),
            "waiting for the Secret \"missing\"",
        ),
    ];
    for case in &mut cases {
        case.task.spec.constraints = vec![agent_constraint("a1")];
    }
    let mut large = task("large", &build_large_image(fixture).await?, "true");
    large.spec.constraints = vec![agent_constraint(SMALL_DISK_AGENT)];
    cases.push(case(large, "not enough disk space"));
    Ok(cases)
}

/// Uses `OnFailure`, the worst case for retries.
fn case(mut task: Task, message: &'static str) -> FailingTaskCase {
    task.spec.restart_policy = RestartPolicy::OnFailure;
    FailingTaskCase { task, message }
}

fn agent_constraint(agent: &str) -> Constraint {
    Constraint {
        attribute: "agent".to_owned(),
        operator: ConstraintOperator::In,
        values: vec![agent.to_owned()],
    }
}

fn task_with_program(name: &str, image: &str, program: &str) -> Task {
    let mut task = task(name, image, "");
    task.spec.command = vec![program.to_owned()];
    task
}

fn with_missing_secret(image: &str) -> Task {
    let mut task = task("secret", image, "true");
    task.spec.volumes = vec![Volume {
        name: "keys".to_owned(),
        secret: Some(SecretVolumeSource {
            secret_name: Some("missing".to_owned()),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }];
    task.spec.volume_mounts = vec![VolumeMount {
        name: "keys".to_owned(),
        mount_path: "/keys".to_owned(),
        ..VolumeMount::default()
    }];
    task
}

/// Corrupts a byte in the middle of the largest blob, which is the layer.
fn corrupt_layer(layout: &Path) -> TestResult<()> {
    let mut largest = (0, None);
    for entry in fs::read_dir(layout.join("blobs/sha256"))? {
        let entry = entry?;
        let size = entry.metadata()?.len();
        if size > largest.0 {
            largest = (size, Some(entry.path()));
        }
    }
    let (size, path) = largest;
    let mut file = File::options()
        .read(true)
        .write(true)
        .open(path.unwrap_or_default())?;
    let (middle, mut byte) = (SeekFrom::Start(size / 2), [0]);
    file.seek(middle)?;
    file.read_exact(&mut byte)?;
    file.seek(middle)?;
    Ok(file.write_all(&[!byte[0]])?)
}

/// Builds an image that is larger than the small disk.
async fn build_large_image(fixture: &ContainerFixture) -> TestResult<String> {
    let root = fixture.rootfs_dir("large");
    fs::create_dir_all(&root)?;
    // Random data is incompressible.
    let mut noise = File::open("/dev/urandom")?.take(LARGE_BYTES);
    std::io::copy(&mut noise, &mut File::create(root.join("noise"))?)?;
    fixture.build_image("large").await
}

/// Waits for the expected text in the task's status message and returns the message.
async fn wait_for_message(
    fixture: &ContainerFixture,
    case: &FailingTaskCase,
) -> TestResult<String> {
    let (name, api) = (case.task.name_any(), objects::tasks(fixture.client()));
    wait::until(
        &format!("task {name} to report why it cannot run"),
        TASK_TIMEOUT,
        async || {
            let status = api.get(&name).await?.status.unwrap_or_default();
            let message = status.message.clone().unwrap_or_default();
            error::ensure(message.contains(case.message), || format!("{status:?}"))?;
            Ok(format!("{name}: {message}"))
        },
    )
    .await
}

fn registry_requests(fixture: &ContainerFixture) -> usize {
    let images = ["unknown", "damaged", "good", "large"];
    images
        .iter()
        .map(|image| fixture.registry.request_count(image))
        .sum()
}

/// Checks that no task was retried too often and that the registry did not get too many requests.
async fn check_backoff(fixture: &ContainerFixture, before: usize) -> TestResult<()> {
    for task in objects::list_tasks(fixture.client()).await? {
        let attempt = task.status.clone().unwrap_or_default().attempt;
        error::ensure(attempt <= ATTEMPTS_MAX, || {
            format!("{} is in run {} already", task.name_any(), attempt + 1)
        })?;
    }
    let requested = registry_requests(fixture) - before;
    error::ensure(requested <= REQUESTS_MAX, || {
        format!("the registry got {requested} requests in {OBSERVATION_TIME:?}")
    })
}
