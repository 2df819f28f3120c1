//! Prepares a Pod in two stages, as the kubelet does: first what its containers share, then each
//! container on its own. A Pod waits for what it lacks, where another task would fail.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::Backoff;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::images::{BACKOFF_INITIAL, BACKOFF_MAX, pull_request};
use super::{PrepareOutcome, RunPreparer};
use crate::edge::image::ImageRequest;
use crate::edge::process::interrupted;
use crate::pod::events::PodEvent;
use crate::task::container_spec::{
    PlanOrigin, PreparedResources, ProcessPlan, RunContainer, RunContainers, UnpackedImage,
};
use crate::task::isolate::forbidden_sysctl;
use crate::task::{ExitCause, RunId, RunSpec, StartBlocker};

/// Initial and maximum backoff after a failure other than a failed pull, in milliseconds.
const RETRY_MS: (u64, u64) = (500, 10_000);

/// How long a failed pull shows as `ErrImagePull` before it shows as `ImagePullBackOff`.
const PULL_ERROR_SHOWN: Duration = Duration::from_secs(2);

/// The runtime handlers that stand for what the agent does: containers on the host's kernel.
const IMAGE_HANDLERS: [&str; 3] = ["stoa", "runc", "crun"];

/// Exists if the host's kernel has SELinux enabled.
const SELINUX_STATE: &str = "/sys/fs/selinux/enforce";

/// What the preparation of a Pod or of a container reports while it lasts.
#[derive(Debug)]
pub(crate) enum PodProgress {
    /// What is being done or waited for.
    Message(String),
    /// Why the container cannot start.
    Blocked(StartBlocker, String),
    /// An event to record.
    Event(PodEvent),
}

type ProgressFn<'a> = &'a (dyn Fn(PodProgress) + Send + Sync);

/// Why an attempt to build a plan has failed.
struct PlanFailure {
    blocker: StartBlocker,
    message: String,
    /// How long the registry wants the agent to wait.
    retry_after: Duration,
}

impl PlanFailure {
    const fn new(blocker: StartBlocker, message: String) -> Self {
        Self {
            blocker,
            message,
            retry_after: Duration::ZERO,
        }
    }
}

/// The inputs to the plan of one container.
#[derive(Debug)]
pub(crate) struct ContainerPlanRequest {
    pub(crate) id: RunId,
    pub(crate) spec: RunSpec,
    pub(crate) container: RunContainer,
    pub(crate) origin: PlanOrigin,
    /// What the containers share. The container's own image and environment are added to it.
    pub(crate) resources: PreparedResources,
}

/// Returns why this agent cannot run the Pod, if it cannot.
fn unsupported(containers: &RunContainers) -> Option<String> {
    let pod = containers.pod.as_ref()?;
    if pod.selinux_labels && Path::new(SELINUX_STATE).exists() {
        return Some(
            "this host has SELinux, and the agent cannot apply labels; remove seLinuxOptions"
                .to_owned(),
        );
    }
    let has_images = containers
        .containers
        .iter()
        .any(|one| one.spec.image.is_some());
    let handler = pod.runtime_handler.as_deref().filter(|_| has_images)?;
    (!IMAGE_HANDLERS.contains(&handler)).then(|| {
        let known = IMAGE_HANDLERS.join(", ");
        format!("the agent has no runtime handler {handler:?}; use one of {known}, or runtimeClassName: process")
    })
}

