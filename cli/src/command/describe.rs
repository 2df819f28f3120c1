//! `stoa describe`.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Map, Value};
use stoa_manifests::codec;
use stoa_manifests::kinds::Task;
use stoa_objects::metadata::LAST_APPLIED;
use stoa_why::explain;

use super::events;
use crate::cluster::{CliRequest, ClusterConnection, JSON, REQUESTS_MAX};
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::header::{ObjectIdentity, object_meta};
use crate::kinds::DiscoveredKind;
use crate::name::TargetName;
use crate::output::{self, Grid};
use crate::selection::{Selected, SelectionArgs, overlapped, run_all};

/// Flags of `describe`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND [NAME...] or KIND/NAME...; a NAME that no object has is a prefix
    #[arg(required = true, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// Label selector, e.g. app=demo,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS")]
    selector: Option<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `describe`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let selection = SelectionArgs {
        labels: args.selector.as_deref(),
        kind_means_all: true,
        is_read_only: true,
        ..SelectionArgs::of(&args.words)
    };
    let Selected {
        cluster,
        targets,
        mut failure,
    } = selection.resources(&args.connect.or(outer)).await?;
    let mut printer = DescriptionPrinter {
        cluster: &cluster,
        has_printed: false,
    };

    // The arguments select either collections or named objects.
    for target in targets.iter().filter(|target| target.name.is_none()) {
        let path = target.kind.collection_path(Some(&cluster.namespace));
        let mut pages = cluster.pages(&selection.with_selectors(&path), JSON);
        while let Some(Some(page)) =
            failure.check(pages.next().await.map_err(|e| cluster.to_cli_error(e)))
        {
            let objects = page.decode().map(|object| (&target.kind, object));
            printer.print(objects).await?;
        }
    }
    let reads = targets.iter().filter_map(|target| {
        let name = target.name.as_ref()?;
        Some(named_objects(&cluster, &target.kind, name))
    });
    let named = run_all(reads, &mut failure).await;
    printer.print(named.into_iter().flatten()).await?;

    if !printer.has_printed && failure.result().is_ok() {
        output::note("No resources found");
    }
    failure.result()
}

/// Returns the object with this name, or else those whose names begin with it.
async fn named_objects<'a>(
    cluster: &ClusterConnection,
    kind: &'a DiscoveredKind,
    name: &TargetName,
) -> CliResult<Vec<(&'a DiscoveredKind, Value)>> {
    let request = CliRequest::get(kind.object_path(&cluster.namespace, name));
    let missing = match cluster.send(request).await {
        Ok(response) => return Ok(vec![(kind, response.value)]),
        Err(e) if e.is_not_found() => cluster.to_cli_error(e),
        Err(e) => return Err(cluster.to_cli_error(e)),
    };

    let mut found = Vec::new();
    let path = kind.collection_path(Some(&cluster.namespace));
    let listed = cluster.for_each_item(&path, |object: Value| {
        if ObjectIdentity::of(&object).name.starts_with(&**name) {
            found.push((kind, object));
        }
    });
    // A user who may not list the kind gets the error about the name.
    if listed.await.is_err() || found.is_empty() {
        return Err(missing);
    }
    Ok(found)
}

/// Prints descriptions, with an empty line between them.
struct DescriptionPrinter<'a> {
    cluster: &'a ClusterConnection,
    has_printed: bool,
}

impl DescriptionPrinter<'_> {
    async fn print<'k>(
        &mut self,
        objects: impl Iterator<Item = (&'k DiscoveredKind, Value)>,
    ) -> CliResult {
        let cluster = self.cluster;
        let reads = objects.map(async |(kind, object)| {
            // A user may read an object without its events, as a tenant does its pool.
            let events = events::for_object(cluster, kind, &object).await;
            let events = events.unwrap_or_else(|error| {
                output::warn(&[format!("the events are not shown: {error}")]);
                Vec::new()
            });
            Ok(describe(kind, &object, &events))
        });

        let mut descriptions = overlapped(REQUESTS_MAX, reads);
        while let Some(mut lines) = descriptions.try_next().await? {
            if std::mem::replace(&mut self.has_printed, true) {
                lines.insert(0, String::new());
            }
            output::lines(&lines)?;
        }
        Ok(())
    }
}

