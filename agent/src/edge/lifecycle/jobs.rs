//! The slow work for a run, which runs beside its worker: preparing volumes and the network,
//! building the plans of containers, and probing.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_runtime::container_spec::{PlanOrigin, ProcessPlan};
use stoa_runtime::{ExitCause, RunId};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::LifecycleServices;
use crate::edge::prepare::{ContainerPlanRequest, PrepareProgress, PreparedRun};
use crate::edge::probe;
use crate::edge::run_span::spawn_in_span;
use crate::lifecycle::state::LifecycleState;
use crate::probe::run_prober::DueProbe;

/// Capacity of the queue of progress reports. A job sends a few per second at most.
const PROGRESS_MAX: usize = 256;

/// What a job reports.
#[derive(Debug)]
pub(super) enum LifecycleJobReport {
    /// The progress of a container's plan, or of the run's preparation if there is no name.
    Progress(Option<String>, PrepareProgress),
    /// The run's volumes and network, or `None` if their preparation was cancelled.
    Prepared(Result<Option<PreparedRun>, ExitCause>),
    Planned(Box<(ContainerPlanRequest, ProcessPlan)>),
    Probed(DueProbe, Result<(), String>),
    /// A job without a result has finished.
    Done,
}

/// The jobs of one run. They are cancelled on drop.
#[derive(Debug)]
pub(super) struct LifecycleJobs {
    services: Arc<LifecycleServices>,
    id: RunId,
    running: JoinSet<LifecycleJobReport>,
    /// The plans that are being built, by container.
    plans: BTreeMap<String, (PlanOrigin, AbortHandle)>,
    /// Whether the run may hold an image that it no longer needs.
    may_hold_unused_image: bool,
    progress: mpsc::Sender<LifecycleJobReport>,
    reports: mpsc::Receiver<LifecycleJobReport>,
}

impl Drop for LifecycleJobs {
    fn drop(&mut self) {
        self.services.preparer.probe_counts.remove(&self.id);
    }
}

impl LifecycleJobs {
    pub(super) fn new(services: Arc<LifecycleServices>, id: RunId, is_resumed: bool) -> Self {
        let (progress, reports) = mpsc::channel(PROGRESS_MAX);
        Self {
            services,
            id,
            running: JoinSet::new(),
            plans: BTreeMap::new(),
            may_hold_unused_image: is_resumed,
            progress,
            reports,
        }
    }

    /// Starts preparing the run's volumes and network. Only `stop` ends this job, so that it leaves
    /// nothing half created.
    pub(super) fn prepare(&self, state: &LifecycleState, stop: CancellationToken) {
        let preparer = self.services.preparer.clone();
        let id = self.id.clone();
        let spec = state.spec().clone();
        let report = self.reporter(None);
        let done = self.progress.clone();
        spawn_in_span(async move {
            let prepared = Box::pin(preparer.prepare(&id, &spec, &report, &stop)).await;
            let _worker_has_stopped = done.send(LifecycleJobReport::Prepared(prepared)).await;
        });
    }

    pub(super) fn count_probe(&self, state: &LifecycleState, probe: &DueProbe, has_passed: bool) {
        let counts = &self.services.preparer.probe_counts;
        counts.add(&self.id, state.spec(), probe, has_passed);
    }

    /// Starts the probes that are due and the plans that are wanted, and cancels outdated plans.
    pub(super) fn reconcile(&mut self, state: &mut LifecycleState) {
        let dir = self.services.data_dir.run(&self.id);
        for due in state.prober.due_probes(probe::now()) {
            let network = state.prepared().and_then(|all| all.network.as_ref());
            let probe = self
                .services
                .prober
                .probe_in(network, &dir, state.spec().policy(), due);
            self.running.spawn(async move {
                let (due, result) = probe.await;
                LifecycleJobReport::Probed(due, result)
            });
        }
        let wanted = state.wanted_plans(probe::now());
        let is_outdated =
            |name: &String, (origin, _): &mut (_, _)| wanted.get(name) != Some(origin);
        for (name, (_, job)) in self.plans.extract_if(.., is_outdated) {
            self.may_hold_unused_image |= !job.is_finished();
            job.abort();
            state.set_blocker(&name, None);
        }
        let Some(resources) = state.prepared() else {
            return;
        };
        for container in state.containers() {
            let name = &container.spec.name;
            if !self.plans.contains_key(name)
                && let Some(origin) = wanted.get(name)
            {
                self.may_hold_unused_image |= resources.images.contains_key(name);
                self.plan(ContainerPlanRequest {
                    id: self.id.clone(),
                    spec: state.spec().clone(),
                    container: container.clone(),
                    origin: origin.clone(),
                    resources: resources.clone(),
                });
            }
        }
    }

