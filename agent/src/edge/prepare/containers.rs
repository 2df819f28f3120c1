//! Prepares a run's containers in two stages: first what they share, then their plans. The run's
//! policy says whether the plans are built together or each alone, and whether a failure is retried.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::Backoff;
use stoa_image::edge::ImageRequest;
use stoa_manifests::kinds::agent::{GPU_DRIVER_UNAVAILABLE, is_about_limits};
use stoa_runtime::container_spec::{
    PlanOrigin, PreparedResources, ProcessPlan, RunContainer, RunContainers, UnpackedImage,
    top_layer,
};
use stoa_runtime::edge::kernel::selinux::SelinuxMode;
use stoa_runtime::edge::kernel::{app_armor, host};
use stoa_runtime::edge::process::{interrupted, prepare, script};
use stoa_runtime::isolate::{complete_pod_plan, forbidden_sysctl};
use stoa_runtime::script::PreparedScript;
use stoa_runtime::{APP_ARMOR_DEFAULT, ExitCause, IsolationStep, RunId, RunSpec, StartBlocker};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::devices::NVIDIA_HANDLER;
use super::images::{BACKOFF_INITIAL, BACKOFF_MAX, pull_request};
use super::{PrepareOutcome, RunPreparer, host_paths, persistent, prepare_failure};
use crate::lifecycle::events::PodEvent;

/// Initial and maximum backoff after a failure other than a failed pull, in milliseconds.
const RETRY_MS: (u64, u64) = (500, 10_000);

/// How long a failed pull shows as `ErrImagePull` before it shows as `ImagePullBackOff`.
const PULL_ERROR_SHOWN: Duration = Duration::from_secs(2);

/// The runtime handlers that stand for what the agent does: containers on the host's kernel.
const IMAGE_HANDLERS: [&str; 4] = ["stoa", "runc", "crun", NVIDIA_HANDLER];

/// What the preparation of a run or of a container reports while it lasts.
#[derive(Debug)]
pub(crate) enum PrepareProgress {
    /// What is being done or waited for.
    Message(String),
    /// Why the run or the container cannot start.
    Blocked(StartBlocker, String),
    /// An event to record.
    Event(PodEvent),
}

/// What the containers share, and their plans if those are built together.
pub(crate) type PreparedRun = Box<(PreparedResources, Vec<ProcessPlan>)>;

pub(super) type ProgressFn<'a> = &'a (dyn Fn(PrepareProgress) + Send + Sync);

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
    // On any other host, the labels would restrict nothing under containerd either.
    if pod.selinux_labels && SelinuxMode::of_host() == SelinuxMode::Enforcing {
        return Some(
            "this host enforces SELinux, and the agent cannot apply labels; remove seLinuxOptions, or use the type spc_t"
                .to_owned(),
        );
    }
    let has_images = containers
        .containers
        .iter()
        .any(|container| container.spec.image.is_some());
    if !has_images {
        return None;
    }

    let handler = pod.runtime_handler.as_deref()?;
    (!IMAGE_HANDLERS.contains(&handler)).then(|| {
        let known = IMAGE_HANDLERS.join(", ");
        format!("the agent has no runtime handler {handler:?}; use one of {known}, or runtimeClassName: process")
    })
}

/// Loads the default AppArmor profile if one of the plans needs it.
async fn ensure_app_armor_default(plans: &[ProcessPlan]) -> Result<(), String> {
    let profile = APP_ARMOR_DEFAULT.to_owned();
    let step = IsolationStep::AppArmor { profile };
    if !plans.iter().any(|plan| plan.steps.contains(&step)) {
        return Ok(());
    }
    let loaded = spawn_blocking(app_armor::ensure_default_profile).await;
    let loaded = loaded.map_err(io::Error::other).flatten();
    loaded.map_err(|error| format!("cannot load the default AppArmor profile: {error}"))
}

