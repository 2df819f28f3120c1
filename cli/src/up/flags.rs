//! The flags of `stoa up`, and those with which `up`, `down` and `status` select a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use stoa_manifests::duration::Span;

use super::deleted;
use super::layout::UpDataDir;
use super::plan::AGENTS_MAX;
use super::remembered::RememberedFlags;
use crate::agent::registry::RegistryFlags;
use crate::ambient;
use crate::command::apply::check_manifests;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::local_dirs::{self, UP_DATA_DIR, UP_DATA_DIR_ENV};
use crate::output;
use crate::quote::quoted;
use crate::source::{FieldValidationArg, LoadedManifests, ManifestFlags};

/// Flags of `up`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) manifests: ManifestFlags,
    /// Number of server replicas [default: 1, or the number saved in the data directory]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(super) replicas: Option<u16>,
    /// Number of agents, all on this host [default: 1, or the number saved in the data directory]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=AGENTS_MAX))]
    pub(super) agents: Option<u16>,
    #[command(flatten)]
    dir: UpDataDirFlags,
    /// Return once the cluster is ready and the manifests are applied, also if it was running
    /// already. `stoa down` stops it
    #[arg(short, long, conflicts_with = "exit_when_done")]
    pub(super) detach: bool,
    /// Be the process that --detach leaves running
    #[arg(long, hide = true, requires = "detach")]
    pub(super) in_background: bool,
    /// Exit when all applied tasks and Jobs have finished and all other workloads have rolled out;
    /// the exit code shows whether they succeeded. By default, the data is then in a new temporary directory
    #[arg(long)]
    pub(super) exit_when_done: bool,
    /// With --exit-when-done: give up after this time (exit code 124)
    #[arg(long, value_name = "TIME", requires = "exit_when_done")]
    pub(super) timeout: Option<Span>,
    /// Resources that each agent offers, e.g. 'cpus=4;mem=8Gi' [default: each offers the whole
    /// host]
    #[arg(long, value_name = "RESOURCES", value_parser = checked_resources)]
    agent_resources: Option<String>,
    /// Let the agents offer requested CPUs to revocable tasks once they have been idle for this long
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "5m")]
    oversubscribe: Option<Span>,
    /// Mark an agent as unreachable after this long without a heartbeat [default: 75s]
    #[arg(long, value_name = "TIME")]
    agent_timeout: Option<Span>,
    /// Without root: create no user namespace. Images then do not run, but commands can use sudo
    #[arg(long, env = "STOA_UP_NO_USER_NAMESPACE")]
    no_user_namespace: bool,
    #[command(flatten)]
    registries: RegistryFlags,
    /// Do not use the flags for agents and registries that earlier starts have saved
    #[arg(long)]
    forget_flags: bool,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    pub(super) validate: FieldValidationArg,
}

/// Flags that select a local cluster.
#[derive(Debug, clap::Args)]
pub(super) struct UpDataDirFlags {
    /// Data directory of the cluster [default: ./stoa-data; `status`, and `down` without
    /// --delete-data, also search the parent directories]
    #[arg(long, env = UP_DATA_DIR_ENV, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Use the cluster of this name, which is kept outside any project. Overrides --data-dir
    #[arg(long, value_name = "NAME", value_parser = checked_name)]
    name: Option<String>,
}

impl UpDataDirFlags {
    fn given(&self) -> CliResult<Option<PathBuf>> {
        let named = self.name.as_deref().map(local_dirs::named).transpose()?;
        Ok(named.or_else(|| self.data_dir.clone()))
    }

    /// Warns of a cluster that the user may have meant, and that the command leaves alone.
    fn mention_other_cluster(&self) {
        match (&self.name, &self.data_dir) {
            (Some(_), Some(dir)) => {
                output::warn(&[format!(
                    "--name overrides the data directory {}",
                    dir.display()
                )]);
            }
            (None, None) => {
                let nearest = project_dir();
                if nearest != Path::new(UP_DATA_DIR) {
                    output::warn(&[format!(
                        "using ./{UP_DATA_DIR}; for the cluster above, add `--data-dir {}`",
                        quoted(&nearest)
                    )]);
                }
            }
            (Some(_), None) | (None, Some(_)) => {}
        }
    }

    /// Returns the directory for `down` and `status`, which may not exist. Creates nothing.
    pub(super) fn find(&self, outer: &ConnectionFlags) -> CliResult<UpDataDir> {
        refuse_kubeconfig(outer)?;
        Ok(UpDataDir::at(&self.given()?.unwrap_or_else(project_dir)))
    }

