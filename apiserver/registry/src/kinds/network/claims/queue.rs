//! The claims on one host name or port number, in the order in which they were made. A claim is
//! granted if no earlier one conflicts with it, so removing a claim never takes a name away.

use serde::{Deserialize, Serialize};
use stoa_manifests::wire::SharedName;

/// A claim that must wait is not queued behind this many others, so that rivals cannot make the
/// record too large for its owner to write. It is made again with the next write of its object.
const QUEUED_MAX: usize = 1_024;

/// The claim of one Ingress or Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameClaim {
    pub(super) namespace: String,
    /// The name of the object.
    pub(super) object: String,
    pub(crate) name: SharedName,
    /// For a port: whether its address was that of an agent when the claim was made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_on_agent: bool,
}

/// The stored record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameClaimQueue {
    pub(crate) claims: Vec<NameClaim>,
}

impl NameClaim {
    pub(super) fn is_of(&self, (namespace, object): (&str, &str)) -> bool {
        self.namespace == namespace && self.object == object
    }

    /// The Ingresses of a namespace share its hosts.
    fn has_owner_of(&self, other: &Self) -> bool {
        let is_host = matches!(self.name, SharedName::Host(_));
        self.namespace == other.namespace && (is_host || self.object == other.object)
    }

    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        use SharedName::{ExternalIp, Host, LoadBalancer};
        let overlaps = match (&self.name, &other.name) {
            (Host(_), _) | (_, Host(_)) => true,
            (ExternalIp(one), ExternalIp(two)) => one == two,
            (LoadBalancer(one) | ExternalIp(one), LoadBalancer(two) | ExternalIp(two)) => {
                let both = one.address.zip(two.address);
                self.is_on_agent
                    && other.is_on_agent
                    && one.protocol == two.protocol
                    && both.is_none_or(|(one, two)| one == two)
            }
        };
        overlaps && !self.has_owner_of(other)
    }
}

impl NameClaimQueue {
    pub(super) fn position(&self, object: (&str, &str), name: &SharedName) -> Option<usize> {
        let mut claims = self.claims.iter();
        claims.position(|claim| claim.is_of(object) && claim.name == *name)
    }

    /// Returns the position of the first claim for which the one at `at` waits.
    pub(super) fn blocker(&self, at: usize) -> Option<usize> {
        let mut earlier = self.claims[..at].iter();
        earlier.position(|claim| claim.conflicts_with(&self.claims[at]))
    }

    /// Adds a claim. It shares the place of its owner's first claim, unless that would take a name
    /// from somebody who has it.
    pub(super) fn insert(&mut self, new: NameClaim) {
        let end = self.claims.len();
        let displaces = |at: &usize| {
            let mut rivals = (*at..end).filter(|later| self.claims[*later].conflicts_with(&new));
            rivals.any(|rival| self.blocker(rival).is_none())
        };
        let own = self.claims.iter().position(|one| one.has_owner_of(&new));
        let at = own.filter(|at| !displaces(at)).unwrap_or(end);
        self.claims.insert(at, new);
        if end >= QUEUED_MAX && self.blocker(at).is_some() {
            self.claims.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::wire::SharedPort;

    use super::*;

    /// `NAMESPACE/OBJECT host`, or `NAMESPACE/OBJECT lb|external PROTOCOL ADDRESS`. Agents have the
    /// addresses in 10.0.0.0/8.
    fn claim(text: &str) -> NameClaim {
        let words: Vec<&str> = text.split([' ', '/']).collect();
        let port = || SharedPort {
            address: words[4].parse().ok(),
            protocol: words[3].to_owned(),
            port: 80,
        };
        NameClaim {
            namespace: words[0].to_owned(),
            object: words[1].to_owned(),
            name: match words[2] {
                "lb" => SharedName::LoadBalancer(port()),
                "external" => SharedName::ExternalIp(port()),
                host => SharedName::Host(host.to_owned()),
            },
            is_on_agent: words[2] == "lb" || text.contains(" 10."),
        }
    }

    #[test]
    fn the_first_claim_wins() {
        // Claims in order, of which `-` removes one, and the objects whose claims are granted.
        let table = "
            a/1 h, b/2 h, a/3 h | 3 1
            a/1 h, b/2 h, a/3 h, -a/1 h | 3
            a/1 h, b/2 h, c/3 h, b/4 h, -b/2 h, -a/1 h | 4
            a/1 h, b/2 h, -a/1 h, a/1 h | 2
            a/1 lb TCP *, a/2 lb TCP *, b/3 lb UDP * | 1 3
            a/1 lb TCP 10.0.0.1, b/2 lb TCP 10.0.0.2, c/3 lb TCP * | 1 2
            a/1 lb TCP *, b/2 lb TCP *, a/1 lb TCP 10.0.0.1, -a/1 lb TCP * | 1
            a/1 lb TCP 10.0.0.1, b/2 lb TCP 10.0.0.2, a/1 lb TCP *, -a/1 lb TCP 10.0.0.1 | 2
            a/1 lb TCP *, b/2 external TCP 10.0.0.1, c/3 external TCP 192.0.2.1 | 1 3
            a/1 external TCP 10.0.0.1, b/2 lb TCP 10.0.0.2, c/3 lb TCP * | 1 2
            a/1 external TCP 192.0.2.1, b/2 external TCP 192.0.2.1, c/3 external UDP 192.0.2.1 | 1 3";
        for row in table.lines().skip(1) {
            let (steps, expected) = row.trim().split_once(" | ").unwrap();
            let mut queue = NameClaimQueue::default();
            for step in steps.split(", ") {
                match step.strip_prefix('-') {
                    Some(gone) => queue.claims.retain(|one| *one != claim(gone)),
                    None => queue.insert(claim(step)),
                }
            }
            let granted = (0..queue.claims.len()).filter(|at| queue.blocker(*at).is_none());
            let granted: Vec<&str> = granted.map(|at| &*queue.claims[at].object).collect();
            assert_eq!(granted.join(" "), expected, "{steps}");
        }
    }

    #[test]
    fn rivals_cannot_fill_the_record() {
        let mut queue = NameClaimQueue::default();
        queue.insert(claim("a/1 h"));
        (0..QUEUED_MAX + 9).for_each(|n| queue.insert(claim(&format!("b/{n} h"))));
        queue.insert(claim("a/2 h"));
        assert_eq!(queue.claims.len(), QUEUED_MAX + 1);
    }
}
