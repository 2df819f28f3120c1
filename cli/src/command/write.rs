//! What the commands that build or change an object from flags share: `--dry-run`, `-o` and the write.

use serde_json::Value;
use stoa_objects::strategic::three_way::merge_patch;

use super::apply::DryRun;
use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output::{self, OutputFormat};
use crate::target::{TargetObject, collection_of};

/// Maximum attempts when a controller writes the same object concurrently.
const ATTEMPTS_MAX: usize = 10;

/// Flags of a write.
#[derive(Debug, clap::Args)]
pub(super) struct WriteFlags {
    /// Write nothing, and show the result as built locally (client) or by the server (server)
    #[arg(long, global = true, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_name = "WHERE")]
    pub(super) dry_run: DryRun,
    /// Output format: yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, global = true, value_name = "FORM")]
    pub(super) output: Option<OutputFormat>,
}

/// Makes a connection flag of a command available in its subcommands.
pub(super) fn share_connection_flag(flag: clap::Arg) -> clap::Arg {
    match flag.get_help_heading() {
        Some("Connection") => flag.global(true),
        Some(_) | None => flag,
    }
}

impl WriteFlags {
    /// Creates an object that was built from flags. A client dry run needs no cluster.
    pub(super) async fn create(
        &self,
        connect: &ConnectionFlags,
        mut object: Value,
        verb: &str,
    ) -> CliResult {
        TargetName::new(ObjectIdentity::of(&object).name)?;
        if self.dry_run == DryRun::Client {
            if let Some(namespace) = &connect.namespace
                && object["kind"] != "Namespace"
            {
                object["metadata"]["namespace"] = namespace.as_str().into();
            }
            return self.print(&object, verb);
        }
        let cluster = connect.cluster().await?;
        let kinds = Kinds::discover(&cluster).await?;
        let (kind, namespace) = collection_of(&cluster, &kinds, &object)?;
        let path = kind.collection_path(Some(&namespace));
        let request = CliRequest::post(self.with_params(&path, "stoa-create"), &object);
        self.print(&cluster.write(request).await?, verb)
    }

    /// Reads an object, and writes what `edit` changes in it.
    pub(super) async fn update(
        &self,
        cluster: &ClusterConnection,
        target: &TargetObject,
        (manager, verb): (&str, &str),
        edit: impl Fn(&mut Value) -> CliResult,
    ) -> CliResult {
        let mut attempts = 1..ATTEMPTS_MAX;
        loop {
            let live = cluster.fetch(CliRequest::get(target.path())).await?;
            let mut wanted = live.clone();
            edit(&mut wanted)?;
            if wanted == live {
                return self.print(&live, "unchanged");
            }
            if self.dry_run == DryRun::Client {
                return self.print(&wanted, verb);
            }
            // The patch replaces whole lists, so it is valid only for the version that was read.
            let mut patch = Value::from(merge_patch(&live, &wanted));
            patch["metadata"]["resourceVersion"] =
                ObjectIdentity::of(&live).resource_version.into();
            let path = self.with_params(&target.path(), manager);
            match cluster
                .send(CliRequest::patch(path, MERGE_PATCH, &patch))
                .await
            {
                Ok(response) => {
                    output::warn(&response.warnings);
                    return self.print(&response.value, verb);
                }
                Err(e) if e.is_conflict() && attempts.next().is_some() => {}
                Err(e) => return Err(cluster.to_cli_error(e)),
            }
        }
    }

    /// Adds the query parameters of the write to a path.
    pub(super) fn with_params(&self, path: &str, manager: &str) -> String {
        let dry_run = (self.dry_run == DryRun::Server).then_some(("dryRun", "All"));
        let path = with_query(path, &[("fieldManager", manager)]);
        with_query(&path, dry_run.as_slice())
    }

    /// Prints the object, or a line such as `deployment.apps/web created`.
    pub(super) fn print(&self, object: &Value, verb: &str) -> CliResult {
        let header = ObjectHeader::of(object);
        let label = header.kind_label();
        let name = header.metadata.name;
        match &self.output {
            Some(form) => form.print(object, &label),
            None => output::line(&format!("{label}/{name} {verb}{}", self.dry_run.suffix())),
        }
    }
}

/// Splits `KEY=VALUE`.
pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
