//! The agent's main loop: feeds events to the task manager, executes its effects, and sends status
//! reports in batches.

use std::time::Duration;

use runtime::edge::kernel::clock;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::effects::EffectRunner;
use crate::edge::sync::inventory::RunListQuery;
use crate::task::{Event, StatusReport, TaskManager};

/// Maximum number of events to handle before collecting status reports. Handling events in bursts
/// lets their reports share one transaction.
const BURST_MAX: usize = 256;

/// How long a stopping agent waits for its tasks beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the main loop until shutdown. If `kill` is set, it then continues until the tasks have
/// exited. Returns true if all tasks have exited and the servers were notified of the exits.
pub(super) async fn run_main_loop(
    mut core: TaskManager,
    mut inbox: mpsc::Receiver<Event>,
    mut query: mpsc::Receiver<RunListQuery>,
    batches: mpsc::Sender<Vec<StatusReport>>,
    runner: EffectRunner,
    shutdown: CancellationToken,
    kill: bool,
) -> bool {
    let mut stopping = None;
    loop {
        let mut burst = Vec::new();
        tokio::select! {
            count = inbox.recv_many(&mut burst, BURST_MAX) => if count == 0 { return false },
            Some(query) = query.recv() => {
                let known = if query.for_new_cluster { core.inventory() } else { core.known_runs() };
                let _gone = query.reply.send(known);
            }
            () = clock::sleep_until(core.wake_ms()) => burst.push(Event::Tick),
            () = shutdown.cancelled(), if stopping.is_none() => {
                runner.shut_down();
                if !kill {
                    return false;
                }
                stopping = Some(clock::now_ms().saturating_add(stop_timeout_ms()));
                burst.push(Event::KillAll);
            }
            () = clock::sleep_until(stopping), if stopping.is_some() => return false,
        }
        for event in burst {
            for effect in core.handle(event, clock::now_ms()) {
                runner.perform(effect);
            }
        }
        if let Some(batch) = core.take_reports(clock::now_ms()) {
            // This send does not wait: only one batch is in flight at a time, so the channel always
            // has capacity.
            let _stopping = batches.send(batch).await;
        }
        if stopping.is_some() && !core.is_busy() {
            return true;
        }
    }
}

fn stop_timeout_ms() -> u64 {
    u64::try_from(STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX)
}
