//! `stoa member recover`: recovers from quorum loss by creating a single-member cluster from one
//! server's data.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use stoa_apiserver::backup::{self, SurvivingMember};

use crate::exit::{CliError, CliResult};
use crate::quote::quoted;
use crate::{data_owner, output};

/// Flags of `member recover`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Data directory of the server, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Expected server name, as a guard against using the wrong directory
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// Proceed even if a majority of the servers is reachable, or this server no longer belongs to
    /// its cluster, or is on one side of a split
    #[arg(long)]
    force: bool,
}

/// Runs `member recover`.
pub(super) async fn run(args: Args) -> CliResult {
    let dir = &args.data_dir;
    let failed = |error: backup::RecoverError| {
        CliError::new(format!("cannot recover {}", dir.display())).with_cause(error)
    };
    data_owner::act_as_owner(dir)?;
    stoa_apiserver::check_data_dir(dir)
        .map_err(|error| CliError::new("cannot recover the cluster").with_cause(error))?;
    let survivor = backup::open_survivor(dir).await.map_err(failed)?;
    let name = survivor.name().to_owned();
    if let Some(expected) = args.name.filter(|expected| *expected != name) {
        let what = format!(
            "{} belongs to server {name}, not to {expected}",
            dir.display()
        );
        return Err(CliError::usage(what).hint("check --data-dir and --name"));
    }
    if !args.force {
        ensure_quorum_lost(&survivor).await?;
    }
    let lost: Vec<String> = survivor
        .other_members()
        .map(|node| node.name.clone())
        .collect();
    output::note(&warning(&survivor, dir));
    if !args.yes {
        confirm()?;
    }
    let recovered = survivor.create_cluster().await.map_err(failed)?;
    output::line(&format!(
        "member/{name} recovered: a new cluster {:032x} at revision {}",
        recovered.cluster_id, recovered.revision
    ))?;
    let rejoin = if lost.is_empty() {
        String::new()
    } else {
        format!(
            " Then empty the data directories of {}, and start each with --join URL --token T (T \
             is in {}).",
            lost.join(", "),
            quoted(dir.join("tokens/server")),
        )
    };
    output::note(&format!(
        "Start server {name} as before.{rejoin}\nThe old data is in {}; delete it once the cluster \
         is healthy.",
        quoted(&recovered.old_data_dir),
    ));
    Ok(())
}

/// Refuses to abandon a working cluster, or to revive an abandoned one.
async fn ensure_quorum_lost(survivor: &SurvivingMember) -> CliResult {
    let name = survivor.name();
    if let Some(reason) = survivor.removal_reason() {
        let what = format!("{name} no longer belongs to its cluster: {reason}");
        let hint = "to use this server's data instead of that cluster's, stop that cluster and add --force";
        return Err(CliError::new(what).hint(hint));
    }
    if let Some(split) = survivor.undecided_splits().first() {
        let hint = "start this server normally, and resolve the split first";
        return Err(CliError::new(split.to_string()).hint(hint));
    }
    if let Some(reachable) = survivor.reachable_majority().await {
        let reachable = reachable.join(", ");
        let what = format!("the cluster of {name} still has a quorum: {reachable} can be reached");
        let hint = "start this server normally. If other programs are listening on those addresses, add \
             --force";
        return Err(CliError::new(what).hint(hint));
    }
    Ok(())
}

/// Returns the warning that is shown before the old cluster is abandoned.
fn warning(survivor: &SurvivingMember, dir: &Path) -> String {
    let lost = survivor.other_members();
    let lost: Vec<String> = lost
        .map(|node| format!("{} ({})", node.name, node.peer_addr))
        .collect();
    let unconfirmed_note = match survivor.unconfirmed_entries() {
        0 => String::new(),
        entries => format!(
            "\n  It includes the last {entries} log entries, which may never have been acknowledged."
        ),
    };
    let consequences = if lost.is_empty() {
        "It has no other member, so this is needed only if its disk went back. Agents \
                 then report their runs again, as after a restore."
            .to_owned()
    } else {
        format!(
            "The new cluster lacks the writes that only other servers have. If a majority of the \
             servers can still be started, start them instead.\n  Left behind: {}. If one returns \
             with such writes, both sides report a split, and you choose which to keep.",
            lost.join(", ")
        )
    };
    format!(
        "This abandons the cluster of {name} and creates a new one with {name} as its only \
         member, from the data in {dir}.\n  The data: revision {revision}, {items} \
         objects.{unconfirmed_note}\n  {consequences}",
        name = survivor.name(),
        dir = dir.display(),
        revision = survivor.revision(),
        items = survivor.items(),
    )
}

/// Prompts for confirmation. Fails if standard input is not a terminal.
fn confirm() -> CliResult {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::new("nothing was changed")
            .hint("cannot prompt without a terminal: add --yes to confirm"));
    }
    crate::prompt::confirm()
}
