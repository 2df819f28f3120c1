//! What `member list` says about the quorum.

use serde::{Deserialize, Serialize};
use stoa_store::RaftMember;

use super::{BEHIND, problems, role};

/// The fields of a listed member that matter for the quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberVote {
    name: String,
    role: String,
    votes: bool,
    reachable: bool,
    problems: Vec<String>,
}

impl From<&RaftMember> for MemberVote {
    fn from(member: &RaftMember) -> Self {
        Self {
            name: member.name.clone(),
            role: role(member.role).to_owned(),
            votes: member.is_voter,
            reachable: member.reachable,
            problems: problems(member).map(String::from).collect(),
        }
    }
}

impl MemberVote {
    /// Names the member's problems.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let name = &self.name;
        let problems = self.problems.join(", ");
        (!problems.is_empty()).then(|| {
            format!("{name} is unhealthy: {problems}. `stoa why -A`, its log and its /readyz have the details")
        })
    }
}

/// The voters, as the responding server sees them.
#[derive(Debug)]
pub struct VoterCount {
    all: usize,
    /// The names of those that are unreachable or have stopped.
    failed: Vec<String>,
    /// Those that respond, keep up with the leader, and can store writes.
    working: usize,
    has_leader: bool,
}

impl VoterCount {
    /// Counts the voters among the members.
    #[must_use]
    pub fn of(members: &[MemberVote]) -> Self {
        let voters = members.iter().filter(|member| member.votes);
        let has_failed = |member: &&MemberVote| !member.reachable || member.role == "Stopped";
        let failed = voters.clone().filter(has_failed);
        let stops_writes =
            |problem: &String| matches!(&**problem, "DiskFull" | "DiskStalled" | BEHIND);
        let works = |it: &&MemberVote| !has_failed(it) && !it.problems.iter().any(stops_writes);
        Self {
            working: voters.clone().filter(works).count(),
            has_leader: members.iter().any(|member| member.role == "Leader"),
            all: voters.count(),
            failed: failed.map(|member| member.name.clone()).collect(),
        }
    }

    /// Returns how many more voters may fail before the writes stop.
    #[must_use]
    pub fn tolerated(&self) -> usize {
        if self.has_leader {
            self.working.saturating_sub(self.needed())
        } else {
            // Nothing is replicated, so no voter has shown that it works.
            0
        }
    }

    /// Says how many failures are tolerated, and why.
    #[must_use]
    pub fn summary(&self) -> String {
        format!(
            "failures tolerated: {} ({} of {} voters work, and a quorum needs {})",
            self.tolerated(),
            self.working,
            self.all,
            self.needed()
        )
    }

    /// Returns warnings about unreachable voters and an even number of voters.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let all = self.all;
        let mut warnings = Vec::new();
        if !self.failed.is_empty() {
            let names = self.failed.join(", ");
            let needed = self.needed();
            warnings.push(if all - self.failed.len() >= needed {
                format!("the responding server cannot reach {names}")
            } else {
                format!(
                    "the responding server cannot reach {names}: it cannot accept writes, because \
                     a quorum needs {needed} of {all} voters. If they have moved, restart every server \
                     with the new peer addresses in --initial-cluster. If they are permanently lost, \
                     see `stoa member recover --help`"
                )
            });
        }
        if !self.has_leader && self.working >= self.needed() {
            warnings.push("no server leads: retry after the election".to_owned());
        }
        if all > 0 && all.is_multiple_of(2) {
            warnings.push(format!(
                "{all} voters tolerate no more failures than {}: add another server with `stoa \
                 server --join`",
                all - 1
            ));
        }
        warnings
    }

    fn needed(&self) -> usize {
        self.all / 2 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the members `a`, `b` and so on. Those after a `/` are learners.
    fn count(roles: &str) -> VoterCount {
        let (voters, learners) = roles.split_once('/').unwrap_or((roles, ""));
        let voters = voters.split_whitespace().map(|role| (role, true));
        let learners = learners.split_whitespace().map(|role| (role, false));
        let member = |(name, (role, votes)): (char, (&str, bool))| MemberVote {
            name: name.into(),
            role: role.into(),
            votes,
            reachable: role != "Unreachable",
            problems: Vec::new(),
        };
        let members: Vec<_> = ('a'..).zip(voters.chain(learners)).map(member).collect();
        VoterCount::of(&members)
    }

    #[test]
    fn list_names_the_problems_of_a_member() {
        let listed = serde_json::json!([
            {"name": "a", "votes": true, "reachable": true},
            {"name": "b", "votes": true, "reachable": true, "problems": ["ClockSkewed"]},
            {"name": "c", "votes": true, "reachable": true, "problems": ["DiskFull"]},
            {"name": "d", "votes": true, "reachable": true, "problems": ["Behind"]},
        ]);
        let members: Vec<MemberVote> = serde_json::from_value(listed).unwrap();
        assert_eq!(members[0].warning(), None);
        let warning = members[1].warning().unwrap();
        assert!(warning.starts_with("b is unhealthy: ClockSkewed"));
        assert_eq!(VoterCount::of(&members).working, 2);
    }

    #[test]
    fn list_shows_the_tolerated_failures_and_warns() {
        for (roles, tolerated, expected) in [
            ("Leader", 0, None),
            ("Follower Candidate Follower", 0, Some("no server leads")),
            ("Leader / Unreachable", 0, None),
            ("Leader Follower Follower / Learner Learner", 1, None),
            ("Leader Follower Follower Follower Follower", 2, None),
            ("Leader Follower Unreachable", 0, Some("cannot reach c")),
            ("Leader Stopped Follower", 0, Some("cannot reach b")),
            (
                "Follower Unreachable Unreachable",
                0,
                Some("cannot reach b, c: it cannot accept writes"),
            ),
            (
                "Leader Follower",
                0,
                Some("2 voters tolerate no more failures than 1"),
            ),
        ] {
            let voters = count(roles);
            let start = format!("failures tolerated: {tolerated} (");
            assert!(voters.summary().starts_with(&start), "{roles}");
            let warnings = voters.warnings();
            assert_eq!(warnings.len(), expected.iter().count(), "{warnings:?}");
            assert!(
                expected.is_none_or(|it| warnings[0].contains(it)),
                "{roles}"
            );
        }
    }
}
