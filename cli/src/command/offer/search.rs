//! Finds a framework's open offers, and orders them for an accept.

use std::collections::BTreeMap;

use kube::ResourceExt;
use stoa_manifests::kinds::{Framework, Offer, OfferPhase, OfferSpec, Scheduler};

use super::{collection_path, name_parser, object_path};
use crate::cluster::{CliRequest, ClusterConnection, decode, items};
use crate::exit::{CliError, CliResult};
use crate::name::TargetName;

/// Flags that narrow the search.
#[derive(Debug, clap::Args)]
pub(super) struct OfferSearchFlags {
    /// Use only offers of this agent
    #[arg(long, conflicts_with = "offers", value_parser = name_parser("agent"), value_name = "NAME")]
    agent: Option<TargetName>,
    /// Use only offers of this reservation
    #[arg(long, conflicts_with = "offers", value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "[NAMESPACE/]NAME")]
    reservation: Option<String>,
}

/// Offers of one agent that are accepted together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OfferCombination {
    /// The offer in the request's path.
    pub(super) first: String,
    pub(super) others: Vec<String>,
}

impl OfferSearchFlags {
    /// Lists the namespace's open offers that match.
    pub(super) async fn list(&self, cluster: &ClusterConnection) -> CliResult<Vec<Offer>> {
        let request = CliRequest::get(collection_path(cluster, "offers"));
        let mut offers: Vec<Offer> = items(cluster.fetch(request).await?);
        offers.retain(|offer| {
            let status = offer.status.as_ref();
            status.is_none_or(|it| it.phase == OfferPhase::Open)
                && self.matches(&offer.spec, &cluster.namespace)
        });
        Ok(offers)
    }

    fn matches(&self, offer: &OfferSpec, namespace: &str) -> bool {
        let provides = |name: &str| {
            reservations(offer).any(|it| it == name || *it == format!("{namespace}/{name}"))
        };
        self.agent.as_deref().is_none_or(|it| it == offer.agent)
            && self.reservation.as_deref().is_none_or(provides)
    }

    /// Returns the message for a search that has found nothing.
    pub(super) fn nothing_found(&self, framework: &str) -> String {
        let reservation = self
            .reservation
            .iter()
            .map(|it| format!(" of reservation {it}"));
        let agent = self.agent.iter().map(|it| format!(" on agent {it}"));
        let limits: String = reservation.chain(agent).collect();
        format!("framework {framework} has no open offer{limits}")
    }
}

impl OfferCombination {
    /// Returns `None` without a name.
    pub(super) fn new(mut names: impl Iterator<Item = String>) -> Option<Self> {
        Some(Self {
            first: names.next()?,
            others: names.collect(),
        })
    }

    pub(super) fn names(&self) -> Vec<&str> {
        let all = std::iter::once(&self.first).chain(&self.others);
        all.map(String::as_str).collect()
    }
}

/// Fails unless the framework exists and gets offers.
pub(super) async fn check_external(cluster: &ClusterConnection, name: &str) -> CliResult {
    let request = CliRequest::get(object_path(cluster, "frameworks", name));
    let framework: Framework = decode(&cluster.fetch(request).await?)?;
    match framework.spec.scheduler {
        Scheduler::External => Ok(()),
        Scheduler::Builtin => {
            let text = format!("framework {name} gets no offers: Stoa places its tasks");
            Err(CliError::new(text).hint("only a Framework with `scheduler: External` gets offers"))
        }
    }
}

/// Returns what to try: each offer alone, and together with all that the API can combine it with.
/// Reserved resources come first, and revocable ones last.
pub(super) fn combinations(offers: &[Offer]) -> Vec<OfferCombination> {
    let mut groups = BTreeMap::<_, Vec<&Offer>>::new();
    for offer in offers {
        let key = (&offer.spec.agent, &offer.spec.pool, offer.spec.revocable);
        groups.entry(key).or_default().push(offer);
    }
    let mut all: Vec<_> = offers.iter().map(|offer| vec![offer]).collect();
    all.extend(groups.into_values().filter(|group| group.len() > 1));
    all.sort_by_key(|group| {
        let is_revocable = group.iter().any(|it| it.spec.revocable);
        let is_reserved = group
            .iter()
            .any(|it| reservations(&it.spec).next().is_some());
        (is_revocable, !is_reserved, group.len())
    });
    all.into_iter()
        .filter_map(|group| OfferCombination::new(group.into_iter().map(Offer::name_any)))
        .collect()
}

fn reservations(offer: &OfferSpec) -> impl Iterator<Item = &String> {
    let parts = offer.reserved.iter().map(|part| &part.reservation);
    offer.reservation.iter().chain(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_offers_come_first_and_only_those_of_one_agent_combine() {
        let offer = |(name, agent): (&str, &str)| {
            let spec = OfferSpec {
                agent: agent.to_owned(),
                revocable: name == "idle",
                reservation: (name == "held").then(|| "default/r".to_owned()),
                ..OfferSpec::default()
            };
            Offer::new(name, spec)
        };
        let offers = [("idle", "b"), ("far", "a"), ("rest", "b"), ("held", "b")].map(offer);
        let order = Vec::from_iter(combinations(&offers).iter().map(|it| it.names().join("+")));
        assert_eq!(order, ["held", "rest+held", "far", "rest", "idle"]);
    }
}
