//! The GPUs of an agent, and which of them a task may get. The scheduler counts them by these rules, and
//! the agent chooses by the same.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Task;
use crate::resources::{GPUS, Milli, Resources};

/// The column of `get agents` that has `status.freeGpus`.
pub const FREE_GPUS_COLUMN: &str = "Free GPUs";

/// One GPU of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GpuCard {
    /// Its name on this host, e.g. `nvidia.com-0`.
    pub name: String,
    /// Its UUID, if the driver reports one. Unlike the name, it stays when the cards are numbered again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// Its model, if the driver reports one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub model: String,
    /// Its memory in whole GiB, if `nvidia-smi` or the model's name has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<i64>,
    /// Whether it is in MIG mode. Only a device plugin can offer its instances.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mig: bool,
    /// Whether it gets runs, and whether they succeed.
    pub health: GpuHealth,
    /// How many runs in a row have failed on it.
    pub failed_runs: u32,
    /// The uid of the task that has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_uid: Option<String>,
}

/// The state of a GPU.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum GpuHealth {
    /// Nothing is known against it.
    #[default]
    Healthy,
    /// Runs keep failing on it. It still gets runs if no other is free.
    Failing,
    /// It is in the Agent's `spec.disabledGpus`, or in MIG mode.
    Disabled,
}

impl GpuCard {
    /// Returns its UUID, or else its name.
    #[must_use]
    pub fn id(&self) -> &str {
        self.uuid.as_ref().unwrap_or(&self.name)
    }

    /// Whether this is its name or its UUID.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.id() == name
    }

    /// Whether a new run can get it.
    #[must_use]
    pub fn is_free(&self) -> bool {
        self.task_uid.is_none() && self.health != GpuHealth::Disabled
    }

    /// Whether it counts in the agent's amount of GPUs. A disabled card does while a run is charged for it.
    #[must_use]
    pub fn is_allocatable(&self) -> bool {
        self.task_uid.is_some() || self.health != GpuHealth::Disabled
    }

    /// Describes a failing card of this agent, and the remedy.
    #[must_use]
    pub fn failure_text(&self, agent: &str) -> String {
        let Self {
            name, failed_runs, ..
        } = self;
        format!(
            "the last {failed_runs} runs on GPU {name} of agent {agent} have failed; an administrator disables it with `stoa cordon {agent} --gpu {name}`"
        )
    }
}

/// What each of a task's GPUs must be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GpuSelector {
    /// Words of the model's name, in any case: `a100` selects `NVIDIA A100-SXM4-80GB`, and `a10` does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[A-Za-z0-9][-A-Za-z0-9_. ]{0,62}$"))]
    pub model: Option<String>,
    /// The least memory, e.g. `40Gi`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9]{1,6}([.][0-9]{1,3})?[MG]i?$"))]
    pub memory: Option<String>,
}

impl GpuSelector {
    /// The annotation of a Pod that sets `model`.
    pub const MODEL_ANNOTATION: &str = "stoa.dev/gpu-model";
    /// The annotation of a Pod that sets `memory`.
    pub const MEMORY_ANNOTATION: &str = "stoa.dev/gpu-memory";

    fn matches(&self, card: &GpuCard) -> bool {
        let has_memory = |least: &String| match (least.parse::<Milli>(), card.memory_bytes) {
            (Ok(least), Some(bytes)) => least.ceil() <= bytes.unsigned_abs(),
            _ => false,
        };
        let has_model = |wanted: &String| is_model(&card.model, wanted);
        self.memory.iter().all(has_memory) && self.model.iter().all(has_model)
    }
}

/// Whether each wanted word is a word of the model, or several of them joined, as in `rtx4090`.
fn is_model(model: &str, wanted: &str) -> bool {
    let words = |text: &str| -> Vec<String> {
        let all = text.split(|c: char| !c.is_ascii_alphanumeric());
        all.filter(|word| !word.is_empty())
            .map(str::to_ascii_lowercase)
            .collect()
    };
    let own = words(model);
    words(wanted).iter().all(|word| {
        let mut runs = (1..=own.len()).flat_map(|length| own.windows(length));
        runs.any(|run| run.concat() == *word)
    })
}

