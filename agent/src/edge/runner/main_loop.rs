//! The agent's main loop: feeds events to the task manager, executes its effects, and sends status
//! reports in batches.

use stoa_runtime::ShutdownSchedule;
use stoa_runtime::edge::kernel::clock;
use tokio::sync::mpsc;
use tracing::debug;

use super::effects::EffectRunner;
use super::shutdown::AgentShutdown;
use crate::edge::run_span;
use crate::edge::sync::inventory::RunListQuery;
use crate::task::{Event, StatusReport, TaskManager};

/// Maximum number of events to handle before collecting status reports. Handling events in bursts
/// lets their reports share one transaction.
const BURST_MAX: usize = 256;

/// How long a stopping agent waits for its tasks beyond the longest grace period.
const STOP_TIMEOUT_MS: u64 = 7_000;

/// How long it then waits for the servers to store the last statuses. This allows for an election.
const REPORT_TIMEOUT_MS: u64 = 5_000;

/// How often it checks the tasks of Mesos executors, which cause no events here.
const STOP_POLL_MS: u64 = 50;

/// Runs the main loop until shutdown. If that stops the tasks, it continues until they have exited
/// and are reported. Returns true if it has stopped all of them.
pub(super) async fn run_main_loop(
    mut core: TaskManager,
    mut inbox: mpsc::Receiver<Event>,
    mut query: mpsc::Receiver<RunListQuery>,
    batches: mpsc::Sender<Vec<StatusReport>>,
    mut runner: EffectRunner,
    shutdown: &AgentShutdown,
) -> bool {
    let mut begun = Box::pin(shutdown.begin());
    let mut stop_by_ms: Option<u64> = None;
    loop {
        let poll_ms = stop_by_ms.map(|_| clock::now_ms() + STOP_POLL_MS);
        let mut burst = Vec::new();
        tokio::select! {
            count = inbox.recv_many(&mut burst, BURST_MAX) => if count == 0 { return false },
            Some(query) = query.recv() => query.reply(&mut core),
            () = clock::sleep_until(core.wake_ms()) => burst.push(Event::Tick),
            plan = &mut begun, if stop_by_ms.is_none() => {
                runner.shut_down();
                let Some(plan) = plan else { return false };
                runner.delays_shutdown = plan.awaits_endpoints;
                let schedule = ShutdownSchedule::new(plan.grace_max_ms, clock::now_ms());
                stop_by_ms = Some(schedule.end_ms.saturating_add(STOP_TIMEOUT_MS));
                burst.push(Event::KillAll(plan.grace_max_ms));
            }
            () = clock::sleep_until(poll_ms) => {}
        }
        for event in burst {
            if let Event::Run(id, event) = &event {
                debug!(parent: &run_span::of(&core, id), ?event, "run event");
            }
            for effect in core.handle(event, clock::now_ms()) {
                run_span::of(&core, effect.run()).in_scope(|| runner.perform(effect));
            }
        }
        if let Some(batch) = core.take_reports(clock::now_ms()) {
            // This send does not wait: only one batch is in flight at a time, so the channel always
            // has capacity.
            let _stopping = batches.send(batch).await;
        }
        if let Some(by_ms) = &mut stop_by_ms {
            if !core.has_live_runs() {
                *by_ms = (*by_ms).min(clock::now_ms() + REPORT_TIMEOUT_MS);
            }
            let is_busy = core.is_busy() || shutdown.has_executor_tasks();
            if !is_busy || *by_ms <= clock::now_ms() {
                break;
            }
        }
    }
    // A Pod that is still being prepared must record nothing that is about to be released.
    let mut stopped = Box::pin(runner.workers.stop_all());
    loop {
        tokio::select! {
            () = &mut stopped => return !core.has_live_runs(),
            Some(_discarded) = inbox.recv() => {}
        }
    }
}
