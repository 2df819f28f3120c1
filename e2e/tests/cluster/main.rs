//! The promises, each proven on a cluster of real processes of its own. They run one at a time:
//! clusters side by side would measure one another.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test's unwrap is its assertion; what a benchmark measures is shown"
)]

mod bad_input;
mod bench;
mod campaign;
mod changes;
mod deleting;
mod external;
mod formats;
mod inside;
mod isolation;
mod lines;
mod logs;
mod lost_agent;
mod lost_majority;
mod quickstart;
mod reservation;
mod restart;
mod restored;
mod retry;
mod shares;