/// Formats a phrase that follows "GPU".
impl fmt::Display for GpuSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(model) = &self.model {
            write!(f, " of the model {model}")?;
        }
        if let Some(memory) = &self.memory {
            write!(f, " with at least {memory}")?;
        }
        Ok(())
    }
}

/// The GPUs that one run needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GpuDemand {
    /// How many.
    pub count: usize,
    /// What each must be.
    pub selector: GpuSelector,
    /// Whether an earlier run of the task, or of its index, has ended without success.
    pub is_retry: bool,
}

impl GpuDemand {
    /// Returns `None` unless `request`, which is the task's, has GPUs.
    #[must_use]
    pub fn of(task: &Task, request: &Resources) -> Option<Self> {
        let count = usize::try_from(request.get(GPUS).floor()).unwrap_or(usize::MAX);
        let has_run = task
            .status
            .as_ref()
            .is_some_and(|status| status.attempt > 0);
        (count > 0).then(|| Self {
            count,
            selector: task
                .spec
                .gpu_selector
                .as_deref()
                .cloned()
                .unwrap_or_default(),
            is_retry: has_run || task.spec.pod.as_ref().is_some_and(|pod| pod.retry),
        })
    }

    /// Whether some cards may not do.
    #[must_use]
    pub fn is_selective(&self) -> bool {
        self.is_retry || self.selector != GpuSelector::default()
    }

    /// Returns the enabled cards that the selector matches, those with the fewest failures first.
    #[must_use]
    pub fn matching<'a>(&self, cards: &'a [GpuCard]) -> Vec<&'a GpuCard> {
        let enabled = cards
            .iter()
            .filter(|card| card.health != GpuHealth::Disabled);
        let mut matching = Vec::from_iter(enabled.filter(|card| self.selector.matches(card)));
        matching.sort_by_key(|card| card.failed_runs);
        matching
    }

    /// Returns the cards for which the run waits. A broken card is always free, so a retry leaves out those
    /// whose last run has failed. A bug fails on all cards, so it leaves out at most half.
    #[must_use]
    pub fn preferred<'a>(&self, cards: &'a [GpuCard]) -> Vec<&'a GpuCard> {
        let mut preferred = self.matching(cards);
        if self.is_retry {
            let without_failures = preferred.partition_point(|card| card.failed_runs == 0);
            preferred.truncate(
                without_failures
                    .max(preferred.len().div_ceil(2))
                    .max(self.count),
            );
        }
        preferred
    }
}

/// Whether an agent can serve the demands from the cards that `is_free` accepts, in whatever order they
/// reach it, and whichever of its preferred cards each takes.
pub fn can_serve(
    cards: &[GpuCard],
    is_free: impl Fn(&GpuCard) -> bool,
    demands: &[&GpuDemand],
) -> bool {
    let free_cards = demands.iter().map(|demand| {
        let mut own = demand.preferred(cards);
        own.retain(|card| is_free(card));
        (demand.count, own)
    });
    let free_cards = Vec::from_iter(free_cards);
    free_cards.iter().all(|(_, own)| {
        let taken = free_cards.iter().map(|(count, theirs)| {
            let shared = theirs.iter().filter(|card| own.contains(card)).count();
            // A demand that overlaps itself entirely counts whole, also if it exceeds its cards.
            if std::ptr::eq(own, theirs) {
                *count
            } else {
                shared.min(*count)
            }
        });
        taken.fold(0, usize::saturating_add) <= own.len()
    })
}

/// A GPU as every user may see it, at `/apis/stoa.dev/v1/gpus`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedGpu {
    /// The name of its agent.
    pub agent: String,
    /// Whether a new run can get it: its agent takes tasks, and the card is neither in use nor disabled.
    pub free: bool,
    /// The card, without its task.
    #[serde(flatten)]
    pub card: GpuCard,
}

