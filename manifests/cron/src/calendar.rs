//! A schedule of five fields, and its runs in a time zone.
//!
//! When a zone's clocks change, a schedule that matches every hour follows real time. Any other
//! schedule names times of day, and each of them runs once: a repeated time at its first
//! occurrence, and a skipped time at the moment of the change. Kubernetes instead runs a repeated
//! time twice, and drops a skipped one.

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use crate::error::ScheduleError;
use crate::field::{self, FieldValues};

/// How many years are searched for the next run. Two leap days can be eight years apart.
const YEARS_MAX: i16 = 8;

const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// How a change of the clocks affects a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockChange {
    /// The clocks skipped the scheduled local time, so the run starts when they change. It
    /// replaces all runs of the skipped period.
    Skipped(DateTime),
    /// The local time occurs twice, and the run starts only at its first occurrence.
    Repeated(DateTime),
}

/// The five fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CalendarSchedule {
    minutes: FieldValues,
    hours: FieldValues,
    days: FieldValues,
    months: FieldValues,
    weekdays: FieldValues,
}

impl CalendarSchedule {
    pub(crate) fn parse(text: &str) -> Result<Self, ScheduleError> {
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            let fields = fields.into_iter().map(String::from);
            return Err(ScheduleError::FieldCount(fields.collect()));
        };
        Ok(Self {
            minutes: field::MINUTE.parse(minutes)?,
            hours: field::HOUR.parse(hours)?,
            days: field::DAY.parse(days)?,
            months: field::MONTH.parse(months)?,
            weekdays: field::WEEKDAY.parse(weekdays)?,
        })
    }

    /// Searches the periods between the zone's transitions one after the other.
    pub(crate) fn next_after(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let mut period = after;
        let mut from = zone.to_datetime(after).checked_add(SECOND).ok()?;
        loop {
            let local = self.first_from(from)?;
            let run = zone.to_offset(period).to_timestamp(local).ok()?;
            let change = zone.following(period).next().map(|next| next.timestamp());
            if let Some(change) = change.filter(|change| *change <= run) {
                (period, from) = (change, zone.to_datetime(change));
                if self.names_times_of_day() && local < from {
                    return Some(change);
                }
            } else if self.names_times_of_day() && zone.to_timestamp(local).ok()? < run {
                from = local.checked_add(SECOND).ok()?;
            } else {
                return Some(run);
            }
        }
    }

    pub(crate) fn clock_change(&self, run: Timestamp, zone: &TimeZone) -> Option<ClockChange> {
        if !self.names_times_of_day() {
            return None;
        }
        let local = zone.to_datetime(run);
        let offset_before = zone.to_offset(run.checked_sub(SECOND).ok()?);
        let scheduled = self.first_from(offset_before.to_datetime(run))?;
        if scheduled < local {
            return Some(ClockChange::Skipped(scheduled));
        }
        let offset = zone.to_ambiguous_timestamp(local).offset();
        matches!(offset, AmbiguousOffset::Fold { .. }).then_some(ClockChange::Repeated(local))
    }

    fn names_times_of_day(&self) -> bool {
        !(0..24).all(|hour| self.hours.contains(hour))
    }

    /// Returns the first matching local time at or after `from`, ignoring fractions of a second.
    fn first_from(&self, from: DateTime) -> Option<DateTime> {
        let earliest = (from.hour(), from.minute(), from.second());
        let dates = std::iter::successors(Some(from.date()), |date| date.tomorrow().ok());
        let dates = dates.take_while(|date| date.year() <= from.year() + YEARS_MAX);
        dates.filter(|date| self.matches(*date)).find_map(|date| {
            let hours = (0..24).filter(|hour| self.hours.contains(*hour));
            let mut times = hours.flat_map(|hour| (0..60).map(move |minute| (hour, minute, 0)));
            let (hour, minute, _) = times.find(|time| {
                self.minutes.contains(time.1) && (date > from.date() || *time >= earliest)
            })?;
            Some(date.at(hour, minute, 0, 0))
        })
    }

    /// If both day fields are restricted, either may match.
    fn matches(&self, date: Date) -> bool {
        let weekday = date.weekday().to_sunday_zero_offset();
        let day = self.days.contains(date.day());
        let weekday = self.weekdays.contains(weekday);
        let needs_both = self.days.is_wildcard || self.weekdays.is_wildcard;
        self.months.contains(date.month())
            && if needs_both {
                day && weekday
            } else {
                day || weekday
            }
    }
}
