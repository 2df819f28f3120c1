//! `ReservationObstacle`: why an agent cannot hold a reservation, and its text.

use stoa_manifests::resources::{ResourceShortfall, amount_text};

use crate::fairness::LimitExceeded;
use crate::model::{ObjectKey, ObjectKeyExt, Period};
use crate::time::UnixMillis;
use crate::txn::format_time;

/// Why an agent cannot hold a reservation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReservationObstacle {
    /// The agent is unreachable. Its tasks may still use the reservation.
    Unreachable,
    /// The agent is registering or unreachable.
    NotReady,
    /// The agent is cordoned.
    Cordoned,
    /// The agent is under disk pressure.
    DiskPressure,
    /// The agent runs in another cluster, which may take it back.
    Borrowed,
    /// The agent lacks a required attribute.
    Attribute(String, String),
    /// Another reservation holds the agent exclusively.
    HeldExclusively(ObjectKey),
    /// The reservation is exclusive, but another reservation is already on the agent.
    Shared(ObjectKey),
    /// The agent has outstanding offers.
    Offered,
    /// A task from outside the reservation's pool runs on the agent.
    ForeignTask(ObjectKey),
    /// The agent's total capacity is too small.
    TooSmall(ResourceShortfall),
    /// The agent has too little free capacity.
    Insufficient(ResourceShortfall),
    /// The rest of the cluster would not cover the guarantees of other pools.
    Guaranteed,
    /// The free capacity is kept for a guarantee or a starved task.
    Held,
    /// The parent reservation is not on the agent.
    ParentAbsent(ObjectKey),
    /// The parent reservation has too few resources left on the agent.
    ParentExhausted(ObjectKey, Box<ResourceShortfall>),
    /// A pool's limit would be exceeded.
    Limit(LimitExceeded),
    /// Another reservation has the resources during this period.
    Booked(ObjectKey, Period),
    /// This task may still run at the start. It is gone at this time, if that is certain.
    Running(ObjectKey, Option<UnixMillis>),
    /// The agent has a maintenance window in the reservation's period.
    Maintenance(Period),
    /// The agent's host is starting.
    Starting,
    /// The agent's group may stop it long before the start.
    Elastic,
}

impl ReservationObstacle {
    /// Returns the phrase that follows a number of agents, such as "are cordoned".
    pub(super) fn describe_plural(&self) -> &'static str {
        match self {
            Self::Unreachable => "are unreachable",
            Self::NotReady => "are not ready",
            Self::Cordoned => "are cordoned",
            Self::Borrowed => "are borrowed from another cluster",
            Self::DiskPressure => "have a disk that is nearly full",
            Self::Attribute(..) => "lack the required attributes",
            Self::HeldExclusively(_) => "are held by other reservations",
            Self::Shared(..) => "are shared with other reservations",
            Self::Offered => "have outstanding offers",
            Self::ForeignTask(_) => "still run tasks of other pools",
            Self::TooSmall(_) => "are too small",
            Self::Insufficient(_) => "have too little free capacity",
            Self::Guaranteed => "are needed for the guarantees of other pools",
            Self::Held => "keep their free capacity for a guarantee or a waiting task",
            Self::ParentAbsent(_) => "are not held by the parent reservation",
            Self::ParentExhausted(..) => "have too little left in the parent reservation",
            Self::Limit(_) => "would exceed the limit of a pool",
            Self::Booked(..) => "are reserved by others at that time",
            Self::Running(..) => "run tasks that may not have ended by then",
            Self::Maintenance(_) => "have maintenance at that time",
            Self::Starting => "are starting",
            Self::Elastic => "may be stopped by their groups before then",
        }
    }

    /// Returns the phrase that follows the agent's name, such as "is cordoned". `namespace` is the
    /// namespace whose users read the message.
    pub(super) fn describe(&self, namespace: &str) -> String {
        let reservation = |key: &ObjectKey| key.describe("reservation", namespace);
        match self {
            Self::Unreachable => "is unreachable".to_owned(),
            Self::NotReady => "is not ready".to_owned(),
            Self::Cordoned => "is cordoned".to_owned(),
            Self::Borrowed => "is borrowed from another cluster".to_owned(),
            Self::DiskPressure => "has a disk that is nearly full".to_owned(),
            Self::Attribute(name, value) => format!("lacks the attribute {name}={value}"),
            Self::HeldExclusively(other) | Self::Shared(other) | Self::Booked(other, _)
                if other.namespace.is_empty() =>
            {
                // The other holder is not a Reservation object. It is a static reservation or a
                // preemption nomination.
                "holds resources for a pool".to_owned()
            }
            Self::HeldExclusively(other) => format!("is held by {}", reservation(other)),
            Self::Shared(other) => format!("is shared with {}", reservation(other)),
            Self::Offered => "has outstanding offers".to_owned(),
            Self::ForeignTask(task) => format!("still runs {}", task.describe("task", namespace)),
            Self::TooSmall(s) => format!("needs {}, {} in total", s.needed(), s.have),
            Self::Insufficient(short) => short.to_string(),
            Self::Guaranteed => "is needed for the guarantees of other pools".to_owned(),
            Self::Held => "keeps its free capacity for a guarantee or a waiting task".to_owned(),
            Self::ParentAbsent(parent) => format!("is not held by {}", reservation(parent)),
            Self::ParentExhausted(parent, s) => format!(
                "needs {}, of which {} has {} left there",
                s.needed(),
                reservation(parent),
                s.have
            ),
            Self::Booked(other, period) => {
                format!(
                    "is held by {}{}",
                    reservation(other),
                    describe_period(*period)
                )
            }
            Self::Running(task, gone_at) => {
                let until = gone_at.map(|at| format!("may run until {}", format_time(at)));
                let until = until.unwrap_or_else(|| "has no time limit".to_owned());
                format!("runs {}, which {until}", task.describe("task", namespace))
            }
            Self::Maintenance(period) => format!("has maintenance{}", describe_period(*period)),
            Self::Starting => "is starting".to_owned(),
            Self::Elastic => "may be stopped by its group before then".to_owned(),
            Self::Limit(hit) => {
                let [more, has, limit] = [hit.requested, hit.used, hit.limit]
                    .map(|amount| amount_text(&hit.resource, amount));
                format!(
                    "would add {more} {} to pool {}, which uses or reserves {has} of its limit of {limit}",
                    hit.resource, hit.pool
                )
            }
        }
    }
}

/// Formats ` from START until END`, without what the period does not have.
fn describe_period(Period { start, end }: Period) -> String {
    let from = (start > UnixMillis::EPOCH).then(|| format!(" from {}", format_time(start)));
    let until = (end < UnixMillis::NEVER).then(|| format!(" until {}", format_time(end)));
    from.into_iter().chain(until).collect()
}
