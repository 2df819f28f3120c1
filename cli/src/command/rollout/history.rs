//! The revisions of a workload, and the patch that returns to one. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_objects::metadata::LAST_APPLIED;
use stoa_why::workload::{PodOwnerKind, WorkloadView, is_controlled_by};

use crate::exit::{CliError, CliResult};
use crate::output::Grid;

const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

/// The revisions that are kept, by number.
#[derive(Clone, Debug)]
pub(super) struct RolloutHistory(BTreeMap<i64, KeptRevision>);

#[derive(Clone, Debug)]
struct KeptRevision {
    template: PodTemplateSpec,
    annotations: BTreeMap<String, String>,
}

/// Returns the revision of a Deployment or of one of its ReplicaSets.
pub(super) fn revision_of(metadata: &ObjectMeta) -> Option<i64> {
    let annotations = metadata.annotations.as_ref()?;
    annotations
        .get("deployment.kubernetes.io/revision")?
        .parse()
        .ok()
}

impl RolloutHistory {
    pub(super) fn of_replica_sets(owner: &WorkloadView, sets: Vec<ReplicaSet>) -> Self {
        let owner = Vec::from_iter(owner.metadata.uid.clone());
        let own = sets.into_iter();
        let own = own.filter(|set| is_controlled_by(&set.metadata, &owner));
        let revisions = own.filter_map(|set| {
            let number = revision_of(&set.metadata)?;
            let mut template = set.spec?.template?;
            template
                .metadata
                .as_mut()?
                .labels
                .as_mut()?
                .remove("pod-template-hash");
            let annotations = set.metadata.annotations.unwrap_or_default();
            Some((
                number,
                KeptRevision {
                    template,
                    annotations,
                },
            ))
        });
        Self(revisions.collect())
    }

    pub(super) fn of_controller_revisions(
        owner: &WorkloadView,
        all: Vec<ControllerRevision>,
    ) -> Self {
        let owner = Vec::from_iter(owner.metadata.uid.clone());
        let own = all.into_iter();
        let own = own.filter(|one| is_controlled_by(&one.metadata, &owner));
        let revisions = own.filter_map(|one| {
            // The data is a patch that replaces the template.
            let template =
                codec::from_value::<PodTemplateSpec>(one.data?.0.pointer("/spec/template")?)
                    .ok()?;
            let annotations = one.metadata.annotations.unwrap_or_default();
            Some((
                one.revision,
                KeptRevision {
                    template,
                    annotations,
                },
            ))
        });
        Self(revisions.collect())
    }

    /// Returns the table of all revisions for 0, and otherwise the template of that revision.
    pub(super) fn render(&self, number: i64) -> CliResult<String> {
        if number != 0 {
            let yaml = stoa_manifests::decode::to_yaml(&json!(self.get(number)?.template));
            return Ok(yaml.trim_end().to_owned());
        }
        let mut grid = Grid::new(&["REVISION", "CHANGE-CAUSE"]);
        for (number, revision) in &self.0 {
            let cause = revision.annotations.get(CHANGE_CAUSE);
            let cause = cause.map_or("<none>", String::as_str);
            grid.add_row(vec![number.to_string(), cause.to_owned()]);
        }
        Ok(grid.render())
    }

    fn get(&self, number: i64) -> CliResult<&KeptRevision> {
        self.0.get(&number).ok_or_else(|| {
            let kept: Vec<_> = self.0.keys().map(i64::to_string).collect();
            CliError::new(format!("there is no revision {number}"))
                .hint(format!("the revisions are: {}", kept.join(", ")))
        })
    }

