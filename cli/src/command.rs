//! The subcommands, one per file.

pub(crate) mod apply;

pub(crate) mod run;

pub(crate) mod create;

pub(crate) mod convert;

pub(crate) mod get;

pub(crate) mod describe;

pub(crate) mod why;

pub(crate) mod console;

pub(crate) mod logs;

mod task_stream;

mod pod_choice;

pub(crate) mod exec;

pub(crate) mod attach;

pub(crate) mod cp;

pub(crate) mod forward;

pub(crate) mod top;

pub(crate) mod events;

pub(crate) mod wait;

pub(crate) mod patch;

pub(crate) mod edit;

pub(crate) mod replace;

pub(crate) mod label;

mod selection;

pub(crate) mod scale;

pub(crate) mod rollout;

pub(crate) mod diff;

pub(crate) mod explain;

pub(crate) mod auth;

pub(crate) mod delete;

pub(crate) mod cordon;

pub(crate) mod drain;

pub(crate) mod defrag;

pub(crate) mod simulate;

pub(crate) mod member;

pub(crate) mod snapshot;

pub(crate) mod resources;

pub(crate) mod secrets;

pub(crate) mod token;

pub(crate) mod hello_server;

pub(crate) mod completion;

pub(crate) mod man;

pub(crate) mod version;

use crate::args::{Cli, CliCommand};
use crate::exit::CliResult;
use crate::{agent, server, up};

/// Runs the parsed command.
pub(crate) async fn run(cli: Cli) -> CliResult {
    let outer = cli.connect;
    // Box each future, so that this function's future is not as large as the largest command.
    match cli.command {
        CliCommand::Up(args) => Box::pin(up::run(*args)).await,
        CliCommand::Apply(args) => Box::pin(apply::run(*args, &outer)).await,
        CliCommand::Run(args) => Box::pin(run::run(*args, &outer)).await,
        CliCommand::Create(args) => Box::pin(create::run(args, &outer)).await,
        CliCommand::Get(args) => Box::pin(get::run(args, &outer)).await,
        CliCommand::Describe(args) => Box::pin(describe::run(args, &outer)).await,
        CliCommand::Why(args) => Box::pin(why::run(args, &outer)).await,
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
        CliCommand::Label(args) => {
            Box::pin(label::run(args, &outer, label::MetadataField::Label)).await
        }
        CliCommand::Annotate(args) => {
            Box::pin(label::run(args, &outer, label::MetadataField::Annotation)).await
        }
        CliCommand::Scale(args) => Box::pin(scale::run(args, &outer)).await,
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
        CliCommand::Member(args) => Box::pin(member::run(args, &outer)).await,
        CliCommand::Snapshot(args) => Box::pin(snapshot::run(args, &outer)).await,
        CliCommand::Secrets(args) => Box::pin(secrets::run(args, &outer)).await,
        CliCommand::ApiResources(args) => Box::pin(resources::run(args, &outer)).await,
        CliCommand::Server(args) => Box::pin(server::run(*args)).await,
        CliCommand::Agent(args) => Box::pin(agent::run(*args)).await,
        CliCommand::Token(args) => Box::pin(token::run(args, &outer)).await,
        CliCommand::Completion(args) => completion::run(&args),
        CliCommand::Man(args) => man::run(&args),
        CliCommand::Version(args) => Box::pin(version::run(args, &outer)).await,
    }
}
