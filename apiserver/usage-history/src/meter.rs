//! Turns the changes of tasks and the agents' readings into one sample for each subject and interval.
//!
//! Allocation is integrated from the changes, so a task that is shorter than an interval counts too.
//! Use is the difference between two readings. It is spread over the following intervals, so that
//! none is lost or bunched when readings are late or rare. Times are milliseconds of a monotonic
//! clock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;

use crate::sample::{UsageQuantities, UsageSample};
use crate::subject::{USERS_RECORDED, UsageKind, UsageSubject};

/// The shortest part of a backlog that is left for the next interval.
const REMAINDER_S_MIN: f64 = 1.0;

/// One run of a task, while it holds resources.
#[derive(Clone, Debug, PartialEq)]
pub struct ChargedRun {
    /// The task.
    pub task: UsageSubject,
    /// The number of earlier runs.
    pub attempt: u32,
    /// Its agent.
    pub agent: UsageSubject,
    /// The pool that is charged.
    pub pool: UsageSubject,
    /// Whose run it is.
    pub user: UsageSubject,
    /// What it is charged for. The used amounts are 0.
    pub allocated: UsageQuantities<f64>,
}

/// What an agent measured of a task or of its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsageReading {
    /// Cumulative CPU time.
    pub cpu_us: u64,
    /// Memory in use.
    pub memory_bytes: u64,
}

/// The runs and agents of the cluster, and what they have accrued in the current interval.
#[derive(Debug)]
pub struct UsageMeter {
    start_ms: u64,
    /// By namespace and name.
    runs: BTreeMap<(String, String), RunAccount>,
    /// Runs that have ended, until all their usage is in samples.
    ended: Vec<RunAccount>,
    agents: BTreeMap<UsageSubject, AgentUsageAccount>,
}

#[derive(Debug)]
struct RunAccount {
    run: ChargedRun,
    /// Until when `accrued` has the allocation.
    charged_ms: u64,
    accrued: UsageSample,
    counter: UsageCounter,
}

#[derive(Debug, Default)]
struct AgentUsageAccount {
    since_ms: u64,
    cores: f64,
    /// When it last responded, or failed to.
    polled_ms: u64,
    counter: UsageCounter,
}

/// The use of one task or host.
#[derive(Debug, Default)]
struct UsageCounter {
    /// The time and the CPU time of the last reading.
    last: Option<(u64, u64)>,
    /// The memory of the last reading.
    memory_bytes: Option<u64>,
    /// What has been measured, and is not yet in a sample.
    backlog: UsageSample,
    /// The time between the last two readings.
    period_s: f64,
}

impl UsageMeter {
    /// Starts the first interval.
    #[must_use]
    pub fn new(now_ms: u64) -> Self {
        Self {
            start_ms: now_ms,
            runs: BTreeMap::new(),
            ended: Vec::new(),
            agents: BTreeMap::new(),
        }
    }

    /// Notes a task's current run, or that it has none. A run that is there from the meter's start
    /// has used CPU before, so its first reading only sets the baseline.
    pub fn set_task(&mut self, at_ms: u64, task: (String, String), run: Option<ChargedRun>) {
        let at_ms = at_ms.max(self.start_ms);
        let new = run.map(|run| RunAccount {
            run,
            charged_ms: at_ms,
            accrued: UsageSample::default(),
            counter: UsageCounter {
                last: (at_ms > self.start_ms).then_some((at_ms, 0)),
                ..UsageCounter::default()
            },
        });
        let mut ended = match (self.runs.entry(task), new) {
            (Entry::Vacant(_), None) => return,
            (Entry::Vacant(entry), Some(new)) => {
                entry.insert(new);
                return;
            }
            (Entry::Occupied(entry), None) => entry.remove(),
            (Entry::Occupied(entry), Some(new)) if entry.get().run == new.run => return,
            (Entry::Occupied(mut entry), Some(mut new)) => {
                if entry.get().run.is_same_run(&new.run) {
                    new.counter = mem::take(&mut entry.get_mut().counter);
                }
                entry.insert(new)
            }
        };
        ended.charge(at_ms);
        self.ended.push(ended);
    }

    /// Notes what a run has used by its end: all its CPU time, and its peak memory. Call it before
    /// [`Self::set_task`] ends the run. A short run has no other reading.
    pub fn read_last(
        &mut self,
        at_ms: u64,
        task: &(String, String),
        attempt: u32,
        total: UsageReading,
    ) {
        let account = self.runs.get_mut(task);
        if let Some(account) = account.filter(|account| account.run.attempt == attempt) {
            account.counter.read_last(at_ms, total);
        }
    }

    /// Notes an agent with its number of cores, or that it was deleted.
    pub fn set_agent(&mut self, at_ms: u64, name: &str, cores: Option<f64>) {
        let agent = UsageSubject::named(UsageKind::Agent, name);
        let Some(cores) = cores else {
            self.agents.remove(&agent);
            return;
        };
        let new = || AgentUsageAccount {
            since_ms: at_ms,
            ..AgentUsageAccount::default()
        };
        self.agents.entry(agent).or_insert_with(new).cores = cores;
    }