    /// Returns the revision to return to, which is the previous one for 0, and the JSON patch that
    /// does it. There is no patch if the workload has that template.
    pub(super) fn undo(&self, view: &WorkloadView, number: i64) -> CliResult<(i64, Option<Value>)> {
        let number = match number {
            0 => self.previous(view)?,
            number => number,
        };
        let revision = self.get(number)?;
        if revision.template == view.spec.template {
            return Ok((number, None));
        }
        let mut patch =
            vec![json!({"op": "replace", "path": "/spec/template", "value": revision.template})];
        if view.kind == PodOwnerKind::Deployment {
            // The annotations, such as the change cause, return too, except the controller's own.
            let stays =
                |key: &str| key == LAST_APPLIED || key.starts_with("deployment.kubernetes.io/");
            let own = view.metadata.annotations.iter().flatten();
            let earlier = revision.annotations.iter().filter(|(key, _)| !stays(key));
            let all: BTreeMap<_, _> = own.filter(|(key, _)| stays(key)).chain(earlier).collect();
            patch.push(json!({"op": "add", "path": "/metadata/annotations", "value": all}));
        }
        Ok((number, Some(Value::Array(patch))))
    }

    /// Returns the latest revision with another template. The current template may be too new to
    /// have a revision.
    fn previous(&self, view: &WorkloadView) -> CliResult<i64> {
        let mut revisions = self.0.iter().rev();
        let previous = revisions.find(|(_, one)| one.template != view.spec.template);
        let none = || CliError::new(format!("{} has no earlier revision", view.label()));
        previous.map(|(number, _)| *number).ok_or_else(none)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_why::workload::fixtures::view;

    fn owned_by(uid: &str, annotations: &Value) -> Value {
        json!({"annotations": annotations, "ownerReferences": [{"uid": uid, "controller": true}]})
    }

    #[test]
    fn undo_restores_the_template_and_the_change_cause() {
        let deployment = view("Deployment", "template: {metadata: {labels: {v: c}}}", "");
        let set = |(owner, number, version): (&str, &str, &str)| {
            let annotations =
                json!({"deployment.kubernetes.io/revision": number, CHANGE_CAUSE: version});
            let template =
                json!({"metadata": {"labels": {"v": version, "pod-template-hash": "h"}}});
            let set =
                json!({"metadata": owned_by(owner, &annotations), "spec": {"template": template}});
            serde_json::from_value(set).unwrap()
        };
        let sets = [
            ("u", "10", "c"),
            ("u", "2", "b"),
            ("u", "1", "a"),
            ("other", "9", "x"),
        ];
        let history = RolloutHistory::of_replica_sets(&deployment, sets.map(set).into());
        assert_eq!(
            history.render(0).unwrap(),
            "REVISION   CHANGE-CAUSE\n1          a\n2          b\n10         c"
        );
        let patch = json!([
            {"op": "replace", "path": "/spec/template", "value": {"metadata": {"labels": {"v": "b"}}}},
            {"op": "add", "path": "/metadata/annotations", "value": {CHANGE_CAUSE: "b"}},
        ]);
        assert_eq!(history.undo(&deployment, 0).unwrap(), (2, Some(patch)));
        assert_eq!(history.undo(&deployment, 10).unwrap(), (10, None));
        let missing = history.undo(&deployment, 9).unwrap_err().text();
        assert_eq!(
            missing,
            "there is no revision 9\n  the revisions are: 1, 2, 10"
        );
    }

    #[test]
    fn a_controller_revision_holds_the_template_in_a_patch() {
        let template = json!({"$patch": "replace", "metadata": {"name": "old"}});
        let revision = json!({"metadata": owned_by("u", &json!({})), "revision": 1, "data": {"spec": {"template": template}}});
        let revisions = vec![serde_json::from_value(revision).unwrap()];
        let set = view("StatefulSet", "template: {metadata: {name: old}}", "");
        let history = RolloutHistory::of_controller_revisions(&set, revisions);
        assert_eq!(history.render(1).unwrap(), "metadata:\n  name: old");
        let only = history.undo(&set, 0).unwrap_err().text();
        assert_eq!(only, "statefulset/w has no earlier revision");
    }
}
