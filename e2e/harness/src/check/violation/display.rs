//! `Display` implementations for violations.

use std::fmt::{Display, Formatter, Result};

use crate::check::history::{ClientId, HistoryItem, HistoryKey, HistoryValue, Nanos};
use crate::check::violation::{
    CallLabel, ChangeLogViolation, PriorObserver, ReadViolation, RealTimeViolation, WatchLabel,
    WatchViolation, WriteViolation,
};

/// Maximum bytes of a key or value to print.
const SHOWN_MAX: usize = 48;

impl Display for ClientId {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        write!(f, "client {}", self.0)
    }
}

impl Display for CallLabel {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let Self {
            verb,
            client,
            number,
            started_at,
            ended,
        } = self;
        write!(f, "{verb} #{number} of {client} ({}", seconds(*started_at))?;
        match ended {
            Some(ended) => write!(f, " to {} s)", seconds(*ended)),
            None => write!(f, " s, no response)"),
        }
    }
}

impl Display for PriorObserver {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Base => write!(f, "the initial state"),
            Self::Call(name) => name.fmt(f),
            Self::Watch { client, number } => write!(f, "watch #{number} of {client}"),
        }
    }
}

impl Display for WatchLabel {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Log => write!(f, "the final log"),
            Self::Client {
                client,
                number,
                part,
            } => {
                write!(f, "watch #{number} of {client}, part {part},")
            }
        }
    }
}

impl Display for WriteViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let words = match self {
            Self::Lost {
                reported,
                instead: None,
            } => {
                format!("was acknowledged at revision {reported}, but its change is lost")
            }
            Self::Lost {
                reported,
                instead: Some(key),
            } => {
                let key = shown(key);
                format!(
                    "was acknowledged at revision {reported}, but its change is lost: {key} \
                     changed there instead"
                )
            }
            Self::DuplicateRevision { revision, other } => {
                format!("was acknowledged at revision {revision}, which belongs to {other}")
            }
            Self::Partial { first, present, of } => {
                format!(
                    "was partly applied: {present} of its {of} changes are present from revision \
                     {first}"
                )
            }
            Self::Twice { first, again } => {
                format!("was applied at revision {first} and again at revision {again}")
            }
            Self::DespiteGuard { guard, at } => {
                format!("was applied after revision {at} although its guard {guard} did not hold")
            }
            Self::DespiteRefusal { revision } => {
                format!("was refused, but its change is present at revision {revision}")
            }
            Self::DespiteFailure { revision } => {
                format!("was reported as failed, but its change is present at revision {revision}")
            }
            Self::Elsewhere { reported, actual } => {
                format!(
                    "was acknowledged at revision {reported}, but its change is at revision {actual}"
                )
            }
            Self::WrongRevisions { reported, expected } => {
                format!("was acknowledged with revisions {reported:?}, expected {expected:?}")
            }
            Self::SpuriousRefusal { guard, at } => {
                format!("was refused at revision {at} for guard {guard}, but all guards held")
            }
            Self::WrongGuard {
                reported,
                failed,
                at,
            } => {
                format!(
                    "was refused at revision {at} for guard {reported}, but guard {failed} was \
                     the first to fail"
                )
            }
            Self::Torn { at } => {
                format!("was decided at revision {at}, in the middle of another transaction")
            }
            Self::Beyond { at, last } => {
                format!("was decided at revision {at}, but the final revision is {last}")
            }
            Self::InconsistentRetry { before } => {
                format!("got a different response than {before}, an attempt of the same request")
            }
        };
        f.write_str(&words)
    }
}

impl Display for ReadViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let words = match self {
            Self::Content {
                at,
                key,
                reported,
                expected,
            } => {
                let (key, reported, expected) = (shown(key), stored(reported), stored(expected));
                format!("at revision {at} saw {key} as {reported}, expected {expected}")
            }
            Self::Torn { at } => {
                format!("saw revision {at}, in the middle of a transaction")
            }
            Self::Beyond { at, last } => {
                format!("saw revision {at}, but the final revision is {last}")
            }
            Self::WrongRevision {
                requested,
                reported,
            } => {
                format!("requested revision {requested} but got revision {reported}")
            }
        };
        f.write_str(&words)
    }
}

