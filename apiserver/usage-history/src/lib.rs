//! The usage history of one replica: what tasks, users, agents and pools used and were allocated, every
//! 10 seconds for an hour, every minute for a day, and every ten minutes for a month.
//!
//! It is never part of the replicated state, and no failure of it stops the server. It knows no
//! kinds and no HTTP: the API server feeds the meter, and authorises the queries.
//!
//! Start with `sample.rs` (what is recorded), then `meter.rs` (how), `catalog.rs` (what is kept) and
//! `edge/history.rs`. Only `edge/database.rs` uses sled.
//!
//! Unit tests cover the cores and the files. `stoa-e2e usage` measures a month of history, kills the
//! writer and damages its files.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion")
)]

mod sample;

mod subject;

mod meter;

mod block;

mod head;

mod pack;

mod catalog;

mod query;

mod edge;

pub use catalog::{INTERVAL_S, TIERS, UsageTier};
pub use edge::free_pages::release_free_pages;
pub use edge::history::Options;
pub use edge::worker::UsageWorker;
pub use edge::{UsageHistoryError, directory_bytes};
pub use meter::{ChargedRun, UsageMeter, UsageReading};
pub use query::{UsageHistory, UsageQuery, UsageSeries};
pub use sample::{UsageInterval, UsageQuantities, UsageSample};
pub use subject::{UsageKind, UsageScope, UsageSubject};
