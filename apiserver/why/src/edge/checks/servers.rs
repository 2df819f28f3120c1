//! Lists the problems of the servers, for a user who may list the members.

use kube::Client;
use serde::Deserialize;
use stoa_health::Health;

use super::server_report;
use crate::edge::read;
use crate::finding::{ObjectName, Phrase, finding, phrase};
use crate::problems::{ProblemExample, ProblemGroups};

#[derive(Default, Deserialize)]
struct ServerProblemList {
    items: Vec<ServerProblems>,
    #[serde(default)]
    splits: Vec<Split>,
}

#[derive(Deserialize)]
struct Split {
    server: String,
    message: String,
}

#[derive(Deserialize)]
struct ServerProblems {
    name: String,
    role: String,
    problems: Vec<String>,
}

fn advice(reason: &str) -> Phrase {
    match reason {
        "Unreachable" | "Stopped" => {
            phrase!(
                "does not respond, and counts towards no quorum; check its process, its log, its \
                 clock and its peer port. If it has moved, update its --initial-cluster. `stoa member list` \
                 shows how many more failures are tolerated"
            )
        }
        "Behind" => {
            phrase!(
                "responds, but does not keep up with the leader, and counts as failed; if \
                 APPLIED in `stoa member list` does not grow, check its disk and the leader's way \
                 to its peer port"
            )
        }
        "ClusterMismatch" => {
            phrase!(
                "ignores its --join or --initial-cluster, which describes another cluster than \
                 its data; remove the option to keep this cluster, or stop the server and move \
                 its data directory away to give it up"
            )
        }
        "ClockSkewed" => {
            phrase!(
                "has a clock that differs from most servers', so it is not ready and does not \
                 lead; set it, as with `timedatectl set-ntp true`"
            )
        }
        "DiskFull" => {
            phrase!("has too little disk space for its log; free some, or delete objects")
        }
        _ => phrase!("should not lead; its log and its /readyz have the details"),
    }
}

pub(in crate::edge) async fn add_servers(client: &Client, groups: &mut ProblemGroups) {
    let path = read::stoa_collection(None, "members");
    let list: ServerProblemList = server_report(groups, read::get(client, &path).await);
    for Split { server, message } in list.splits {
        let line = finding!(ServerUnhealthy, "{message}", message);
        groups.add(
            (String::new(), "server/ClusterSplit".to_owned()),
            ObjectName::server(&server),
            Health::problem("ClusterSplit"),
            ProblemExample::Findings(vec![line]),
        );
    }
    for ServerProblems {
        name,
        role,
        problems,
    } in list.items
    {
        let is_down = matches!(&*role, "Unreachable" | "Stopped");
        for reason in problems.into_iter().chain(is_down.then_some(role)) {
            let line = finding!(
                ServerUnhealthy,
                "server {name} {advice}",
                name,
                advice = advice(&reason)
            );
            groups.add(
                (String::new(), format!("server/{reason}")),
                ObjectName::server(&name),
                Health::problem(&reason),
                ProblemExample::Findings(vec![line]),
            );
        }
    }
}
