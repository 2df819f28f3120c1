//! `Constraint`: a requirement on an agent's attributes.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::label_operator::LabelOperator;
use crate::pattern;

/// Topology keys whose domain is the agent itself instead of an attribute.
pub const HOST_TOPOLOGY_KEYS: [&str; 2] = ["agent", "kubernetes.io/hostname"];

/// In offer constraints: the attribute that holds the host part of an agent's address.
pub const HOSTNAME_ATTRIBUTE: &str = "mesos.stoa.dev/hostname";

/// A requirement on an agent's attribute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Constraint {
    /// The attribute name. `agent` refers to the agent's own name.
    #[schemars(length(min = 1))]
    pub attribute: String,
    /// How the attribute is compared with the values.
    pub operator: ConstraintOperator,
    /// The values for In and NotIn, a single number for Gt and Lt, or the patterns for Matches
    /// and DoesNotMatch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
}

impl Constraint {
    /// Returns true if an agent with this name and these attributes satisfies the constraint.
    #[must_use]
    pub fn is_satisfied_by(&self, agent: &str, attributes: &BTreeMap<String, String>) -> bool {
        let value = match self.attribute.as_str() {
            "agent" => Some(agent),
            attribute => attributes.get(attribute).map(String::as_str),
        };
        let operator = match self.operator {
            ConstraintOperator::In => LabelOperator::In,
            ConstraintOperator::NotIn => LabelOperator::NotIn,
            ConstraintOperator::Exists => LabelOperator::Exists,
            ConstraintOperator::DoesNotExist => LabelOperator::DoesNotExist,
            ConstraintOperator::Gt => LabelOperator::Greater,
            ConstraintOperator::Lt => LabelOperator::Less,
            ConstraintOperator::Matches => return self.matches(value),
            ConstraintOperator::DoesNotMatch => return !self.matches(value),
        };
        operator.matches(&self.values, value)
    }

    /// Returns true if the attribute is present and one of the patterns matches all of it.
    fn matches(&self, value: Option<&str>) -> bool {
        let mut patterns = self.values.iter();
        value.is_some_and(|value| patterns.any(|pattern| pattern::matches_whole(pattern, value)))
    }
}

/// How an attribute is compared with a constraint's values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ConstraintOperator {
    /// The attribute has one of the values.
    #[default]
    In,
    /// The attribute has none of the values, or is absent.
    NotIn,
    /// The attribute is present.
    Exists,
    /// The attribute is absent.
    DoesNotExist,
    /// The attribute is a number greater than the value.
    Gt,
    /// The attribute is a number less than the value.
    Lt,
    /// One of the values, a regular expression, matches the whole attribute.
    Matches,
    /// None of the values, which are regular expressions, matches the whole attribute, or the
    /// attribute is absent.
    DoesNotMatch,
}
