//! A cluster whose tasks run in images that the campaign serves itself.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::ContainerPort;
use kube::api::DeleteParams;
use kube::{Client, ResourceExt};
use manifests::kinds::{Network, Task};
use manifests::lifecycle::TaskState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::registry::Registry;
use super::{Options, left};
use crate::{Cluster, Fault, Outcome, Plan, fault, machine, objects, process, wait};

/// The pool and the framework of all tasks here.
pub(super) const TENANT: &str = "crates";

/// Longest a task may take from one state to the next.
pub(super) const END_MAX: Duration = Duration::from_secs(60);

/// Longest a script may take to make an image, also in an emulated machine.
const MAKE_MAX: Duration = Duration::from_secs(600);

/// What each agent offers, but for ports: more than there is, as nothing here waits for room.
const ROOM: &str = "cpus=64;mem=64Gi;disk=64Gi";

/// Ports from which agents give tasks any free one: they share a machine, so each has some of its own.
const PORTS: usize = 31_000;
const PORTS_EACH: usize = 100;

/// A cluster, its images, and the tasks that it had.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) registry: Registry,
    client: Client,
    images: PathBuf,
    /// Of every task that was created.
    uids: BTreeSet<String>,
}

impl Site {
    /// Starts so many servers, agents `a1`.., and a registry.
    ///
    /// # Errors
    /// When one does not come up, with the reason.
    pub(super) async fn start(options: &Options, servers: usize, agents: usize) -> Outcome<Self> {
        let cluster = Cluster::start(Plan::new(servers, 0).stoa(&options.stoa)).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, TENANT, 1.0).await?;
        let images = cluster.root().join("images");
        fs::create_dir(&images)?;
        let mut site = Self {
            registry: Registry::start(images.clone()).await?,
            cluster,
            client,
            images,
            uids: BTreeSet::new(),
        };
        for number in 1..=agents {
            site.add_agent(number)?;
        }
        site.cluster.agents_ready().await?;
        Ok(site)
    }

    /// Starts the agent of this number.
    ///
    /// # Errors
    /// When it cannot be started.
    pub(super) fn add_agent(&mut self, number: usize) -> Outcome<()> {
        let first = PORTS + number * PORTS_EACH;
        let last = first + PORTS_EACH - 1;
        let offered = format!("{ROOM};ports=[{first}-{last}]");
        let name = format!("a{number}");
        self.cluster.add_agent(&name, &["--resources", &offered])
    }

    /// A client of the first server.
    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    /// Makes an image with a layer of its own, in which `/etc/mark` says its name. Answers with what tasks call it.
    ///
    /// # Errors
    /// When the script fails, with all it said.
    pub(super) async fn image(&self, name: &str) -> Outcome<String> {
        let root = self.root_of(name);
        fs::create_dir_all(root.join("etc"))?;
        fs::write(root.join("etc/mark"), format!("{name}\n"))?;
        let root = root.display().to_string();
        self.make(name, &root).await
    }

    /// Serves the image that was made of Debian's packages under this name.
    ///
    /// # Errors
    /// When its place is taken.
    pub(super) fn debian(&self, name: &str) -> Outcome<String> {
        std::os::unix::fs::symlink(super::debian_layout()?, self.layout_of(name))?;
        Ok(self.registry.name_of(name))
    }

    /// Where the files of an image lie unpacked.
    pub(super) fn root_of(&self, name: &str) -> PathBuf {
        self.cluster.root().join("roots").join(name)
    }

    /// Where the image lies as it is served.
    pub(super) fn layout_of(&self, name: &str) -> PathBuf {
        self.images.join(name)
    }

    async fn make(&self, name: &str, root: &str) -> Outcome<String> {
        let mut script = Command::new(machine::repository().join("e2e/image.sh"));
        script.arg(self.layout_of(name)).arg(root);
        let what = format!("making the image {name}");
        let made = script.kill_on_drop(true).status();
        let made = wait::at_most(&what, MAKE_MAX, made).await??;
        fault::ensure(made.success(), || format!("{what}: {made}"))?;
        Ok(self.registry.name_of(name))
    }

    /// Creates a task, whose remains are looked for in the end. Answers with its uid.
    ///
    /// # Errors
    /// When the server refuses it.
    pub(super) async fn create(&mut self, task: &Task) -> Outcome<String> {
        let created = objects::create(&self.client, task).await?;
        let uid = created.uid().unwrap_or_default();
        self.uids.insert(uid.clone());
        Ok(uid)
    }

    /// Waits until a task is in this state, and returns it. One that has come to another end is not waited for.
    ///
    /// # Errors
    /// When it does not get there, with its status.
    pub(super) async fn reaches(
        &self,
        name: &str,
        wanted: TaskState,
        limit: Duration,
    ) -> Outcome<Task> {
        let api = objects::tasks(&self.client);
        let what = format!("task {name} to be {wanted}");
        let task = wait::until(&what, limit, async || {
            let task = api.get(name).await?;
            let state = objects::state(&task);
            fault::ensure(state == wanted || state.is_terminal(), || {
                format!("it is {state} ({:?})", task.status)
            })?;
            Ok(task)
        })
        .await?;
        fault::ensure(objects::state(&task) == wanted, || {
            format!("task {name} was to be {wanted}, and is {:?}", task.status)
        })?;
        Ok(task)
    }

    /// All that a task has written.
    ///
    /// # Errors
    /// When there is no log.
    pub(super) async fn log(&self, name: &str) -> Outcome<String> {
        self.cluster.stoa(&["logs", name]).await?.ok()
    }

    /// Runs a shell's line in a task.
    ///
    /// # Errors
    /// When it does not end well.
    pub(super) async fn exec(&self, name: &str, line: &str) -> Outcome<String> {
        let words = ["exec", name, "--", "/bin/sh", "-c", line];
        self.cluster.stoa(&words).await?.ok()
    }

    /// Deletes a task, and waits until it is gone.
    ///
    /// # Errors
    /// When it does not go in time.
    pub(super) async fn delete(&self, name: &str) -> Outcome<()> {
        let api = objects::tasks(&self.client);
        api.delete(name, &DeleteParams::default()).await?;
        wait::until(&format!("the end of task {name}"), END_MAX, async || {
            let left = api.get_opt(name).await?;
            fault::ensure(left.is_none(), || {
                format!("{:?}", left.and_then(|task| task.status))
            })
        })
        .await
    }

    /// Waits until this machine has nothing any more of tasks that have ended.
    ///
    /// # Errors
    /// With what is left.
    pub(super) async fn is_clean(&self) -> Outcome<()> {
        let root = self.cluster.root();
        wait::until("nothing to be left of ended tasks", END_MAX, async || {
            let found = left::found(root, &self.uids)?;
            fault::ensure(found.is_empty(), || found.join(", "))
        })
        .await
    }

    /// Deletes all tasks, sees that nothing of them is left, and ends the cluster.
    ///
    /// # Errors
    /// With what is left.
    pub(super) async fn finish(mut self) -> Outcome<()> {
        for task in objects::list_tasks(&self.client).await? {
            self.delete(&task.name_any()).await?;
        }
        self.is_clean().await?;
        // In order, so that their own control groups go too.
        let names: Vec<_> = self.cluster.names().map(str::to_owned).collect();
        for agent in names.iter().filter(|name| name.starts_with('a')) {
            self.cluster.stop(agent).await?;
        }
        self.cluster.finish();
        Ok(())
    }

    /// The end of an agent's log, for faults.
    pub(super) fn tail(&self, agent: &str) -> String {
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

/// A network of the task's own.
pub(super) fn bridge() -> Option<Network> {
    Some(Network {
        mode: "Bridge".to_owned(),
        hostname: None,
    })
}

/// Has any free port of the machine lead to this one of the task.
pub(super) fn published(port: i32) -> Vec<ContainerPort> {
    vec![ContainerPort {
        container_port: port,
        host_port: Some(0),
        ..ContainerPort::default()
    }]
}

/// The port of the machine that leads to the task's first one.
///
/// # Errors
/// When it has none.
pub(super) fn door(task: &Task) -> Outcome<i32> {
    let ports = task.status.as_ref().map(|status| &status.ports);
    let port = ports.and_then(|ports| ports.first()?.host_port);
    port.ok_or_else(|| Fault::new(format!("it has no port: {:?}", task.status)))
}

/// What a web server answers at a port of this machine.
///
/// # Errors
/// When nobody answers.
pub(super) async fn get(port: i32, path: &str) -> Outcome<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", u16::try_from(port)?)).await?;
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    Ok(body.to_owned())
}
