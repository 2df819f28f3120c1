//! The names of a run's records. Each is also the name of the record's own file, if it has one.

pub(super) const SPEC: &str = "spec.json";
pub(super) const CLAIM: &str = "claim";
pub(super) const PID: &str = "pid";
pub(super) const KILL: &str = "killing";
pub(super) const EXIT: &str = "exit";
pub(super) const REPORTED: &str = "reported";
pub(super) const REMOVALS: &str = "removals.json";
pub(super) const ENTERED: &str = "entered";
pub(super) const PLANS: &str = "plans.json";
pub(super) const PREPARED: &str = "gathered.json";
pub(super) const DIRECTIVES: &str = "pod.json";
pub(super) const PROGRESS: &str = "progress";
pub(super) const PROBES: &str = "health.json";
