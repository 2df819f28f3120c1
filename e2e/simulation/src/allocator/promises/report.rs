//! `PromiseReport`: the runs and failures of a campaign, by promise and pair.

use std::collections::BTreeMap;
use std::fmt;

use super::PromiseCase;
use super::pairs::{PAIR_PROMISES, PairKind, TIME_PROMISES, WorkloadPair};

/// The most kinds of violation that are listed for one promise.
const VIOLATIONS_MAX: usize = 6;

/// The results of a campaign. It displays as tables.
#[derive(Debug, Default)]
pub struct PromiseReport {
    results: BTreeMap<u64, (PromiseCase, Option<String>)>,
}

impl PromiseReport {
    /// Records the result of a case.
    pub fn record(&mut self, case: PromiseCase, violation: Option<String>) {
        self.results.insert(case.seed, (case, violation));
    }

    /// Returns the lowest seed that failed.
    #[must_use]
    pub fn first_failure(&self) -> Option<u64> {
        let mut results = self.results.values();
        results.find_map(|(case, violation)| violation.as_ref().map(|_| case.seed))
    }

    /// Returns how many of the selected cases failed, and how many ran.
    fn count(&self, selects: impl Fn(PromiseCase) -> bool) -> (usize, usize) {
        let selected = self.results.values().filter(|(case, _)| selects(*case));
        selected.fold((0, 0), |(failed, runs), (_, violation)| {
            (failed + usize::from(violation.is_some()), runs + 1)
        })
    }

    fn cell(&self, selects: impl Fn(PromiseCase) -> bool) -> String {
        match self.count(selects) {
            (_, 0) => format!("{:>12}", "-"),
            (failed, runs) => format!("{:>12}", format!("{failed}/{runs}")),
        }
    }

    /// Writes the table of pairs, for one promise or for all.
    fn write_pairs(&self, f: &mut fmt::Formatter<'_>, promise: Option<&str>) -> fmt::Result {
        let heading = PairKind::ALL.map(|kind| format!("{:>12}", format!("{kind:?}")));
        writeln!(f, "\n{}", promise.unwrap_or("all promises"))?;
        writeln!(f, "{:<16}{}", "waits \\ occupies", heading.concat())?;
        for waiter in PairKind::ALL {
            let cells = PairKind::ALL.map(|occupier| {
                self.cell(|case| {
                    case.pair.is_some_and(|(own, pair)| {
                        pair == WorkloadPair { waiter, occupier }
                            && promise.is_none_or(|promise| promise == own.name)
                    })
                })
            });
            writeln!(f, "{:<16}{}", format!("{waiter:?}"), cells.concat())?;
        }
        Ok(())
    }

    /// Lists a promise's most frequent violations. Those that differ only in numbers count as one.
    fn write_violations(&self, f: &mut fmt::Formatter<'_>, promise: &str) -> fmt::Result {
        let mut alike: BTreeMap<String, (&str, Vec<u64>)> = BTreeMap::new();
        for (case, violation) in self.results.values() {
            if let Some(violation) = violation.as_ref().filter(|_| case.promise() == promise) {
                let entry = alike.entry(violation.replace(char::is_numeric, ""));
                entry.or_insert((violation, Vec::new())).1.push(case.seed);
            }
        }
        let mut alike: Vec<_> = alike.into_values().collect();
        alike.sort_by_key(|(_, seeds)| std::cmp::Reverse(seeds.len()));
        alike
            .iter()
            .take(VIOLATIONS_MAX)
            .try_for_each(|(violation, seeds)| {
                let first = &seeds[..seeds.len().min(4)];
                writeln!(f, "  {} seeds, such as {first:?}: {violation}", seeds.len())
            })
    }

    fn write_tables(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<56}{:>12}{:>12}",
            "failed/runs", "pairs", "pool trees"
        )?;
        let promises = PAIR_PROMISES.iter().chain(&TIME_PROMISES);
        let promises = promises.filter(|it| self.count(|case| case.promise() == it.name).1 > 0);
        for promise in promises.clone() {
            let cells = [true, false].map(|is_pair| {
                self.cell(|case| case.promise() == promise.name && case.pair.is_some() == is_pair)
            });
            writeln!(f, "{:<56}{}", promise.name, cells.concat())?;
        }
        self.write_pairs(f, None)?;
        for promise in promises {
            if self.count(|case| case.promise() == promise.name).0 > 0 {
                self.write_pairs(f, Some(promise.name))?;
                self.write_violations(f, promise.name)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for PromiseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(list) = self.results.values().find_map(|(case, _)| case.list) {
            for &(promise, _) in list {
                writeln!(
                    f,
                    "{promise:<56}{}",
                    self.cell(|case| case.promise() == promise)
                )?;
                self.write_violations(f, promise)?;
            }
        } else {
            self.write_tables(f)?;
        }
        let (failed, runs) = self.count(|_| true);
        write!(f, "\n{failed} of {runs} scenarios failed")
    }
}
