//! `Resources`: exact amounts with checked arithmetic.

use std::fmt;

use super::{
    CPUS, Milli, PORTS, REVOCABLE_CPUS, Ranges, Ratio, ResourceList, ScalarMap, is_byte_resource,
};

/// Exact resource amounts. Zero entries are never stored, so equal amounts compare equal. There is
/// no `Ord`, because neither of two values need contain the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    scalars: ScalarMap<Milli>,
    ports: Ranges,
}

/// A resource that is insufficient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceShortfall {
    /// The resource name.
    pub resource: String,
    /// The requested amount, formatted.
    pub need: String,
    /// The available amount, formatted.
    pub have: String,
    /// Whether `need` and `have` list port numbers instead of amounts.
    pub lists_ports: bool,
}

/// An error in resource arithmetic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResourceArithmeticError {
    /// The result overflows.
    #[error("the sum of {resource} is too large")]
    Overflow {
        /// The resource name.
        resource: String,
    },
    /// More is subtracted than is available.
    #[error("{0}")]
    Insufficient(ResourceShortfall),
    /// Both operands of a sum contain the same ports.
    #[error("ports {ports} are counted twice")]
    PortsTwice {
        /// The duplicate ports.
        ports: Ranges,
    },
}

impl Resources {
    /// Creates resources from scalars, without ports.
    pub fn new<N: AsRef<str>>(scalars: impl IntoIterator<Item = (N, Milli)>) -> Self {
        let mut resources = Self::default();
        for (name, amount) in scalars {
            resources.set(name, amount);
        }
        resources
    }

    /// Returns the amount of a scalar, or 0 if it is absent.
    #[must_use]
    #[inline]
    pub fn get(&self, name: &str) -> Milli {
        self.scalars.get(name)
    }

    /// Sets a scalar.
    pub fn set(&mut self, name: impl AsRef<str>, amount: Milli) {
        self.scalars.set(name.as_ref(), amount);
    }

    /// Returns the non-zero scalars, sorted by name.
    pub fn scalars(&self) -> impl Iterator<Item = (&str, Milli)> {
        self.scalars
            .iter()
            .map(|(name, amount)| (name.as_str(), amount))
    }

    /// Returns the scalars as a map.
    #[must_use]
    pub const fn scalar_map(&self) -> &ScalarMap<Milli> {
        &self.scalars
    }

    /// Returns the ports.
    #[must_use]
    pub fn ports(&self) -> &Ranges {
        &self.ports
    }

    /// Returns these resources with their CPUs counted as revocable ones.
    #[must_use]
    pub fn into_revocable(self) -> Self {
        self.renamed(CPUS, REVOCABLE_CPUS)
    }

    /// Returns these resources with their revocable CPUs counted as ordinary ones.
    #[must_use]
    pub fn into_regular(self) -> Self {
        self.renamed(REVOCABLE_CPUS, CPUS)
    }

    /// Returns these resources without their revocable CPUs.
    #[must_use]
    pub fn without_revocable(mut self) -> Self {
        self.set(REVOCABLE_CPUS, Milli::ZERO);
        self
    }

    /// Whether these resources include revocable CPUs.
    #[must_use]
    pub fn has_revocable(&self) -> bool {
        !self.get(REVOCABLE_CPUS).is_zero()
    }

    fn renamed(mut self, from: &str, to: &str) -> Self {
        let sum = self.get(to).checked_add(self.get(from));
        self.set(to, sum.unwrap_or(Milli::MAX));
        self.set(from, Milli::ZERO);
        self
    }

    /// Sets the ports.
    pub fn set_ports(&mut self, ports: Ranges) {
        self.ports = ports;
    }

    /// Returns a copy without ports. Ports on different agents are unrelated, so, as in Mesos,
    /// totals across agents include only scalars.
    #[must_use]
    pub fn without_ports(&self) -> Self {
        Self {
            scalars: self.scalars.clone(),
            ports: Ranges::default(),
        }
    }

    /// Returns true if there are no resources.
    #[must_use]
    pub fn is_zero(&self) -> bool {
        self.scalars.is_empty() && self.ports.is_empty()
    }

    /// Returns the sum.
    ///
    /// # Errors
    /// A scalar overflows, or a port is in both operands.
    pub fn checked_add(&self, other: &Self) -> Result<Self, ResourceArithmeticError> {
        let mut sum = self.clone();
        for (name, amount) in other.scalars() {
            let total = sum.get(name).checked_add(amount);
            let total = total.ok_or_else(|| ResourceArithmeticError::Overflow {
                resource: name.to_string(),
            })?;
            sum.set(name, total);
        }
        let twice = self.ports.intersection(&other.ports);
        if !twice.is_empty() {
            return Err(ResourceArithmeticError::PortsTwice { ports: twice });
        }
        sum.ports = self.ports.union(&other.ports);
        Ok(sum)
    }

    /// Returns the difference.
    ///
    /// # Errors
    /// `other` has more of some resource.
    pub fn checked_sub(&self, other: &Self) -> Result<Self, ResourceArithmeticError> {
        other.fits_in(self).map_err(|mut shortfalls| {
            ResourceArithmeticError::Insufficient(shortfalls.swap_remove(0))
        })?;
        Ok(self.saturating_sub(other))
    }

    /// Adds the scalars, each up to its maximum, and unites the ports. Only totals over many objects
    /// can saturate, and those are only used in comparisons.
    #[must_use]
    pub fn saturating_add(&self, other: &Self) -> Self {
        let add = |own: Milli, more| own.checked_add(more).unwrap_or(Milli::MAX);
        Self {
            scalars: self.scalars.zip_with(&other.scalars, add),
            ports: self.ports.union(&other.ports),
        }
    }

