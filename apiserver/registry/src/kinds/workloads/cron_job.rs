//! CronJob.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, JobTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_cron::{Schedule, ScheduleError};

use super::{NONE, STATUS, job, validate_counts, with_wide_cells};
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy};

/// The name of each Job adds 11 characters, and must fit into the value of a label.
const NAME_MAX: usize = 52;

impl KindStrategy for CronJob {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = &mut self.spec;
        default_to(&mut spec.concurrency_policy, "Allow");
        spec.suspend.get_or_insert(false);
        spec.successful_jobs_history_limit.get_or_insert(3);
        spec.failed_jobs_history_limit.get_or_insert(1);
        spec.job_template.metadata.get_or_insert_default();
        job::set_template_defaults(spec.job_template.spec.get_or_insert_default());
        self.status.get_or_insert_default();
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let spec = &self.spec;
        causes.name("metadata.name", self.metadata.name.as_deref(), |name| {
            (name.len() > NAME_MAX).then(|| format!("must be no more than {NAME_MAX} characters"))
        });
        validate_schedule(causes, &spec.schedule, &self.metadata);
        causes.name("spec.timeZone", spec.time_zone.as_deref(), |name| {
            stoa_cron::time_zone(name)
                .err()
                .map(|error| error.to_string())
        });
        let policy = spec.concurrency_policy.as_deref();
        causes.one_of(
            "spec.concurrencyPolicy",
            policy,
            &["Allow", "Forbid", "Replace"],
        );
        causes.within(
            "spec.startingDeadlineSeconds",
            spec.starting_deadline_seconds,
            0..=i64::MAX,
        );
        let counts = [
            (
                "successfulJobsHistoryLimit",
                spec.successful_jobs_history_limit,
            ),
            ("failedJobsHistoryLimit", spec.failed_jobs_history_limit),
        ];
        validate_counts(causes, "spec", &counts);
        causes.below("spec.jobTemplate", |causes| {
            validate_template(causes, &spec.job_template)
        });
    }

    fn cells(&self, age: AgeFormatter<'_>) -> Vec<Value> {
        let spec = &self.spec;
        let status = self.status.clone().unwrap_or_default();
        let cells = [
            spec.schedule.as_str().into(),
            spec.time_zone.as_deref().unwrap_or(NONE).into(),
            if spec.suspend == Some(true) {
                "True"
            } else {
                "False"
            }
            .into(),
            status.active.map_or(0, |all| all.len()).into(),
            status
                .last_schedule_time
                .map_or(NONE.into(), |time| age(time.0).into()),
        ];
        let pods = spec.job_template.spec.as_ref().map(|job| &job.template);
        with_wide_cells(cells, pods, None)
    }
}

fn validate_schedule(causes: &mut FieldCauses, text: &str, metadata: &ObjectMeta) {
    let annotations = metadata.annotations.as_ref();
    let parsed = Schedule::parse(text)
        .and_then(|own| own.with_annotations(annotations, Timestamp::UNIX_EPOCH));
    match parsed {
        Ok(_) => {}
        Err(_) if text.is_empty() => causes.required("spec.schedule", ""),
        Err(ScheduleError::Annotation { key, problem }) => {
            let value = annotations.and_then(|all| all.get(key));
            causes.invalid(format!("metadata.annotations[{key}]"), value, problem);
        }
        Err(error) => causes.invalid("spec.schedule", text, &error.to_string()),
    }
}

fn validate_template(causes: &mut FieldCauses, template: &JobTemplateSpec) {
    let Some(spec) = &template.spec else {
        return;
    };
    let unset = ObjectMeta::default();
    let metadata = template.metadata.as_ref().unwrap_or(&unset);
    causes.labels("metadata.labels", metadata.labels.as_ref());
    job::validate_spec(causes, metadata, spec);
    if let Some(selector) = &spec.selector {
        causes.invalid(
            "spec.selector",
            selector,
            "`selector` will be auto-generated",
        );
    }
    if spec.manual_selector == Some(true) {
        causes.forbidden(
            "spec.manualSelector",
            "the selector of each Job is generated",
        );
    }
}
