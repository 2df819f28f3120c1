//! Audits an allocation: each agent's capacity, its allocated resources, and the agent of each run.
//! It reads only API objects and shares no code with the allocator.

use std::collections::BTreeMap;

use stoa_harness::{TestError, TestResult, error};
use stoa_manifests::resources::{ResourceList, Resources};

/// Maximum number of violations to print. One bug usually causes many similar ones.
const REPORTED_MAX: usize = 5;

/// Accumulates allocations and violations.
#[derive(Debug, Default)]
pub(super) struct AllocationAudit {
    agents: BTreeMap<String, AuditedAgent>,
    /// The agent of each run.
    runs: BTreeMap<String, String>,
    violations: Vec<String>,
}

/// Capacity and allocated resources of one agent.
#[derive(Debug)]
struct AuditedAgent {
    allocatable: Resources,
    allocated: Resources,
}

impl AllocationAudit {
    /// Registers an agent and its allocatable resources.
    pub(super) fn add_agent(&mut self, agent: &str, allocatable: Resources) {
        let allocated = Resources::default();
        self.agents.insert(
            agent.to_owned(),
            AuditedAgent {
                allocatable,
                allocated,
            },
        );
    }

    /// Records resources of the agent that a task uses or an offer holds.
    pub(super) fn allocate(&mut self, agent: &str, amount: &Resources, owner: &str) {
        let Some(entry) = self.agents.get_mut(agent) else {
            self.violations
                .push(format!("{owner} is placed on unknown agent {agent}"));
            return;
        };
        match entry.allocated.checked_add(amount) {
            Ok(sum) => entry.allocated = sum,
            Err(twice) => self
                .violations
                .push(format!("{agent}, with {owner}: {twice}")),
        }
    }

    /// Records that a run was seen on the agent.
    pub(super) fn record_run(&mut self, run: &str, agent: &str) {
        let first = self.runs.entry(run.to_owned());
        let first = first.or_insert_with(|| agent.to_owned());
        if *first != *agent {
            self.violations
                .push(format!("run {run} was bound to {first}, and to {agent}"));
        }
    }

    /// Returns an error if there was any violation.
    pub(super) fn finish(mut self) -> TestResult<()> {
        for (
            agent,
            AuditedAgent {
                allocatable,
                allocated,
            },
        ) in &self.agents
        {
            if !allocatable.contains(allocated) {
                self.violations.push(format!(
                    "{agent} is overcommitted: {allocatable} allocatable, {allocated} allocated"
                ));
            }
        }
        let violations = &self.violations;
        error::ensure(violations.is_empty(), || {
            let named: Vec<&str> = violations
                .iter()
                .take(REPORTED_MAX)
                .map(String::as_str)
                .collect();
            format!(
                "the audit found {} violations: {}",
                violations.len(),
                named.join("; ")
            )
        })
    }
}

/// Parses a resource list that the server has already validated.
pub(super) fn parse_resources(list: &ResourceList) -> TestResult<Resources> {
    list.exact().map_err(|problems| {
        let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
        TestError::new(texts.join("; "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_harness::objects::resources;

    #[test]
    fn each_kind_of_violation_is_detected() {
        let cpus = |text| parse_resources(&resources(text)).unwrap();
        for (claims, runs, fault) in [
            (vec![("a", "cpus=1"), ("a", "cpus=1")], vec![], None),
            (
                vec![("a", "cpus=1"), ("a", "cpus=1.5")],
                vec![],
                Some("is overcommitted"),
            ),
            (vec![("a", "mem=1")], vec![], Some("is overcommitted")),
            (vec![("b", "cpus=1")], vec![], Some("unknown agent b")),
            (
                vec![("a", "ports=[1-2]"), ("a", "ports=[2-3]")],
                vec![],
                Some("a, with"),
            ),
            (vec![], vec![("t/0", "a"), ("t/0", "a"), ("t/1", "b")], None),
            (
                vec![],
                vec![("t/0", "a"), ("t/0", "b")],
                Some("was bound to a, and to b"),
            ),
        ] {
            let mut audit = AllocationAudit::default();
            audit.add_agent("a", cpus("cpus=2;ports=[1-9]"));
            for (agent, amount) in claims {
                audit.allocate(agent, &cpus(amount), "t");
            }
            for (run, agent) in runs {
                audit.record_run(run, agent);
            }
            let said = audit.finish().err().map(|fault| fault.to_string());
            match fault {
                Some(part) => assert!(said.clone().unwrap().contains(part), "{said:?}"),
                None => assert_eq!(said, None),
            }
        }
    }
}
