//! Explains when a CronJob runs next, and what keeps it from running.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::CronJob;
use stoa_cron::Schedule;
use stoa_health::Health;

use crate::finding::{Finding, ObjectName, Reason, finding, phrase};

/// Explains a CronJob without its Jobs, starting with a one-line summary.
pub(crate) fn describe(job: &CronJob, now: Timestamp) -> Vec<Finding> {
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let spec = &job.spec;
    let status = job.status.clone().unwrap_or_default();
    let runs = runs(job, now);
    let state = match &runs {
        _ if spec.suspend == Some(true) => {
            phrase!("is suspended: it starts no Jobs until spec.suspend is false")
        }
        Ok((_, Some(next))) => phrase!("runs next at {next}", next),
        Ok((_, None)) => phrase!("has no runs left"),
        Err(error) => phrase!("cannot run: {error}", error = error.to_string()),
    };
    let zone = spec.time_zone.as_deref().unwrap_or("UTC");
    let mut findings = vec![
        finding!(
            State,
            "{subject} {state}",
            subject = ObjectName::new("cronjob", name),
            state
        ),
        finding!(
            Configuration,
            "schedule: {schedule} in {zone}",
            schedule = spec.schedule,
            zone
        ),
    ];
    findings.push(
        match (&status.last_schedule_time, &status.last_successful_time) {
            (None, _) => finding!(LastRun, "it has not run yet"),
            (Some(last), None) => finding!(
                LastRun,
                "last run: {last}; no run has succeeded",
                last = last.0
            ),
            (Some(last), Some(success)) => {
                finding!(
                    LastRun,
                    "last run: {last}; last success: {success}",
                    last = last.0,
                    success = success.0
                )
            }
        },
    );

    let active = status.active.iter().flatten().next();
    let active = active.and_then(|active| active.name.as_deref());
    if let Some(active) = active
        && spec.concurrency_policy.as_deref() == Some("Forbid")
    {
        let run = match runs {
            Ok((Some(due), _)) => phrase!("the run that was due at {due}", due),
            Ok((None, _)) | Err(_) => phrase!("another run"),
        };
        findings.push(finding!(
            RunBlocked,
            "concurrencyPolicy is Forbid, so {run} cannot start while {job} is active",
            run,
            job = ObjectName::new("job", active)
        ));
    }
    findings
}

/// Returns a reason and a finding if a run has failed or is missing, and no later one has succeeded. It
/// reads no Job, because a history limit or a TTL may have deleted that.
pub(crate) fn problem(job: &CronJob, now: Timestamp) -> Option<(&'static str, Finding)> {
    if job.spec.suspend == Some(true) || job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let created = job.metadata.creation_timestamp.as_ref()?.0;
    let (schedule, zone) = match parse(job, created) {
        Ok(parsed) => parsed,
        Err(error) => {
            return Some((
                "InvalidSchedule",
                Finding::quote(Reason::InvalidSchedule, &error.to_string()),
            ));
        }
    };
    let status = job.status.clone().unwrap_or_default();
    let started = status.last_schedule_time.map(|at| at.0);
    let succeeded = status.last_successful_time.map(|at| at.0);
    // The clock was ahead at the last run, so its times say nothing until the next one.
    if stoa_health::is_from_the_future(started.unwrap_or(created), now) {
        return None;
    }
    let next_after = |time: Option<Timestamp>| schedule.next_after(time.unwrap_or(created), &zone);
    // The controller needs a moment to start a run. So a due run counts as missed only after the
    // grace period of `Health::stuck`.
    let is_overdue = |due: &Timestamp| Health::stuck("", Some(*due), now).is_problem();
    let active = status.active.unwrap_or_default();
    // A run that is skipped, as with `Forbid`, does not advance `lastScheduleTime`.
    if let Some(running) = active.first().and_then(|job| job.name.as_deref())
        && let Some(skipped) = next_after(started).filter(is_overdue)
    {
        let line = finding!(
            RunMissed,
            "the run of {skipped} has not started, and {job} is still active; if that hangs, \
             delete it, and set activeDeadlineSeconds",
            skipped,
            job = ObjectName::new("job", running)
        );
        return Some(("RunMissed", line));
    }
    let missed = match active.len() {
        0 if started > succeeded => {
            let line = finding!(
                LastRunFailed,
                "the run of {started} has not succeeded",
                started = started?
            );
            return Some(("LastRunFailed", line));
        }
        0 => next_after(started.max(succeeded)).filter(is_overdue),
        // The active runs may yet succeed. But if more runs were due between the last success and
        // the last start than are active, one of them has failed or was skipped.
        active => {
            let mut due = std::iter::successors(next_after(succeeded), |at| next_after(Some(*at)));
            let are_all_due_runs_active = due.nth(active)? > started?;
            if are_all_due_runs_active {
                return None;
            }
            next_after(succeeded)
        }
    }?;
    Some((
        "RunMissed",
        finding!(
            RunMissed,
            "a run was due at {missed}, and none has succeeded since",
            missed
        ),
    ))
}

