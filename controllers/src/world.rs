//! What is known of the cluster: every object as last seen, and the indexes over them.

mod kinds;

mod shelf;

mod index;

mod ranks;

mod stopping;

mod parts;

mod pool_access;

pub use kinds::{Change, Follow, SORTS, Watched, World, follow_all, thing};
pub use pool_access::PoolDenied;
pub use ranks::Rank;
pub use shelf::{Delta, Seen, Shelf};
pub use stopping::Stopping;

impl World {
    /// Takes in what was seen; returns what changed by it.
    pub fn apply(&mut self, watched: Watched, now_ms: u64) -> Vec<Change> {
        let changes = self.stow(watched, now_ms);
        for change in &changes {
            if let Change::Task(delta) = change {
                self.index.observe(delta);
                self.ranks.observe(delta);
            }
            if let Change::Agent(delta) = change {
                self.index.observe_agent(delta);
            }
            if let Change::Reservation(delta) = change {
                self.index.observe_reservation(delta);
            }
            if let Change::Namespace(delta) = change {
                self.confinements.observe(delta);
            }
        }
        changes
    }
}
