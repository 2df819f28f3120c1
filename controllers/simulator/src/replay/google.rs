//! Parses Google's cluster traces line by line: the 2011 tables (CSV) and the 2019 tables (JSON
//! lines).
//!
//! | table | columns in 2011 |
//! |---|---|
//! | `task_events` | time in µs, missing info, job, index, host, event, user, class, priority, CPU, memory, disk, anti-affinity |
//! | `machine_events` | time in µs, host, event, platform, CPU, memory |
//!
//! Amounts are fractions of the largest host, which is taken to have 64 CPUs and 256Gi.

mod row;

use std::collections::BTreeMap;
use std::sync::Arc;

use controllers::model::{ObjectKey, ObjectName};
use serde_json::{Value, json};

use self::row::{
    AFTER_TRACE_US, HostEventKind, HostTraceRow, TaskEventKind, TaskTraceRow, TraceResources,
};
use super::job::{JobTemplate, ReplayJob};
use super::plan::{ReplayPlan, agent, object};

/// CPUs of the largest host.
const CPUS: f64 = 64.0;

/// Memory of the largest host, in MiB.
const MEM_MIB: f64 = 262_144.0;

/// The pools that trace tasks are charged to, with their priorities, highest first.
const POOLS: [(&str, i32); 3] = [("production", 2), ("batch", 1), ("free", 0)];

/// Parser for a trace's task table.
#[derive(Debug)]
pub struct TaskTrace {
    tasks_max: usize,
    jobs: Vec<ReplayJob>,
    /// Each unfinished task's index in `jobs`, and the start of its current run in µs.
    unfinished: BTreeMap<(u64, u64), (usize, Option<u64>)>,
    templates: BTreeMap<(TraceResources, i32), Arc<JobTemplate>>,
    skipped: usize,
}

impl TaskTrace {
    /// Creates a parser that keeps the first `tasks_max` tasks.
    #[must_use]
    pub fn new(tasks_max: usize) -> Self {
        Self {
            tasks_max,
            jobs: Vec::new(),
            unfinished: BTreeMap::new(),
            templates: BTreeMap::new(),
            skipped: 0,
        }
    }

    /// Whether the line looks like a row of a task table.
    #[must_use]
    pub fn is_task_row(line: &str) -> bool {
        TaskTraceRow::parse(line).is_ok()
    }

    /// Parses the next line.
    ///
    /// # Errors
    /// Returns a message if the line is malformed.
    pub fn parse_line(&mut self, line: &str) -> Result<(), String> {
        let row = TaskTraceRow::parse(line)?;
        if row.at_us >= AFTER_TRACE_US {
            return Ok(());
        }
        let id = (row.job, row.index);
        let known = self.unfinished.get(&id).copied();
        match (row.kind, known) {
            (TaskEventKind::Submitted, None) => self.submit(&row),
            // A resubmission after an eviction is the same task.
            (TaskEventKind::Submitted | TaskEventKind::Other, _) | (_, None) => {}
            (TaskEventKind::Scheduled, Some((at, _))) => {
                self.unfinished.insert(id, (at, Some(row.at_us)));
            }
            (TaskEventKind::Evicted, Some((at, _))) => {
                self.unfinished.insert(id, (at, None));
            }
            (TaskEventKind::Ended, Some((at, since_us))) => {
                self.unfinished.remove(&id);
                // A task that was cancelled before it ran has a duration of zero.
                let elapsed_us = since_us.map_or(0, |since_us| row.at_us.saturating_sub(since_us));
                if let Some(job) = self.jobs.get_mut(at) {
                    job.duration_ms = Some(elapsed_us.div_ceil(1_000));
                }
            }
        }
        Ok(())
    }

    fn submit(&mut self, row: &TaskTraceRow) {
        if self.jobs.len() >= self.tasks_max {
            self.skipped += 1;
            return;
        }
        let pool = row.pool();
        let models = self.templates.entry((row.size, row.priority));
        let model = models.or_insert_with(|| {
            Arc::new(JobTemplate {
                class: format!("priority {}", row.priority).into(),
                spec: json!({
                    "framework": pool, "command": ["true"], "priority": row.priority,
                    "resources": row.size.resources(), "restartPolicy": "OnFailure",
                }),
                ..JobTemplate::default()
            })
        });
        // A finished task may be resubmitted, so the name includes a sequence number.
        let name = format!("{}-{}-{}", row.job, row.index, self.jobs.len());
        self.unfinished
            .insert((row.job, row.index), (self.jobs.len(), None));
        self.jobs.push(ReplayJob {
            at_ms: row.at_us / 1_000,
            key: ObjectKey::new("default", &name),
            duration_ms: None,
            template: Arc::clone(model),
        });
    }

    /// Adds the trace's tasks to a plan. Also adds their pools and frameworks, unless the plan
    /// already has those.
    pub fn add_to(self, plan: &mut ReplayPlan) {
        if self.skipped > 0 {
            let (count, max) = (self.skipped, self.tasks_max);
            plan.notes.push(format!(
                "{count} tasks of the trace are left out: it has more than {max}"
            ));
        }
        let jobs = self.jobs.into_iter();
        // Drop the tasks that were cancelled before they ran.
        plan.jobs
            .extend(jobs.filter(|job| job.duration_ms != Some(0)));
        for (name, priority) in POOLS {
            let is_it = |(plural, known): &(&str, Value)| {
                *plural == "resourcepools" && known["metadata"]["name"] == name
            };
            if !plan.objects.iter().any(is_it) {
                let spec = json!({ "policy": "Priority", "priority": priority });
                let pool = object("ResourcePool", &ObjectKey::new("", name), &spec);
                plan.objects.push(("resourcepools", pool));
            }
        }
    }
}

/// Parser for a trace's host table (`machine_events`).
#[derive(Debug, Default)]
pub struct HostTrace {
    changes: Vec<(u64, ObjectName, Option<TraceResources>)>,
}

impl HostTrace {
    /// Parses the next line.
    ///
    /// # Errors
    /// Returns a message if the line is malformed.
    pub fn parse_line(&mut self, line: &str) -> Result<(), String> {
        let HostTraceRow {
            at_us,
            id,
            change,
            size,
        } = HostTraceRow::parse(line)?;
        if at_us >= AFTER_TRACE_US {
            return Ok(());
        }
        let size = match change {
            HostEventKind::Added | HostEventKind::Updated => Some(size),
            HostEventKind::Removed => None,
        };
        let name = format!("m{id}").into();
        self.changes.push((at_us / 1_000, name, size));
        Ok(())
    }

    /// Adds the hosts to a plan.
    pub fn add_to(self, plan: &mut ReplayPlan) {
        let changes = self.changes.into_iter().map(|(at_ms, name, size)| {
            let resources = size.map(TraceResources::resources);
            let agent = resources.map(|resources| agent(&name, &json!({}), &resources));
            (at_ms, ObjectKey::new("", &name), agent)
        });
        plan.host_events.extend(changes);
    }
}
