//! `SearchEffort`: bounds the work of a round, in which each task may be compared with each agent.

use std::collections::BTreeSet;

use crate::{AcceptRefusal, RefusalCause};

/// The pairs of a task and an agent that a round compares. That takes a few seconds in an unoptimised build,
/// which is within what the Lease allows.
const COMPARISONS_MAX: usize = 500_000;

/// What the searches of one round have cost.
#[derive(Debug, Default)]
pub(crate) struct SearchEffort {
    comparisons: usize,
    /// The units for which earlier rounds, which all ran out, have found nothing.
    skipped: BTreeSet<String>,
    /// Those for which this round has.
    failed: BTreeSet<String>,
}

impl SearchEffort {
    /// Checks that the round may still search for this unit.
    pub(crate) fn check(&self, unit: &str) -> Result<(), AcceptRefusal> {
        if self.is_spent() || self.skipped.contains(unit) {
            return Err(RefusalCause::InsufficientResources
                .because("there are too many agents for one round; a later one searches for it"));
        }
        Ok(())
    }

    /// Records a search that has compared this many agents.
    pub(crate) fn record(&mut self, unit: String, comparisons: usize, is_launched: bool) {
        self.comparisons += comparisons;
        if !is_launched && comparisons > 0 {
            self.failed.insert(unit);
        }
    }

    /// Returns the start of the next round. If this one has run out, that skips the units that have failed.
    /// Otherwise they would use up every round, and the later ones would never be tried.
    pub(crate) fn into_next(mut self) -> Self {
        if !self.is_spent() {
            return Self::default();
        }
        self.skipped.append(&mut self.failed);
        Self {
            skipped: self.skipped,
            ..Self::default()
        }
    }

    const fn is_spent(&self) -> bool {
        self.comparisons >= COMPARISONS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_that_use_up_a_round_let_the_later_ones_have_the_next() {
        let mut first = SearchEffort::default();
        first.record("a".to_owned(), COMPARISONS_MAX, false);
        assert!(first.check("b").is_err());

        let second = first.into_next();
        assert!(second.check("a").is_err());
        assert!(second.check("b").is_ok());
        assert!(second.into_next().check("a").is_ok());
    }
}
