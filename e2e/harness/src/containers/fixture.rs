//! Fixture for the container scenarios: a cluster and a local registry for its images.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::ContainerPort;
use kube::api::DeleteParams;
use kube::{Client, ResourceExt};
use stoa_manifests::kinds::{Network, Task};
use stoa_manifests::lifecycle::TaskState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::registry::TestRegistry;
use super::{Options, leaks};
use crate::{
    ClusterConfig, TestCluster, TestError, TestResult, error, host, objects, process, wait,
};

/// The pool and the framework of all tasks here.
pub(super) const TENANT: &str = "crates";

/// Timeout for a task's state transition.
pub(super) const TASK_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for building an image, long enough for an emulated host.
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);

/// Each agent's resources, except ports. They exceed the host's, so that no task waits for
/// capacity.
const RESOURCES: &str = "cpus=64;mem=64Gi;disk=64Gi";

/// Start and size of the agents' port ranges. The agents share a host, so their ranges are
/// disjoint.
const FIRST_PORT: usize = 31_000;
const PORTS_PER_AGENT: usize = 100;

/// A cluster, its images, and the tasks created in it.
pub(super) struct ContainerFixture {
    pub(super) cluster: TestCluster,
    pub(super) registry: TestRegistry,
    client: Client,
    images: PathBuf,
    /// UIDs of all created tasks.
    uids: BTreeSet<String>,
}

impl ContainerFixture {
    /// Starts the servers, agents `a1`.. and a registry.
    ///
    /// # Errors
    /// Fails if one of them does not start.
    pub(super) async fn start(
        options: &Options,
        servers: usize,
        agents: usize,
    ) -> TestResult<Self> {
        let cluster =
            TestCluster::start(ClusterConfig::new(servers, 0).with_binary(&options.stoa)).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, TENANT, 1.0).await?;
        let images = cluster.root().join("images");
        fs::create_dir(&images)?;
        let mut fixture = Self {
            registry: TestRegistry::start(images.clone()).await?,
            cluster,
            client,
            images,
            uids: BTreeSet::new(),
        };
        for number in 1..=agents {
            fixture.add_agent(number)?;
        }
        fixture.cluster.wait_agents_ready().await?;
        Ok(fixture)
    }

    /// Starts agent `a<number>`.
    ///
    /// # Errors
    /// Fails if it cannot be started.
    pub(super) fn add_agent(&mut self, number: usize) -> TestResult<()> {
        let first = FIRST_PORT + number * PORTS_PER_AGENT;
        let last = first + PORTS_PER_AGENT - 1;
        let offered = format!("{RESOURCES};ports=[{first}-{last}]");
        let name = format!("a{number}");
        self.cluster.add_agent(&name, &["--resources", &offered])
    }

    /// A client of the first server.
    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    /// Builds an image with a unique layer, whose `/etc/mark` contains `name`. Returns the image
    /// reference.
    ///
    /// # Errors
    /// Fails if the build script fails.
    pub(super) async fn build_image(&self, name: &str) -> TestResult<String> {
        let root = self.rootfs_dir(name);
        fs::create_dir_all(root.join("etc"))?;
        fs::write(root.join("etc/mark"), format!("{name}\n"))?;
        let root = root.display().to_string();
        self.run_image_script(name, &root).await
    }

    /// Serves the Debian image under this name.
    ///
    /// # Errors
    /// Fails if the name is taken.
    pub(super) fn serve_debian_image(&self, name: &str) -> TestResult<String> {
        std::os::unix::fs::symlink(super::debian_layout()?, self.layout_dir(name))?;
        Ok(self.registry.reference(name))
    }

    /// Returns the directory with an image's unpacked files.
    pub(super) fn rootfs_dir(&self, name: &str) -> PathBuf {
        self.cluster.root().join("roots").join(name)
    }

    /// Returns the directory with an image's OCI layout.
    pub(super) fn layout_dir(&self, name: &str) -> PathBuf {
        self.images.join(name)
    }

    async fn run_image_script(&self, name: &str, root: &str) -> TestResult<String> {
        let mut script = Command::new(host::repository_root().join("e2e/images/image.sh"));
        script.arg(self.layout_dir(name)).arg(root);
        let what = format!("making the image {name}");
        let made = script.kill_on_drop(true).status();
        let made = wait::timeout(&what, BUILD_TIMEOUT, made).await??;
        error::ensure(made.success(), || format!("{what}: {made}"))?;
        Ok(self.registry.reference(name))
    }

    /// Creates a task, registers it for the leak check, and returns its UID.
    ///
    /// # Errors
    /// Fails if the server rejects it.
    pub(super) async fn create(&mut self, task: &Task) -> TestResult<String> {
        let created = objects::create(&self.client, task).await?;
        let uid = created.uid().unwrap_or_default();
        self.uids.insert(uid.clone());
        Ok(uid)
    }

    /// Waits until a task is in this state and returns it.
    ///
    /// # Errors
    /// Fails on timeout, or immediately if the task reaches a different terminal state.
    pub(super) async fn wait_for_state(
        &self,
        name: &str,
        wanted: TaskState,
        limit: Duration,
    ) -> TestResult<Task> {
        let api = objects::tasks(&self.client);
        let what = format!("task {name} to be {wanted}");
        let task = wait::until(&what, limit, async || {
            let task = api.get(name).await?;
            let state = objects::state(&task);
            error::ensure(state == wanted || state.is_terminal(), || {
                format!("it is {state} ({:?})", task.status)
            })?;
            Ok(task)
        })
        .await?;
        error::ensure(objects::state(&task) == wanted, || {
            format!(
                "expected task {name} to be {wanted}, but its status is {:?}",
                task.status
            )
        })?;
        Ok(task)
    }

    /// Returns a task's log.
    ///
    /// # Errors
    /// Fails if there is no log.
    pub(super) async fn log(&self, name: &str) -> TestResult<String> {
        self.cluster.stoa(&["logs", name]).await?.ok()
    }

    /// Runs a shell command in a task.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub(super) async fn exec(&self, name: &str, line: &str) -> TestResult<String> {
        let args = ["exec", name, "--", "/bin/sh", "-c", line];
        self.cluster.stoa(&args).await?.ok()
    }

    /// Deletes a task and waits until it is gone.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn delete(&self, name: &str) -> TestResult<()> {
        let api = objects::tasks(&self.client);
        api.delete(name, &DeleteParams::default()).await?;
        wait::until(
            &format!("task {name} to be deleted"),
            TASK_TIMEOUT,
            async || {
                let left = api.get_opt(name).await?;
                error::ensure(left.is_none(), || {
                    format!("{:?}", left.and_then(|task| task.status))
                })
            },
        )
        .await
    }

    /// Waits until the host has no resources left of finished tasks.
    ///
    /// # Errors
    /// Fails with the list of leaks.
    pub(super) async fn check_no_leaks(&self) -> TestResult<()> {
        let root = self.cluster.root();
        wait::until(
            "finished tasks to be cleaned up",
            TASK_TIMEOUT,
            async || {
                let found = leaks::find(root, &self.uids)?;
                error::ensure(found.is_empty(), || found.join(", "))
            },
        )
        .await
    }

    /// Deletes all tasks, checks for leaks and shuts down the cluster.
    ///
    /// # Errors
    /// Fails with the list of leaks.
    pub(super) async fn finish(mut self) -> TestResult<()> {
        for task in objects::list_tasks(&self.client).await? {
            self.delete(&task.name_any()).await?;
        }
        self.check_no_leaks().await?;
        // Stop the agents gracefully, so that they remove their own cgroups.
        let names: Vec<_> = self.cluster.names().map(str::to_owned).collect();
        for agent in names.iter().filter(|name| name.starts_with('a')) {
            self.cluster.stop(agent).await?;
        }
        self.cluster.finish();
        Ok(())
    }

    /// Returns the tail of an agent's log, for error messages.
    pub(super) fn agent_log_tail(&self, agent: &str) -> String {
        let log = format!("logs/{agent}.log");
        process::tail(&self.cluster.root().join(log), 5)
    }
}

