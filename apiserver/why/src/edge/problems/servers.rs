//! Lists the servers that should not lead, for a user who may list the members.

use health::Health;
use kube::Client;
use serde::Deserialize;

use crate::edge::read;
use crate::problems::{ProblemExample, ProblemGroups};

#[derive(Default, Deserialize)]
struct ServerProblemList {
    items: Vec<ServerProblems>,
}

#[derive(Deserialize)]
struct ServerProblems {
    name: String,
    /// Release 0.2.0 does not send it.
    #[serde(default)]
    problems: Vec<String>,
}

pub(super) async fn add_servers(client: &Client, groups: &mut ProblemGroups) {
    let path = read::stoa_collection(None, "members");
    let list: ServerProblemList = read::get(client, &path).await.unwrap_or_default();
    for ServerProblems { name, problems } in list.items {
        for reason in problems {
            let line =
                format!("server {name} should not lead; its log and its /readyz have the details");
            groups.add(
                (String::new(), format!("server/{reason}")),
                format!("server {name}"),
                Health::problem(&reason),
                ProblemExample::Lines(vec![line]),
            );
        }
    }
}
