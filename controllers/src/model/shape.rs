//! `Shape`: what placement looks at in a task. Tasks alike share one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Affinity, Toleration, TopologySpreadConstraint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use manifests::kinds::{AbilitySet, Constraint};
use manifests::ports::Wish;
use manifests::resources::Resources;

use super::Name;

/// Labels of a task.
type Labels = BTreeMap<String, String>;

/// Shapes are forgotten when this many are known and nobody uses them any more.
const KNOWN_MAX: usize = 4_096;

/// No more keys of labels than this are noted, so that tasks with ever new ones cost no memory.
const SHUNNED_MAX: usize = 1_024;

/// What placement looks at; tasks alike share one.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    /// Distinct for distinct shapes.
    pub id: u64,
    /// What is asked for.
    pub resources: Resources,
    /// Ports of the machine in addition to those among the resources.
    pub ports: Wish,
    /// Which agents will do.
    pub constraints: Vec<Constraint>,
    /// What its agent must be able to do.
    pub needs: AbilitySet,
    /// What else it asks of the place; most tasks ask for nothing.
    pub wishes: Option<Box<Wishes>>,
}

/// What a task asks of its place beyond room and attributes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Wishes {
    /// Its own namespace, in which affinity looks for others; empty where it does not matter.
    pub namespace: Name,
    /// Its own labels, as far as it or others choose by them where tasks may be.
    pub labels: BTreeMap<String, String>,
    /// Agents and tasks to be near to or far from.
    pub affinity: Option<Affinity>,
    /// How evenly tasks alike are spread.
    pub spread: Vec<TopologySpreadConstraint>,
    /// Taints that it puts up with.
    pub tolerations: Vec<Toleration>,
    /// It uses what others leave unused.
    pub revocable: bool,
}

impl Wishes {
    /// Keys of labels by which the task chooses others, and perhaps itself.
    fn keys(&self) -> BTreeSet<String> {
        let affinity = self.affinity.as_ref();
        let near = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let apart = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let required = [
            near.and_then(|near| {
                let terms = &near.required_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
            apart.and_then(|apart| {
                let terms = &apart.required_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
        ];
        let preferred = [
            near.and_then(|near| {
                let terms = &near.preferred_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
            apart.and_then(|apart| {
                let terms = &apart.preferred_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
        ];
        let preferred = preferred.into_iter().flatten().flatten();
        let terms = required.into_iter().flatten().flatten();
        let terms = terms.chain(preferred.map(|one| &one.pod_affinity_term));
        let mut all = BTreeSet::new();
        for term in terms {
            all.extend(term.label_selector.iter().flat_map(keys).cloned());
            all.extend(term.match_label_keys.iter().flatten().cloned());
            all.extend(term.mismatch_label_keys.iter().flatten().cloned());
        }
        for spread in &self.spread {
            all.extend(spread.label_selector.iter().flat_map(keys).cloned());
            all.extend(spread.match_label_keys.iter().flatten().cloned());
        }
        all
    }
}

/// Keys of labels by which the selector chooses.
fn keys(selector: &LabelSelector) -> impl Iterator<Item = &String> {
    let equal = selector.match_labels.iter().flatten();
    let more = selector.match_expressions.iter().flatten();
    equal.map(|(key, _)| key).chain(more.map(|one| &one.key))
}

impl Shape {
    /// True when both want the same, whatever their ids.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.resources == other.resources
            && self.ports == other.ports
            && self.constraints == other.constraints
            && self.needs == other.needs
            && self.wishes == other.wishes
    }
}

/// The shapes of all tasks.
#[derive(Debug, Default)]
pub struct Shapes {
    known: BTreeMap<String, Arc<Shape>>,
    last: u64,
    /// Keys of labels by which some task avoids others.
    shunned: BTreeSet<String>,
}

impl Shapes {
    /// Notes by which labels the task avoids others, and leaves it those labels by which it or others choose: tasks that
    /// differ in the rest alone stay alike. Who is avoided by none and chooses none keeps nothing.
    pub(super) fn acquaint(&mut self, shape: &mut Shape, namespace: &Name, labels: &Labels) {
        let wishes = shape.wishes.as_deref();
        let affinity = wishes.and_then(|wishes| wishes.affinity.as_ref());
        let apart = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let required = apart.and_then(|apart| {
            let terms = &apart.required_during_scheduling_ignored_during_execution;
            terms.as_deref()
        });
        let required = required.into_iter().flatten();
        let selectors = required.filter_map(|term| term.label_selector.as_ref());
        let room = SHUNNED_MAX.saturating_sub(self.shunned.len());
        let shunned = selectors.flat_map(keys).cloned();
        self.shunned.extend(shunned.take(room));
        let chooses = wishes.is_some_and(|w| w.affinity.is_some() || !w.spread.is_empty());
        let own = wishes.map(Wishes::keys).unwrap_or_default();
        let kept = labels.iter();
        let kept = kept.filter(|(key, _)| self.shunned.contains(*key) || own.contains(*key));
        let kept: Labels = kept.map(|(k, v)| (k.clone(), v.clone())).collect();
        if chooses || !kept.is_empty() {
            let wishes = shape.wishes.get_or_insert_default();
            wishes.namespace = namespace.clone();
            wishes.labels = kept;
        }
    }

    /// The one shape that all tasks share which want the same.
    pub fn share(&mut self, shape: &Shape) -> Arc<Shape> {
        let Shape {
            resources,
            ports,
            constraints,
            needs,
            wishes,
            ..
        } = shape;
        let mut text = format!(
            "{resources}|{} {}|{constraints:?}|{needs:?}",
            ports.named, ports.any
        );
        if let Some(wishes) = wishes {
            text.push_str(&format!("|{wishes:?}"));
        }
        if let Some(known) = self.known.get(&text) {
            return Arc::clone(known);
        }
        if self.known.len() >= KNOWN_MAX {
            self.known.retain(|_, known| Arc::strong_count(known) > 1);
        }
        self.last += 1;
        let shape = Arc::new(Shape {
            id: self.last,
            ..shape.clone()
        });
        self.known.insert(text, Arc::clone(&shape));
        shape
    }
}
