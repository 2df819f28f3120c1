//! `stoa up --detach`: runs `up` again in a session of its own, and relays its output until the
//! cluster is ready.

use std::fs::OpenOptions;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{ChildStdout, Command};

use super::layout::UpDataDir;
use super::{Args, LINK_LABEL, START_TIMEOUT, agents, kubeconfig, print_link};
use crate::apply::{self, Applied};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::{output, runtime};

/// The hidden flag of the process that stays in the background.
const BACKGROUND_FLAG: &str = "--in-background";

/// The line with which that process reports that the cluster is ready.
const READY_LINE: &str = "\0";

/// Starts the background process. If that fails, it has printed the cause and stopped the cluster.
pub(super) async fn start() -> CliResult {
    let interrupted = runtime::shutdown_token(false)?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(std::env::args_os().skip(1))
        .arg(BACKGROUND_FLAG)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = child.stdout.take().map(BufReader::new);
    let relayed = interrupted.run_until_cancelled(relay(lines.as_mut())).await;
    match relayed {
        Some(Ok(true)) => return Ok(()),
        Some(Ok(false)) => {}
        Some(Err(_)) | None => {
            if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                let _has_exited = kill_process(pid, Signal::TERM);
            }
        }
    }
    let code = child.wait().await?.code();
    relayed.transpose()?;
    match code.and_then(|code| u8::try_from(code).ok()) {
        Some(code @ 1..) => Err(CliError::exit(code)),
        Some(0) | None => Err(CliError::new("interrupted before the cluster was ready")),
    }
}

/// Does for a running cluster what the first `up --detach` did: waits for it, and applies the manifests.
pub(super) async fn repeat(args: &Args, layout: &UpDataDir) -> CliResult {
    let loaded = args.load_manifests()?;
    let root = layout.root().display();
    let down = layout.command("down");
    let in_use = |what| CliError::new(format!("another `stoa up` uses {root}, {what}"));
    let no_plan = || in_use("and is still starting").hint("run this command again");
    let plan = layout.load_plan()?.ok_or_else(no_plan)?;
    let differs = |given: Option<u16>, own| given.is_some_and(|it| usize::from(it) != own);
    if differs(args.replicas, plan.replicas.len())
        || differs(args.agents, plan.agents.len())
        || args.with_remembered(&plan.flags)? != plan.flags
    {
        let hint = format!("to change them, run `{down}` first");
        return Err(in_use("with other flags").hint(hint));
    }
    let connect = ConnectionFlags {
        namespace: Some("default".to_owned()),
        ..kubeconfig::as_admin(layout, &plan)?
    };
    let cluster = connect.cluster().await?;
    let missing = agents::wait_until_ready(&cluster, &plan, START_TIMEOUT).await;
    if !missing.is_empty() {
        let hint = format!("see `{}`", layout.command("status"));
        return Err(in_use("but its agents are not ready").hint(hint));
    }
    args.select()?;
    output::line(&format!("the cluster in {root} is already running"))?;
    output::line(&format!("ready at {}\n{}", plan.url(0), plan.endpoints()))?;
    if loaded.objects.is_empty() {
        return Ok(());
    }
    let options = apply::Options {
        validation: args.validate,
        ..apply::Options::default()
    };
    let mut print = |one: &Applied| output::line(&one.result_line(""));
    let applied = apply::apply_all(&cluster, loaded.objects, options, &mut print).await;
    applied.map(drop)
}

/// Returns true once the cluster is ready, and false if the process exits first.
async fn relay(from: Option<&mut BufReader<ChildStdout>>) -> CliResult<bool> {
    let Some(mut lines) = from.map(AsyncBufReadExt::lines) else {
        return Ok(false);
    };
    while let Some(line) = lines.next_line().await? {
        if line == READY_LINE {
            return Ok(true);
        }
        match line.strip_prefix(LINK_LABEL) {
            Some(link) => print_link(Ok(link.to_owned()))?,
            None => output::line(&line)?,
        }
    }
    Ok(false)
}

/// In the background process: lets the command return, and sends further output to `logs/up.log`.
pub(super) fn report_ready(layout: &UpDataDir) -> CliResult {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(layout.log("up"))?;
    let nothing = std::fs::File::open("/dev/null")?;
    output::line(&format!(
        "running in the background until `{}`; to use it: {}",
        layout.command("down"),
        layout.export_command()
    ))?;
    // A caller that reads the command's output waits until every copy of its pipes is closed.
    let detached = dup2_stdin(&nothing).and_then(|()| dup2_stderr(&log));
    detached.map_err(std::io::Error::from)?;
    output::raw_line(READY_LINE)?;
    Ok(dup2_stdout(&log).map_err(std::io::Error::from)?)
}
