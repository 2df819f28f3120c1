//! The allocator's record of its offers. `allocator/offers.rs` makes and ends them. Preemption and the demands
//! of frameworks only read them.

mod entry;
mod index;
pub(crate) mod size;

pub(crate) use entry::{FilterKey, OfferState, PROTECTED_FOR, TrackedOffer};
pub(crate) use index::OfferIndex;
