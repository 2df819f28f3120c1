//! The bandwidth of a run that has an interface of its own.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::Task;
use stoa_manifests::resources::{Milli, Resources};

const NETWORK: &str = "network";

/// The rates that the kubelet accepts. A lower one was probably meant in another unit.
const BITS_PER_SECOND: RangeInclusive<u64> = 1_000..=1_000_000_000_000_000;

/// Limits in bits per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bandwidth {
    /// What the run receives.
    pub ingress: Option<u64>,
    /// What it sends.
    pub egress: Option<u64>,
}

impl Bandwidth {
    /// Takes the lower of the resource `network` and Kubernetes' annotation, for each direction.
    ///
    /// # Errors
    /// A value is no plausible rate.
    pub(crate) fn new(
        task: &Task,
        request: &Resources,
        limits: &Resources,
    ) -> Result<Self, String> {
        let check = |field: &str, amount: Option<Milli>| {
            let rate = amount
                .map(Milli::floor)
                .filter(|rate| BITS_PER_SECOND.contains(rate));
            rate.ok_or_else(|| {
                format!("{field}: must be in bits per second and at least 1k, such as 10M")
            })
        };
        let amount = [limits, request]
            .map(|list| list.get(NETWORK))
            .into_iter()
            .find(|it| !it.is_zero());
        let resource = amount
            .map(|it| check("the resource network", Some(it)))
            .transpose()?;
        let direction = |key: &str| {
            let text = task
                .metadata
                .annotations
                .as_ref()
                .and_then(|all| all.get(key));
            let own = text.map(|text| check(key, text.parse().ok())).transpose()?;
            Ok::<_, String>(own.into_iter().chain(resource).min())
        };
        Ok(Self {
            ingress: direction("kubernetes.io/ingress-bandwidth")?,
            egress: direction("kubernetes.io/egress-bandwidth")?,
        })
    }

    /// Returns true if neither direction has a limit.
    #[must_use]
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::resources::ResourceList;

    use super::*;

    #[test]
    fn an_annotation_can_only_lower_the_resource() {
        for (request, annotation, wanted) in [
            ("cpus=1", "2M", Some((Some(2_000_000), None))),
            ("network=1M", "2M", Some((Some(1_000_000), Some(1_000_000)))),
            ("network=1M", "5k", Some((Some(5_000), Some(1_000_000)))),
            ("network=100", "2M", None),
            ("cpus=1", "fast", None),
        ] {
            let metadata = json!({"annotations": {"kubernetes.io/ingress-bandwidth": annotation}});
            let task = json!({"metadata": metadata, "spec": {"framework": "f"}});
            let request = request.parse::<ResourceList>().unwrap().exact().unwrap();
            let found = Bandwidth::new(
                &serde_json::from_value(task).unwrap(),
                &request,
                &Resources::default(),
            );
            assert_eq!(found.ok().map(|it| (it.ingress, it.egress)), wanted);
        }
    }
}
