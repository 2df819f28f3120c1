//! `Ratio`: an exact fraction for comparing shares without rounding.

use std::cmp::Ordering;
use std::fmt;

/// A non-negative fraction. Fractions compare by value, so 1/2 equals 2/4.
#[derive(Clone, Copy, Debug)]
pub struct Ratio {
    numerator: u128,
    denominator: u128,
}

impl Ratio {
    /// Zero.
    pub const ZERO: Self = Self {
        numerator: 0,
        denominator: 1,
    };

    /// Returns `numerator / denominator`, or `None` if the denominator is 0.
    #[must_use]
    pub const fn new(numerator: u128, denominator: u128) -> Option<Self> {
        if denominator == 0 {
            None
        } else {
            Some(Self {
                numerator,
                denominator,
            })
        }
    }

    /// Divides the share by a weight in thousandths, as weighted DRF does. Weights are at most 10^9
    /// thousandths and shares are quotients of `i64`s, so this cannot overflow. Larger inputs
    /// saturate.
    #[must_use]
    pub const fn per_weight(self, weight_milli: u64) -> Self {
        let weight = if weight_milli == 0 {
            1
        } else {
            weight_milli as u128
        };
        Self {
            numerator: self.numerator.saturating_mul(1_000),
            denominator: self.denominator.saturating_mul(weight),
        }
    }

    /// Converts to a float. Use this only for metrics and display.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "only displayed, never compared")]
    pub fn to_f64(self) -> f64 {
        self.numerator as f64 / self.denominator as f64
    }
}

impl Ord for Ratio {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.denominator == other.denominator {
            return self.numerator.cmp(&other.numerator);
        }
        let product = |a: u128, b| {
            let (low, high) = a.carrying_mul(b, 0);
            (high, low)
        };
        product(self.numerator, other.denominator).cmp(&product(other.numerator, self.denominator))
    }
}

impl PartialOrd for Ratio {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ratio {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Ratio {}

/// Three decimals, rounded down: `0.250`.
impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = self.numerator / self.denominator;
        let rest = self.numerator % self.denominator;
        let thousandths = rest.checked_mul(1_000).map_or_else(
            // With a denominator this large, dropping its last digits does not change the output.
            || rest / (self.denominator / 1_000).max(1),
            |scaled| scaled / self.denominator,
        );
        write!(f, "{whole}.{:03}", thousandths.min(999))
    }
}