impl RunPreparer {
    /// Prepares a run's fetched files, volumes and network. Returns `None` if it is cancelled. The
    /// current step then still completes, so that [`Self::release`] finds all that was created.
    ///
    /// # Errors
    /// This agent cannot run the containers, or a step has failed and is not retried.
    pub(crate) async fn prepare(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<Option<PreparedRun>, ExitCause> {
        if let Some(message) = spec.container_spec.as_ref().and_then(unsupported) {
            return Err(ExitCause::Invalid { message });
        }
        if let Some(message) = spec.container_spec.as_ref().and_then(forbidden_sysctl) {
            return Err(prepare_failure(StartBlocker::Sysctl, message));
        }
        if spec.requests.as_ref().is_some_and(|it| it.gpus > 0)
            && let Some(message) = self.gpus.condition.message()
        {
            let event = PodEvent::warning(None, GPU_DRIVER_UNAVAILABLE, &message);
            report(PrepareProgress::Event(event));
        }
        if let Some(message) = self.unenforced_limits(id, spec) {
            let event = PodEvent::warning(None, "LimitsNotEnforced", message);
            report(PrepareProgress::Event(event));
        }
        let _guard = self.locks.lock(&id.to_string()).await;
        self.fetcher.register(id, stop);
        let prepared = match self.fetch_files(id, spec, stop).await {
            PrepareOutcome::Ready => self.prepare_with_backoff(id, spec, report, stop).await,
            PrepareOutcome::Stopped => Ok(None),
            PrepareOutcome::Failed(cause) => Err(cause),
        };
        self.fetcher.unregister(id);
        if stop.is_cancelled() {
            Ok(None)
        } else {
            prepared
        }
    }

    /// Returns a message if the run has CPU or memory limits that this host does not enforce.
    fn unenforced_limits(&self, id: &RunId, spec: &RunSpec) -> Option<&'static str> {
        let containers = spec.container_spec.iter().flat_map(|run| &run.containers);
        let mut limits = containers.filter_map(|one| one.spec.resources.as_ref()?.limits.as_ref());
        limits.find(|own| own.contains_key("cpu") || own.contains_key("memory"))?;
        // Only the checkpoint has the notes.
        let notes = self.data_dir.run(id).spec().ok()??.not_enforced;
        notes.iter().find(|note| is_about_limits(note))?;
        Some("the agent cannot enforce limits on CPU or memory; run `stoa doctor` on its host")
    }

