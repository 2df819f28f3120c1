//! The agent's decisions: which runs there are, what each does next, and which statuses go to the
//! servers. Plain functions of events and `now`; the edge performs the effects.

mod asked;
mod confine;
mod crew;
mod end;
mod entry;
mod id;
pub mod isolate;
mod limits;
mod machine;
mod mesos;
mod obstacle;
pub mod pod;
pub mod program;
mod recover;
mod run;
mod seen;
mod spec;
mod standing;
mod status;
mod stop;

#[cfg(test)]
mod tests;

pub use asked::Asked;
pub use confine::{Abilities, Identity, Limited, Namespace, Step, filter, tree};
pub use crew::{Crew, Order};
pub use end::{Cause, End, Verdict};
pub use entry::{Answer, Report};
pub use id::RunId;
pub use limits::{Ceilings, Controller, Hierarchy, Setting, Shortage, settings, shortage};
pub use machine::{Effect, Event, Fault, LAUNCHES_MAX, Machine, Settings};
pub use mesos::Surroundings;
pub use obstacle::Obstacle;
pub use recover::{Absence, Evidence, lost, recover, reviewed};
pub use run::{Action, Happening, Run, Started};
pub use seen::Seen;
pub use spec::{Files, Kept, NamespaceUser, RunSpec};
pub use standing::{Readiness, Standing};
pub use status::Note;
pub use stop::{Kill, Stage, Stop};
