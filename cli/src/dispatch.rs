//! Parses the command line, starts the Tokio runtime, and runs the subcommand.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches};
use tokio::runtime::{Builder, Runtime};

use crate::args::{Cli, CliCommand};
use crate::command::label::MetadataField;
use crate::command::{
    apply, attach, auth, cancel, cluster_info, completion, console, contexts, convert, cordon, cp,
    create, defrag, delete, describe, diff, drain, edit, events, exec, explain, expose, forward,
    get, hello_server, label, logs, man, member, offer, patch, proxy, queue, recovery, replace,
    rerun, resources, rollout, run, runs, scale, secrets, set, simulate, snapshot, taint,
    test_cluster, token, top, version, wait, why,
};
use crate::exit::{CliError, CliResult};
#[cfg(feature = "server")]
use crate::{agent, command::provision, config, doctor, server, up};
use crate::{help, kubectl};

/// Worker threads of an agent: one for watches and status reports, one for slow fsyncs.
const AGENT_THREADS: usize = 2;

const SERVER_COMMANDS: [&str; 7] = [
    "up",
    "down",
    "status",
    "server",
    "agent",
    "doctor",
    "provision",
];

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
    #[cfg(feature = "server")]
    if let Some(words) = config::args_with_config(&command, &words, &matches)? {
        return Ok(<Cli as clap::Parser>::parse_from(words));
    }
    Cli::from_arg_matches(&matches).map_err(|e| CliError::usage(e.to_string()))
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
        // They are unknown only to a build without the feature `server`.
        if let Some(name) = error
            .get(ContextKind::InvalidSubcommand)
            .map(ToString::to_string)
            && words.get(1).is_some_and(|first| *first == *name)
            && SERVER_COMMANDS.contains(&name.as_str())
        {
            let problem = format!("this build has only the client commands, and not `{name}`");
            return Err(CliError::usage(problem).hint("run it on Linux, with the whole program"));
        }
        let arguments = words.get(1..).unwrap_or_default();
        return Err(kubectl::usage_error(&error, arguments).unwrap_or_else(|| error.exit()));
    }
}

fn run(cli: Cli) -> CliResult {
    // Use aws-lc-rs as the only rustls provider, whatever else is linked.
    if rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .is_err()
    {
        tracing::debug!("a TLS provider is already installed");
    }
    #[cfg(feature = "server")]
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

#[cfg(feature = "server")]
fn build_runtime(command: &CliCommand) -> std::io::Result<Runtime> {
    let threads = if matches!(command, CliCommand::Server(_)) {
        std::thread::available_parallelism().map_or(2, usize::from)
    } else if matches!(command, CliCommand::Agent(_)) {
        AGENT_THREADS
    } else {
        return Builder::new_current_thread().enable_all().build();
    };
    Builder::new_multi_thread()
        .worker_threads(threads.max(2))
        .thread_stack_size(stoa_manifests::decode::STACK_BYTES_MIN)
        .on_thread_park(crate::heap::release_if_due)
        .thread_keep_alive(crate::heap::BLOCKING_THREAD_KEEP_ALIVE)
        .enable_all()
        .build()
}

#[cfg(not(feature = "server"))]
fn build_runtime(_command: &CliCommand) -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Runs the parsed command.
async fn run_command(cli: Cli) -> CliResult {
    let outer = cli.connect;
    // Box each future, so that this function's future is not as large as the largest command.
    match cli.command {
        #[cfg(feature = "server")]
        CliCommand::Up(args) => Box::pin(up::run(*args)).await,
        #[cfg(feature = "server")]
        CliCommand::Down(args) => Box::pin(up::down::run(args, &outer)).await,
        #[cfg(feature = "server")]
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
        #[cfg(feature = "server")]
        CliCommand::Server(args) => Box::pin(server::run(*args)).await,
        #[cfg(feature = "server")]
        CliCommand::Agent(args) => Box::pin(agent::run(*args)).await,
        #[cfg(feature = "server")]
        CliCommand::Provision(args) => Box::pin(provision::run(*args, &outer)).await,
        #[cfg(feature = "server")]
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
