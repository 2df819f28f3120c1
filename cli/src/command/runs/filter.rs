//! `RunFilter`: the flags of `stoa runs` that select rows.

use jiff::Timestamp;
use stoa_manifests::duration::{TimeError, parse_time};
use stoa_manifests::lifecycle::TaskState;

use super::rows::RunRow;
use crate::ambient;

/// A row must pass all of these.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct RunFilter {
    /// Only what is left to fix: the last run of each task or index, if it has ended without success
    #[arg(long)]
    failed: bool,
    /// Only the runs of this user
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Only the runs on this agent
    #[arg(long, value_name = "AGENT")]
    host: Option<String>,
    /// Only runs that had not ended by this time: 2h (ago), 2026-12-01 (UTC) or 2026-12-01T08:00:00+01:00
    #[arg(long, value_name = "TIME", value_parser = parse_bound)]
    since: Option<Timestamp>,
    /// Only runs that started before this time
    #[arg(long, value_name = "TIME", value_parser = parse_bound)]
    until: Option<Timestamp>,
}

fn parse_bound(text: &str) -> Result<Timestamp, TimeError> {
    parse_time(text, ambient::now().as_second())
}

impl RunFilter {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn has_empty_range(&self) -> bool {
        let range = self.since.zip(self.until);
        range.is_some_and(|(since, until)| since >= until)
    }

    pub(super) fn matches(&self, row: &RunRow) -> bool {
        let has_ended = row.state.is_terminal();
        let has_failed = has_ended && row.state != TaskState::Finished;
        if self.failed && (!has_failed || row.is_superseded) {
            return false;
        }

        let finished = row.finished_at.as_ref().map(|time| time.0);
        let started = row.started_at.as_ref().map(|time| time.0).or(finished);
        let reaches = |since| !has_ended || finished.is_some_and(|time| time >= since);
        let precedes = |until| started.is_some_and(|time| time < until);
        (self.user.is_none() || self.user == row.user)
            && (self.host.is_none() || self.host == row.host)
            && self.since.is_none_or(reaches)
            && self.until.is_none_or(precedes)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        filter: RunFilter,
    }

    #[test]
    fn each_flag_selects_its_rows() {
        let day = |day: i64| {
            Some(MicroTime(
                Timestamp::from_second((day - 1) * 86_400).unwrap(),
            ))
        };
        let run = |name: &str, state, started_at, finished_at| RunRow {
            name: name.to_owned(),
            state,
            started_at,
            finished_at,
            ..RunRow::default()
        };
        let mut rows = [
            run("a", TaskState::Failed, day(1), day(2)),
            run("b", TaskState::Finished, day(2), day(5)),
            run("c", TaskState::Killed, None, day(6)),
            run("d", TaskState::Running, day(3), None),
            run("e", TaskState::Pending, None, None),
        ];
        rows[0].is_superseded = true;
        rows[0].user = Some("ann".to_owned());
        rows[1].host = Some("a1".to_owned());

        for (line, expected) in [
            ("", "abcde"),
            ("--failed", "c"),
            ("--user ann", "a"),
            ("--host a1", "b"),
            ("--user ann --host a1", ""),
            ("--since 1970-01-04", "bcde"),
            ("--until 1970-01-03", "ab"),
            ("--since 1970-01-04 --until 1970-01-05", "bd"),
        ] {
            let words = ["runs"].into_iter().chain(line.split_whitespace());
            let filter = Flags::parse_from(words).filter;
            let kept = rows.iter().filter(|row| filter.matches(row));
            assert_eq!(
                String::from_iter(kept.map(|row| &*row.name)),
                expected,
                "{line}"
            );
        }
    }
}
