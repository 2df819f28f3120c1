//! `stoa get`.

mod follow;

mod format;

mod objects;

mod tables;

use futures::{StreamExt, TryStreamExt};
use stoa_client::ApiRequestError;
use stoa_manifests::jsonpath::JsonPathExpr;
use stoa_why::pages::RawPage;

use self::format::GetFormat;
use crate::cluster::{ACCEPT_TABLE, CliRequest, ClusterConnection, REQUESTS_MAX, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::kinds::DiscoveredKind;
use crate::output::go_template::GoTemplate;
use crate::output::table::TableStyle;
use crate::output::{self, OutputFormat};
use crate::selection::{ResourceArg, Selected, SelectionArgs, overlapped};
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
            objects::print(&cluster, &args, &targets, form, &mut failure).await?
        }
        Some(_) | None => tables::print(&cluster, &args, &targets, &mut failure).await?,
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
        if !self.is_table() {
            return path;
        }
        let object = if self.sort_by.is_some() {
            "Object"
        } else if self.style(&target.kind, "").shows_metadata() {
            "Metadata"
        } else {
            "None"
        };
        with_query(&path, &[("includeObject", object)])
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

/// Reads the selected objects.
struct TargetReader<'a> {
    cluster: &'a ClusterConnection,
    args: &'a Args,
    accept: &'static str,
}

impl TargetReader<'_> {
    /// Passes the pages of all targets to `visit`, in order. One that fails does not hide the others.
    async fn read<'t>(
        &self,
        targets: &'t [ResourceArg],
        failure: &mut PartialFailure,
        mut visit: impl FnMut(&'t DiscoveredKind, &RawPage) -> CliResult,
    ) -> CliResult {
        // The arguments select either collections or named objects.
        for target in targets.iter().filter(|target| target.name.is_none()) {
            let mut pages = self.cluster.pages(&self.args.path(target), self.accept);
            while let Some(Some(page)) = failure.check(self.found(pages.next().await)) {
                visit(&target.kind, &page)?;
            }
        }

        let named = targets.iter().filter(|target| target.name.is_some());
        let reads = named.map(async |target| {
            let page = self.found(self.read_named(target).await.map(Some))?;
            Ok((target, page))
        });
        let mut results = overlapped(REQUESTS_MAX, reads);
        while let Some(result) = results.next().await {
            if let Some((target, Some(page))) = failure.check(result) {
                visit(&target.kind, &page)?;
            }
        }
        Ok(())
    }

    async fn read_named(&self, target: &ResourceArg) -> Result<RawPage, ApiRequestError> {
        let request = CliRequest::get(self.args.path(target)).accept(self.accept);
        if self.accept == ACCEPT_TABLE {
            return self.cluster.send_for(request).await;
        }
        self.cluster.send_for(request).await.map(RawPage::of_one)
    }

    fn found(
        &self,
        response: Result<Option<RawPage>, ApiRequestError>,
    ) -> CliResult<Option<RawPage>> {
        match response {
            Err(error) if error.is_not_found() && self.args.ignore_not_found => Ok(None),
            response => response.map_err(|error| self.cluster.to_cli_error(error)),
        }
    }
}
