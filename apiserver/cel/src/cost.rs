//! Counts the cost of an evaluation against its budget.

use std::cell::Cell;

use crate::error::Error;

/// The remaining cost budget. One unit is about one evaluation step or ten bytes, as in Kubernetes.
#[derive(Debug)]
pub struct CostMeter(Cell<u64>);

impl CostMeter {
    pub(crate) fn new(budget: u64) -> Self {
        Self(Cell::new(budget))
    }

    pub(crate) fn remaining(&self) -> u64 {
        self.0.get()
    }

    /// Deducts `cost` from the budget. Once it is exhausted, every further charge fails.
    pub(crate) fn charge(&self, cost: usize) -> Result<(), Error> {
        match self.0.get().checked_sub(cost as u64) {
            Some(left) => {
                self.0.set(left);
                Ok(())
            }
            None => {
                self.0.set(0);
                Err(Error::BudgetExceeded)
            }
        }
    }
}
