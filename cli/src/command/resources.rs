//! `stoa api-resources`.

use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::kinds::Kinds;
use crate::output::{self, Grid};

/// Flags of `api-resources`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List only namespaced kinds, or with =false only cluster-scoped ones
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    namespaced: Option<bool>,
    /// List only the kinds of this API group; "" is the core group
    #[arg(long, value_name = "GROUP")]
    api_group: Option<String>,
    /// List only kinds that support all these verbs
    #[arg(long, value_delimiter = ',', value_name = "VERBS")]
    verbs: Vec<String>,
    /// Output format; wide is the table
    #[arg(short, long, default_value = "wide", value_parser = ["wide", "name"], value_name = "FORM")]
    output: String,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `api-resources`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let mut kinds = Kinds::discover(&cluster).await?.0;
    kinds.retain(|kind| {
        args.namespaced.is_none_or(|it| it == kind.namespaced)
            && args.api_group.as_ref().is_none_or(|it| *it == kind.group)
            && args.verbs.iter().all(|verb| kind.verbs.contains(verb))
    });
    if args.output == "name" {
        let mut names = kinds.iter().map(|it| format!("{}.{}", it.plural, it.group));
        return names.try_for_each(|name| output::line(name.trim_end_matches('.')));
    }
    let mut grid = Grid::new(&[
        "NAME",
        "SHORTNAMES",
        "APIVERSION",
        "NAMESPACED",
        "KIND",
        "VERBS",
    ]);
    for kind in kinds {
        let names = kind.short_names.join(",");
        let verbs = kind.verbs.join(",");
        let scope = kind.namespaced.to_string();
        grid.add_row(vec![
            kind.plural.clone(),
            names,
            kind.api_version(),
            scope,
            kind.kind,
            verbs,
        ]);
    }
    output::line(&grid.render())
}