    /// Notes an agent's response: its host's reading, and each task's with the attempt. An agent can
    /// report only on the runs that are bound to it.
    pub fn read(
        &mut self,
        now_ms: u64,
        name: &str,
        host: UsageReading,
        tasks: impl IntoIterator<Item = ((String, String), u32, UsageReading)>,
    ) {
        let subject = UsageSubject::named(UsageKind::Agent, name);
        let Some(agent) = self.agents.get_mut(&subject) else {
            return;
        };
        let polled_ms = mem::replace(&mut agent.polled_ms, now_ms);
        let has_responded = agent
            .counter
            .last
            .is_some_and(|(at_ms, _)| at_ms == polled_ms);
        agent.counter.read(now_ms, polled_ms, host, f64::INFINITY);
        for (task, attempt, reading) in tasks {
            let account = self.runs.get_mut(&task);
            let is_it =
                |one: &&mut RunAccount| one.run.agent == subject && one.run.attempt == attempt;
            if let Some(account) = account.filter(is_it) {
                if has_responded && let Some((since_ms, 0)) = account.counter.last.as_mut() {
                    // The previous response did not have the run, because it was still starting.
                    *since_ms = polled_ms.max(*since_ms);
                }
                account
                    .counter
                    .read(now_ms, polled_ms, reading, agent.cores);
            }
        }
    }

    /// Notes that an agent did not respond. The time until its next response stays unmeasured.
    pub fn miss(&mut self, now_ms: u64, name: &str) {
        if let Some(agent) = self
            .agents
            .get_mut(&UsageSubject::named(UsageKind::Agent, name))
        {
            agent.polled_ms = now_ms;
        }
    }

    /// Ends the interval and starts the next. Returns the samples, those of tasks last.
    pub fn close(&mut self, end_ms: u64) -> Vec<(UsageSubject, UsageSample)> {
        let start_ms = mem::replace(&mut self.start_ms, end_ms);
        let length_s = seconds(start_ms, end_ms);
        let mut sums = BTreeMap::new();
        for name in ["", USERS_RECORDED] {
            let replica = UsageSubject::named(UsageKind::Replica, name);
            sums.insert(replica, active(length_s));
        }
        for (subject, agent) in &mut self.agents {
            let mut sample = agent.counter.take(length_s);
            sample.active_seconds = seconds(agent.since_ms.max(start_ms), end_ms);
            sums.insert(subject.clone(), sample);
        }
        self.runs.values_mut().for_each(|one| one.charge(end_ms));
        let mut tasks = Vec::with_capacity(self.runs.len() + self.ended.len());
        for account in self.runs.values_mut().chain(&mut self.ended) {
            let mut sample = mem::take(&mut account.accrued);
            if let Some(agent) = sums.get_mut(&account.run.agent) {
                *agent += UsageSample {
                    active_seconds: 0.0,
                    ..sample
                };
            }
            sample += account.counter.take(length_s);
            for payer in [&account.run.pool, &account.run.user] {
                *sums.entry(payer.clone()).or_default() += sample;
            }
            tasks.push((account.run.task.clone(), sample));
        }
        self.ended
            .retain(|one| one.counter.backlog.measured_seconds > 0.0);
        sums.into_iter().chain(tasks).collect()
    }
}

impl ChargedRun {
    fn is_same_run(&self, other: &Self) -> bool {
        (&self.task, self.attempt, &self.agent) == (&other.task, other.attempt, &other.agent)
    }
}

impl RunAccount {
    fn charge(&mut self, until_ms: u64) {
        let per_second = UsageSample {
            totals: self.run.allocated,
            ..active(1.0)
        };
        self.accrued += per_second.scaled(seconds(self.charged_ms, until_ms));
        self.charged_ms = self.charged_ms.max(until_ms);
    }
}

impl UsageCounter {
    /// Adds the use since the last reading, unless a poll since then has lacked one.
    fn read(&mut self, now_ms: u64, polled_ms: u64, reading: UsageReading, cores: f64) {
        self.memory_bytes = Some(reading.memory_bytes);
        let last = self.last.replace((now_ms, reading.cpu_us));
        let Some((last_ms, last_us)) = last.filter(|(last_ms, _)| *last_ms >= polled_ms) else {
            return;
        };
        // A counter that went back has restarted.
        let Some(used_us) = reading.cpu_us.checked_sub(last_us) else {
            return;
        };
        let period_s = seconds(last_ms, now_ms);
        let cpu_s = used_us as f64 / 1e6;
        // Agents report tasks by name, and 0 for a counter that they cannot read. So a count from 0
        // that the agent cannot have run up in this time is an older one.
        if period_s == 0.0 || last_us == 0 && cpu_s > period_s * cores.max(1.0) * 2.0 {
            return;
        }
        self.period_s = period_s;
        self.backlog.measured_seconds += period_s;
        self.backlog.totals.cpu_used += cpu_s;
        self.backlog.totals.memory_used += reading.memory_bytes as f64 * period_s;
    }

    /// Adds the rest of a run's use. Its peak stands for its memory only if it has had no reading.
    fn read_last(&mut self, end_ms: u64, total: UsageReading) {
        let Some((last_ms, last_us)) = self.last else {
            return;
        };
        let reading = UsageReading {
            cpu_us: total.cpu_us.max(last_us),
            memory_bytes: self.memory_bytes.unwrap_or(total.memory_bytes),
        };
        self.read(end_ms.max(last_ms + 1), last_ms, reading, f64::INFINITY);
    }

    /// Takes one interval's part of the backlog, and whatever is left from earlier readings.
    fn take(&mut self, length_s: f64) -> UsageSample {
        let backlog_s = self.backlog.measured_seconds;
        let due_s = length_s + (backlog_s - self.period_s).max(0.0);
        // A remainder of a few milliseconds would be lost to rounding.
        if due_s + REMAINDER_S_MIN > backlog_s {
            return mem::take(&mut self.backlog);
        }
        let taken = self.backlog.scaled(due_s / backlog_s);
        self.backlog += taken.scaled(-1.0);
        taken
    }
}

fn active(active_seconds: f64) -> UsageSample {
    UsageSample {
        active_seconds,
        ..UsageSample::default()
    }
}

fn seconds(from_ms: u64, until_ms: u64) -> f64 {
    until_ms.saturating_sub(from_ms) as f64 / 1e3
}

#[cfg(test)]
mod tests;
