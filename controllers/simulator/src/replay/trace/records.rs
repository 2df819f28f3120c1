//! `TraceRecords`: the tasks and hosts that a trace's rows have described so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use stoa_controllers::model::{ObjectKey, ObjectName};

use super::super::job::{JobTemplate, ReplayJob};
use super::super::plan::ReplayPlan;
use super::google::{self, GoogleTasks};
use super::swf::{self, SwfLog};

/// Memory of the largest host, in MiB. Google and Alibaba publish only fractions of it.
pub(super) const HOST_MEM_MIB: f64 = 262_144.0;

/// The contents of a trace.
#[derive(Debug, Default)]
pub(super) struct TraceRecords {
    pub(super) jobs: Vec<ReplayJob>,
    /// The agents that exist throughout, by name.
    pub(super) agents: BTreeMap<String, Value>,
    /// As in [`ReplayPlan::host_events`].
    pub(super) host_events: Vec<(u64, ObjectKey, Option<Value>)>,
    pub(super) google: GoogleTasks,
    pub(super) swf: SwfLog,
    tasks_max: usize,
    /// The number of tasks in the trace, including those beyond `tasks_max`.
    task_count: usize,
    names: BTreeSet<ObjectName>,
    /// The templates by their content.
    templates: BTreeMap<String, Arc<JobTemplate>>,
    /// How often each remark applies.
    notes: BTreeMap<&'static str, usize>,
}

impl TraceRecords {
    pub(super) fn new(tasks_max: usize) -> Self {
        Self {
            tasks_max,
            ..Self::default()
        }
    }

    /// Counts rows or tasks to which a remark applies.
    pub(super) fn note(&mut self, remark: &'static str, count: usize) {
        if count > 0 {
            *self.notes.entry(remark).or_default() += count;
        }
    }

    /// Counts further tasks, and returns how many of them are within the limit.
    pub(super) fn admit(&mut self, count: usize) -> usize {
        let free = self.tasks_max.saturating_sub(self.task_count);
        self.task_count = self.task_count.saturating_add(count);
        count.min(free)
    }

    /// Returns the shared copy of a template, completed with what all tasks of traces have.
    pub(super) fn share(&mut self, mut template: JobTemplate) -> Arc<JobTemplate> {
        template.spec["command"] = json!(["true"]);
        template.spec["restartPolicy"] = json!("OnFailure");
        let shared = self.templates.entry(format!("{template:?}"));
        Arc::clone(shared.or_insert_with(|| Arc::new(template)))
    }

    /// Adds a job. A name that is taken gets a sequence number.
    pub(super) fn add_job(
        &mut self,
        name: &str,
        at_ms: u64,
        duration_ms: Option<u64>,
        template: Arc<JobTemplate>,
    ) {
        let mut key = ObjectKey::new("default", name);
        if !self.names.insert(key.name.clone()) {
            key = key.sibling(&format!("{name}.{}", self.jobs.len()));
        }
        self.jobs.push(ReplayJob {
            at_ms,
            key,
            duration_ms,
            template,
        });
    }

    pub(super) fn add_to(mut self, plan: &mut ReplayPlan) {
        let agents = std::mem::take(&mut self.agents).into_values();
        plan.objects.extend(agents.map(|agent| ("agents", agent)));
        plan.host_events.append(&mut self.host_events);
        swf::finish(&mut self, plan);
        if self.google.is_empty() {
            // A slice may start months into a trace. Google's times stay, as its hosts change too.
            let first_ms = self.jobs.iter().map(|job| job.at_ms).min().unwrap_or(0);
            for job in &mut self.jobs {
                job.at_ms -= first_ms;
            }
        } else {
            google::finish(&mut self, plan);
        }
        plan.jobs.append(&mut self.jobs);
        let count = self.task_count.saturating_sub(self.tasks_max);
        let max = self.tasks_max;
        if count > 0 {
            plan.notes.push(format!(
                "{count} tasks of the trace are left out: it has more than {max}"
            ));
        }
        let notes = self.notes.iter();
        plan.notes
            .extend(notes.map(|(remark, count)| format!("{remark}: {count}")));
    }
}

/// Builds a resource list.
pub(super) fn resources(cpus_milli: u32, mem_mib: u32) -> Value {
    json!({ "cpus": format!("{cpus_milli}m"), "mem": format!("{mem_mib}Mi") })
}
