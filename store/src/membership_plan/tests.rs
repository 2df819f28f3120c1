//! Examples of the rule, and its promises for every cluster of up to five voters.

use super::MemberHealth::{Awaited, Behind, CaughtUp, Unreachable};
use super::QuorumChange::{Promote, Remove, Transfer};
use super::*;

/// Builds the members `s1`, `s2` and so on from one symbol each: `+` has caught up, `<` is behind,
/// `?` is awaited, and `x` is unreachable. Those after a `/` are learners.
fn observe(symbols: &str) -> ObservedMembership {
    let member = |(id, symbol)| {
        let health = match symbol {
            '+' => CaughtUp,
            '<' => Behind,
            '?' => Awaited,
            _ => Unreachable,
        };
        let name = format!("s{id}");
        (id, ObservedMember { name, health })
    };
    let voters = symbols.chars().take_while(|symbol| *symbol != '/');
    let members = symbols.chars().filter(|symbol| *symbol != '/');
    ObservedMembership {
        configs: vec![(1..).zip(voters).map(|(id, _)| id).collect()],
        members: (1..).zip(members).map(member).collect(),
    }
}

fn outcome(observed: &ObservedMembership, change: QuorumChange) -> String {
    match observed.plan(change) {
        Ok(plan) => format!("{plan:?}"),
        Err(refusal) => refusal.to_string(),
    }
}

const EXAMPLES: &[(&str, QuorumChange, &str)] = &[
    ("+++", Remove(2), "SetVoters({1, 3})"),
    ("++x", Remove(3), "SetVoters({1, 2})"),
    (
        "++x",
        Remove(2),
        "it would leave no quorum: 2 of 2 voters must work, but s3 is unreachable. First start \
         the unreachable servers, or remove them: `stoa member remove s3`",
    ),
    ("++x", Remove(1), "s3 is unreachable"),
    (
        "+++xx",
        Remove(2),
        "3 of 4 voters must work, but s4, s5 are",
    ),
    ("++++x", Remove(2), "SetVoters({1, 3, 4, 5})"),
    ("++<", Remove(2), "but s3 is behind the leader. Retry when"),
    ("+++<x", Remove(2), "s5 is unreachable and s4 is behind"),
    ("+<x", Remove(2), "s3 is unreachable"),
    ("+<x", Remove(3), "SetVoters({1, 2})"),
    ("+<?", Remove(3), "s2 is behind"),
    ("++?", Remove(3), "SetVoters({1, 2})"),
    ("+x", Remove(2), "the cluster has no quorum"),
    ("+", Remove(1), "the last voter"),
    ("++x/+", Remove(2), "s3 is unreachable"),
    ("++x/x", Remove(4), "RemoveLearner(4)"),
    ("+++", Remove(9), "no member has id 9"),
    ("++x/+", Promote(4), "SetVoters({1, 2, 3, 4})"),
    ("+/x", Promote(2), "s2 is unreachable"),
    ("+/<", Promote(2), "s2 has not caught up"),
    ("+xx/+", Promote(4), "the cluster has no quorum"),
    ("++x", Promote(3), "Unchanged"),
    ("++x", Transfer(2), "Transfer(2)"),
    ("++x", Transfer(3), "s3 is unreachable"),
    ("++<", Transfer(3), "s3 has not caught up"),
    ("++xxx", Transfer(2), "the cluster has no quorum"),
    ("+/+", Transfer(2), "s2 is a learner"),
];

#[test]
fn changes_are_planned_or_refused_with_the_reason() {
    for (symbols, change, expected) in EXAMPLES {
        let outcome = outcome(&observe(symbols), *change);
        assert!(
            outcome.contains(expected),
            "{symbols} {change:?}: {outcome}"
        );
    }
}

#[test]
fn a_replacement_takes_the_place_of_the_voter_with_its_name() {
    for (symbols, expected) in [
        ("++x/+", "SetVoters({1, 2, 4})"),
        ("++x/x", "s3 is unreachable"),
    ] {
        let mut observed = observe(symbols);
        observed.members.get_mut(&4).unwrap().name = "s3".into();
        let outcome = outcome(&observed, Promote(4));
        assert!(outcome.contains(expected), "{symbols}: {outcome}");
    }
}

#[test]
fn an_unfinished_change_counts() {
    let mut observed = observe("++++x");
    observed.configs.push([1, 2, 3, 5].into());
    assert_eq!(outcome(&observed, Remove(4)), "SetVoters({1, 2, 3, 5})");
    assert_eq!(outcome(&observed, Remove(3)), "SetVoters({1, 2, 5})");
    assert!(outcome(&observed, Transfer(4)).contains("only go to a voter"));
    observed.configs[1] = [1, 2, 5].into();
    assert!(outcome(&observed, Remove(2)).contains("would leave no quorum"));
}

/// Returns every cluster of up to five voters and one learner. `s1` leads.
fn all_clusters() -> Vec<String> {
    let extend = |prefix: &String| ["+", "<", "?", "x"].map(|symbol| format!("{prefix}{symbol}"));
    let mut voters = vec!["+".to_owned()];
    let mut all = Vec::new();
    for _ in 0..5 {
        all.extend(voters.iter().flat_map(|it| extend(&format!("{it}/"))));
        voters = voters.iter().flat_map(extend).collect();
    }
    all
}

#[test]
fn no_change_loses_a_majority_and_an_unreachable_member_can_always_be_removed() {
    for symbols in all_clusters() {
        let observed = observe(&symbols);
        let has_majority = |voters: &BTreeSet<NodeId>, of: &[MemberHealth]| {
            let counts = |id: &&NodeId| of.contains(&observed.members[id].health);
            voters.iter().filter(counts).count() * 2 > voters.len()
        };
        let before = observed.voters();
        for (id, member) in &observed.members {
            for change in [Promote(*id), Remove(*id)] {
                if let Ok(MembershipPlan::SetVoters(after)) = observed.plan(change) {
                    let is_alive = has_majority(&after, &[CaughtUp, Behind]);
                    let is_slower =
                        has_majority(&before, &[CaughtUp]) && !has_majority(&after, &[CaughtUp]);
                    assert!(is_alive && !is_slower, "{symbols} {change:?}");
                }
            }
            if member.health == Unreachable && has_majority(&before, &[CaughtUp, Behind]) {
                assert!(observed.plan(Remove(*id)).is_ok(), "{symbols} {id}");
            }
        }
    }
}
