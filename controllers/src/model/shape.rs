//! `TaskShape`: the parts of a task that placement depends on. Equivalent tasks share one instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{
    Affinity, NodeSelectorTerm, PodAffinityTerm, Toleration, TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::kinds::gpu::GpuDemand;
use stoa_manifests::kinds::{AbilitySet, Constraint, ReservationAffinity};
use stoa_manifests::ports::{HostPortRequest, HostSocket};
use stoa_manifests::resources::Resources;
use stoa_manifests::selector::matches_labels;

use super::{CachedTask, ObjectKey, ObjectName};

/// Labels of a task.
type ShapeLabels = BTreeMap<String, String>;

/// The shapes that no task uses are dropped once the number of all has doubled, and grown by this many. Each
/// claim and each rollout leaves some behind.
const UNUSED_MIN: usize = 256;

/// Maximum number of anti-affinity label keys to track, so that tasks that keep introducing new
/// keys cannot exhaust memory.
const ANTI_AFFINITY_KEYS_MAX: usize = 1_024;

/// The parts of a task that placement depends on. Equivalent tasks share one instance.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskShape {
    /// Unique id of the interned shape.
    pub id: u64,
    /// Requested resources.
    pub resources: Resources,
    /// Host ports requested in addition to those in `resources`.
    pub ports: HostPortRequest,
    /// Constraints on agent attributes.
    pub constraints: Vec<Constraint>,
    /// Features that the agent must support.
    pub required_abilities: AbilitySet,
    /// Whether the task needs an address of the Pod network.
    pub is_bridged: bool,
    /// Whose share of a quota's `pods` it counts towards. One user's tasks that wait for that are thus a
    /// class of their own, and hold up nobody else's.
    pub user: Option<ObjectName>,
    /// Additional placement rules. Most tasks have none.
    pub rules: Option<Box<PlacementRules>>,
}

/// A task's placement rules beyond resources and attribute constraints.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlacementRules {
    /// The task's namespace, in which affinity terms look for matching tasks. Empty if no rule
    /// depends on the namespace.
    pub namespace: ObjectName,
    /// The task's labels, limited to those that the selector of some placement rule uses.
    pub labels: BTreeMap<String, String>,
    /// Whether the anti-affinity of some task may select it for labels that it lacks.
    pub may_be_avoided: bool,
    /// Affinity and anti-affinity to agents and tasks.
    pub affinity: Option<Affinity>,
    /// Topology spread constraints.
    pub spread: Vec<TopologySpreadConstraint>,
    /// Tolerated taints.
    pub tolerations: Vec<Toleration>,
    /// Whether any task that is not revocable may preempt it. Such a task may get revocable CPUs.
    pub revocable: bool,
    /// Whether the task is a critical Pod, which may preempt the tasks of every pool.
    pub critical: bool,
    /// For the placeholder of a reservation: whether it would take what other pools are guaranteed.
    pub takes_guarantees: bool,
    /// Whether a Service selects the task. The cache sets it only in a cluster that borrows agents.
    pub is_behind_service: bool,
    /// How the task uses its static ports. Empty if it uses all for TCP on every address.
    pub host_sockets: Vec<HostSocket>,
    /// Its GPUs, if it has any.
    pub gpus: Option<GpuDemand>,
    /// The Volumes that the task mounts.
    pub volumes: Vec<ObjectKey>,
    /// What the task's claims require now. The cache updates it when they change.
    pub claims: Vec<ClaimRule>,
    /// The task's `reservationAffinity`, after the namespace to which its names refer.
    pub reservation_affinity: Option<(ObjectName, ReservationAffinity)>,
    /// The task's own key, if a Reservation belongs to it. It then shares its shape with no other task.
    /// The cache sets it.
    pub reservation_owner: Option<ObjectKey>,
}

/// What one claim requires of a task's agent.
#[derive(Clone, Debug, PartialEq)]
pub struct ClaimRule {
    /// The claim's name.
    pub name: ObjectName,
    /// Where it can be mounted.
    pub location: ClaimLocation,
    /// Set if its volume counts against a CSI plugin's maximum.
    pub csi: Option<CsiClaim>,
}

