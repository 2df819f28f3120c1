//! `stoa get`.

mod follow;

mod format;

use std::time::Duration;

use futures::TryStreamExt;
use serde_json::Value;
use stoa_manifests::jsonpath::JsonPathExpr;
use tokio::time::timeout;

use self::format::{GetFormat, sort_by};
use super::why::fetch_problems;
use crate::cluster::{ACCEPT_TABLE, CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::kinds::DiscoveredKind;
use crate::output::go_template::GoTemplate;
use crate::output::table::{self, TableStyle};
use crate::output::{self, Grid, OutputFormat};
use crate::selection::{ResourceArg, Selected, SelectionArgs};
use crate::source::ManifestFlags;

/// Flags of `get`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND[,KIND...] [NAME...] or KIND/NAME...; `stoa` and `all` are groups of kinds
    #[arg(required_unless_present_any = ["files", "raw"], conflicts_with = "files", value_name = "KIND[/NAME]")]
    words: Vec<String>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Print the response to a GET request for this path, e.g. /version
    #[arg(long, conflicts_with_all = ["words", "files", "output", "template", "watch", "selector", "field_selector", "sort_by", "show_labels", "label_columns"], value_name = "PATH")]
    raw: Option<String>,
    /// Output format: wide, yaml, json, name, jsonpath=TEMPLATE, custom-columns=HEADING:PATH,... or go-template=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<GetFormat>,
    /// The template for -o go-template
    #[arg(long, value_name = "TEMPLATE")]
    template: Option<GoTemplate>,
    /// Sort by this field, e.g. .metadata.creationTimestamp
    #[arg(long, conflicts_with = "watch", value_parser = JsonPathExpr::parse, value_name = "PATH")]
    sort_by: Option<JsonPathExpr>,
    /// Add a column with all labels
    #[arg(long)]
    show_labels: bool,
    /// Add a column for each of these labels
    #[arg(short = 'L', long, value_delimiter = ',', value_name = "KEYS")]
    label_columns: Vec<String>,
    /// Include metadata.managedFields in yaml and json output
    #[arg(long)]
    show_managed_fields: bool,
    /// Watch for changes
    #[arg(short, long)]
    watch: bool,
    /// Label selector, e.g. app=demo,tier!=db
    #[arg(short = 'l', long, conflicts_with = "files", value_name = "LABELS")]
    selector: Option<String>,
    /// Field selector, e.g. spec.agent=a1
    #[arg(long, value_name = "FIELDS")]
    field_selector: Option<String>,
    /// List objects in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Do not print headers
    #[arg(long)]
    no_headers: bool,
    /// Do not fail if an object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `get`.
pub(crate) async fn run(mut args: Args, outer: &ConnectionFlags) -> CliResult {
    args.output = args.format()?;
    let connect = args.connect.clone().or(outer);
    if let Some(path) = &args.raw {
        return print_raw(&connect.cluster_for_reading().await?, path).await;
    }
    let Selected {
        cluster,
        targets,
        mut failure,
    } = args.selection().resources(&connect).await?;
    if args.all_namespaces
        && targets
            .iter()
            .any(|t| t.name.is_some() && t.kind.namespaced)
    {
        return Err(CliError::usage(
            "an object cannot be retrieved by name across all namespaces: omit --all-namespaces",
        ));
    }
    if args.watch {
        failure.result()?;
        return match targets.as_slice() {
            [one] => follow::run(&cluster, &args, one).await,
            _ => Err(CliError::usage(
                "only one kind or object can be watched at a time",
            )),
        };
    }
    match &args.output {
        Some(form) if !args.is_table() => {
            print_objects(&cluster, &args, &targets, form, &mut failure).await?
        }
        Some(_) | None => print_tables(&cluster, &args, &targets, &mut failure).await?,
    }
    failure.result()
}

async fn print_raw(cluster: &ClusterConnection, path: &str) -> CliResult {
    if !path.starts_with('/') {
        return Err(CliError::usage("the path of --raw must start with /"));
    }
    if path == stoa_apiserver::backup::PATH || path.split(['/', '?']).any(|part| part == "secrets")
    {
        output::make_private()?;
    }
    let body = cluster.stream(path).await;
    let mut body = body.map_err(|e| cluster.to_cli_error(e))?;
    while let Some(bytes) = body.try_next().await? {
        output::raw(&bytes)?;
    }
    Ok(())
}

impl Args {
    const fn is_table(&self) -> bool {
        matches!(
            self.output,
            None | Some(GetFormat::Common(OutputFormat::Wide))
        )
    }

    /// Combines `-o` with the flags that refine it.
    fn format(&self) -> CliResult<Option<GetFormat>> {
        let has_labels = self.show_labels || !self.label_columns.is_empty();
        if has_labels && (!self.is_table() || self.template.is_some()) {
            return Err(CliError::usage(
                "--show-labels and -L need a table: omit -o, or use -o wide",
            ));
        }
        match (self.output.clone(), self.template.clone()) {
            (None | Some(GetFormat::Template(None)), template @ Some(_)) => {
                Ok(Some(GetFormat::Template(template)))
            }
            (Some(GetFormat::Template(None)), None) | (Some(_), Some(_)) => Err(CliError::usage(
                "use -o go-template=TEMPLATE, or -o go-template --template TEMPLATE",
            )),
            (Some(GetFormat::Common(form)), None) if self.show_managed_fields => {
                Ok(Some(GetFormat::Common(form.with_managed_fields())))
            }
            (form, None) => Ok(form),
        }
    }

    fn selection(&self) -> SelectionArgs<'_> {
        SelectionArgs {
            manifests: Some(&self.manifests),
            labels: self.selector.as_deref(),
            fields: self.field_selector.as_deref(),
            kind_means_all: true,
            is_read_only: true,
            ..SelectionArgs::of(&self.words)
        }
    }

    /// Returns the path of the target's collection. For a watch, a name becomes a field selector.
    fn collection_path(&self, target: &ResourceArg) -> String {
        let namespace = (!self.all_namespaces).then_some(target.namespace.as_str());
        let path = target.kind.collection_path(namespace);
        match &target.name {
            Some(name) => with_query(
                &path,
                &[("fieldSelector", &format!("metadata.name={name}"))],
            ),
            None => self.selection().with_selectors(&path),
        }
    }

    /// Returns the path of the target object or collection.
    fn path(&self, target: &ResourceArg) -> String {
        let path = match &target.name {
            Some(name) => target.kind.object_path(&target.namespace, name),
            None => self.collection_path(target),
        };
        let needs_objects = self.sort_by.is_some() && self.is_table();
        with_query(
            &path,
            needs_objects
                .then_some(("includeObject", "Object"))
                .as_slice(),
        )
    }

    fn style<'a>(&'a self, kind: &DiscoveredKind, prefix: &'a str) -> TableStyle<'a> {
        TableStyle {
            wide: self.output.is_some(),
            namespaces: self.all_namespaces && kind.namespaced,
            prefix,
            label_columns: &self.label_columns,
            show_labels: self.show_labels,
        }
    }
}

