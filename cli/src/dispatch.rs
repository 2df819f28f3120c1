//! Parses the command line, starts the Tokio runtime, and runs the subcommand.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser};
use tokio::runtime::{Builder, Runtime};

use crate::args::{Cli, CliCommand};
use crate::command::label::MetadataField;
use crate::command::{
    apply, attach, auth, cancel, cluster_info, completion, console, contexts, convert, cordon, cp,
    create, defrag, delete, describe, diff, drain, edit, events, exec, explain, expose, forward,
    get, hello_server, label, logs, man, member, offer, patch, provision, proxy, queue, recovery,
    replace, rerun, resources, rollout, run, runs, scale, secrets, set, simulate, snapshot, taint,
    test_cluster, token, top, version, wait, why,
};
use crate::exit::{CliError, CliResult};
use crate::{agent, config, doctor, help, kubectl, server, up};

/// Worker threads of an agent: one for watches and status reports, one for slow fsyncs.
const AGENT_THREADS: usize = 2;

/// The entry point for everything except the supervisor.
pub(crate) fn main() -> ExitCode {
    match parse().and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Parses the command line. On a usage error, prints it and exits with code 2.
fn parse() -> CliResult<Cli> {
    let mut words: Vec<_> = std::env::args_os().collect();
    let mut command = Cli::command();
    // Rendering the groups would slow down every other command.
    if words.len() == 1
        || words
            .iter()
            .any(|it| it == "help" || it == "--help" || it == "-h")
    {
        command = help::with_groups(command);
    }
    let matches = match_words(&mut command, &mut words)?;
    // kubectl refuses a `run` without a name.
    let run = matches.subcommand_matches("run");
    if run.is_none_or(|run| run.contains_id("name")) {
        kubectl::warn_of_difference(words.get(1..).unwrap_or_default());
    }
    match config::args_with_config(&command, &words, &matches)? {
        None => Cli::from_arg_matches(&matches).map_err(|e| CliError::usage(e.to_string())),
        Some(words) => Ok(Cli::parse_from(words)),
    }
}

/// Matches the words against the commands. As in kubectl, a switch may be written `--all=true`.
fn match_words(command: &mut Command, words: &mut [OsString]) -> CliResult<ArgMatches> {
    loop {
        let error = match command.try_get_matches_from_mut(&*words) {
            Ok(matches) => return Ok(matches),
            Err(error) => error,
        };
        if error.kind() == ErrorKind::TooManyValues
            && let Some(switch) = error.get(ContextKind::InvalidArg).map(ToString::to_string)
            && let Some(word) = words
                .iter_mut()
                .find(|word| **word == *format!("{switch}=true"))
        {
            *word = switch.into();
            continue;
        }
        let arguments = words.get(1..).unwrap_or_default();
        return Err(kubectl::usage_error(&error, arguments).unwrap_or_else(|| error.exit()));
    }
}

fn run(cli: Cli) -> CliResult {
    // Use ring as the only rustls provider, whatever else is linked.
    if rustls::crypto::ring::default_provider()
        .install_default()
        .is_err()
    {
        tracing::debug!("a TLS provider is already installed");
    }
    if let CliCommand::Agent(args) = &cli.command {
        args.join_namespaces()?;
        if args.wants_own_namespaces() {
            crate::up::rootless::enter_own()
                .map_err(|e| CliError::new("cannot enter a user namespace").with_cause(e))?;
        }
    }
    let runtime = build_runtime(&cli.command)
        .map_err(|e| CliError::new("cannot start the async runtime").with_cause(e))?;
    let outcome = runtime.block_on(run_command(cli));
    // A read of standard input cannot be cancelled; do not wait for it.
    runtime.shutdown_background();
    outcome
}

fn build_runtime(command: &CliCommand) -> std::io::Result<Runtime> {
    let threads = match command {
        CliCommand::Server(_) => std::thread::available_parallelism().map_or(2, usize::from),
        CliCommand::Agent(_) => AGENT_THREADS,
        CliCommand::Up(_)
        | CliCommand::Down(_)
        | CliCommand::Status(_)
        | CliCommand::Run(_)
        | CliCommand::Rerun(_)
        | CliCommand::Cancel(_)
        | CliCommand::Runs(_)
        | CliCommand::Apply(_)
        | CliCommand::Create(_)
        | CliCommand::Expose(_)
        | CliCommand::Set(_)
        | CliCommand::Taint(_)
        | CliCommand::Proxy(_)
        | CliCommand::ClusterInfo(_)
        | CliCommand::Config(_)
        | CliCommand::Get(_)
        | CliCommand::Describe(_)
        | CliCommand::Why(_)
        | CliCommand::Queue(_)
        | CliCommand::Console(_)
        | CliCommand::Logs(_)
        | CliCommand::Exec(_)
        | CliCommand::Attach(_)
        | CliCommand::Cp(_)
        | CliCommand::PortForward(_)
        | CliCommand::Top(_)
        | CliCommand::Events(_)
        | CliCommand::Wait(_)
        | CliCommand::Patch(_)
        | CliCommand::Diff(_)
        | CliCommand::Explain(_)
        | CliCommand::Edit(_)
        | CliCommand::Replace(_)
        | CliCommand::Label(_)
        | CliCommand::Annotate(_)
        | CliCommand::Scale(_)
        | CliCommand::Offer(_)
        | CliCommand::Rollout(_)
        | CliCommand::Convert(_)
        | CliCommand::HelloServer(_)
        | CliCommand::Auth(_)
        | CliCommand::Delete(_)
        | CliCommand::Cordon(_)
        | CliCommand::Defrag(_)
        | CliCommand::Drain(_)
        | CliCommand::Simulate(_)
        | CliCommand::TestCluster
        | CliCommand::Uncordon(_)
        | CliCommand::Member(_)
        | CliCommand::ApiResources(_)
        | CliCommand::Secrets(_)
        | CliCommand::Provision(_)
        | CliCommand::Doctor(_)
        | CliCommand::Backup(_)
        | CliCommand::Claim(_)
        | CliCommand::Image(_)
        | CliCommand::Token(_)
        | CliCommand::Completion(_)
        | CliCommand::Man(_)
        | CliCommand::Snapshot(_)
        | CliCommand::Recovery(_)
        | CliCommand::Version(_) => return Builder::new_current_thread().enable_all().build(),
    };
    Builder::new_multi_thread()
        .worker_threads(threads.max(2))
        .on_thread_park(crate::heap::release_if_due)
        .enable_all()
        .build()
}

/// Runs the parsed command.
async fn run_command(cli: Cli) -> CliResult {
    let outer = cli.connect;
    // Box each future, so that this function's future is not as large as the largest command.
    match cli.command {
        CliCommand::Up(args) => Box::pin(up::run(*args)).await,
        CliCommand::Down(args) => Box::pin(up::down::run(args, &outer)).await,
        CliCommand::Status(args) => Box::pin(up::status::run(args, &outer)).await,
        CliCommand::Apply(args) => Box::pin(apply::run(*args, &outer)).await,
        CliCommand::Run(args) => Box::pin(run::run(*args, &outer)).await,
        CliCommand::Rerun(args) => Box::pin(rerun::run(*args, &outer)).await,
        CliCommand::Cancel(args) => Box::pin(cancel::run(args, &outer)).await,
        CliCommand::Runs(args) => Box::pin(runs::run(args, &outer)).await,
        CliCommand::Create(args) => Box::pin(create::run(*args, &outer)).await,
        CliCommand::Expose(args) => Box::pin(expose::run(*args, &outer)).await,
        CliCommand::Set(args) => Box::pin(set::run(*args, &outer)).await,
        CliCommand::Taint(args) => Box::pin(taint::run(args, &outer)).await,
        CliCommand::Proxy(args) => Box::pin(proxy::run(args, &outer)).await,
        CliCommand::ClusterInfo(args) => Box::pin(cluster_info::run(args, &outer)).await,
        CliCommand::Config(args) => contexts::run(args, &outer),
        CliCommand::Get(args) => Box::pin(get::run(*args, &outer)).await,
        CliCommand::Describe(args) => Box::pin(describe::run(args, &outer)).await,
        CliCommand::Why(args) => Box::pin(why::run(args, &outer)).await,
        CliCommand::Queue(args) => Box::pin(queue::run(args, &outer)).await,
        CliCommand::Console(args) => Box::pin(console::run(args, &outer)).await,
        CliCommand::Logs(args) => Box::pin(logs::run(args, &outer)).await,
        CliCommand::Exec(args) => Box::pin(exec::run(args, &outer)).await,
        CliCommand::Attach(args) => Box::pin(attach::run(args, &outer)).await,
        CliCommand::Cp(args) => Box::pin(cp::run(args, &outer)).await,
        CliCommand::PortForward(args) => Box::pin(forward::run(args, &outer)).await,
        CliCommand::Top(args) => Box::pin(top::run(args, &outer)).await,
        CliCommand::Events(args) => Box::pin(events::run(args, &outer)).await,
        CliCommand::Wait(args) => Box::pin(wait::run(args, &outer)).await,
        CliCommand::Patch(args) => Box::pin(patch::run(args, &outer)).await,
        CliCommand::Diff(args) => Box::pin(diff::run(args, &outer)).await,
        CliCommand::Explain(args) => Box::pin(explain::run(args, &outer)).await,
        CliCommand::Edit(args) => Box::pin(edit::run(args, &outer)).await,
        CliCommand::Replace(args) => Box::pin(replace::run(args, &outer)).await,
        CliCommand::Label(args) => Box::pin(label::run(args, &outer, MetadataField::Label)).await,
        CliCommand::Annotate(args) => {
            Box::pin(label::run(args, &outer, MetadataField::Annotation)).await
        }
        CliCommand::Scale(args) => Box::pin(scale::run(args, &outer)).await,
        CliCommand::Offer(args) => Box::pin(offer::run(*args, &outer)).await,
        CliCommand::Rollout(args) => Box::pin(rollout::run(*args, &outer)).await,
        CliCommand::Convert(args) => convert::run(&args),
        CliCommand::HelloServer(args) => Box::pin(hello_server::run(args)).await,
        CliCommand::Auth(args) => Box::pin(auth::run(args, &outer)).await,
        CliCommand::Delete(args) => Box::pin(delete::run(args, &outer)).await,
        CliCommand::Cordon(args) => Box::pin(cordon::run(args, &outer, true)).await,
        CliCommand::Drain(args) => Box::pin(drain::run(args, &outer)).await,
        CliCommand::Uncordon(args) => Box::pin(cordon::run(args, &outer, false)).await,
        CliCommand::Defrag(args) => Box::pin(defrag::run(args, &outer)).await,
        CliCommand::Simulate(args) => simulate::run(&args),
        CliCommand::TestCluster => test_cluster::run().await,
        CliCommand::Member(args) => Box::pin(member::run(args, &outer)).await,
        CliCommand::Recovery(args) => Box::pin(recovery::run(args, &outer)).await,
        CliCommand::Snapshot(args) => Box::pin(snapshot::run(args, &outer)).await,
        CliCommand::Secrets(args) => Box::pin(secrets::run(args, &outer)).await,
        CliCommand::ApiResources(args) => Box::pin(resources::run(args, &outer)).await,
        CliCommand::Server(args) => Box::pin(server::run(*args)).await,
        CliCommand::Agent(args) => Box::pin(agent::run(*args)).await,
        CliCommand::Provision(args) => Box::pin(provision::run(*args, &outer)).await,
        CliCommand::Doctor(args) => Box::pin(doctor::run(args, &outer)).await,
        CliCommand::Backup(args) => Box::pin(crate::command::backup::run(*args, &outer)).await,
        CliCommand::Claim(args) => Box::pin(crate::command::claim::run(*args, &outer)).await,
        CliCommand::Image(args) => Box::pin(crate::command::image::run(*args, &outer)).await,
        CliCommand::Token(args) => Box::pin(token::run(args, &outer)).await,
        CliCommand::Completion(args) => completion::run(&args, Cli::command()),
        CliCommand::Man(args) => man::run(&args, Cli::command()),
        CliCommand::Version(args) => Box::pin(version::run(args, &outer)).await,
    }
}
