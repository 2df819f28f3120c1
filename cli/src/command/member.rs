//! `stoa member`: manages Raft membership.

mod recover;

use clap::Subcommand;
use serde_json::{Value, json};

use crate::cluster::CliRequest;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output::{self, Grid, OutputFormat};

const PATH: &str = "/apis/stoa.dev/v1/members";

/// Flags of `member`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: MemberCommand,
}

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// List the replicas with their roles, addresses and applied indexes
    List {
        /// Output format: yaml, json, name or jsonpath=TEMPLATE
        #[arg(short, long, value_name = "FORM")]
        output: Option<OutputFormat>,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// Promote a learner to voter
    Promote(MemberArgs),
    /// Remove a replica from the cluster
    Remove(MemberArgs),
    /// Transfer leadership to a replica
    Transfer(MemberArgs),
    /// Create a new cluster from one server's data after a majority of the servers is permanently
    /// lost
    Recover(recover::Args),
}

#[derive(Debug, clap::Args)]
struct MemberArgs {
    /// Name of the replica
    name: String,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `member`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        MemberCommand::List { output, connect } => list(connect.or(outer), output.as_ref()).await,
        MemberCommand::Promote(one) => {
            let path = format!("{PATH}/{}/promote", one.name);
            send_and_report(&one, outer, CliRequest::post(path, &json!({})), "promoted").await
        }
        MemberCommand::Transfer(one) => {
            let path = format!("{PATH}/{}/transfer", one.name);
            send_and_report(
                &one,
                outer,
                CliRequest::post(path, &json!({})),
                "leadership transfer requested",
            )
            .await
        }
        MemberCommand::Remove(one) => {
            let path = format!("{PATH}/{}", one.name);
            send_and_report(&one, outer, CliRequest::delete(path, &json!({})), "removed").await
        }
        MemberCommand::Recover(args) => recover::run(args).await,
    }
}

async fn send_and_report(
    member: &MemberArgs,
    outer: &ConnectionFlags,
    request: CliRequest,
    done: &str,
) -> CliResult {
    let cluster = member.connect.clone().or(outer).cluster().await?;
    cluster.fetch(request).await?;
    output::line(&format!("member/{} {done}", member.name))
}

async fn list(connect: ConnectionFlags, form: Option<&OutputFormat>) -> CliResult {
    let members = connect
        .cluster()
        .await?
        .fetch(CliRequest::get(PATH))
        .await?;
    let items = members["items"].as_array().map_or(&[][..], Vec::as_slice);
    match form {
        Some(
            form @ (OutputFormat::Yaml(_) | OutputFormat::Json(_) | OutputFormat::JsonPath(_)),
        ) => form.print(&members, ""),
        Some(OutputFormat::Name) => items
            .iter()
            .try_for_each(|m| output::line(&cell(&m["name"]))),
        Some(OutputFormat::Wide) | None => {
            output::line(&grid(items).render())?;
            output::warn(&quorum_warnings(items));
            Ok(())
        }
    }
}

/// Returns warnings about unreachable voters and an even number of voters.
fn quorum_warnings(members: &[Value]) -> Vec<String> {
    let voters = members.iter().filter(|member| member["votes"] == true);
    let voters: Vec<&Value> = voters.collect();
    let unreachable = voters.iter().filter(|member| member["reachable"] == false);
    let unreachable: Vec<String> = unreachable.map(|member| cell(&member["name"])).collect();
    let (all, needed) = (voters.len(), voters.len() / 2 + 1);
    let reached = all - unreachable.len();
    let mut notes = Vec::new();
    if !unreachable.is_empty() {
        let names = unreachable.join(", ");
        notes.push(if reached >= needed {
            format!("the responding server cannot reach {names}")
        } else {
            format!(
                "the responding server cannot reach {names}: it cannot accept writes, because a \
                 quorum needs {needed} of {all} voters. If they are permanently lost, see `stoa \
                 member recover --help`"
            )
        });
    }
    if all > 0 && all % 2 == 0 {
        notes.push(format!(
            "{all} voters tolerate no more failures than {}: add another server with `stoa server \
             --join`",
            all - 1
        ));
    }
    notes
}

fn grid(members: &[Value]) -> Grid {
    let headings = [
        "NAME",
        "ID",
        "ROLE",
        "REACHABLE",
        "API",
        "PEER",
        "PID",
        "APPLIED",
        "REVISION",
        "DIGEST",
    ];
    let keys = [
        "name",
        "id",
        "role",
        "reachable",
        "apiAddress",
        "peerAddress",
        "pid",
        "appliedIndex",
        "revision",
        "digest",
    ];
    let mut grid = Grid::new(&headings);
    for member in members {
        grid.add_row(keys.iter().map(|key| cell(&member[*key])).collect());
    }
    grid
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_warns_about_unreachable_voters_and_quorum() {
        let member = |name: &str, votes: bool, reachable: bool| json!({"name": name, "votes": votes, "reachable": reachable});
        let (a, b, c) = (
            member("a", true, true),
            member("b", true, false),
            member("c", true, false),
        );
        let learner = member("d", false, false);
        for (members, expected) in [
            (vec![a.clone()], vec![]),
            (vec![a.clone(), learner], vec![]),
            (
                vec![a.clone(), a.clone(), b.clone()],
                vec!["cannot reach b"],
            ),
            (
                vec![a.clone(), b.clone(), c],
                vec!["cannot reach b, c: it cannot accept writes"],
            ),
            (
                vec![a.clone(), a.clone()],
                vec!["2 voters tolerate no more failures than 1"],
            ),
        ] {
            let notes = quorum_warnings(&members);
            assert_eq!(notes.len(), expected.len(), "{notes:?}");
            for (note, part) in notes.iter().zip(expected) {
                assert!(note.contains(part), "{note}");
            }
        }
    }
}
