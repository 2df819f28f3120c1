//! Converts an ISO 8601 repeating interval, `R[n]/[START]/PERIOD`, to the schedule of a CronJob.

use std::collections::BTreeMap;

use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Unit, Zoned};

use crate::field::SourceField;

const FORM: &str = "write R[COUNT]/[START]/PERIOD, e.g. R/2030-01-31T08:00:00Z/PT2H";

const DAY_S: i64 = 86_400;

/// A period is in months, or of a fixed length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IsoPeriod {
    Months(i32),
    /// In a time zone, a day can have 23 or 25 hours.
    Days(i64),
    Seconds(i64),
}

impl IsoPeriod {
    fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!("{text:?} is not an ISO 8601 period of at least a second, such as PT30M or P1D")
        };
        if !text.starts_with(['P', 'p']) {
            return Err(invalid());
        }
        let Ok(span) = text.parse::<Span>() else {
            return Err(invalid());
        };

        let months = i32::from(span.get_years()) * 12 + span.get_months();
        let rest = span
            .years(0)
            .months(0)
            .total((Unit::Second, SpanRelativeTo::days_are_24_hours()));
        let rest = rest
            .ok()
            .filter(|seconds| seconds.fract() == 0.0)
            .ok_or_else(invalid)? as i64;
        let days = i64::from(span.get_weeks()) * 7 + i64::from(span.get_days());
        match (months, rest) {
            (0, ..=0) => Err(invalid()),
            (0, _) if rest == days * DAY_S => Ok(Self::Days(days)),
            (0, _) => Ok(Self::Seconds(rest)),
            (_, 0) => Ok(Self::Months(months)),
            _ => Err(format!(
                "{text:?} mixes months with shorter units, which no schedule can"
            )),
        }
    }

    const fn seconds(self) -> Option<i64> {
        match self {
            Self::Months(_) => None,
            Self::Days(days) => Some(days * DAY_S),
            Self::Seconds(seconds) => Some(seconds),
        }
    }
}

/// Reads a period such as `epsilon`, in seconds.
pub(super) fn seconds(field: &SourceField<'_>) -> Option<i64> {
    match IsoPeriod::parse(&field.text()?).map(IsoPeriod::seconds) {
        Ok(seconds) => seconds.or_else(|| field.invalid("must not be in months or years")),
        Err(message) => field.invalid(message),
    }
}

/// Returns `spec.schedule` and `spec.timeZone`, and adds the annotations that go with them. Returns
/// `None` for a job that runs once and at once.
pub(super) fn convert(
    schedule: &SourceField<'_>,
    zone: &SourceField<'_>,
    annotations: &mut BTreeMap<String, String>,
) -> Option<(String, Option<String>)> {
    let zone = time_zone(zone);
    let converted = parse(&schedule.text()?, zone)
        .and_then(|interval| interval.schedule(schedule, annotations));
    converted.unwrap_or_else(|message| schedule.invalid(message))
}

/// Reads a time zone as Java names it.
pub(crate) fn time_zone(field: &SourceField<'_>) -> Option<TimeZone> {
    let name = field.text()?;
    let unknown = || field.invalid(format!("{name:?} is not a time zone such as Europe/Berlin"));
    stoa_cron::time_zone(&iana_name(&name))
        .ok()
        .or_else(unknown)
}

/// Translates the names that only Java knows: its common abbreviations, and whole hours from GMT.
fn iana_name(name: &str) -> String {
    let hours = name
        .strip_prefix("GMT")
        .map(|rest| rest.trim_end_matches(":00"));
    match (name, hours.and_then(|hours| hours.parse::<i8>().ok())) {
        ("PST", _) => "America/Los_Angeles".to_owned(),
        ("CST", _) => "America/Chicago".to_owned(),
        ("IST", _) => "Asia/Kolkata".to_owned(),
        ("JST", _) => "Asia/Tokyo".to_owned(),
        // These zones have the opposite sign.
        (_, Some(hours)) => format!("Etc/GMT{:+}", -i16::from(hours)),
        (_, None) => name.to_owned(),
    }
}

#[derive(Clone, Debug)]
struct RepeatingInterval {
    count: Option<u32>,
    /// In the job's time zone, or else at the offset that it was written with.
    start: Option<Zoned>,
    period: IsoPeriod,
}

