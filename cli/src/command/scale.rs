//! `stoa scale`.

use serde_json::json;

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::{output, target};

/// Flags of `scale`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME or KIND/NAME...
    #[arg(required = true, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// Desired number of replicas
    #[arg(long, value_name = "N")]
    replicas: u32,
    /// Scale only if this is the current number of replicas
    #[arg(long, value_name = "N")]
    current_replicas: Option<u32>,
    /// Do a server-side dry run
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `scale`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    for (kind, name) in target::parse_named(&kinds, &args.words)? {
        let path = format!("{}/scale", kind.object_path(&cluster.namespace, &name));
        let mut patch = json!({"spec": {"replicas": args.replicas}});
        if let Some(expected) = args.current_replicas {
            let now = cluster.fetch(CliRequest::get(&path)).await?;
            if now["spec"]["replicas"] != expected {
                return Err(CliError::new(format!(
                    "{}/{name} has {} replicas, not {expected}",
                    kind.label(),
                    now["spec"]["replicas"]
                )));
            }
            // Fail if another client scales the object concurrently.
            let version = now["metadata"]["resourceVersion"].clone();
            patch["metadata"] = json!({"resourceVersion": version});
        }
        let mut path = with_query(&path, &[("fieldManager", "stoa-scale")]);
        if args.dry_run {
            path = with_query(&path, &[("dryRun", "All")]);
        }
        let response = cluster
            .send(CliRequest::patch(path, MERGE_PATCH, &patch))
            .await;
        let response = response.map_err(|e| cluster.to_cli_error(e))?;
        output::warn(&response.warnings);
        let suffix = if args.dry_run {
            " (server dry run)"
        } else {
            ""
        };
        output::line(&format!("{}/{name} scaled{suffix}", kind.label()))?;
    }
    Ok(())
}
