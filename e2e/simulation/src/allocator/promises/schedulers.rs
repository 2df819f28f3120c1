//! The promises to schedulers. A seed draws built-in, library and Mesos schedulers, a neighbour that
//! holds or declines offers, a limit, a scheduler's death, and changes of leader.
//!
//! `world.rs` runs them in virtual time. Each promise has its own file.

mod evictions;
mod generate;
mod launches;
mod library;
mod locality;
mod mesos;
mod placement;
mod shares;
mod world;

use super::PromiseCheck;
pub use locality::tasks_beside_their_data;

pub(super) const SCHEDULER_PROMISES: [(&str, PromiseCheck); 4] = [
    (
        "a library scheduler places as the built-in one does",
        placement::matches_builtin,
    ),
    (
        "a limit costs a Mesos framework no launches",
        launches::survive_limits,
    ),
    (
        "nothing is evicted for work that does not start",
        evictions::are_followed_by_starts,
    ),
    ("everybody gets their share", shares::are_reached),
];