    async fn prepare_with_backoff(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<Option<PreparedRun>, ExitCause> {
        let mut backoff = Backoff::exponential(RETRY_MS.0, RETRY_MS.1);
        while !stop.is_cancelled() {
            let attempt = Box::pin(self.try_prepare(id, spec, report, stop)).await;
            if attempt.is_ok() || !spec.policy().retries_preparation {
                return attempt.map(Some);
            }
            stop.run_until_cancelled(backoff.sleep()).await;
        }
        Ok(None)
    }

    /// Releases the networks and mounts of the Pods that have stopped with the agent, so that its
    /// directory can be removed. The next agent creates them again, as after a reboot.
    pub(crate) async fn release_stopped_pods(&self) {
        let data_dir = self.data_dir.clone();
        let volumes = self.volumes.clone();
        let unmounted = spawn_blocking(move || {
            interrupted::forget_preparations(&data_dir).map(|()| volumes.unmount_all())
        });
        match unmounted.await.map_err(io::Error::other).flatten() {
            Ok(()) => self.networks.release_all().await,
            Err(error) => warn!(%error, "cannot release the mounts and networks of stopped Pods"),
        }
    }

    /// Makes one attempt, and reports its failure.
    async fn try_prepare(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: ProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<PreparedRun, ExitCause> {
        let blocked = |blocker, reason, message: String| {
            if !stop.is_cancelled() {
                report(PrepareProgress::Event(PodEvent::warning(
                    None, reason, &message,
                )));
                report(PrepareProgress::Blocked(blocker, message.clone()));
            }
            prepare_failure(blocker, message)
        };
        let config = |message| blocked(StartBlocker::Config, "FailedMount", message);
        let setup = |message| blocked(StartBlocker::HostSetup, "FailedCreatePodSandBox", message);
        let waiting = |message| drop(config(message));
        prepare::repair(&self.data_dir, id, spec).map_err(|error| {
            setup(format!(
                "cannot write to the agent's data directory: {error}"
            ))
        })?;
        // Volumes come first, because this step also loads the image pull secrets.
        let content = self.volumes.prepare_shared(id, spec, &waiting, stop).await;
        let content = content.map_err(config)?;
        let with_script = content.script.map(|text| spec.with_script_text(text));
        let spec = with_script.as_ref().unwrap_or(spec);
        let run = spec.container_spec.as_ref();
        let mut resources = PreparedResources {
            volumes: content.volumes,
            ports: run.map(|run| run.ports.clone()).unwrap_or_default(),
            changes: self.data_dir.run(id).writable_layers(),
            script: self.provision_script(id, spec).await.map_err(setup)?,
            ..PreparedResources::default()
        };
        if let Some(run) = run.filter(|run| run.volumes.iter().any(|it| it.image.is_some())) {
            let images = self.pull_volume_images(id, run, &content.pull_secrets, report, stop);
            let images = images.await?;
            for (name, image) in &images {
                let layer = top_layer(&image.layers);
                resources.volume_layers.insert(name.clone(), layer);
            }
            let mounted = self.volumes.mount_images(id, images).await;
            resources.volumes.extend(mounted.map_err(config)?);
        }
        if let Some(run) = run.filter(|run| run.volumes.iter().any(|it| it.host_path.is_some())) {
            host_paths::examine(run, self.hidden_dir.as_deref(), &mut resources);
            // A device plugin expects the kubelet's socket when it starts.
            self.device_plugins.ensure_listening();
        }
        let is_together = |run: &&RunContainers| run.policy().plans_together;
        if let Some(run) = run.filter(is_together) {
            // The run holds no address while it pulls.
            let images = self.pull_images(id, run, &content.pull_secrets, report, stop);
            (resources.images, resources.env) = (images.await?, content.env);
        }
        let spec = &self
            .share_with_parent(spec, &mut resources)
            .map_err(setup)?;
        let attached = self
            .wait_for_network(id, spec, &mut resources, report)
            .await;
        attached
            .map_err(|(blocker, message)| blocked(blocker, "FailedCreatePodSandBox", message))?;
        let plans = match spec.container_spec.as_ref().filter(is_together) {
            Some(run) => self.build_plans(id, spec, run, &mut resources).await,
            None => Ok(Vec::new()),
        };
        let mut plans = plans.map_err(|failure| setup(failure.message))?;
        for plan in &mut plans {
            let provided = Box::pin(self.provide_uploads(id, spec, plan, &resources, report));
            stop.run_until_cancelled(provided).await.transpose()?;
        }
        Ok(Box::new((resources, plans)))
    }

    async fn provision_script(
        &self,
        id: &RunId,
        spec: &RunSpec,
    ) -> Result<Option<PreparedScript>, String> {
        if spec
            .container_spec
            .as_ref()
            .and_then(RunContainers::script)
            .is_none()
        {
            return Ok(None);
        }
        let dir = self.data_dir.run(id);
        let spec = spec.clone();
        let program = self.program.clone();
        let written = spawn_blocking(move || script::provision(&dir, &spec, &program)).await;
        let written = written.map_err(io::Error::other).flatten();
        written.map_err(|error| format!("cannot write the script's files: {error}"))
    }

    /// Builds the plans of `selected`, whose images and environments are in `resources`.
    async fn build_plans(
        &self,
        id: &RunId,
        spec: &RunSpec,
        selected: &RunContainers,
        resources: &mut PreparedResources,
    ) -> Result<Vec<ProcessPlan>, PlanFailure> {
        let setup = |message| PlanFailure::new(StartBlocker::HostSetup, message);
        resources.profiles = self.read_seccomp_profiles(selected).map_err(setup)?;
        let assigned = self.assign_devices(id, (spec, selected), resources);
        Box::pin(assigned).await.map_err(setup)?;
        self.complete_env(resources);
        let plans = persistent::plans(id, spec, selected, resources).await;
        let plans = plans.map_err(|message| PlanFailure::new(StartBlocker::Config, message))?;
        ensure_app_armor_default(&plans).await.map_err(setup)?;
        Ok(plans)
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
            report(PrepareProgress::Event(event));
            report(PrepareProgress::Blocked(blocker, message.clone()));
            if blocker != StartBlocker::Image {
                backoff.sleep().await;
                continue;
            }
            sleep(PULL_ERROR_SHOWN).await;
            let text = format!("Back-off pulling image {:?}", request.origin.image);
            report(PrepareProgress::Event(PodEvent::normal(
                &name, "BackOff", &text,
            )));
            let message = format!("{text}: {message}");
            report(PrepareProgress::Blocked(
                StartBlocker::ImageBackOff,
                message,
            ));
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
        let mut plan = self
            .build_plans(id, spec, &alone, resources)
            .await?
            .remove(0);
        let provided = Box::pin(self.provide_uploads(id, spec, &mut plan, resources, report));
        provided
            .await
            .map_err(|failure| config(failure.to_string()))?;
        let message_file = self.data_dir.run(id).termination_message_file(name);
        complete_pod_plan(&mut plan, container, &message_file, &host::features())
            .map_err(config)?;
        let image_id = resources.images.get(name).map(|image| image.id.clone());
        Ok(ProcessPlan {
            origin: PlanOrigin {
                image_id: image_id.unwrap_or_default(),
                ..origin.clone()
            },
            ..plan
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
            report(PrepareProgress::Event(PodEvent::normal(
                container, reason, &text,
            )));
        };
        let name = &wanted.name;
        let began = Instant::now();
        let is_pulling = AtomicBool::new(false);
        // There is progress only if the image is not taken from the store.
        let on_progress = |message| {
            if !is_pulling.swap(true, Ordering::Relaxed) {
                record("Pulling", format!("Pulling image {name:?}"));
            }
            report(PrepareProgress::Message(message));
        };
        let never = CancellationToken::new();
        let pulled = self.obtain_image(wanted, id, &on_progress, &never).await;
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
