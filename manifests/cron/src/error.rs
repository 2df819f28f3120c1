//! Why a schedule, one of its annotations or a time zone is invalid.

/// An invalid schedule or time zone. The messages start like those of Kubernetes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// The schedule is empty.
    #[error("empty spec string")]
    Empty,
    /// The schedule starts with `TZ=` or `CRON_TZ=`.
    #[error("cannot use TZ or CRON_TZ in schedule, use timeZone field instead")]
    InlineTimeZone,
    /// The schedule does not have five fields.
    #[error("expected exactly 5 fields, found {}: [{}]", .0.len(), .0.join(" "))]
    FieldCount(Vec<String>),
    /// One field is invalid.
    #[error("{problem} (in the {field} field)")]
    Field {
        /// The field's name, such as `minute`.
        field: &'static str,
        /// What is wrong with it.
        problem: String,
    },
    /// The schedule starts with `@` and is no known descriptor.
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    /// The duration of `@every` is invalid.
    #[error("failed to parse duration {0}: write for example \"@every 1h30m\"")]
    Duration(String),
    /// An annotation is invalid, or does not apply to this schedule.
    #[error("{problem}")]
    Annotation {
        /// The annotation's key.
        key: &'static str,
        /// What is wrong with its value.
        problem: &'static str,
    },
    /// The name is not in the IANA time zone database.
    #[error("unknown time zone {0}")]
    TimeZone(String),
}
