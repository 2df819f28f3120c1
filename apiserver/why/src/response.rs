//! `Why`: the response of the subresource. It renders the same findings twice: as lines for a
//! terminal, and as a tree for the console and other programs.

mod links;
mod rendered;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use stoa_health::HealthLevel;
use stoa_manifests::kinds::API_VERSION;

pub(crate) use self::links::LinkTargets;
pub use self::links::WhyReference;
use self::rendered::RenderedFinding;
use crate::finding::{Finding, lines};

/// The explanation of an object's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "camelCase")]
pub struct Why {
    api_version: String,
    /// The state in one line.
    pub summary: String,
    /// The details. Two leading spaces mark each level of nesting.
    pub lines: Vec<String>,
    /// The other objects that the summary and the lines name.
    pub references: BTreeSet<WhyReference>,
    /// The types of those of the object's conditions that report a problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) problem_conditions: Vec<String>,
    /// The summary, with the details as its children. The CLI prints the lines and does not decode
    /// this, so it works with reasons that it does not know.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    finding: Option<RenderedFinding>,
    /// What the rules of the list of problems find in this object, the worst first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) problems: Vec<ObjectProblem>,
}

/// The level and reason with which the list of problems would show an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectProblem {
    pub(crate) level: HealthLevel,
    pub(crate) reason: String,
}

impl Why {
    /// Renders findings, of which the first is the summary.
    pub(crate) fn new(findings: Vec<Finding>, mut links: LinkTargets) -> Self {
        let mut why = Self {
            api_version: API_VERSION.to_owned(),
            summary: String::new(),
            lines: Vec::new(),
            references: BTreeSet::new(),
            problem_conditions: Vec::new(),
            finding: None,
            problems: Vec::new(),
        };
        if let Some(root) = Finding::tree(findings) {
            links.subject.clone_from(&root.subject);
            why.summary = root.text();
            why.lines = lines(&root.children);
            why.finding = Some(RenderedFinding::new(&root, &links, &mut why.references));
        }
        why
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::finding::{ObjectName, Reason, finding};

    #[test]
    fn references_are_the_other_objects_that_the_lines_name() {
        let subject = ObjectName::new("deployment", "web");
        let quote = |message| Finding::quote(Reason::SchedulerNote, message);
        let findings = vec![
            finding!(WorkloadState, "{subject} is not rolled out", subject),
            finding!(
                NotScheduled,
                "3 Pods, e.g. {subject}: {message}",
                subject = ObjectName::new("pod", "web-1.a"),
                message = "see `stoa why agent/a3`"
            )
            .with_children([
                quote("2 agents (a1, a22): TooLarge: image docker.io/pod/x"),
                Finding::quote(Reason::Log, "cannot reach service/db"),
            ]),
            quote("pool eng.batch: share 0.1"),
            quote("service/gone does not exist, nor does storageclass/s"),
            finding!(Suspended, "see `stoa rollout resume {subject}`", subject),
            finding!(Advice, "a template is not searched for pod/other or a2"),
        ];
        let agents = ["a1", "a2"].map(WhyReference::agent);
        let pools = ["eng", "eng.batch"].map(WhyReference::pool);
        let links = LinkTargets::new(
            "n",
            [agents, pools].concat(),
            [
                "/api/v1/namespaces/n/services/gone".to_owned(),
                "/apis/storage.k8s.io/v1/storageclasses/s".to_owned(),
            ]
            .into(),
        );
        let why = Why::new(findings, links);

        let found = why.references.iter().map(|reference| {
            let reference = json!(reference);
            let [text, resource, namespace, name] = ["text", "resource", "namespace", "name"]
                .map(|field| reference[field].as_str().unwrap_or("-"));
            format!("{text}: {resource} {namespace} {name}")
        });
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                "a1: agents - a1",
                "agent/a3: agents - a3",
                "pod/web-1.a: pods n web-1.a",
                "pool eng.batch: resourcepools - eng.batch",
            ]
        );
        assert_eq!(why.summary, "deployment/web is not rolled out");
        assert_eq!(why.lines.len(), 7);
        assert_eq!(why.lines[2], "  cannot reach service/db");

        let pod = &json!(why)["finding"]["children"][0];
        assert_eq!(pod["reason"], "NotScheduled");
        assert_eq!(pod["subject"], json!({"kind": "pod", "name": "web-1.a"}));
        assert_eq!(pod["evidence"][0]["object"], pod["subject"]);
        assert_eq!(pod["parts"][1]["resource"], "pods");
        assert_eq!(
            pod["parts"][3],
            json!({"type": "Code", "text": "stoa why agent/a3"})
        );
        assert_eq!(
            serde_json::from_value::<Why>(json!(why)).unwrap().lines,
            why.lines
        );
    }
}