    /// Returns the difference, clamping each resource at zero.
    #[must_use]
    pub fn saturating_sub(&self, other: &Self) -> Self {
        Self {
            scalars: self.scalars.zip_with(&other.scalars, Milli::saturating_sub),
            ports: self.ports.difference(&other.ports),
        }
    }

    /// Returns the minimum of each scalar and the intersection of the ports.
    #[must_use]
    pub fn min(&self, other: &Self) -> Self {
        Self {
            scalars: self.scalars.zip_with(&other.scalars, Milli::min),
            ports: self.ports.intersection(&other.ports),
        }
    }

    /// Returns the maximum of each scalar and the union of the ports.
    #[must_use]
    pub fn max(&self, other: &Self) -> Self {
        Self {
            scalars: self.scalars.zip_with(&other.scalars, Milli::max),
            ports: self.ports.union(&other.ports),
        }
    }

    /// Multiplies the scalars by `count`. Ports cannot be multiplied and are dropped.
    ///
    /// # Errors
    /// A scalar overflows.
    pub fn scale(&self, count: u32) -> Result<Self, ResourceArithmeticError> {
        let mut product = Self::default();
        for (name, amount) in self.scalars() {
            let scaled = amount
                .get()
                .checked_mul(i64::from(count))
                .and_then(Milli::new);
            product.set(
                name,
                scaled.ok_or_else(|| ResourceArithmeticError::Overflow {
                    resource: name.to_owned(),
                })?,
            );
        }
        Ok(product)
    }

    /// Returns true if this includes all of `other`.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        self.scalars
            .all_with(&other.scalars, |own, theirs| own >= theirs)
            && self.ports.contains(&other.ports)
    }

    /// Checks that these resources fit in `available`.
    ///
    /// # Errors
    /// Returns every insufficient resource, sorted by name with ports last.
    pub fn fits_in(&self, available: &Self) -> Result<(), Vec<ResourceShortfall>> {
        let mut shortfalls: Vec<ResourceShortfall> = self
            .scalars()
            .filter(|(name, need)| *need > available.get(name))
            .map(|(name, need)| ResourceShortfall {
                resource: name.to_owned(),
                need: amount_text(name, need),
                have: amount_text(name, available.get(name)),
                lists_ports: false,
            })
            .collect();
        let missing = self.ports.difference(&available.ports);
        if !missing.is_empty() {
            let have = self.ports.intersection(&available.ports).to_string();
            let have = if have.is_empty() {
                "none".to_owned()
            } else {
                have
            };
            shortfalls.push(ResourceShortfall {
                resource: PORTS.to_owned(),
                need: self.ports.to_string(),
                have,
                lists_ports: true,
            });
        }
        if shortfalls.is_empty() {
            Ok(())
        } else {
            Err(shortfalls)
        }
    }

    /// Returns the dominant resource (DRF): the scalar with the largest share of `total`, and that
    /// share. Ties go to the first by name. As in Mesos, resources absent from `total` are ignored.
    #[must_use]
    pub fn dominant_share(&self, total: &Self) -> Option<(&str, Ratio)> {
        let mut dominant: Option<(&str, Ratio)> = None;
        for (name, amount) in self.scalars() {
            let Some(share) = Ratio::new(amount.as_u128(), total.get(name).as_u128()) else {
                continue;
            };
            if dominant.is_none_or(|(_, largest)| share > largest) {
                dominant = Some((name, share));
            }
        }
        dominant
    }

    /// Returns the canonical written form: `{cpus: "0.5", mem: 64Mi}`.
    #[must_use]
    pub fn to_list(&self) -> ResourceList {
        let mut list: ResourceList = self
            .scalars()
            .map(|(name, amount)| (name, amount_text(name, amount)))
            .collect();
        if !self.ports.is_empty() {
            list.insert(PORTS, self.ports.to_string());
        }
        list
    }
}

/// Formats an amount: bytes with a binary suffix, anything else as a decimal.
#[must_use]
pub fn amount_text(name: &str, amount: Milli) -> String {
    if is_byte_resource(name) {
        amount.bytes_text()
    } else {
        amount.to_string()
    }
}

/// Like [`amount_text`], as Kubernetes writes it: `200m` instead of `0.2`.
#[must_use]
pub fn quantity_text(name: &str, amount: Milli) -> String {
    if is_byte_resource(name) {
        amount.bytes_text()
    } else {
        amount.text_with(["m", "", "k", "M", "G", "T", "P"])
    }
}

impl From<&Resources> for ResourceList {
    fn from(resources: &Resources) -> Self {
        resources.to_list()
    }
}

/// One line: `cpus 0.5, mem 64Mi`.
impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_zero() {
            return f.write_str("nothing");
        }
        for (index, (name, amount)) in self.to_list().iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{name} {amount}")?;
        }
        Ok(())
    }
}

impl ResourceShortfall {
    /// Returns what is needed: `4 cpus`, `2 ports` or `port 8080`.
    #[must_use]
    pub fn needed(&self) -> String {
        match (self.lists_ports, self.need.contains(['-', ','])) {
            (true, true) => format!("ports {}", self.need),
            (true, false) => format!("port {}", self.need),
            (false, _) => format!("{} {}", self.need, self.resource),
        }
    }
}

/// `needs 4 cpus, 1.5 free`.
impl fmt::Display for ResourceShortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "needs {}, {} free", self.needed(), self.have)
    }
}