    /// Releases the images that a Pod has replaced. The state's records must be on disk. A plan that
    /// is being built holds an image that the state does not know yet, so this waits for all plans.
    pub(super) async fn release_unused_images(&mut self, state: &LifecycleState) {
        let keeps_images = state.spec().policy().plans_together;
        if !self.may_hold_unused_image || keeps_images || !self.plans.is_empty() {
            return;
        }
        let Some(needed) = state.needed_images() else {
            return;
        };
        self.may_hold_unused_image = false;
        let images = &self.services.preparer.images;
        images.release_except(&self.id, needed).await;
    }

    /// Starts the checks of a Mesos task.
    pub(super) fn start_checks(&mut self, state: &LifecycleState) {
        let run = state.spec().container_spec.as_ref();
        let Some(settings) = run.and_then(|run| run.mesos.clone()) else {
            return;
        };
        let network = state.prepared().and_then(|all| all.network.as_ref());
        let namespace = network.map(|own| own.namespace.clone());
        let prober = self.services.prober.clone();
        let id = self.id.clone();
        self.running.spawn(async move {
            Box::pin(probe::mesos_checks::run(&prober, &id, &settings, namespace)).await;
            LifecycleJobReport::Done
        });
    }

    /// Stops a container that has failed a probe, if no directive reaches its supervisor.
    pub(super) fn stop_undirected(&mut self, failed: &DueProbe, grace_ms: Option<u64>) {
        let dir = self.services.data_dir.run(&self.id);
        let stop = self.services.prober.stop_undirected(&dir, failed, grace_ms);
        self.running.spawn(async move {
            stop.await;
            LifecycleJobReport::Done
        });
    }

    /// Waits for the next report of a job that has not been cancelled.
    pub(super) async fn next(&mut self) -> LifecycleJobReport {
        loop {
            // Progress comes first, because a job sends it before its result.
            let report = tokio::select! {
                biased;
                Some(report) = self.reports.recv() => report,
                Some(finished) = self.running.join_next() => match finished {
                    Ok(report) => report,
                    Err(_cancelled) => continue,
                },
            };
            let is_current = match &report {
                LifecycleJobReport::Progress(Some(name), _) => self.plans.contains_key(name),
                LifecycleJobReport::Planned(planned) => {
                    let (request, plan) = &**planned;
                    let job = self.plans.get(&plan.name);
                    job.is_some_and(|(origin, _)| *origin == request.origin)
                }
                LifecycleJobReport::Progress(None, _)
                | LifecycleJobReport::Prepared(_)
                | LifecycleJobReport::Done
                | LifecycleJobReport::Probed(..) => true,
            };
            if is_current {
                return report;
            }
        }
    }

    fn plan(&mut self, mut request: ContainerPlanRequest) {
        let name = request.container.spec.name.clone();
        let origin = request.origin.clone();
        let preparer = self.services.preparer.clone();
        let report = self.reporter(Some(&name));
        let job = self.running.spawn(async move {
            let plan = preparer.plan_container(&mut request, &report).await;
            LifecycleJobReport::Planned(Box::new((request, plan)))
        });
        self.plans.insert(name, (origin, job));
    }

    /// Returns a callback that drops its report if the queue is full. Jobs repeat their reports.
    fn reporter(&self, container: Option<&str>) -> impl Fn(PrepareProgress) + Send + Sync + use<> {
        let container = container.map(str::to_owned);
        let sender = self.progress.clone();
        move |progress| {
            let _full = sender.try_send(LifecycleJobReport::Progress(container.clone(), progress));
        }
    }
}