fn parse(
    job: &CronJob,
    created: Timestamp,
) -> Result<(Schedule, TimeZone), stoa_cron::ScheduleError> {
    let annotations = job.metadata.annotations.as_ref();
    let schedule = Schedule::parse(&job.spec.schedule)?.with_annotations(annotations, created)?;
    let zone = job.spec.time_zone.as_deref().unwrap_or("UTC");
    Ok((schedule, stoa_cron::time_zone(zone)?))
}

/// Returns the latest run that is due and has not started, and the next run.
fn runs(
    job: &CronJob,
    now: Timestamp,
) -> Result<(Option<Timestamp>, Option<Timestamp>), stoa_cron::ScheduleError> {
    let created = job.metadata.creation_timestamp.as_ref();
    let created = created.map_or(now, |time| time.0);
    let (schedule, zone) = parse(job, created)?;
    let status = job.status.as_ref();
    let last = status.and_then(|status| status.last_schedule_time.as_ref());
    let last = last.map_or(created, |time| time.0);
    let last = if stoa_health::is_from_the_future(last, now) {
        now
    } else {
        last
    };
    let due = schedule.last_between(last, now, &zone);
    // An `@every` schedule counts from its previous run, not from now.
    Ok((due, schedule.next_after(due.unwrap_or(last), &zone)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::fixtures::{read, rows};

    #[test]
    fn a_failed_run_is_a_problem_until_a_later_one_succeeds() {
        // Suspended, the last start, the last success, the active Jobs, and the problem at 10:20.
        let table = "
            false | 10:00 | 10:05 | |
            false | 10:00 | 09:05 | | LastRunFailed
            true | 10:00 | 09:05 | |
            false | 10:00 | 09:05 | {} |
            false | 10:00 | 08:05 | {} | RunMissed
            false | 10:00 | 08:05 | {}, {} |
            false | 09:00 | 08:05 | {name: hangs} | RunMissed
            false | 23:00 | 09:05 | |
            false | 09:00 | 09:05 | | RunMissed";
        for [suspend, started, succeeded, active, expected] in rows(table) {
            let job = read(&format!(
                "{{metadata: {{creationTimestamp: '2030-01-01T00:00:00Z'}}, \
                 spec: {{schedule: '0 * * * *', suspend: {suspend}}}, \
                 status: {{active: [{active}], lastScheduleTime: '2030-01-01T{started}:00Z', \
                 lastSuccessfulTime: '2030-01-01T{succeeded}:00Z'}}}}"
            ));
            let found = problem(&job, "2030-01-01T10:20:00Z".parse().unwrap());
            assert_eq!(found.map_or("", |(reason, _)| reason), expected, "{job:?}");
        }
    }

    #[test]
    fn the_next_run_and_its_obstacles_are_shown() {
        let table = r#"
            schedule: "0 * * * *" | | cronjob/c runs next at 2030-01-01T11:00:00Z
            schedule: "0 12 * * *", timeZone: Europe/Berlin | | cronjob/c runs next at 2030-01-01T11:00:00Z
            schedule: "@every 90m" | | cronjob/c runs next at 2030-01-01T11:00:00Z
            schedule: "0 0 30 2 *" | | cronjob/c has no runs left
            schedule: "0 * * * *", suspend: true | | cronjob/c is suspended: it starts no Jobs until spec.suspend is false
            schedule: "0 * * * *", concurrencyPolicy: Forbid | lastScheduleTime: "2030-01-01T09:00:00Z", active: [{name: j}] | concurrencyPolicy is Forbid, so the run that was due at 2030-01-01T10:00:00Z cannot start while job/j is active"#;
        for [spec, status, expected] in rows(table) {
            let metadata = r#"{name: c, creationTimestamp: "2030-01-01T08:00:00Z"}"#;
            let yaml = format!("{{metadata: {metadata}, spec: {{{spec}}}, status: {{{status}}}}}");
            let object = stoa_manifests::decode::parse_value(yaml.as_bytes()).unwrap();
            let job = serde_json::from_value(object).unwrap();
            let lines = describe(&job, "2030-01-01T10:20:00Z".parse().unwrap());
            assert!(lines.iter().any(|line| *line == expected), "{lines:?}");
        }
    }
}
