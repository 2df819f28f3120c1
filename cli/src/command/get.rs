//! `stoa get`.

mod follow;

use serde_json::Value;

use crate::cluster::{ACCEPT_TABLE, CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::output::table::{self, TableStyle};
use crate::output::{self, Grid, OutputFormat, format};
use crate::target::{self, ResourceArg};

/// Flags of `get`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND[,KIND...] [NAME...] or KIND/NAME...; `stoa` and `all` are groups of kinds
    #[arg(required = true, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// Output format: wide, yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    /// Include metadata.managedFields in yaml and json output
    #[arg(long)]
    show_managed_fields: bool,
    /// Watch for changes
    #[arg(short, long)]
    watch: bool,
    /// Label selector, e.g. app=demo,tier!=db
    #[arg(short = 'l', long, value_name = "LABELS")]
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
    if args.show_managed_fields {
        args.output = args.output.map(OutputFormat::with_managed_fields);
    }
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let mut targets = target::parse(&kinds, &args.words)?;
    // A category may include kinds that cannot be listed.
    targets.retain(|t| t.name.is_some() || t.kind.verbs.iter().any(|verb| verb == "list"));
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
        return match targets.as_slice() {
            [one] => follow::run(&cluster, &args, one).await,
            _ => Err(CliError::usage(
                "only one kind or object can be watched at a time",
            )),
        };
    }
    match &args.output {
        None | Some(OutputFormat::Wide) => print_tables(&cluster, &args, &targets).await,
        Some(form) => print_objects(&cluster, &args, &targets, form).await,
    }
}

impl Args {
    /// Returns the path of the target's collection. For a watch, a name becomes a field selector.
    fn collection_path(&self, cluster: &ClusterConnection, target: &ResourceArg) -> String {
        let namespace = (!self.all_namespaces).then_some(cluster.namespace.as_str());
        let name = target
            .name
            .as_ref()
            .map(|name| format!("metadata.name={name}"));
        let fields: Vec<_> = self.field_selector.iter().chain(&name).cloned().collect();
        let mut path = target.kind.collection_path(namespace);
        if let Some(labels) = &self.selector {
            path = with_query(&path, &[("labelSelector", labels)]);
        }
        if !fields.is_empty() {
            path = with_query(&path, &[("fieldSelector", &fields.join(","))]);
        }
        path
    }

    /// Returns the path of the target object or collection.
    fn path(&self, cluster: &ClusterConnection, target: &ResourceArg) -> String {
        match &target.name {
            Some(name) => target.kind.object_path(&cluster.namespace, name),
            None => self.collection_path(cluster, target),
        }
    }

    fn style<'a>(&self, kind: &DiscoveredKind, prefix: &'a str) -> TableStyle<'a> {
        TableStyle {
            wide: self.output == Some(OutputFormat::Wide),
            namespaces: self.all_namespaces && kind.namespaced,
            prefix,
        }
    }
}

/// Fetches each target. Missing objects are collected into one error and do not hide the others.
async fn fetch_targets(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    accept: &'static str,
) -> CliResult<(Vec<(DiscoveredKind, Value)>, Option<CliError>)> {
    let mut found = Vec::new();
    let mut missing = Vec::new();
    for target in targets {
        let request = CliRequest::get(args.path(cluster, target)).accept(accept);
        match cluster.send(request).await {
            Ok(response) => found.push((target.kind.clone(), response.value)),
            Err(e) if e.is_not_found() && target.name.is_some() => {
                if !args.ignore_not_found {
                    missing.push(cluster.to_cli_error(e).text());
                }
            }
            Err(e) => return Err(cluster.to_cli_error(e)),
        }
    }
    let failure = (!missing.is_empty())
        .then(|| CliError::new(missing.join("\nerror: ")).with_code(CliExitCode::NotFound));
    Ok((found, failure))
}

async fn print_tables(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
) -> CliResult {
    let (found, failure) = fetch_targets(cluster, args, targets, ACCEPT_TABLE).await?;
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
        ));
    }
    if !texts.is_empty() {
        output::line(&texts.join("\n\n"))?;
    } else if failure.is_none() && !args.ignore_not_found {
        print_no_resources(cluster, args, targets);
    }
    failure.map_or(Ok(()), Err)
}

/// Renders the tables of one kind as one table, or returns `None` if there are no rows.
fn render_tables(tables: &[&Value], args: &Args, style: TableStyle<'_>) -> Option<String> {
    let rows: Vec<_> = tables
        .iter()
        .flat_map(|table| table::rows(table, table, style))
        .collect();
    if rows.is_empty() {
        return None;
    }
    let mut grid = Grid::new(&[]);
    if !args.no_headers {
        grid.add_row(table::headings(tables[0], style));
    }
    rows.into_iter().for_each(|row| grid.add_row(row));
    Some(grid.render())
}

fn print_no_resources(cluster: &ClusterConnection, args: &Args, targets: &[ResourceArg]) {
    if args.all_namespaces || targets.iter().all(|t| !t.kind.namespaced) {
        eprintln!("No resources found");
    } else {
        eprintln!("No resources found in {} namespace.", cluster.namespace);
    }
}

async fn print_objects(
    cluster: &ClusterConnection,
    args: &Args,
    targets: &[ResourceArg],
    form: &OutputFormat,
) -> CliResult {
    let (found, failure) = fetch_targets(cluster, args, targets, "application/json").await?;
    let single = matches!(targets, [ResourceArg { name: Some(_), .. }]);
    let mut items: Vec<(String, Value)> = Vec::new();
    for (kind, mut value) in found {
        let label = kind.label();
        match value["items"].take() {
            Value::Array(inner) => {
                let whole = inner
                    .into_iter()
                    .map(|item| (label.clone(), with_type_meta(item, &kind)));
                items.extend(whole);
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Object(_) => {
                if let Some(object) = value.as_object_mut() {
                    object.remove("items");
                }
                items.push((label, value));
            }
        }
    }
    match form {
        OutputFormat::Name => items.iter().try_for_each(|(l, i)| form.print(i, l))?,
        OutputFormat::Wide
        | OutputFormat::Yaml(_)
        | OutputFormat::Json(_)
        | OutputFormat::JsonPath(_)
            if single =>
        {
            items.iter().try_for_each(|(l, i)| form.print(i, l))?;
        }
        OutputFormat::Wide
        | OutputFormat::Yaml(_)
        | OutputFormat::Json(_)
        | OutputFormat::JsonPath(_) => {
            let items: Vec<_> = items.into_iter().map(|(_, item)| item).collect();
            form.print(&format::list(&items), "")?;
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Adds `apiVersion` and `kind`, which list items omit.
fn with_type_meta(mut item: Value, kind: &DiscoveredKind) -> Value {
    if item["kind"].is_null() {
        item["apiVersion"] = Value::String(kind.api_version());
        item["kind"] = Value::String(kind.kind.clone());
    }
    item
}
