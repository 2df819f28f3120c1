//! `Display` implementations for violations.

use std::fmt::{Display, Formatter, Result};

use crate::check::history::{ClientId, HistoryItem, HistoryKey, HistoryValue, Nanos};
use crate::check::violation::{
    CallLabel, ChangeLogViolation, PriorObserver, ReadViolation, RealTimeViolation, WatchLabel,
    WatchViolation, WriteViolation,
};

/// Maximum bytes of a key or value to print.
const PRINT_BYTES_MAX: usize = 48;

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
            ended_at,
        } = self;
        write!(
            f,
            "{verb} #{number} of {client} ({}",
            format_seconds(*started_at)
        )?;
        match ended_at {
            Some(ended_at) => write!(f, " to {} s)", format_seconds(*ended_at)),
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
                segment,
            } => {
                write!(f, "watch #{number} of {client}, part {segment},")
            }
        }
    }
}

impl Display for WriteViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let message = match self {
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
                let key = format_bytes(key);
                format!(
                    "was acknowledged at revision {reported}, but its change is lost: {key} \
                     changed there instead"
                )
            }
            Self::DuplicateRevision { revision, other } => {
                format!("was acknowledged at revision {revision}, which belongs to {other}")
            }
            Self::Partial {
                first,
                present,
                total,
            } => {
                format!(
                    "was partly applied: {present} of its {total} changes are present from revision \
                     {first}"
                )
            }
            Self::AppliedTwice { first, again } => {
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
            Self::AppliedAtOtherRevision { reported, actual } => {
                format!("was acknowledged at revision {reported}, but applied at revision {actual}")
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
                format!("was refused at revision {at} for guard {reported}; {failed} failed first")
            }
            Self::Torn { at } => {
                format!("was decided at revision {at}, in the middle of another transaction")
            }
            Self::BeyondFinalRevision { at, last } => {
                format!("was decided at revision {at}, but the final revision is {last}")
            }
            Self::InconsistentRetry { before } => {
                format!("got a different response than {before}, an attempt of the same request")
            }
        };
        f.write_str(&message)
    }
}

impl Display for ReadViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let message = match self {
            Self::Content {
                at,
                key,
                reported,
                expected,
            } => {
                let (key, reported, expected) = (
                    format_bytes(key),
                    format_item(reported),
                    format_item(expected),
                );
                format!("at revision {at} saw {key} as {reported}, expected {expected}")
            }
            Self::Torn { at } => {
                format!("saw revision {at}, in the middle of a transaction")
            }
            Self::BeyondFinalRevision { at, last } => {
                format!("saw revision {at}, but the final revision is {last}")
            }
            Self::WrongRevision {
                requested,
                reported,
            } => {
                format!("requested revision {requested} but got revision {reported}")
            }
        };
        f.write_str(&message)
    }
}

impl Display for RealTimeViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let message = match self {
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
        f.write_str(&message)
    }
}

impl Display for WatchViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let message = match self {
            Self::Skipped { first, count } => {
                format!("skipped {count} changes, the first at revision {first}")
            }
            Self::Duplicate { revision } => format!("delivered revision {revision} twice"),
            Self::OutOfOrder { revision, after } => {
                format!("delivered revision {revision} after revision {after}")
            }
            Self::BeforeStart {
                revision,
                requested,
            } => {
                format!(
                    "delivered revision {revision}, but only changes after {requested} were requested"
                )
            }
            Self::WrongEvent {
                revision,
                reported,
                expected: None,
            } => {
                format!(
                    "reported at revision {revision} that {}, but nothing changed there",
                    format_change(reported)
                )
            }
            Self::WrongEvent {
                revision,
                reported,
                expected: Some(expected),
            } => {
                let (reported, expected) = (format_change(reported), format_change(expected));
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
        f.write_str(&message)
    }
}

impl Display for ChangeLogViolation {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let message = match self {
            Self::Gap { revision } => {
                format!("no client observed a change at revision {revision}, but later ones exist")
            }
            Self::Unexplained {
                revision,
                key,
                value,
            } => {
                let (key, value) = (format_bytes(key), format_value(value.as_ref()));
                format!("at revision {revision} {key} became {value}, which no request explains")
            }
            Self::FinalStateMismatch {
                key,
                reported,
                expected,
            } => {
                let (key, reported, expected) = (
                    format_bytes(key),
                    format_item(reported),
                    format_item(expected),
                );
                format!(
                    "in the final state {key} is {reported}, but replaying the changes gives {expected}"
                )
            }
        };
        f.write_str(&message)
    }
}

fn format_seconds(at: Nanos) -> String {
    format!("{}.{:09}", at / 1_000_000_000, at % 1_000_000_000)
}

fn format_bytes(bytes: &[u8]) -> String {
    let cut = &bytes[..bytes.len().min(PRINT_BYTES_MAX)];
    let more = if cut.len() < bytes.len() { "…" } else { "" };
    format!("`{}{more}`", cut.escape_ascii())
}

fn format_value(value: Option<&HistoryValue>) -> String {
    value.map_or_else(|| "absent".to_owned(), |value| format_bytes(value))
}

fn format_item(item: &Option<HistoryItem>) -> String {
    let Some(HistoryItem {
        value,
        create_revision,
        mod_revision,
        version,
    }) = item
    else {
        return "absent".to_owned();
    };
    let value = format_bytes(value);
    format!("{value} (created at {create_revision}, changed at {mod_revision}, version {version})")
}

fn format_change(
    (key, old, new): &(HistoryKey, Option<HistoryValue>, Option<HistoryValue>),
) -> String {
    let (old, new) = (format_value(old.as_ref()), format_value(new.as_ref()));
    format!("{} went from {old} to {new}", format_bytes(key))
}