impl Display for RealTimeViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let words = match self {
            Self::Backwards { at, seen, by } => {
                format!("was at revision {at}, but {by} had seen revision {seen} before it started")
            }
            Self::Future { at, seen, by } => {
                format!(
                    "took effect up to revision {at}, but {by} had seen revision {seen} before it \
                     started"
                )
            }
            Self::ReplicaBackwards { at, seen, by } => {
                format!("saw revision {at} on a replica that had shown revision {seen} to {by}")
            }
        };
        f.write_str(&words)
    }
}

impl Display for WatchViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let words = match self {
            Self::Lost { first, count } => {
                format!("skipped {count} changes, the first at revision {first}")
            }
            Self::Twice { revision } => format!("delivered revision {revision} twice"),
            Self::OutOfOrder { revision, after } => {
                format!("delivered revision {revision} after revision {after}")
            }
            Self::Old {
                revision,
                requested,
            } => {
                format!(
                    "delivered revision {revision}, but only changes after {requested} were requested"
                )
            }
            Self::Wrong {
                revision,
                reported,
                expected: None,
            } => {
                format!(
                    "reported at revision {revision} that {}, but nothing changed there",
                    moved(reported)
                )
            }
            Self::Wrong {
                revision,
                reported,
                expected: Some(expected),
            } => {
                let (reported, expected) = (moved(reported), moved(expected));
                format!("reported at revision {revision} that {reported}, but actually {expected}")
            }
            Self::ResumedPast { known, resumed } => {
                format!(
                    "resumed after revision {resumed} but had only reached {known}, which skips changes"
                )
            }
            Self::NotCompacted { known, oldest } => {
                format!(
                    "had reached revision {known} and got a compaction error, although history \
                     from {oldest} is retained"
                )
            }
        };
        f.write_str(&words)
    }
}

impl Display for ChangeLogViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let words = match self {
            Self::Gap { revision } => {
                format!("no client observed a change at revision {revision}, but later ones exist")
            }
            Self::Unexplained {
                revision,
                key,
                value,
            } => {
                let (key, value) = (shown(key), change(value.as_ref()));
                format!("at revision {revision} {key} became {value}, which no request explains")
            }
            Self::Final {
                key,
                reported,
                expected,
            } => {
                let (key, reported, expected) = (shown(key), stored(reported), stored(expected));
                format!(
                    "in the final state {key} is {reported}, but replaying the changes gives {expected}"
                )
            }
        };
        f.write_str(&words)
    }
}

fn seconds(at: Nanos) -> String {
    format!("{}.{:09}", at / 1_000_000_000, at % 1_000_000_000)
}

fn shown(bytes: &[u8]) -> String {
    let cut = &bytes[..bytes.len().min(SHOWN_MAX)];
    let more = if cut.len() < bytes.len() { "…" } else { "" };
    format!("`{}{more}`", cut.escape_ascii())
}

fn change(value: Option<&HistoryValue>) -> String {
    value.map_or_else(|| "absent".to_owned(), |value| shown(value))
}

fn stored(item: &Option<HistoryItem>) -> String {
    let Some(HistoryItem {
        value,
        create_revision,
        mod_revision,
        version,
    }) = item
    else {
        return "absent".to_owned();
    };
    let value = shown(value);
    format!("{value} (created at {create_revision}, changed at {mod_revision}, version {version})")
}

fn moved((key, old, new): &(HistoryKey, Option<HistoryValue>, Option<HistoryValue>)) -> String {
    let (old, new) = (change(old.as_ref()), change(new.as_ref()));
    format!("{} went from {old} to {new}", shown(key))
}