/// Fetches each target. One that fails does not hide the others.
async fn fetch_targets(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    accept: &'static str,
    failure: &mut PartialFailure,
) -> Vec<(DiscoveredKind, Value)> {
    let mut found = Vec::new();
    for target in targets {
        let request = CliRequest::get(args.path(target)).accept(accept);
        let response = match cluster.send(request).await {
            Err(e) if e.is_not_found() && args.ignore_not_found => continue,
            response => failure.check(response.map_err(|e| cluster.to_cli_error(e))),
        };
        found.extend(response.map(|it| (target.kind.clone(), it.value)));
    }
    found
}

async fn print_tables(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    failure: &mut PartialFailure,
) -> CliResult {
    let found = fetch_targets(cluster, args, targets, ACCEPT_TABLE, failure).await;
    let mut kinds: Vec<DiscoveredKind> = Vec::new();
    for (kind, _) in &found {
        if !kinds.contains(kind) {
            kinds.push(kind.clone());
        }
    }
    let mut texts = Vec::new();
    for kind in &kinds {
        let of_kind = found
            .iter()
            .filter(|(k, _)| k == kind)
            .map(|(_, table)| table);
        let prefix = if kinds.len() > 1 {
            format!("{}/", kind.label())
        } else {
            String::new()
        };
        texts.extend(render_tables(
            &of_kind.collect::<Vec<_>>(),
            args,
            args.style(kind, &prefix),
        )?);
    }
    if !texts.is_empty() {
        output::line(&texts.join(if args.no_headers { "\n" } else { "\n\n" }))?;
    } else if failure.result().is_ok() && !args.ignore_not_found {
        print_no_resources(cluster, args, targets);
    }
    if !texts.is_empty() && !args.no_headers {
        Box::pin(warn_of_problems(cluster, args, targets)).await;
    }
    Ok(())
}