    /// Like [`Self::find`], but never searches upwards: a script in a subdirectory must not delete
    /// its project's cluster.
    pub(super) fn find_to_delete(&self, outer: &ConnectionFlags) -> CliResult<UpDataDir> {
        refuse_kubeconfig(outer)?;
        if outer.namespace.is_some() {
            return Err(CliError::usage(
                "--delete-data deletes a whole cluster, so it takes no namespace",
            )
            .hint("select a cluster with --name, or run `stoa delete namespace NAME`"));
        }
        self.mention_other_cluster();
        Ok(UpDataDir::at(&self.given()?.unwrap_or(UP_DATA_DIR.into())))
    }
}

fn refuse_kubeconfig(outer: &ConnectionFlags) -> CliResult {
    if outer.names_cluster() {
        let text = "this command selects its cluster with --data-dir, not with a kubeconfig";
        return Err(CliError::usage(text));
    }
    Ok(())
}

/// Returns the nearest directory that has, or has had, a cluster. Otherwise it is `./stoa-data`.
fn project_dir() -> PathBuf {
    let has_cluster = |dir: &Path| {
        let layout = UpDataDir::at(dir);
        layout.has_plan() || deleted::has_leftovers(&layout)
    };
    local_dirs::find_in_project(has_cluster).unwrap_or_else(|| UP_DATA_DIR.into())
}

impl Args {
    /// Returns the data directory. It creates only a temporary one.
    pub(super) fn data_dir(&self) -> CliResult<PathBuf> {
        match self.dir.given()? {
            Some(dir) => Ok(dir),
            None if self.exit_when_done => create_temporary_dir(),
            None => Ok(UP_DATA_DIR.into()),
        }
    }

    /// Warns of a cluster that `up` does not use.
    pub(super) fn mention_other_cluster(&self) {
        // The foreground process has warned already, and a temporary cluster is always new.
        if !self.in_background && !self.exit_when_done {
            self.dir.mention_other_cluster();
        }
    }

    /// Makes a named cluster the one that commands use outside a project.
    pub(super) fn select(&self) -> CliResult {
        let Some(name) = &self.dir.name else {
            return Ok(());
        };
        local_dirs::select_named(name)
            .map_err(|e| CliError::new(format!("cannot select the cluster {name}")).with_cause(e))
    }

    /// Reads and validates the manifests.
    pub(super) fn load_manifests(&self) -> CliResult<LoadedManifests> {
        if self.manifests.files.is_empty() {
            return Ok(LoadedManifests::default());
        }
        let loaded = self.manifests.load(self.validate)?;
        check_manifests(&loaded, false)?;
        Ok(loaded)
    }

    /// Returns the flags for this start: the given ones, and the others from `saved`.
    pub(super) fn with_remembered(&self, saved: &RememberedFlags) -> CliResult<RememberedFlags> {
        let given = RememberedFlags {
            agent_resources: self.agent_resources.clone(),
            oversubscribe: self.oversubscribe,
            agent_timeout: self.agent_timeout,
            no_user_namespace: self.no_user_namespace,
            registries: self.registries.to_args()?,
        };
        Ok(if self.forget_flags {
            given.or(&RememberedFlags::default())
        } else {
            given.or(saved)
        })
    }
}

/// Each run gets a new directory, so that leftovers are not mistaken for its results.
fn create_temporary_dir() -> CliResult<PathBuf> {
    let parent = std::env::temp_dir();
    for _ in 0..16 {
        let dir = parent.join(format!("stoa-up-{:08x}", ambient::random() >> 96));
        if fs::create_dir(&dir).is_ok() {
            return Ok(dir);
        }
    }
    Err(
        CliError::new(format!("cannot create a directory in {}", parent.display()))
            .hint("specify one with --data-dir"),
    )
}

/// Validates the flag before anything starts. Returns the text, which the agents parse themselves.
fn checked_resources(text: &str) -> Result<String, String> {
    crate::agent::parse_resources(text).map(|_| text.to_owned())
}

fn checked_name(text: &str) -> Result<String, &'static str> {
    match stoa_manifests::names::dns_subdomain(text) {
        None => Ok(text.to_owned()),
        Some(_) => Err("use lower-case letters, digits, `-` and `.`"),
    }
}