/// A small task that runs a script in an image.
pub(super) fn task(name: &str, image: &str, script: &str) -> Task {
    let mut task = objects::task(name, TENANT, script, "0.1");
    task.spec.image = Some(image.to_owned());
    task.spec.image_pull_policy = Some("IfNotPresent".to_owned());
    task
}

/// Returns the spec for bridge networking.
pub(super) fn bridge_network() -> Option<Network> {
    Some(Network {
        mode: "Bridge".to_owned(),
        hostname: None,
        dns_policy: None,
    })
}

/// Publishes this container port on any free host port.
pub(super) fn published_port(port: i32) -> Vec<ContainerPort> {
    vec![ContainerPort {
        container_port: port,
        host_port: Some(0),
        ..ContainerPort::default()
    }]
}

/// Returns the host port that maps to the task's first port.
///
/// # Errors
/// Fails if there is none.
pub(super) fn host_port(task: &Task) -> TestResult<i32> {
    let ports = task.status.as_ref().map(|status| &status.ports);
    let port = ports.and_then(|ports| ports.first()?.host_port);
    port.ok_or_else(|| TestError::new(format!("it has no port: {:?}", task.status)))
}

/// Sends an HTTP GET to a local port and returns the body.
///
/// # Errors
/// Fails if there is no response.
pub(super) async fn get(port: i32, path: &str) -> TestResult<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", u16::try_from(port)?)).await?;
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    Ok(body.to_owned())
}
