//! What the cores know of each object: parsed once, exact, and small enough to keep them all.

mod amount;
mod framework;
mod from;
mod key;
mod left;
mod object;
mod pool_tree;
mod shape;
mod thing;
mod whole;

use std::fmt::Debug;

use kube::Resource;
use serde::de::DeserializeOwned;

pub(crate) use amount::plus;
pub use framework::{Appetite, Framework, Terms};
pub use key::{Address, Key, Name};
pub use left::{Heap, Left};
pub use object::{Agent, Group, Heard, Held, Meta, Offer, Pool, Reservation, Task};
pub use pool_tree::is_within;
pub(crate) use pool_tree::lineage;
pub use shape::{Shape, Shapes, Wishes};
pub use thing::{Head, Owner, Sort, Thing, group};
pub use whole::Whole;

/// Finalizer on a bound task: its agent has to speak before the object may go.
pub const AGENT_FINALIZER: &str = "stoa.dev/agent";

/// Finalizer of a foreground deletion: dependents go first.
pub const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// Finalizer of an orphaning deletion: dependents are set free first.
pub const ORPHAN_FINALIZER: &str = "orphan";

/// Anything with a name and metadata.
pub trait Object: Debug {
    /// `Key` in a namespace, `Name` outside.
    type Key: Address;

    /// Its name.
    fn key(&self) -> &Self::Key;

    /// The common part.
    fn meta(&self) -> &Meta;
}

/// An object of a kind that the controllers follow, as they keep it.
pub trait Kept: Object + Sized {
    /// The same as the API serves it.
    type Kind: Resource<DynamicType = (), Scope: 'static>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static;

    /// The object to keep; `now_ms` dates what depends on time (a retry's pause).
    fn parse(kind: Self::Kind, now_ms: u64) -> Self;

    /// Shares with others what is alike in many, and settles what depends on the past; `known` is the
    /// object as it was.
    fn share(&mut self, _known: Option<&Self>, _shapes: &mut Shapes) {}
}
