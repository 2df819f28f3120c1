//! `stoa edit`: opens the object in an editor, and sends the user's changes as a merge patch.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value};
use stoa_manifests::decode;
use stoa_objects::strategic::three_way::merge_patch;

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::effect::{self, WriteMode};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::name::TargetName;
use crate::selection::SelectionArgs;
use crate::target::TargetObject;
use crate::{ambient, output};

/// Flags of `edit`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME or KIND/NAME...
    #[arg(required = true, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// Subresource, e.g. status
    #[arg(long, value_name = "NAME")]
    subresource: Option<TargetName>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `edit`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.or(outer);
    let selected = SelectionArgs::of(&args.words).objects(&connect).await?;
    for target in &selected.targets {
        edit_object(&selected.cluster, target, args.subresource.as_ref()).await?;
    }
    Ok(())
}

async fn edit_object(
    cluster: &ClusterConnection,
    target: &TargetObject,
    subresource: Option<&TargetName>,
) -> CliResult {
    let path = target.subresource_path(subresource);
    let mut live = cluster.fetch(CliRequest::get(&path)).await?;
    if let Some(metadata) = live["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    let yaml = decode::to_yaml(&live);
    let intro = "# Edit the object below. Lines that start with # are ignored, and an empty file cancels \
         the edit.\n";
    let edited = edit_text(&format!("{intro}{yaml}"))?;
    let label = target.label();
    let wanted = decode::parse_value(&edited).map_err(|e| {
        CliError::new("the edited file is not valid YAML; nothing was changed").with_cause(e)
    })?;
    if wanted.is_null() {
        return output::line(&format!("{label} not changed: the file is empty"));
    }
    let mut patch = merge_patch(&live, &wanted);
    if patch.is_empty() {
        return output::line(&format!("{label} not changed"));
    }
    // The patch must not overwrite a change that somebody else made meanwhile.
    let metadata = patch
        .entry("metadata")
        .or_insert_with(|| Value::Object(Map::new()));
    metadata["resourceVersion"] = ObjectIdentity::of(&live).resource_version.into();
    let manager = [("fieldManager", "stoa-edit"), ("fieldValidation", "Strict")];
    let request = CliRequest::patch(
        with_query(&path, &manager),
        MERGE_PATCH,
        &Value::Object(patch),
    );
    let stored = cluster.write(request).await?;
    let effect = effect::suffix(&target.kind.kind, &live, &stored, WriteMode::Persisted);
    output::line(&format!("{label} edited{effect}"))
}

/// Opens the text in the user's editor, and returns what the user saved.
fn edit_text(text: &str) -> CliResult<Vec<u8>> {
    let failed =
        |e: std::io::Error| CliError::new("cannot access the temporary file").with_cause(e);
    let dir = std::env::temp_dir().join(format!("stoa-edit-{:x}", ambient::random()));
    // The object may be a Secret, which other users of this host must not read.
    DirBuilder::new().mode(0o700).create(&dir).map_err(failed)?;
    let file = dir.join("object.yaml");
    let edited = std::fs::write(&file, text)
        .map_err(failed)
        .and_then(|()| run_editor(&file))
        .and_then(|()| std::fs::read(&file).map_err(failed));
    // A leftover temporary directory is harmless.
    _ = std::fs::remove_dir_all(&dir);
    edited
}

#[expect(
    clippy::disallowed_methods,
    reason = "the editor is not a task, and needs this terminal"
)]
fn run_editor(file: &Path) -> CliResult {
    let named = ["STOA_EDITOR", "KUBE_EDITOR", "EDITOR", "VISUAL"];
    let editor = named.iter().find_map(|name| std::env::var(name).ok());
    let editor = editor.filter(|text| !text.trim().is_empty());
    let editor = editor.unwrap_or_else(|| "vi".to_owned());
    // Use a shell, because EDITOR may contain flags.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{editor} \"$1\""))
        .arg("sh")
        .arg(file)
        .status()
        .map_err(|e| CliError::new(format!("cannot run the editor {editor:?}")).with_cause(e))?;
    if status.success() {
        return Ok(());
    }
    Err(CliError::new(format!(
        "the editor {editor:?} failed with {status}; nothing was changed"
    ))
    .hint("set EDITOR to use a different editor"))
}
