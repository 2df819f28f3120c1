//! Runs the controllers while this replica is the leader, and restarts them if they fail.

use std::sync::Arc;
use std::time::Duration;
use stoa_controllers::core::ScoreScope;

use stoa_apiserver::{ControllerMonitor, Handle, ServerLeadership};
use stoa_log_throttle::LogThrottle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Delay before failed controllers are restarted within the same epoch.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Runs the controllers whenever this replica is the leader.
pub(super) async fn run_controllers(
    handle: Handle,
    options: stoa_controllers::Options,
    shutdown: CancellationToken,
) {
    let reviews = options.reviews.clone();
    let scores = options.reviews.clone();
    handle.connect_allocator(
        Box::new(move |review| reviews.review(review)),
        Box::new(move |request| {
            let scope = if request.all_agents {
                ScoreScope::AllAgents
            } else {
                ScoreScope::Offers
            };
            scores.score(request.namespace, request.name, scope)
        }),
    );
    let mut leadership = handle.leadership();
    let mut last_epoch = None;
    while !shutdown.is_cancelled() {
        let now = leadership.borrow_and_update().clone();
        if now.local {
            let is_resumed = last_epoch.replace(now.epoch) == Some(now.epoch);
            let stop = shutdown.child_token();
            let mut controllers =
                std::pin::pin!(run_epoch(&handle, &options, now.epoch, is_resumed, &stop));
            tokio::select! {
                () = &mut controllers => {}
                () = wait_for_leadership_loss(&mut leadership, now.epoch) => {
                    stop.cancel();
                    // Let in-flight requests finish. The epoch guard rejects those that arrive too
                    // late.
                    controllers.await;
                }
            }
        } else {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { return },
                () = shutdown.cancelled() => return,
            }
        }
    }
}

/// Runs the allocator's and the workloads' controllers for one epoch, until `stop`.
async fn run_epoch(
    handle: &Handle,
    options: &stoa_controllers::Options,
    epoch: u64,
    is_resumed: bool,
    stop: &CancellationToken,
) {
    tracing::info!(epoch, "became leader; starting controllers");
    let allocator = |monitor: ControllerMonitor| {
        let options = stoa_controllers::Options {
            client: handle.client(),
            epoch,
            on_step: Arc::new(move || monitor.record_step()),
            ..options.clone()
        };
        stoa_controllers::Service::new(options).run(stop.clone())
    };
    let workloads = |monitor: ControllerMonitor| {
        let on_step = move || monitor.record_step();
        stoa_workloads::run(handle.client(), epoch, is_resumed, on_step, stop.clone())
    };
    let monitor = |name| handle.monitor_controllers(name);
    tokio::join!(
        restart_on_failure(allocator, monitor("the allocator"), epoch, stop),
        restart_on_failure(workloads, monitor("the workload controllers"), epoch, stop)
    );
    tracing::info!(epoch, "controllers stopped");
}

/// Runs one set of controllers until `stop`, restarting it if it fails.
async fn restart_on_failure<F, E>(
    start: impl Fn(ControllerMonitor) -> F,
    monitor: ControllerMonitor,
    epoch: u64,
    stop: &CancellationToken,
) where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: std::error::Error + Send + 'static,
{
    let mut throttle = LogThrottle::new();
    while !stop.is_cancelled() {
        // Use a separate task, so that a controller panic does not stop the server.
        let failure = match tokio::spawn(start(monitor.clone())).await {
            Ok(outcome) => outcome.err().map(|error| stoa_client::error_chain(&error)),
            Err(panic) => Some(panic.to_string()),
        };
        if let Some(error) = failure {
            if throttle.observe((), Instant::now().into_std()).is_some() {
                tracing::warn!(
                    epoch,
                    error,
                    "controllers failed; restarting them every second"
                );
            }
            monitor.record_failure(error);
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_DELAY) => {}
            () = stop.cancelled() => {}
        }
    }
}

async fn wait_for_leadership_loss(
    leadership: &mut tokio::sync::watch::Receiver<ServerLeadership>,
    epoch: u64,
) {
    let still = |now: &ServerLeadership| now.local && now.epoch == epoch;
    // An error means that the server is stopping, which also cancels `stop`.
    let ended = leadership.wait_for(|now| !still(now)).await.is_ok();
    tracing::info!(epoch, ended, "no longer the leader");
}
