//! The operators that label selectors and constraints share.

use std::cmp::Ordering;

/// How a requirement compares a label with its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelOperator {
    /// Present, with one of the values.
    In,
    /// Absent, or with none of the values.
    NotIn,
    /// Present.
    Exists,
    /// Absent.
    DoesNotExist,
    /// A number greater than the value. It may have a fraction, like a scalar attribute in Mesos.
    Greater,
    /// A number less than the value.
    Less,
}

impl LabelOperator {
    /// Parses an operator of a label selector.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    /// Parses an operator of a node selector, which can also compare numbers.
    #[must_use]
    pub fn parse_for_nodes(name: &str) -> Option<Self> {
        match name {
            "Gt" => Some(Self::Greater),
            "Lt" => Some(Self::Less),
            _ => Self::parse(name),
        }
    }

    /// Whether a label's value, or its absence, meets the requirement.
    #[inline]
    #[must_use]
    pub fn matches(self, values: &[String], value: Option<&str>) -> bool {
        let is_listed = || values.iter().any(|one| Some(one.as_str()) == value);
        let order = || compare_numbers(value?, values.first()?);
        match self {
            Self::In => is_listed(),
            Self::NotIn => !is_listed(),
            Self::Exists => value.is_some(),
            Self::DoesNotExist => value.is_none(),
            Self::Greater => order() == Some(Ordering::Greater),
            Self::Less => order() == Some(Ordering::Less),
        }
    }
}

/// Integers are compared exactly: an `f64` cannot distinguish two timestamps in nanoseconds.
fn compare_numbers(left: &str, right: &str) -> Option<Ordering> {
    if let Ok(left) = left.parse::<i64>()
        && let Ok(right) = right.parse::<i64>()
    {
        return Some(left.cmp(&right));
    }
    let number = |text: &str| text.trim().parse::<f64>().ok();
    number(left)?.partial_cmp(&number(right)?)
}
