//! Schedules and their runs, as tables.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::*;

/// Parses a time of the form `2030-01-31T08:00`, in UTC.
fn at(text: &str) -> Timestamp {
    format!("{text}Z").parse().unwrap()
}

/// Returns the next three runs, without the year.
fn runs(schedule: &Schedule, zone: &str, after: &str) -> String {
    let zone = time_zone(zone).unwrap();
    let all = std::iter::successors(Some(at(after)), |run| schedule.next_after(*run, &zone));
    let texts = all.skip(1).take(3);
    let texts = texts.map(|run| run.strftime("%m-%dT%H:%M").to_string());
    texts.collect::<Vec<_>>().join(" ")
}

fn annotated(text: &str, annotations: &[(&str, &str)]) -> Result<Schedule, ScheduleError> {
    let owned = annotations
        .iter()
        .map(|(key, value)| ((*key).into(), (*value).into()));
    let annotations: BTreeMap<String, String> = owned.collect();
    Schedule::parse(text)?.with_annotations(Some(&annotations), at("2030-01-01T00:00"))
}

#[test]
fn schedules_run_at_their_times() {
    // 1 January 2030 is a Tuesday.
    for (text, expected) in [
        ("*/1 * * * ?", "01-01T00:01 01-01T00:02 01-01T00:03"),
        (
            " 5,,10/40  1-3/2 * * * ",
            "01-01T01:05 01-01T01:10 01-01T01:50",
        ),
        ("0 0 * FEB-mar Sun", "02-03T00:00 02-10T00:00 02-17T00:00"),
        ("0 0 3 * fri", "01-03T00:00 01-04T00:00 01-11T00:00"),
        ("0 0 */1 * fri", "01-04T00:00 01-11T00:00 01-18T00:00"),
        ("0 0 */10 * sat", "01-05T00:00 01-11T00:00 01-12T00:00"),
        ("0 0 29 2 *", "02-29T00:00 02-29T00:00 02-29T00:00"),
        ("0 0 30 2 *", ""),
        ("@weekly", "01-06T00:00 01-13T00:00 01-20T00:00"),
        ("@monthly", "02-01T00:00 03-01T00:00 04-01T00:00"),
        ("@every 1.5h60s", "01-01T01:31 01-01T03:02 01-01T04:33"),
    ] {
        let schedule = Schedule::parse(text).unwrap();
        assert_eq!(
            runs(&schedule, "UTC", "2030-01-01T00:00:00.5"),
            expected,
            "{text}"
        );
    }
    for text in ["@every 0", "@every -5m", "@every 1500ms", "@every .5s"] {
        assert_eq!(Schedule::parse(text).unwrap().period_s(), Some(1));
    }
}