fn parse(text: &str, zone: Option<TimeZone>) -> Result<RepeatingInterval, String> {
    let invalid = || format!("{text:?} is not a repeating interval; {FORM}");
    let [count, start, period] = text.trim().split('/').collect::<Vec<_>>()[..] else {
        return Err(invalid());
    };
    let count = match count.strip_prefix('R').ok_or_else(invalid)? {
        "" => None,
        count => Some(count.parse().ok().ok_or_else(invalid)?),
    };
    let start = (!start.is_empty()).then(|| {
        let pieces = Pieces::parse(start).ok()?;
        let digits = DateTime::from_parts(pieces.date(), pieces.time().unwrap_or_default());
        // The job's zone replaces the start's offset, and keeps its digits.
        let offset = pieces.to_numeric_offset().map(TimeZone::fixed);
        digits
            .to_zoned(zone.or(offset).unwrap_or(TimeZone::UTC))
            .ok()
    });
    Ok(RepeatingInterval {
        count,
        start: start.map(|start| start.ok_or_else(invalid)).transpose()?,
        period: IsoPeriod::parse(period)?,
    })
}

impl RepeatingInterval {
    fn schedule(
        &self,
        field: &SourceField<'_>,
        annotations: &mut BTreeMap<String, String>,
    ) -> Result<Option<(String, Option<String>)>, String> {
        match (&self.start, self.count) {
            (None, Some(1)) => return Ok(None),
            (None, _) => field.warn("without a start, the first run is one period after the CronJob's creation, not at once"),
            (Some(start), count) => {
                let start = start.timestamp().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
                if count.is_some() {
                    field.warn(format!("the runs count from {start}; those in the past are skipped"));
                }
                annotations.insert(stoa_cron::START_ANNOTATION.to_owned(), start);
            }
        }
        if let Some(count) = self.count {
            annotations.insert(stoa_cron::RUNS_ANNOTATION.to_owned(), count.to_string());
        } else if let Some(line) = self.cron_line() {
            return Ok(Some(line));
        }
        // The period of a single run has no effect.
        let seconds = self
            .period
            .seconds()
            .or((self.count == Some(1)).then_some(DAY_S));
        let seconds = seconds.ok_or(
            "a period in months needs a start on day 1 to 28 at a whole minute, no count, and must divide a year",
        )?;
        if matches!(self.period, IsoPeriod::Days(_)) && self.zone_name().is_some() {
            field.warn("its days have 24 hours, so the local time of a run shifts when the zone's clocks change");
        }
        let units = [(3_600, 'h'), (60, 'm')];
        let (size, unit) = units
            .into_iter()
            .find(|(size, _)| seconds % size == 0)
            .unwrap_or((1, 's'));
        Ok(Some((format!("@every {}{unit}", seconds / size), None)))
    }

    fn zone_name(&self) -> Option<&str> {
        let name = self.start.as_ref()?.time_zone().iana_name();
        name.filter(|name| !matches!(*name, "UTC" | "GMT"))
    }

    /// Returns the five fields and their time zone, if cron can express the interval.
    fn cron_line(&self) -> Option<(String, Option<String>)> {
        let start = self.start.as_ref().filter(|start| start.second() == 0)?;
        let zone = if matches!(self.period, IsoPeriod::Seconds(_)) {
            None
        } else {
            self.zone_name()
        };
        let at = match zone {
            Some(_) => start.datetime(),
            None => start.with_time_zone(TimeZone::UTC).datetime(),
        };
        let minute = at.minute();
        let hour = at.hour();
        let day = at.day();
        // Every `step`th of `count` values from `lowest` on, among them `own`.
        let every = |own: i8, step: i64, lowest: i64, count: i64| match step {
            1 => Some("*".to_owned()),
            _ if step == count => Some(own.to_string()),
            _ => (count % step == 0).then(|| {
                let first = (i64::from(own) - lowest) % step + lowest;
                format!("{first}-{}/{step}", lowest + count - 1)
            }),
        };
        let line = match (self.period, self.period.seconds().unwrap_or(0)) {
            (IsoPeriod::Months(months), _) if day <= 28 && day == start.day() => {
                format!(
                    "{minute} {hour} {day} {} *",
                    every(at.month(), months.into(), 1, 12)?
                )
            }
            (IsoPeriod::Months(_), _) => return None,
            (_, seconds) if seconds == 7 * DAY_S => format!(
                "{minute} {hour} * * {}",
                at.weekday().to_sunday_zero_offset()
            ),
            (_, seconds) if seconds % 3_600 == 0 => {
                format!("{minute} {} * * *", every(hour, seconds / 3_600, 0, 24)?)
            }
            (_, seconds) if seconds % 60 == 0 => {
                format!("{} * * * *", every(minute, seconds / 60, 0, 60)?)
            }
            _ => return None,
        };
        Some((line, zone.map(str::to_owned)))
    }
}