/// The response of that route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuList {
    /// The cards, by agent.
    pub items: Vec<ListedGpu>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cards(all: &[(&str, u32)]) -> Vec<GpuCard> {
        let card = |(index, (model, failed_runs)): (usize, &(&str, u32))| GpuCard {
            name: index.to_string(),
            model: (*model).to_owned(),
            failed_runs: *failed_runs,
            ..GpuCard::default()
        };
        all.iter().enumerate().map(card).collect()
    }

    fn demand(count: usize, model: Option<&str>, is_retry: bool) -> GpuDemand {
        let selector = GpuSelector {
            model: model.map(str::to_owned),
            memory: None,
        };
        GpuDemand {
            count,
            selector,
            is_retry,
        }
    }

    #[test]
    fn a_model_is_selected_by_whole_words() {
        for (model, wanted, is_selected) in [
            ("NVIDIA A100-SXM4-80GB", "a100", true),
            ("NVIDIA A100-SXM4-80GB", "A100_80gb", true),
            ("NVIDIA A100-SXM4-80GB", "a10", false),
            ("NVIDIA RTX A1000", "a100", false),
            ("NVIDIA GeForce RTX 4090", "rtx4090", true),
            ("", "a100", false),
        ] {
            assert_eq!(is_model(model, wanted), is_selected, "{model} {wanted}");
        }
    }

    #[test]
    fn a_card_of_unknown_memory_has_none() {
        let selector = GpuSelector {
            model: None,
            memory: Some("40Gi".to_owned()),
        };
        for (memory_bytes, is_selected) in [
            (Some(40 << 30), true),
            (Some(24 << 30), false),
            (None, false),
        ] {
            let card = GpuCard {
                memory_bytes,
                ..GpuCard::default()
            };
            assert_eq!(selector.matches(&card), is_selected);
        }
    }

    #[test]
    fn a_retry_avoids_the_worse_half_of_the_cards_with_failures() {
        for (failures, count, expected) in [
            (&[3, 0, 0, 0][..], 1, "123"),
            (&[3, 1, 2, 1], 1, "13"),
            (&[3, 0, 0, 0], 4, "1230"),
            (&[5], 1, "0"),
        ] {
            let all = cards(&Vec::from_iter(
                failures.iter().map(|failed| ("x", *failed)),
            ));
            let preferred = demand(count, None, true).preferred(&all);
            assert_eq!(
                String::from_iter(preferred.iter().map(|card| &*card.name)),
                expected
            );
        }
    }

    /// Serves the demands in every order, with every choice of cards.
    fn always_succeeds(cards: &[GpuCard], taken: u32, demands: &[&GpuDemand]) -> bool {
        (0..demands.len()).all(|first| {
            let mut rest = demands.to_vec();
            let own = rest.remove(first);
            let bit = |card: &&GpuCard| 1 << card.name.parse::<u32>().unwrap();
            let free = own.preferred(cards).iter().map(bit).sum::<u32>() & !taken;
            let choices =
                (0..=free).filter(|set| set & !free == 0 && set.count_ones() as usize == own.count);
            free.count_ones() as usize >= own.count
                && choices
                    .into_iter()
                    .all(|set| always_succeeds(cards, taken | set, &rest))
        })
    }

    #[test]
    fn what_can_be_served_is_served_in_any_order() {
        let all = cards(&[("a", 0), ("a", 2), ("b", 0), ("b", 0)]);
        let mut kinds = Vec::new();
        for count in [1, 2, 3] {
            for model in [None, Some("a"), Some("b")] {
                kinds.extend([false, true].map(|is_retry| demand(count, model, is_retry)));
            }
        }
        for taken in 0..16_u32 {
            let is_free = |card: &GpuCard| taken & (1 << card.name.parse::<u32>().unwrap()) == 0;
            for first in &kinds {
                for second in &kinds {
                    let both = [first, second];
                    assert_eq!(
                        can_serve(&all, is_free, &both),
                        always_succeeds(&all, taken, &both),
                        "{taken} {both:?}"
                    );
                }
            }
        }
    }
}
