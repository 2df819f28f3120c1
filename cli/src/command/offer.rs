//! `stoa offer`: accepts and declines offers in place of an external framework's scheduler.

mod accept;
mod decline;
mod refusal;
mod search;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use stoa_manifests::duration::Span;

use super::apply::DryRun;
use super::write::{WriteFlags, share_connection_flag};
use crate::cluster::{ClusterConnection, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::name::TargetName;
use crate::output::OutputFormat;

/// Flags of `offer`.
#[derive(Debug, clap::Args)]
#[command(mut_args(share_connection_flag))]
pub(crate) struct Args {
    #[command(subcommand)]
    command: OfferCommand,
    /// How long the declined or unused resources are not offered to the framework again
    #[arg(long, global = true, default_value = "5s", value_name = "DURATION")]
    refuse_for: Span,
    /// Let the server check the request, and leave the offers open
    #[arg(long, global = true, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "server", value_parser = dry_run_parser(), value_name = "WHERE")]
    dry_run: DryRun,
    /// Output format of the offer: yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, global = true, value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Subcommand)]
enum OfferCommand {
    /// Launch pending tasks on offers of one agent, all or none, e.g. `stoa offer accept --task train`
    Accept(accept::Args),
    /// Return the resources of offers to the allocator
    Decline(decline::Args),
}

/// What an accept and a decline both need.
struct OfferResponder {
    cluster: ClusterConnection,
    write: WriteFlags,
    refuse_seconds: f64,
}

/// Runs `offer`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let responder = OfferResponder {
        cluster: args.connect.or(outer).cluster().await?,
        write: WriteFlags {
            dry_run: args.dry_run,
            output: args.output,
        },
        refuse_seconds: args.refuse_for.as_duration().as_secs_f64(),
    };
    match &args.command {
        OfferCommand::Accept(args) => accept::run(args, &responder).await,
        OfferCommand::Decline(args) => decline::run(args, &responder).await,
    }
}

impl OfferResponder {
    /// Returns the path and the query of an offer's `accept` or `decline`.
    fn path(&self, offer: &str, verb: &str) -> String {
        let offer = object_path(&self.cluster, "offers", offer);
        self.write
            .with_params(&format!("{offer}/{verb}"), "stoa-offer")
    }
}

fn collection_path(cluster: &ClusterConnection, plural: &str) -> String {
    let namespace = path_segment(&cluster.namespace);
    format!("/apis/stoa.dev/v1/namespaces/{namespace}/{plural}")
}

fn object_path(cluster: &ClusterConnection, plural: &str, name: &str) -> String {
    format!(
        "{}/{}",
        collection_path(cluster, plural),
        path_segment(name)
    )
}

/// There is no client dry run, because only the server can judge a placement.
fn dry_run_parser() -> impl TypedValueParser<Value = DryRun> {
    PossibleValuesParser::new(["none", "server"])
        .try_map(|text| <DryRun as clap::ValueEnum>::from_str(&text, false))
}

/// Parses `NAME`, or `KIND/NAME` as `get -o name` prints it.
fn name_parser(kind: &'static str) -> impl Fn(&str) -> Result<TargetName, String> + Clone {
    move |word| {
        let (given, name) = word.split_once('/').unwrap_or((kind, word));
        match given.trim_end_matches(".stoa.dev").strip_prefix(kind) {
            Some("" | "s") => name.parse(),
            Some(_) | None => Err(format!("expected NAME or {kind}/NAME")),
        }
    }
}
