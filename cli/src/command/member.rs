//! `stoa member`: manages Raft membership.

mod recover;

use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};
use stoa_apiserver::{ListedSplit, MemberVote, SplitDecision, SplitSide, VoterCount};
use stoa_client::ApiRequestError;

use crate::cluster::{CliRequest, decode, without_hint};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::name::TargetName;
use crate::output::{self, Grid, OutputFormat};

const PATH: &str = "/apis/stoa.dev/v1/members";
const SPLITS_PATH: &str = "/apis/stoa.dev/v1/splits";

/// Flags of `member`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: MemberCommand,
}

/// The subcommands of `member`.
#[derive(Debug, Subcommand)]
enum MemberCommand {
    /// List the replicas with their roles, addresses and applied indexes, and the failures that
    /// the cluster still tolerates
    List {
        /// Output format: yaml, json, name or jsonpath=TEMPLATE
        #[arg(short, long, value_name = "FORM")]
        output: Option<OutputFormat>,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// Promote a learner to voter
    Promote(MemberArgs),
    /// Remove a replica from the cluster, unless that would leave no quorum
    Remove(MemberArgs),
    /// Transfer leadership to a replica
    Transfer(MemberArgs),
    /// Create a new cluster from one server's data after a majority of the servers is permanently
    /// lost, or after the only server's disk went back
    Recover(recover::Args),
    /// End a split after `member recover`. The servers of the other side stop permanently, and
    /// leave their data on disk
    Resolve {
        /// The side to keep. Send the command to one of its servers
        #[arg(long, value_name = "SIDE")]
        keep: KeptSide,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum KeptSide {
    /// The cluster that `member recover` has made
    Recovered,
    /// The servers that it has left behind
    Original,
}

#[derive(Debug, clap::Args)]
struct MemberArgs {
    /// Name of the replica
    name: TargetName,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `member`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        MemberCommand::List { output, connect } => list(connect.or(outer), output.as_ref()).await,
        MemberCommand::Promote(one) => {
            let path = format!("{PATH}/{}/promote", one.name.segment());
            send_and_report(&one, outer, CliRequest::post(path, &json!({})), "promoted").await
        }
        MemberCommand::Transfer(one) => {
            let path = format!("{PATH}/{}/transfer", one.name.segment());
            send_and_report(
                &one,
                outer,
                CliRequest::post(path, &json!({})),
                "leadership transfer requested",
            )
            .await
        }
        MemberCommand::Remove(one) => {
            let path = format!("{PATH}/{}", one.name.segment());
            send_and_report(&one, outer, CliRequest::delete(path, &json!({})), "removed").await
        }
        MemberCommand::Recover(args) => recover::run(args).await,
        MemberCommand::Resolve { keep, connect } => resolve(keep, &connect.or(outer)).await,
    }
}

async fn resolve(side: KeptSide, connect: &ConnectionFlags) -> CliResult {
    let keep = match side {
        KeptSide::Recovered => SplitSide::Recovered,
        KeptSide::Original => SplitSide::Original,
    };
    let request = CliRequest::post(SPLITS_PATH, &json!(SplitDecision { keep }));
    send(connect, request).await?;
    output::line(&format!(
        "the {keep} side is kept; the other side's servers stop once they reach it"
    ))
}

async fn send_and_report(
    member: &MemberArgs,
    outer: &ConnectionFlags,
    request: CliRequest,
    done: &str,
) -> CliResult {
    send(&member.connect.clone().or(outer), request).await?;
    output::line(&format!("member/{} {done}", member.name))
}

async fn send(connect: &ConnectionFlags, request: CliRequest) -> CliResult {
    let cluster = connect.cluster().await?;
    match cluster.send(request).await {
        Ok(_) => Ok(()),
        // The server has refused the change, and its message says what to do.
        Err(ApiRequestError::Status(status)) if status.code == 409 => Err(without_hint(&status)),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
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
            let splits: Option<Vec<ListedSplit>> = decode(&members["splits"])?;
            let members: Vec<MemberVote> = decode(&members["items"])?;
            let voters = VoterCount::of(&members);
            // Scripts take every line of standard output for a member.
            output::note(&voters.summary());
            output::warn(&voters.warnings());
            output::warn(&Vec::from_iter(
                members.iter().filter_map(MemberVote::warning),
            ));
            let splits = splits.into_iter().flatten();
            output::warn(&Vec::from_iter(splits.map(|split| split.message)));
            Ok(())
        }
    }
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
