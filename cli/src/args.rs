//! The command-line interface. Unfinished commands are not listed.

use clap::{Parser, Subcommand};

use crate::command::{
    apply, attach, auth, cancel, cluster_info, completion, console, contexts, convert, cordon, cp,
    create, defrag, delete, describe, diff, drain, edit, events, exec, explain, expose, forward,
    get, hello_server, label, logs, man, member, offer, patch, proxy, queue, recovery, replace,
    rerun, resources, rollout, run, runs, scale, secrets, set, simulate, snapshot, taint, token,
    top, version, wait, why,
};
use crate::connect::ConnectionFlags;
#[cfg(feature = "server")]
use crate::{agent, command::provision, doctor, server, up};

/// A single-binary cluster manager: two-level scheduling behind the Kubernetes API, with state in
/// Raft.
#[derive(Debug, Parser)]
#[command(
    name = "stoa",
    version = crate::build_info::VERSION,
    propagate_version = true,
    arg_required_else_help = true,
    max_term_width = 100,
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 object not found, 124 timed out."
)]
pub(crate) struct Cli {
    /// Connection flags given before the subcommand.
    #[command(flatten)]
    pub(crate) connect: ConnectionFlags,
    /// The subcommand.
    #[command(subcommand)]
    pub(crate) command: CliCommand,
}

/// The subcommands, in the order of the groups in `help.rs`.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Run a whole cluster on this host: servers, agents, and the manifests given with -f
    #[cfg(feature = "server")]
    Up(Box<up::Args>),
    /// Stop the cluster of `stoa up` and all that it runs, and keep its data
    #[cfg(feature = "server")]
    Down(up::down::Args),
    /// Show the cluster of `stoa up` (exit code 0 if it is healthy, 1 if not, 3 if it is not running)
    #[cfg(feature = "server")]
    Status(up::status::Args),
    /// Run a command or a script as a task, optionally in an image, and print its output
    Run(Box<run::Args>),
    /// Run again what has failed: a task, a group, or the failed indexes of an array
    Rerun(Box<rerun::Args>),
    /// Stop a task, a group, an array or some of its indexes, and keep their runs and logs
    Cancel(cancel::Args),
    /// Create or update objects from manifests
    Apply(Box<apply::Args>),
    /// Show what applying manifests would change (exit code 1 if there are differences)
    Diff(diff::Args),
    /// Create objects from manifests or from flags; fails if they already exist
    Create(Box<create::Args>),
    /// Create a Service for a Deployment, a Pod or a task
    Expose(Box<expose::Args>),
    /// Upload images to the agents without a registry, and list or remove them
    Image(Box<crate::command::image::Args>),
    /// Print the manifests for Marathon apps, groups and pods, and for Chronos jobs
    Convert(convert::Args),
    /// Follow, list, undo, restart or pause the updates of a Deployment, StatefulSet or DaemonSet
    Rollout(Box<rollout::Args>),
    /// Set the number of replicas of an object
    Scale(scale::Args),
    /// Accept or decline the offers of an external framework
    Offer(Box<offer::Args>),
    /// Wait for a condition on objects
    Wait(wait::Args),
    /// Delete objects
    Delete(delete::Args),
    /// List or show objects
    Get(Box<get::Args>),
    /// Show details of an object: spec, status, conditions, why it is pending, and events
    Describe(describe::Args),
    /// List what is wrong, or explain the state of an object, e.g. why a task is pending
    Why(why::Args),
    /// List the work that waits, in order, with its cause and expected start
    Queue(queue::Args),
    /// List each run's user, times, usage, host and result
    Runs(runs::Args),
    /// Show the usage of agents, tasks, pools, clients or namespaces
    Top(top::Args),
    /// Show events, oldest first
    Events(events::Args),
    /// Open the web console, with a link that signs you in
    Console(console::Args),
    /// Show the documentation of a kind and its fields
    Explain(explain::Args),
    /// Print the logs of a Pod, a workload or a task
    Logs(logs::Args),
    /// Run a command in a Pod or a task, e.g. `stoa exec -it POD -- sh`
    Exec(exec::Args),
    /// Attach to the input and output of a running Pod or task
    Attach(attach::Args),
    /// Copy files to or from a Pod or a task
    Cp(cp::Args),
    /// Forward local ports to a Pod, a Service or a task
    PortForward(forward::Args),
    /// Serve the API on localhost, with your credentials
    Proxy(proxy::Args),
    /// Set the images, variables or resources of a workload's containers
    Set(Box<set::Args>),
    /// Update fields of an object
    Patch(patch::Args),
    /// Edit an object in your editor
    Edit(edit::Args),
    /// Replace existing objects from manifests
    Replace(replace::Args),
    /// Set and remove labels
    Label(label::Args),
    /// Set and remove annotations
    Annotate(label::Args),
    /// Run one replica: the API server, the store and, on the leader, the controllers
    #[cfg(feature = "server")]
    Server(Box<server::Args>),
    /// Run an agent, which offers this host's resources and runs tasks
    #[cfg(feature = "server")]
    Agent(Box<agent::Args>),
    /// Check whether this host can run Stoa and reach its cluster; changes nothing
    #[cfg(feature = "server")]
    Doctor(doctor::Args),
    /// Create join tokens
    Token(token::Args),
    /// Check permissions and identity, and manage credentials
    Auth(auth::Args),
    /// Mark an agent as unschedulable
    Cordon(cordon::Args),
    /// Cordon an agent and move its tasks to other agents
    Drain(drain::Args),
    /// Mark an agent as schedulable, and cancel any drain
    Uncordon(cordon::Args),
    /// Add and remove the taints of nodes
    Taint(taint::Args),
    /// Manage the Raft members (replicas)
    Member(member::Args),
    /// Back up all objects to a file, or restore a new cluster from one
    Snapshot(snapshot::Args),
    /// After a restore, list what is newer than the snapshot, and keep or discard it
    Recovery(recovery::Args),
    /// Back up a namespace with its claims and images, or restore it
    Backup(Box<crate::command::backup::Args>),
    /// Export or import the files of a local claim, to back it up or move it
    Claim(Box<crate::command::claim::Args>),
    /// Manage encryption at rest
    Secrets(secrets::Args),
    /// Start and stop the hosts of an AgentGroup, with your commands or in another cluster
    #[cfg(feature = "server")]
    Provision(Box<provision::Args>),
    /// Show which tasks would have to move so that larger ones fit
    Defrag(defrag::Args),
    /// Simulate scheduling a synthetic workload or a trace on virtual agents, and show wait times
    Simulate(simulate::Args),
    /// Run a cluster in virtual time for the tests of a Python scheduler, which start this command
    TestCluster,
    /// List the kinds that the server supports
    ApiResources(resources::Args),
    /// Show the address of the cluster, if it responds
    ClusterInfo(cluster_info::Args),
    /// Show the kubeconfig, and select or change its contexts
    Config(contexts::Args),
    /// Respond to every HTTP request with one line; the examples run it as a service
    HelloServer(hello_server::Args),
    /// Print a shell completion script
    Completion(completion::Args),
    /// Print the man page, or write the pages of all commands to a directory
    Man(man::Args),
    /// Show the client and server versions
    Version(version::Args),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
