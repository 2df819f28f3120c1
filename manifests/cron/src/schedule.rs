//! `Schedule`: a parsed `spec.schedule` with its annotations, and the times at which it runs.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::calendar::{CalendarSchedule, ClockChange};
use crate::duration;
use crate::error::ScheduleError;

/// A time in RFC 3339 before which nothing runs. An `@every` schedule runs first at this time, and
/// then at whole periods from it.
pub const START_ANNOTATION: &str = "stoa.dev/schedule-start";

/// The number of scheduled times of an `@every` schedule, including those that were missed.
pub const RUNS_ANNOTATION: &str = "stoa.dev/schedule-runs";

/// When a CronJob runs. All its times are whole seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    rule: ScheduleRule,
    /// The start in seconds since 1970.
    start_s: Option<i64>,
    /// The last scheduled time in seconds since 1970.
    end_s: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScheduleRule {
    Calendar(CalendarSchedule),
    Every { period_s: i64 },
}

impl Schedule {
    /// Parses a schedule as Kubernetes does (the standard parser of robfig/cron v3).
    ///
    /// # Errors
    /// The schedule is invalid, or names a time zone, which belongs in `spec.timeZone`.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let calendar = |fields: &str| CalendarSchedule::parse(fields).map(ScheduleRule::Calendar);
        let rule = match text {
            "" => Err(ScheduleError::Empty),
            "@yearly" | "@annually" => calendar("0 0 1 1 *"),
            "@monthly" => calendar("0 0 1 * *"),
            "@weekly" => calendar("0 0 * * 0"),
            "@daily" | "@midnight" => calendar("0 0 * * *"),
            "@hourly" => calendar("0 * * * *"),
            _ if text.contains("TZ=") => Err(ScheduleError::InlineTimeZone),
            _ => match text.strip_prefix("@every ").map(duration::period_s) {
                Some(Some(period_s)) => Ok(ScheduleRule::Every { period_s }),
                Some(None) => Err(ScheduleError::Duration(text.to_owned())),
                None if text.starts_with('@') => Err(ScheduleError::Descriptor(text.to_owned())),
                None => calendar(text),
            },
        };
        Ok(Self {
            rule: rule?,
            start_s: None,
            end_s: None,
        })
    }

    /// Applies a CronJob's [`START_ANNOTATION`] and [`RUNS_ANNOTATION`]. Without a start, the runs
    /// count from one period after `created`.
    ///
    /// # Errors
    /// [`ScheduleError::Annotation`], which names the key.
    pub fn with_annotations(
        mut self,
        annotations: Option<&BTreeMap<String, String>>,
        created: Timestamp,
    ) -> Result<Self, ScheduleError> {
        let invalid = |key, problem| ScheduleError::Annotation { key, problem };
        let get = |key: &str| annotations.and_then(|annotations| annotations.get(key));
        if let Some(text) = get(START_ANNOTATION) {
            let problem = "must be a time in RFC 3339, such as 2030-01-31T08:00:00Z";
            let start = text.parse().ok().map(Timestamp::as_second);
            self.start_s = Some(start.ok_or(invalid(START_ANNOTATION, problem))?);
        }
        if let Some(text) = get(RUNS_ANNOTATION) {
            let problem = "may only be set if the schedule is @every DURATION";
            let period_s = self.period_s().ok_or(invalid(RUNS_ANNOTATION, problem))?;
            let problem = "must be a whole number between 0 and 4294967295";
            let runs = text.parse::<u32>().ok();
            let runs = i64::from(runs.ok_or(invalid(RUNS_ANNOTATION, problem))?);
            let start_s = *self.start_s.get_or_insert(created.as_second() + period_s);
            self.end_s = Some(start_s.saturating_add(period_s.saturating_mul(runs - 1)));
        }
        Ok(self)
    }

    /// Returns the period of an `@every` schedule in seconds.
    #[must_use]
    pub fn period_s(&self) -> Option<i64> {
        match self.rule {
            ScheduleRule::Calendar(_) => None,
            ScheduleRule::Every { period_s } => Some(period_s),
        }
    }

    /// Returns the first run later than `after`, or `None` if there is none, as for 30 February.
    /// An `@every` schedule without a start counts its period from `after`.
    #[must_use]
    pub fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let before_start_s = self.start_s.map_or(i64::MIN, |start_s| start_s - 1);
        let after_s = after.as_second().max(before_start_s);
        match self.rule {
            ScheduleRule::Calendar(calendar) => calendar.next_after(timestamp(after_s)?, zone),
            ScheduleRule::Every { period_s } => {
                let elapsed_s = self.start_s.map_or(0, |start_s| after_s - start_s);
                let next_s = after_s - elapsed_s.rem_euclid(period_s) + period_s;
                if self.end_s.is_some_and(|end_s| next_s > end_s) {
                    return None;
                }
                timestamp(next_s)
            }
        }
    }

    /// Returns the last run that is later than `after` and not later than `until`. The work does
    /// not grow with the number of runs between them.
    #[must_use]
    pub fn last_between(
        &self,
        after: Timestamp,
        until: Timestamp,
        zone: &TimeZone,
    ) -> Option<Timestamp> {
        let next = |after: Timestamp| self.next_after(after, zone).filter(|run| *run <= until);
        let mut last = next(after)?;
        if let Some(period_s) = self.period_s() {
            let until_s = until.as_second().min(self.end_s.unwrap_or(i64::MAX));
            return timestamp(until_s - (until_s - last.as_second()) % period_s);
        }
        // A binary search. No run is later than `high_s` and not later than `until`.
        let mut high_s = until.as_second();
        while last.as_second() < high_s {
            let middle_s = last.as_second() + (high_s - last.as_second()) / 2;
            match next(timestamp(middle_s)?) {
                Some(run) => last = run,
                None => high_s = middle_s,
            }
        }
        Some(last)
    }

    /// Returns how a change of the zone's clocks affects one of the schedule's runs.
    #[must_use]
    pub fn clock_change(&self, run: Timestamp, zone: &TimeZone) -> Option<ClockChange> {
        match self.rule {
            ScheduleRule::Calendar(calendar) => calendar.clock_change(run, zone),
            ScheduleRule::Every { .. } => None,
        }
    }
}

fn timestamp(second: i64) -> Option<Timestamp> {
    Timestamp::from_second(second).ok()
}

/// Looks up a name of the IANA time zone database, such as `Europe/Berlin`. Case matters.
///
/// # Errors
/// The name is unknown.
pub fn time_zone(name: &str) -> Result<TimeZone, ScheduleError> {
    let zone = TimeZoneDatabase::bundled().get(name).ok();
    zone.filter(|zone| zone.iana_name() == Some(name))
        .ok_or_else(|| ScheduleError::TimeZone(name.to_owned()))
}