#[test]
fn invalid_schedules_say_what_is_wrong() {
    for (text, start) in [
        ("", "empty spec string"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("* * 0 * *", "beginning of range (0) below minimum (1)"),
        ("* * * * 7", "end of range (7) above maximum (6)"),
        (
            "5-1 * * * *",
            "beginning of range (5) beyond end of range (1)",
        ),
        ("*/0 * * * *", "step of range should be a positive number"),
        ("*/-1 * * * *", "negative number (-1) not allowed"),
        ("1/2/3 * * * *", "too many slashes"),
        ("1-2-3 * * * *", "too many hyphens"),
        ("* * L * *", "failed to parse int from L"),
        ("TZ=UTC * * * * *", "cannot use TZ or CRON_TZ"),
        ("@reboot", "unrecognized descriptor"),
        ("@every 1d", "failed to parse duration"),
        ("@every 5", "failed to parse duration"),
        ("@every 9999999999h", "failed to parse duration"),
    ] {
        let message = Schedule::parse(text).unwrap_err().to_string();
        assert!(message.starts_with(start), "{text}: {message}");
    }
    for name in ["", "Local", "europe/berlin", "../UTC", "Etc/Unknown"] {
        assert!(time_zone(name).is_err(), "{name}");
    }
}

#[test]
fn a_time_of_day_runs_once_when_the_clocks_change() {
    // Berlin skips 02:00 to 03:00 at 01:00 UTC on 31 March, and repeats it on 27 October.
    let (spring, autumn) = ("2030-03-30T23:59", "2030-10-26T23:59");
    for (text, after, expected) in [
        ("30 2 * * *", spring, "03-31T01:00 04-01T00:30 04-02T00:30"),
        (
            "0,30 2,3 * * *",
            spring,
            "03-31T01:00 03-31T01:30 04-01T00:00",
        ),
        ("30 2 * * *", autumn, "10-27T00:30 10-28T01:30 10-29T01:30"),
        (
            "30 2 * * *",
            "2030-10-27T01:10",
            "10-28T01:30 10-29T01:30 10-30T01:30",
        ),
        // Every hour of real time has its run.
        ("30 * * * *", spring, "03-31T00:30 03-31T01:30 03-31T02:30"),
        ("0 * * * *", autumn, "10-27T00:00 10-27T01:00 10-27T02:00"),
    ] {
        let schedule = Schedule::parse(text).unwrap();
        assert_eq!(runs(&schedule, "Europe/Berlin", after), expected, "{text}");
    }
    let (schedule, zone) = (Schedule::parse("30 2 * * *"), time_zone("Europe/Berlin"));
    let (schedule, zone) = (schedule.unwrap(), zone.unwrap());
    let change = |run| schedule.clock_change(at(run), &zone);
    assert!(matches!(
        change("2030-03-31T01:00"),
        Some(ClockChange::Skipped(_))
    ));
    assert!(matches!(
        change("2030-10-27T00:30"),
        Some(ClockChange::Repeated(_))
    ));
    assert_eq!(change("2030-04-01T00:30"), None);
}

#[test]
fn annotations_set_the_start_and_the_number_of_runs() {
    let start = (START_ANNOTATION, "2030-01-02T09:10:00+01:00");
    let past = (START_ANNOTATION, "2029-12-31T23:10:00Z");
    for (text, annotations, expected) in [
        (
            "@every 1h",
            &[start][..],
            "01-02T08:10 01-02T09:10 01-02T10:10",
        ),
        (
            "@every 1h",
            &[past, (RUNS_ANNOTATION, "3")],
            "01-01T00:10 01-01T01:10",
        ),
        ("@every 1h", &[(RUNS_ANNOTATION, "1")], "01-01T01:00"),
        ("@every 1h", &[start, (RUNS_ANNOTATION, "0")], ""),
        ("@daily", &[start], "01-03T00:00 01-04T00:00 01-05T00:00"),
    ] {
        let schedule = annotated(text, annotations).unwrap();
        assert_eq!(
            runs(&schedule, "UTC", "2030-01-01T00:00"),
            expected,
            "{annotations:?}"
        );
    }
    assert!(annotated("@daily", &[(RUNS_ANNOTATION, "1")]).is_err());
    assert!(annotated("@every 1h", &[(RUNS_ANNOTATION, "-1")]).is_err());
    assert!(annotated("@every 1h", &[(START_ANNOTATION, "2030-01-01")]).is_err());
}

#[test]
fn the_last_run_of_a_period_is_found_without_visiting_the_others() {
    let (after, zone) = (at("2030-10-26T20:00"), time_zone("Europe/Berlin").unwrap());
    let limited = annotated("@every 1000h", &[(RUNS_ANNOTATION, "2")]).unwrap();
    let parsed = ["*/7 * * * *", "30 2 * * *", "@every 50m"].map(Schedule::parse);
    for schedule in parsed.into_iter().flatten().chain([limited]) {
        for minutes in (0..600).step_by(13) {
            let until = after + SignedDuration::from_mins(minutes);
            let all = std::iter::successors(Some(after), |run| schedule.next_after(*run, &zone));
            let last = all.skip(1).take_while(|run| *run <= until).last();
            assert_eq!(schedule.last_between(after, until, &zone), last);
        }
    }
    let last = limited.last_between(at("2030-01-01T00:00"), Timestamp::MAX, &TimeZone::UTC);
    assert_eq!(last, Some(at("2030-03-25T08:00")));
    let minutely = Schedule::parse("* * * * *").unwrap();
    assert_eq!(
        minutely.last_between(Timestamp::MIN, after, &zone),
        Some(after)
    );
}