/// A claim whose volume is, or will be, of a CSI driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsiClaim {
    /// The driver's name.
    pub driver: ObjectName,
    /// The claim's namespace and name.
    pub key: ObjectKey,
}

/// Where a claim can be mounted.
#[derive(Clone, Debug, PartialEq)]
pub enum ClaimLocation {
    /// On the agent that has this Volume.
    Volume(ObjectKey),
    /// On an agent that can reach one of these PersistentVolumes, of which the first is the best.
    OneOf(Vec<VolumeCandidate>),
    /// Nowhere yet. The text completes "the claim ...".
    Blocked(String),
}

/// A PersistentVolume that a claim has, or would get.
#[derive(Clone, Debug, PartialEq)]
pub struct VolumeCandidate {
    /// Its name.
    pub name: String,
    /// The terms of which an agent must match one. `None` means any agent.
    pub terms: Option<Vec<NodeSelectorTerm>>,
}

impl PlacementRules {
    /// Returns the label keys that the task's own selectors use.
    fn label_keys(&self) -> BTreeSet<String> {
        let affinity = self.affinity.as_ref();
        let pod_affinity = affinity.and_then(|affinity| affinity.pod_affinity.as_ref());
        let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let required = [
            pod_affinity.and_then(|pod_affinity| {
                let terms = &pod_affinity.required_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
            anti_affinity.and_then(|anti_affinity| {
                let terms = &anti_affinity.required_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
        ];
        let preferred = [
            pod_affinity.and_then(|pod_affinity| {
                let terms = &pod_affinity.preferred_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
            anti_affinity.and_then(|anti_affinity| {
                let terms = &anti_affinity.preferred_during_scheduling_ignored_during_execution;
                terms.as_ref()
            }),
        ];
        let preferred = preferred.into_iter().flatten().flatten();
        let terms = required.into_iter().flatten().flatten();
        let terms = terms.chain(preferred.map(|weighted| &weighted.pod_affinity_term));
        let mut all: BTreeSet<String> = terms.flat_map(term_keys).cloned().collect();
        for spread in &self.spread {
            all.extend(
                spread
                    .label_selector
                    .iter()
                    .flat_map(selector_keys)
                    .cloned(),
            );
            all.extend(spread.match_label_keys.iter().flatten().cloned());
        }
        all
    }
}

/// Returns the label keys by which the term selects tasks.
fn term_keys(term: &PodAffinityTerm) -> impl Iterator<Item = &String> {
    let selected = term.label_selector.iter().flat_map(selector_keys);
    let compared = term
        .match_label_keys
        .iter()
        .chain(&term.mismatch_label_keys);
    selected.chain(compared.flatten())
}

/// Returns the label keys that the selector uses.
fn selector_keys(selector: &LabelSelector) -> impl Iterator<Item = &String> {
    let equal = selector.match_labels.iter().flatten();
    let more = selector.match_expressions.iter().flatten();
    equal
        .map(|(key, _)| key)
        .chain(more.map(|requirement| &requirement.key))
}

impl TaskShape {
    /// Whether the task is a critical Pod.
    #[must_use]
    pub(crate) fn is_critical(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.critical)
    }

    /// Returns the task's own tolerations.
    #[must_use]
    pub(crate) fn tolerations(&self) -> &[Toleration] {
        self.rules.as_ref().map_or(&[], |rules| &rules.tolerations)
    }

    /// Returns the task's key, if a Reservation belongs to it.
    pub(crate) fn reservation_owner(&self) -> Option<&ObjectKey> {
        self.rules.as_ref()?.reservation_owner.as_ref()
    }

    /// Returns the only Reservation in which the task runs, if it names one.
    pub(crate) fn required_reservation(&self) -> Option<ObjectKey> {
        let (namespace, affinity) = self.rules.as_ref()?.reservation_affinity.as_ref()?;
        let (namespace, name) = affinity.required(namespace)?;
        Some(ObjectKey::new(namespace, name))
    }

    /// Whether the task and a reservation accept each other. `kept_for` is the only task that may use
    /// the reservation, if there is one. Pools and frameworks are not checked.
    pub(crate) fn may_use_reservation(
        &self,
        key: &ObjectKey,
        kept_for: Option<&ObjectKey>,
    ) -> bool {
        let rules = self.rules.as_deref();
        let affinity = rules.and_then(|rules| rules.reservation_affinity.as_ref());
        (kept_for.is_none() || kept_for == self.reservation_owner())
            && affinity.is_none_or(|(namespace, affinity)| {
                affinity.allows(namespace, (&key.namespace, &key.name))
            })
    }

    /// Returns what the task's claims require.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &ClaimRule> {
        self.rules.iter().flat_map(|rules| &rules.claims)
    }

    pub(crate) fn gpus(&self) -> Option<&GpuDemand> {
        self.rules.as_ref()?.gpus.as_ref()
    }

    pub(crate) fn csi_claims(&self) -> impl Iterator<Item = &CsiClaim> {
        self.claims().filter_map(|claim| claim.csi.as_ref())
    }

    /// Returns a claim that no agent can mount yet, and why.
    #[must_use]
    pub(crate) fn blocked_claim(&self) -> Option<(&ObjectName, &str)> {
        self.claims().find_map(|claim| match &claim.location {
            ClaimLocation::Blocked(problem) => Some((&claim.name, problem.as_str())),
            ClaimLocation::Volume(_) | ClaimLocation::OneOf(_) => None,
        })
    }

    /// Whether both shapes are equal apart from their ids.
    #[must_use]
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        self.resources == other.resources
            && self.ports == other.ports
            && self.constraints == other.constraints
            && self.required_abilities == other.required_abilities
            && self.is_bridged == other.is_bridged
            && self.user == other.user
            && self.rules == other.rules
    }
}

/// How many sets of labels are remembered. The tasks of one template arrive close together.
const RECENT_LABELS_MAX: usize = 256;

/// Interns the shapes and the labels of all tasks.
#[derive(Debug, Default)]
pub struct ShapeInterner {
    interned: BTreeMap<String, Arc<TaskShape>>,
    /// How many shapes were in use when the others were last dropped.
    used: usize,
    last_id: u64,
    /// The shape that was interned last. Comparing with it is much cheaper than a lookup.
    last: Weak<TaskShape>,
    recent_labels: BTreeSet<Arc<BTreeMap<String, String>>>,
    /// Label keys that appear in the anti-affinity selector of some task.
    anti_affinity_keys: BTreeSet<String>,
    /// The namespaces in which such a selector matches a task without labels.
    avoiding_namespaces: BTreeSet<ObjectName>,
    /// The size of those two sets when pending tasks were last updated.
    applied_selectors: usize,
    last_listed: Option<InternedTaskParts>,
}

/// The shape and the labels that listed tasks share, and what they were interned as.
#[derive(Debug)]
struct InternedTaskParts {
    parsed_shape: Arc<TaskShape>,
    parsed_labels: Arc<ShapeLabels>,
    shape: Arc<TaskShape>,
    labels: Arc<ShapeLabels>,
}

impl ShapeInterner {
    /// Completes and interns the shape and the labels of a task that has just been parsed.
    pub(super) fn intern_task(&mut self, task: &mut CachedTask, known: Option<&CachedTask>) {
        if let Some(last) = &self.last_listed
            && Arc::ptr_eq(&last.parsed_shape, &task.shape)
            && Arc::ptr_eq(&last.parsed_labels, &task.labels)
        {
            task.shape = Arc::clone(&last.shape);
            task.labels = Arc::clone(&last.labels);
            return;
        }
        let is_shared = Arc::strong_count(&task.shape) > 1;
        let parsed = is_shared.then(|| (Arc::clone(&task.shape), Arc::clone(&task.labels)));
        self.attach_labels(
            Arc::make_mut(&mut task.shape),
            &task.key.namespace,
            &task.labels,
        );
        self.share_labels(&mut task.labels);
        task.shape = match known.filter(|known| known.shape.is_equivalent(&task.shape)) {
            Some(known) => Arc::clone(&known.shape),
            None => self.intern(&task.shape),
        };
        self.last_listed = parsed.map(|(parsed_shape, parsed_labels)| InternedTaskParts {
            parsed_shape,
            parsed_labels,
            shape: Arc::clone(&task.shape),
            labels: Arc::clone(&task.labels),
        });
    }

    /// Records the task's anti-affinity label keys, and copies into its shape only the labels that
    /// some rule's selector uses. Tasks that differ only in other labels thus share a shape. If the
    /// task has no rules and no other task's rule uses its labels, its shape has no labels.
    pub(crate) fn attach_labels(
        &mut self,
        shape: &mut TaskShape,
        namespace: &ObjectName,
        labels: &ShapeLabels,
    ) {
        // This task's selectors may add to the labels that the next one keeps.
        self.last_listed = None;
        let rules = shape.rules.as_deref();
        let affinity = rules.and_then(|rules| rules.affinity.as_ref());
        let anti_affinity = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
        let required = anti_affinity.and_then(|anti_affinity| {
            let terms = &anti_affinity.required_during_scheduling_ignored_during_execution;
            terms.as_deref()
        });
        let required = required.into_iter().flatten();
        let mut selectors = required
            .clone()
            .filter_map(|term| term.label_selector.as_ref());
        if selectors.any(|selector| matches_labels(selector, &ShapeLabels::new())) {
            self.avoiding_namespaces.insert(namespace.clone());
        }
        let may_be_avoided = self.avoiding_namespaces.contains(namespace);
        let capacity = ANTI_AFFINITY_KEYS_MAX.saturating_sub(self.anti_affinity_keys.len());
        let anti_affinity_keys = required.flat_map(term_keys).cloned();
        self.anti_affinity_keys
            .extend(anti_affinity_keys.take(capacity));
        let chooses = rules.is_some_and(|w| w.affinity.is_some() || !w.spread.is_empty());
        let own = rules.map(PlacementRules::label_keys).unwrap_or_default();
        let kept = labels.iter();
        let kept =
            kept.filter(|(key, _)| self.anti_affinity_keys.contains(*key) || own.contains(*key));
        let kept: ShapeLabels = kept.map(|(k, v)| (k.clone(), v.clone())).collect();
        if chooses || may_be_avoided || !kept.is_empty() {
            let rules = shape.rules.get_or_insert_default();
            rules.namespace = namespace.clone();
            rules.labels = kept;
            rules.may_be_avoided = may_be_avoided;
        }
    }

    /// Whether [`Self::attach_labels`] keeps more than at the last call.
    pub(crate) fn take_new_selectors(&mut self) -> bool {
        let count = self.anti_affinity_keys.len() + self.avoiding_namespaces.len();
        std::mem::replace(&mut self.applied_selectors, count) != count
    }

    /// Returns the shared instance that is equal to `shape`.
    pub(crate) fn intern(&mut self, shape: &TaskShape) -> Arc<TaskShape> {
        let last = self.last.upgrade().filter(|last| last.is_equivalent(shape));
        let shared = last.unwrap_or_else(|| self.find_or_insert(shape));
        self.last = Arc::downgrade(&shared);
        shared
    }

    /// Replaces the labels with the equal ones of a recent task.
    fn share_labels(&mut self, labels: &mut Arc<BTreeMap<String, String>>) {
        if let Some(known) = self.recent_labels.get(&**labels) {
            *labels = Arc::clone(known);
            return;
        }
        if self.recent_labels.len() == RECENT_LABELS_MAX {
            self.recent_labels.clear();
        }
        self.recent_labels.insert(Arc::clone(labels));
    }

    fn find_or_insert(&mut self, shape: &TaskShape) -> Arc<TaskShape> {
        let TaskShape {
            resources,
            ports,
            constraints,
            required_abilities,
            is_bridged,
            user,
            rules,
            ..
        } = shape;
        let mut text = format!(
            "{resources}|{} {}|{constraints:?}|{required_abilities:?}|{is_bridged}|{user:?}",
            ports.fixed, ports.dynamic
        );
        if let Some(rules) = rules {
            text.push_str(&format!("|{rules:?}"));
        }
        if let Some(known) = self.interned.get(&text) {
            return Arc::clone(known);
        }
        if self.interned.len() >= 2 * self.used + UNUSED_MIN {
            self.interned
                .retain(|_, known| Arc::strong_count(known) > 1);
            self.used = self.interned.len();
        }
        self.last_id += 1;
        let shape = Arc::new(TaskShape {
            id: self.last_id,
            ..shape.clone()
        });
        self.interned.insert(text, Arc::clone(&shape));
        shape
    }
}