/// The health of these kinds depends on other objects, so their tables have no column for it.
async fn warn_of_problems(cluster: &ClusterConnection, args: &Args, targets: &[ResourceArg]) {
    const KINDS: [&str; 3] = ["horizontalpodautoscalers", "ingresses", "services"];
    const TIMEOUT: Duration = Duration::from_secs(3);
    if args.selector.is_some() || args.field_selector.is_some() {
        return;
    }

    for target in targets {
        if !KINDS.contains(&target.kind.plural.as_str()) {
            continue;
        }
        let namespace = if args.all_namespaces {
            None
        } else {
            Some(&*target.namespace)
        };
        let found = timeout(
            TIMEOUT,
            fetch_problems(cluster, namespace, Some(&target.kind.plural)),
        )
        .await;
        for problem in found.into_iter().flatten().flat_map(|list| list.items) {
            let summary = &problem.why.summary;
            if target
                .name
                .as_ref()
                .is_none_or(|name| summary.ends_with(&format!("/{name}")))
            {
                output::warn(&[format!(
                    "{summary}; see `stoa why -n {}`",
                    problem.namespace
                )]);
            }
        }
    }
}

/// Renders the tables of one kind as one table, or returns `None` if there are no rows.
fn render_tables(
    tables: &[&Value],
    args: &Args,
    style: TableStyle<'_>,
) -> CliResult<Option<String>> {
    let rows = tables.iter().flat_map(|table| {
        let objects = table["rows"].as_array().into_iter().flatten();
        objects.zip(table::rows(table, table, style))
    });
    let mut rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        return Ok(None);
    }
    if let Some(path) = &args.sort_by {
        sort_by(&mut rows, path, |(row, _)| &row["object"])?;
    }
    let mut grid = Grid::new(&[]);
    if !args.no_headers {
        grid.add_row(table::headings(tables[0], style));
    }
    rows.into_iter().for_each(|(_, row)| grid.add_row(row));
    Ok(Some(grid.render()))
}

fn print_no_resources(cluster: &ClusterConnection, args: &Args, targets: &[ResourceArg]) {
    if args.all_namespaces || targets.iter().all(|t| !t.kind.namespaced) {
        output::note("No resources found");
    } else {
        output::note(&format!(
            "No resources found in {} namespace.",
            cluster.namespace
        ));
    }
}

async fn print_objects(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    form: &GetFormat,
    failure: &mut PartialFailure,
) -> CliResult {
    let found = fetch_targets(cluster, args, targets, "application/json", failure).await;
    let are_lists = targets.iter().all(|target| target.name.is_none());
    // As in kubectl, standard input and a directory give a List, even of one object. Only a
    // template that would find nothing in that List gets the object.
    let mut files = args.manifests.files.iter();
    let is_stream = files.any(|file| file.as_os_str() == "-" || file.is_dir());
    let is_one_object = matches!(targets, [ResourceArg { name: Some(_), .. }]);
    let mut items: Vec<(String, Value)> = Vec::new();
    for (kind, mut value) in found {
        let label = kind.label();
        let objects = match value.get_mut("items") {
            Some(Value::Array(inner)) if are_lists => std::mem::take(inner),
            Some(_) | None => vec![value],
        };
        let objects = objects.into_iter();
        items.extend(objects.map(|item| (label.clone(), with_type_meta(item, &kind))));
    }
    if items.is_empty() && args.ignore_not_found {
        return Ok(());
    }
    if let Some(path) = &args.sort_by {
        sort_by(&mut items, path, |(_, item)| item)?;
    }
    let mut grid = form.grid(args.no_headers);
    let prints_each = match form {
        GetFormat::Common(OutputFormat::Name) | GetFormat::Columns(_) => true,
        GetFormat::Template(Some(template)) if template.is_for_one_object() => is_one_object,
        GetFormat::Common(_) | GetFormat::Template(_) => is_one_object && !is_stream,
    };
    if prints_each {
        items
            .iter()
            .try_for_each(|(label, item)| form.print(item, label, &mut grid))?;
    } else {
        let items: Vec<_> = items.into_iter().map(|(_, item)| item).collect();
        if is_one_object && let GetFormat::Common(form) = form {
            return form.print_manifests(&items);
        }
        form.print(&output::format::list(&items), "", &mut grid)?;
    }
    output::lines(&grid.drain())
}

/// Adds `apiVersion` and `kind`, which list items omit.
fn with_type_meta(mut item: Value, kind: &DiscoveredKind) -> Value {
    if item["kind"].is_null() {
        item["apiVersion"] = Value::String(kind.api_version());
        item["kind"] = Value::String(kind.kind.clone());
    }
    item
}