fn describe(kind: &DiscoveredKind, object: &Value, events: &[Event]) -> Vec<String> {
    let mut out = Vec::new();
    write_metadata(kind, object, &mut out);
    write_section("Spec", &object["spec"], &mut out);
    let mut status = object["status"].clone();
    let conditions = status.as_object_mut().and_then(|s| s.remove("conditions"));
    if let Some(status) = status.as_object_mut() {
        status.remove("waiting");
    }
    write_section("Status", &status, &mut out);
    for (key, value) in object.as_object().unwrap_or(&Map::new()) {
        if key == "data" && kind.group.is_empty() && kind.kind == "Secret" {
            write_section(key, &value_sizes(value), &mut out);
        } else if !["apiVersion", "kind", "metadata", "spec", "status"].contains(&key.as_str()) {
            write_section(key, value, &mut out);
        }
    }
    if let Some(Value::Array(conditions)) = conditions {
        out.push("Conditions:".to_owned());
        out.extend(indented_table(conditions_grid(&conditions)));
    }
    if kind.kind == "Task"
        && let Ok(task) = codec::from_value::<Task>(object)
    {
        out.push("Why:".to_owned());
        out.extend(
            stoa_why::lines(&explain::task(&task))
                .into_iter()
                .map(|line| format!("  {line}")),
        );
    }
    if events.is_empty() {
        out.push("Events:  <none>".to_owned());
    } else {
        out.push("Events:".to_owned());
        out.extend(indented_table(events::grid(events)));
    }
    out
}

/// Replaces each value of a Secret with its size.
fn value_sizes(data: &Value) -> Value {
    let data: BTreeMap<String, ByteString> = codec::from_value(data).unwrap_or_default();
    let sizes = data.into_iter();
    sizes
        .map(|(key, value)| (key, format!("{} bytes", value.0.len())))
        .collect()
}

fn indented_table(mut grid: Grid) -> Vec<String> {
    grid.drain()
        .into_iter()
        .map(|line| format!("  {line}"))
        .collect()
}

fn write_metadata(kind: &DiscoveredKind, object: &Value, out: &mut Vec<String>) {
    let metadata = object_meta(object);
    let mut line = |label: &str, value: Option<String>| {
        out.extend(value.map(|value| format!("{:<14}{value}", format!("{label}:"))));
    };
    let time = |time: Time| time.0.to_string();
    line("Name", metadata.name);
    line("Namespace", metadata.namespace);
    line(
        "Kind",
        Some(format!("{} ({})", kind.kind, kind.api_version())),
    );
    line("Labels", format_map(metadata.labels));
    line("Annotations", format_map(metadata.annotations));
    line("Created", metadata.creation_timestamp.map(time));
    line("Deleted", metadata.deletion_timestamp.map(time));
    line("Finalizers", metadata.finalizers.map(|all| all.join(", ")));
    line("UID", metadata.uid);
    line("Generation", metadata.generation.map(|n| n.to_string()));
    for owner in metadata.owner_references.into_iter().flatten() {
        line("Owned by", Some(format!("{}/{}", owner.kind, owner.name)));
    }
}

/// Formats a map as `a=b c=d`, without the last-applied annotation.
fn format_map(map: Option<BTreeMap<String, String>>) -> Option<String> {
    let shown = map?.into_iter().filter(|(key, _)| key != LAST_APPLIED);
    let text: Vec<_> = shown.map(|(key, value)| format!("{key}={value}")).collect();
    (!text.is_empty()).then(|| text.join("  "))
}

fn write_section(title: &str, value: &Value, out: &mut Vec<String>) {
    let empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
    if !empty {
        out.push(format!("{title}:"));
        let yaml = stoa_manifests::decode::to_yaml(value);
        out.extend(yaml.trim_end().lines().map(|line| format!("  {line}")));
    }
}

fn conditions_grid(conditions: &[Value]) -> Grid {
    let mut grid = Grid::new(&["TYPE", "STATUS", "REASON", "SINCE", "MESSAGE"]);
    for condition in conditions {
        let cell = |key: &str| condition[key].as_str().unwrap_or_default().to_owned();
        let keys = ["type", "status", "reason", "lastTransitionTime", "message"];
        grid.add_row(keys.map(cell).to_vec());
    }
    grid
}
