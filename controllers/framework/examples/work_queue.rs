//! A work queue: runs each line of a file once, beside its data if possible, and retries failures elsewhere.
//!
//! `work_queue FRAMEWORK FILE`, where a line is `AGENT COMMAND...`. It exits with 1 if a line has failed three times.
//! The Tasks are its only state: start it again with the same file to resume, and with an empty one to delete them.
#![allow(clippy::print_stdout, reason = "an example prints what it does")]

use std::collections::BTreeMap;
use std::error::Error;

use stoa_framework::jiff::{SignedDuration, Timestamp};
use stoa_framework::kinds::Task;
use stoa_framework::serde_json::{self, json};
use stoa_framework::{Driver, FrameworkScheduler, ResourceExt, Round, TaskUnit};

/// The label with the agent that has a task's data.
const DATA: &str = "work-queue/data";

/// How many tasks are pending at a time. The rest of a long file costs the cluster nothing.
const PENDING_MAX: usize = 500;

/// Tasks run away from their data once none has started beside it for this long (delay scheduling).
const LOCALITY_WAIT: SignedDuration = SignedDuration::from_secs(20);

#[derive(Default)]
struct QueueScheduler {
    /// A name follows from the line's number, so no instance can run a line twice.
    jobs: BTreeMap<String, Task>,
    stalled_since: Option<Timestamp>,
    failed: Vec<String>,
}

impl FrameworkScheduler for QueueScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        self.launch(round);
        let missing = self
            .jobs
            .iter()
            .filter(|(name, _)| round.task(name).is_none());
        let next = missing.take(PENDING_MAX.saturating_sub(round.pending.len()));
        for (_, job) in Vec::from_iter(next) {
            round.create(job.clone());
        }
        let own = round.tasks().filter(|it| it.labels().contains_key(DATA));
        let (current, removed): (Vec<_>, Vec<_>) =
            own.partition(|it| self.jobs.contains_key(&it.name_any()));
        removed.iter().for_each(|task| round.delete(*task));

        let failed = current.iter().filter(|it| has_condition(it, "Stalled"));
        self.failed = failed.map(|it| it.name_any()).collect();
        let complete = current.iter().filter(|it| has_condition(it, "Complete"));
        if removed.is_empty() && complete.count() + self.failed.len() == self.jobs.len() {
            round.finish();
        }
    }
}

impl QueueScheduler {
    fn launch(&mut self, round: &mut Round<'_>) {
        let since = *self.stalled_since.get_or_insert(round.now());
        let mut remote = Vec::new();
        for unit in &round.pending {
            // The data's host may be what failed. The built-in score avoids it.
            if is_retry(unit) {
                unit.best_fit(&mut round.offers).ok();
                continue;
            }
            let launch = unit.best_fit_by(&mut round.offers, |task, offer| {
                (task.labels().get(DATA)? == &offer.spec().agent).then_some(1.0)
            });
            match launch {
                Ok(()) => self.stalled_since = None,
                Err(_) => remote.push(unit),
            }
        }
        self.stalled_since.take_if(|_| remote.is_empty());
        let is_overdue =
            self.stalled_since.is_some() && round.now().duration_since(since) >= LOCALITY_WAIT;
        for unit in remote {
            if is_overdue {
                _ = unit.best_fit(&mut round.offers);
            } else {
                round.wait(unit, "waits for the agent that has its data")
            }
        }
    }
}

fn is_retry(unit: &TaskUnit) -> bool {
    unit.tasks()
        .flat_map(|it| &it.status)
        .any(|it| it.attempt > 0)
}

/// `Complete` and `Stalled` are final, whereas the state of a task that will be retried is `Failed` too.
fn has_condition(task: &Task, kind: &str) -> bool {
    let mut conditions = task.status.iter().flat_map(|it| &it.conditions);
    conditions.any(|it| it.kind == kind && it.status == "True")
}

fn job(name: &str, agent: &str, command: &str) -> serde_json::Result<Task> {
    serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {DATA: agent}},
        "spec": {
            "command": ["sh", "-c", command],
            "resources": {"cpus": "0.5", "mem": "64Mi"},
            "restartPolicy": "OnFailure",
            "retry": {"maxAttempts": 3, "backoff": "1s"},
        },
    }))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, framework, file] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: work_queue FRAMEWORK FILE".into());
    };
    let mut queue = QueueScheduler::default();
    let text = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty()) {
        let parts = line.split_once(char::is_whitespace);
        let (agent, command) = parts.ok_or(format!("{file}:{number}: expected AGENT COMMAND"))?;
        let name = format!("{framework}-{number}");
        queue.jobs.insert(name.clone(), job(&name, agent, command)?);
    }
    Driver::connect(framework).await?.run(&mut queue).await?;
    println!(
        "{} of {} succeeded",
        queue.jobs.len() - queue.failed.len(),
        queue.jobs.len()
    );
    if queue.failed.is_empty() {
        Ok(())
    } else {
        Err(format!("failed: {}", queue.failed.join(" ")).into())
    }
}
