//! `stoa status`: whether a local cluster runs, where, and whether it is healthy.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::flags::UpDataDirFlags;
use super::layout::UpDataDir;
use super::plan::LocalClusterPlan;
use super::running::{self, UpState};
use super::{agents, deleted, kubeconfig};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::command::why::{fetch_problems, render_problems};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::local_dirs;
use crate::output::{self, Grid};

/// A server on this host that takes longer is hung, or has no quorum.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `status`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    dir: UpDataDirFlags,
}

/// Runs `status`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let layout = args.dir.find(outer)?;
    let root = layout.root().display();
    let up = layout.command("up");
    let down = layout.command("down");
    let Some(plan) = layout.load_plan()? else {
        if !deleted::running_dirs().contains(layout.root()) {
            return Err(no_cluster(&layout));
        }
        output::line(&format!(
            "the cluster in {root} is running, but its files were deleted\n  stop it with `{down}`"
        ))?;
        return Err(CliError::silent(CliExitCode::Failure));
    };
    let stopped = match running::state(&layout)? {
        UpState::Running(pid) => {
            let pid = pid.map(|pid| format!(" (pid {})", pid.as_raw_nonzero()));
            output::line(&format!(
                "the cluster in {root} is running{}",
                pid.unwrap_or_default()
            ))?;
            return print_running(&layout, &plan).await;
        }
        UpState::Killed => {
            format!("`stoa up` was killed, and tasks may be left; stop them with `{down}`")
        }
        UpState::Stopped => format!("start it with `{up}`"),
    };
    output::line(&format!(
        "the cluster in {root} is not running\n  {stopped}"
    ))?;
    Err(CliError::silent(CliExitCode::NotFound))
}

/// Returns the error for a directory without a plan. Its hint names what the user may have meant.
pub(super) fn no_cluster(layout: &UpDataDir) -> CliError {
    let mut hints =
        vec!["name its directory with --data-dir, or start one with `stoa up`".to_owned()];
    if !deleted::agent_dirs(layout).is_empty() {
        let down = layout.command("down");
        hints.push(format!(
            "to delete the files that are left, run `{down} --delete-data`"
        ));
    }
    if let Some(name) = local_dirs::current_named()
        .as_deref()
        .and_then(Path::file_name)
    {
        hints.push(format!(
            "for the named cluster, add `--name {}`",
            name.display()
        ));
    }
    hints.extend(deleted::running_dirs().iter().map(|dir| {
        let down = UpDataDir::at(dir).command("down");
        format!("a cluster whose files were deleted is running; stop it with `{down}`")
    }));
    CliError::new(format!(
        "there is no cluster in {}",
        layout.root().display()
    ))
    .with_code(CliExitCode::NotFound)
    .hint(hints.join("\n"))
}

async fn print_running(layout: &UpDataDir, plan: &LocalClusterPlan) -> CliResult {
    output::line(&layout.locations())?;
    let connect = kubeconfig::as_admin(layout, plan)?;
    if let Some(context) = &connect.context {
        output::line(&format!("  context     {context}"))?;
    }
    output::line(&plan.endpoints())?;
    let urls = (0..plan.replicas.len()).map(|index| plan.url(index));
    let servers = join_all(urls.map(|url| ready_server(connect.clone(), url))).await;
    let cluster = servers.iter().find_map(|server| server.as_ref().ok());
    let ready_agents = match cluster {
        Some(cluster) => timeout(RESPONSE_TIMEOUT, agents::ready_agents(cluster))
            .await
            .unwrap_or_default(),
        None => BTreeSet::new(),
    };
    let problems = print_processes(layout, plan, &servers, &ready_agents)?;
    problems.iter().try_for_each(|line| output::line(line))?;
    let Some(cluster) = cluster else {
        return Err(CliError::silent(CliExitCode::Failure));
    };
    let list = timeout(
        RESPONSE_TIMEOUT,
        Box::pin(fetch_problems(cluster, None, None)),
    )
    .await;
    let list =
        list.map_err(|e| CliError::new("the server has not listed the problems").with_cause(e))??;
    let is_healthy = list.is_healthy();
    // The server takes longer to notice a dead process, and must not contradict the lines above.
    if problems.is_empty() || !is_healthy {
        output::lines(&render_problems(&list, None))?;
    }
    if is_healthy && problems.is_empty() {
        Ok(())
    } else {
        Err(CliError::silent(CliExitCode::Failure))
    }
}

/// Prints the table of servers and agents. Returns a line for each that is not ready.
fn print_processes(
    layout: &UpDataDir,
    plan: &LocalClusterPlan,
    servers: &[Result<ClusterConnection, String>],
    ready_agents: &BTreeSet<String>,
) -> CliResult<Vec<String>> {
    let mut grid = Grid::new(&["NAME", "ROLE", "STATUS", "ADDRESS"]);
    let mut problems = Vec::new();
    let mut add = |role: &str, name: &str, address: String, cause: Option<&str>| {
        let status = cause.map_or("Ready", |_| "NotReady");
        grid.add_row([name, role, status, &address].map(str::to_owned).into());
        problems.extend(cause.map(|cause| {
            let log = layout.log(name);
            format!(
                "{role} {name} is not ready: {cause}\n  its log is {}",
                log.display()
            )
        }));
    };
    for (index, (replica, server)) in plan.replicas.iter().zip(servers).enumerate() {
        let cause = server.as_ref().err().map(String::as_str);
        add("server", &replica.name, plan.url(index), cause);
    }
    for agent in &plan.agents {
        let is_ready = ready_agents.contains(&agent.name);
        let cause = (!is_ready).then_some("no leader has a recent heartbeat from it");
        add(
            "agent",
            &agent.name,
            format!("127.0.0.1:{}", agent.port),
            cause,
        );
    }
    output::line(&format!("\n{}\n", grid.render()))?;
    Ok(problems)
}

/// Returns a client for this server alone, or the first line of why it is not ready.
async fn ready_server(
    mut connect: ConnectionFlags,
    url: String,
) -> Result<ClusterConnection, String> {
    connect.servers = vec![url];
    let check = async {
        let cluster = connect.cluster().await?;
        cluster.fetch(CliRequest::get("/readyz")).await?;
        CliResult::Ok(cluster)
    };
    let checked = timeout(RESPONSE_TIMEOUT, check).await;
    let checked = checked.map_err(|_elapsed| "it does not respond".to_owned())?;
    checked.map_err(|failure| failure.text().lines().next().unwrap_or_default().to_owned())
}