impl RunPreparer {
    /// Prepares a Pod's fetched files, volumes, GPUs and network. Returns `None` if it is cancelled.
    ///
    /// # Errors
    /// This agent cannot run the Pod, or a file cannot be fetched.
    pub(crate) async fn prepare_pod(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<Option<PreparedResources>, ExitCause> {
        if let Some(message) = spec.container_spec.as_ref().and_then(unsupported) {
            return Err(ExitCause::Invalid { message });
        }
        if let Some(message) = spec.container_spec.as_ref().and_then(forbidden_sysctl) {
            let obstacle = StartBlocker::Sysctl;
            return Err(ExitCause::NotProvisioned { obstacle, message });
        }
        let _guard = self.locks.lock(&id.to_string()).await;
        self.fetcher.register(id, stop);
        let fetched = self.fetch_files(id, spec, stop).await;
        self.fetcher.unregister(id);
        match fetched {
            PrepareOutcome::Ready => {}
            PrepareOutcome::Stopped => return Ok(None),
            PrepareOutcome::Failed(cause) => return Err(cause),
        }
        let mut backoff = Backoff::exponential(RETRY_MS.0, RETRY_MS.1);
        while !stop.is_cancelled() {
            if let Some(resources) = Box::pin(self.prepare_shared(id, spec, report, stop)).await {
                return Ok(Some(resources));
            }
            stop.run_until_cancelled(backoff.sleep()).await;
        }
        Ok(None)
    }

    /// Releases the networks and mounts of the Pods that have stopped with the agent, so that its
    /// directory can be removed. The next agent creates them again, as after a reboot.
    pub(crate) async fn release_stopped_pods(&self) {
        let (data_dir, volumes) = (self.data_dir.clone(), self.volumes.clone());
        let unmounted = spawn_blocking(move || {
            interrupted::forget_preparations(&data_dir).map(|()| volumes.unmount_all())
        });
        match unmounted.await.map_err(io::Error::other).flatten() {
            Ok(()) => self.networks.release_all().await,
            Err(error) => warn!(%error, "cannot release the mounts and networks of stopped Pods"),
        }
    }

    /// Makes one attempt, and reports its failure.
    async fn prepare_shared(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Option<PreparedResources> {
        let warn = |reason, message: String| {
            if !stop.is_cancelled() {
                report(PodProgress::Event(PodEvent::warning(
                    None, reason, &message,
                )));
                report(PodProgress::Message(message));
            }
        };
        let failed_mount = |message| warn("FailedMount", message);
        let volumes = self
            .volumes
            .prepare_volumes_only(id, spec, &failed_mount, stop);
        let volumes = volumes.await.map_err(failed_mount).ok()?.volumes;
        let pod = spec.container_spec.as_ref()?;
        let mut resources = PreparedResources {
            volumes,
            ports: pod.ports.clone(),
            changes: self.data_dir.run(id).writable_layers(),
            ..PreparedResources::default()
        };
        let attached = self.attach_network(id, spec, &mut resources).await;
        attached
            .map_err(|message| warn("FailedCreatePodSandBox", message))
            .ok()?;
        Some(resources)
    }

    /// Builds a container's plan. Retries until it succeeds or the future is dropped.
    pub(crate) async fn plan_container(
        &self,
        request: &mut ContainerPlanRequest,
        report: ProgressFn<'_>,
    ) -> ProcessPlan {
        let name = request.container.spec.name.clone();
        if request.origin.image_id.is_empty() {
            request.resources.images.remove(&name);
        }
        let mut backoff = Backoff::exponential(RETRY_MS.0, RETRY_MS.1);
        let mut pull_backoff = BACKOFF_INITIAL;
        loop {
            let PlanFailure {
                blocker,
                message,
                retry_after,
            } = match Box::pin(self.try_plan(request, report)).await {
                Ok(plan) => return plan,
                Err(failure) => failure,
            };
            let event = PodEvent::warning(Some(&name), "Failed", &message);
            report(PodProgress::Event(event));
            report(PodProgress::Blocked(blocker, message.clone()));
            if blocker != StartBlocker::Image {
                backoff.sleep().await;
                continue;
            }
            sleep(PULL_ERROR_SHOWN).await;
            let text = format!("Back-off pulling image {:?}", request.origin.image);
            report(PodProgress::Event(PodEvent::normal(
                &name, "BackOff", &text,
            )));
            let message = format!("{text}: {message}");
            report(PodProgress::Blocked(StartBlocker::ImageBackOff, message));
            sleep(pull_backoff.max(retry_after) - PULL_ERROR_SHOWN).await;
            pull_backoff = (pull_backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn try_plan(
        &self,
        request: &mut ContainerPlanRequest,
        report: ProgressFn<'_>,
    ) -> Result<ProcessPlan, PlanFailure> {
        let ContainerPlanRequest {
            id,
            spec,
            container,
            origin,
            resources,
        } = request;
        let config = |message| PlanFailure::new(StartBlocker::Config, message);
        let setup = |message| PlanFailure::new(StartBlocker::HostSetup, message);
        let name = &container.spec.name;
        let links = self.services.variables(spec, container);
        let content = self.volumes.resolve_container(id, spec, container, links);
        let content = content.await.map_err(config)?;
        if let Some(wanted) = pull_request(&container.spec, &content.pull_secrets)
            && !resources.images.contains_key(name)
        {
            let image = self.pull_once(id, name, &wanted, report).await?;
            resources.images.insert(name.clone(), image);
        }
        resources.env = content.env;
        let alone = RunContainers {
            containers: vec![container.clone()],
            ..spec.container_spec.clone().unwrap_or_default()
        };
        resources.profiles = self.read_seccomp_profiles(&alone).map_err(setup)?;
        self.assign_gpus(id, spec, resources).map_err(setup)?;
        self.complete_env(resources);
        let message_file = self.data_dir.run(id).termination_message_file(name);
        let plan = super::persistent::pod_plan(spec, resources, container, message_file).await;
        let image_id = resources.images.get(name).map(|image| image.id.clone());
        Ok(ProcessPlan {
            origin: PlanOrigin {
                image_id: image_id.unwrap_or_default(),
                ..origin.clone()
            },
            ..plan.map_err(config)?
        })
    }

    async fn pull_once(
        &self,
        id: &RunId,
        container: &str,
        wanted: &ImageRequest,
        report: ProgressFn<'_>,
    ) -> Result<UnpackedImage, PlanFailure> {
        let record = |reason, text: String| {
            report(PodProgress::Event(PodEvent::normal(
                container, reason, &text,
            )));
        };
        let (name, began, is_pulling) = (&wanted.name, Instant::now(), AtomicBool::new(false));
        // There is progress only if the image is not taken from the store.
        let on_progress = |message| {
            if !is_pulling.swap(true, Ordering::Relaxed) {
                record("Pulling", format!("Pulling image {name:?}"));
            }
            report(PodProgress::Message(message));
        };
        let never = CancellationToken::new();
        let pulled = self.images.pull(wanted, id, &on_progress, &never).await;
        let image = pulled.map_err(|error| PlanFailure {
            blocker: error.start_blocker(),
            message: error.to_string(),
            retry_after: error.retry_after(),
        })?;
        let text = if is_pulling.load(Ordering::Relaxed) {
            format!(
                "Successfully pulled image {name:?} in {:.3?}",
                began.elapsed()
            )
        } else {
            format!("Container image {name:?} already present on host")
        };
        record("Pulled", text);
        Ok(image)
    }
}
