//! `stoa config`: shows the kubeconfig, and selects and changes its contexts.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use kube::config::{Context, Kubeconfig, NamedContext};
use serde_json::{Value, json};
use stoa_manifests::{codec, decode};

use crate::ambient;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kubeconfig::{self, LoadedKubeconfig};
use crate::output::format::ManagedFieldsVisibility;
use crate::output::{self, Grid, OutputFormat};

/// Flags of `config`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: KubeconfigCommand,
    /// Kubeconfig file [default: the one that other commands use]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

#[derive(Debug, clap::Subcommand)]
enum KubeconfigCommand {
    /// Print the merged kubeconfig, without credentials
    View {
        /// Print only the current context, with its cluster and user
        #[arg(long)]
        minify: bool,
        /// Print certificates, keys, tokens and passwords too
        #[arg(long)]
        raw: bool,
        /// Output format: yaml, json or jsonpath=TEMPLATE
        #[arg(short, long, value_name = "FORM")]
        output: Option<OutputFormat>,
    },
    /// Print the name of the current context
    CurrentContext,
    /// List the contexts
    GetContexts {
        /// Print only the names
        #[arg(short, long, value_parser = ["name"], value_name = "FORM")]
        output: Option<String>,
    },
    /// Make a context the current one
    #[command(visible_alias = "use")]
    UseContext {
        /// Name of the context
        name: String,
    },
    /// Create or change a context
    SetContext(ContextFlags),
}

/// Flags of `config set-context`.
#[derive(Debug, clap::Args)]
struct ContextFlags {
    /// Name of the context
    #[arg(required_unless_present = "current", conflicts_with = "current", value_parser = NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Change the current context
    #[arg(long)]
    current: bool,
    /// Its default namespace
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Its cluster
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Its user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

/// Runs `config`.
pub(crate) fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let own = ConnectionFlags {
        kubeconfig: args.kubeconfig,
        ..ConnectionFlags::default()
    };
    let mut loaded = own.or(outer).kubeconfig()?;
    let config = &mut loaded.kubeconfig;
    config.current_context = outer.context.clone().or(config.current_context.take());
    config.contexts.sort_by(|a, b| a.name.cmp(&b.name));
    match args.command {
        KubeconfigCommand::View {
            minify,
            raw,
            output,
        } => {
            if raw {
                output::make_private()?;
            }
            let form = output.unwrap_or(OutputFormat::Yaml(ManagedFieldsVisibility::Shown));
            form.print(&view(loaded.kubeconfig, minify, raw)?, "config")
        }
        KubeconfigCommand::CurrentContext => output::line(current(config)?),
        KubeconfigCommand::GetContexts { output: None } => output::line(&contexts(config).render()),
        KubeconfigCommand::GetContexts { output: Some(_) } => {
            (config.contexts.iter()).try_for_each(|context| output::line(&context.name))
        }
        KubeconfigCommand::UseContext { name } => {
            find(config, &name)?;
            edit(&loaded.files[0], |config| {
                config.current_context = Some(name.clone())
            })?;
            output::line(&format!("Switched to context {name:?}."))
        }
        KubeconfigCommand::SetContext(mut flags) => {
            flags.namespace = flags.namespace.or(outer.namespace.clone());
            set_context(&loaded, flags)
        }
    }
}

fn current(config: &Kubeconfig) -> CliResult<&str> {
    let name = config
        .current_context
        .as_deref()
        .filter(|it| !it.is_empty());
    name.ok_or_else(|| {
        CliError::new("no context is current")
            .hint("select one with `stoa config use-context NAME`")
    })
}

fn find<'a>(config: &'a Kubeconfig, name: &str) -> CliResult<&'a NamedContext> {
    let found = config.contexts.iter().find(|it| it.name == name);
    found.ok_or_else(|| {
        CliError::new(format!("there is no context {name:?}"))
            .hint("`stoa config get-contexts` lists them")
    })
}

fn contexts(config: &Kubeconfig) -> Grid {
    let mut grid = Grid::new(&["CURRENT", "NAME", "CLUSTER", "AUTHINFO", "NAMESPACE"]);
    for named in &config.contexts {
        let is_current = config.current_context.as_ref() == Some(&named.name);
        let context = named.context.clone().unwrap_or_default();
        grid.add_row(vec![
            if is_current { "*" } else { "" }.to_owned(),
            named.name.clone(),
            context.cluster,
            context.user.unwrap_or_default(),
            context.namespace.unwrap_or_default(),
        ]);
    }
    grid
}

fn view(mut config: Kubeconfig, minify: bool, raw: bool) -> CliResult<Value> {
    if minify {
        let named = find(&config, current(&config)?)?.clone();
        let Context { cluster, user, .. } = named.context.clone().unwrap_or_default();
        config.clusters.retain(|it| it.name == cluster);
        config
            .auth_infos
            .retain(|it| Some(&it.name) == user.as_ref());
        config.contexts = vec![named];
    }
    config.clusters.sort_by(|a, b| a.name.cmp(&b.name));
    config.auth_infos.sort_by(|a, b| a.name.cmp(&b.name));
    let mut config = json!(config);
    if !raw {
        redact("", &mut config);
    }
    Ok(config)
}

/// Hides the credentials in the value of a field, with kubectl's words.
fn redact(field: &str, value: &mut Value) {
    match value {
        Value::String(text) if field.ends_with("-data") => *text = "DATA+OMITTED".to_owned(),
        Value::String(text)
            if ["token", "password", "secret"]
                .iter()
                .any(|it| field.ends_with(it)) =>
        {
            *text = "REDACTED".to_owned();
        }
        Value::Array(items) => items.iter_mut().for_each(|item| redact("", item)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, it)| redact(name, it)),
        Value::String(_) | Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Changes a context in the file that defines it, or adds it to the first file.
fn set_context(loaded: &LoadedKubeconfig, flags: ContextFlags) -> CliResult {
    let name = flags.name.as_deref();
    let name = name.map_or_else(|| current(&loaded.kubeconfig), Ok)?;
    let defines =
        |file: &&PathBuf| kubeconfig::read(file).is_ok_and(|it| find(&it.kubeconfig, name).is_ok());
    let file = loaded.files.iter().find(defines);
    edit(file.unwrap_or(&loaded.files[0]), |config| {
        if file.is_none() {
            config.contexts.push(NamedContext {
                name: name.to_owned(),
                ..NamedContext::default()
            });
        }
        if let Some(named) = config.contexts.iter_mut().find(|it| it.name == name) {
            let context = named.context.get_or_insert_default();
            context.cluster = flags.cluster.unwrap_or(context.cluster.clone());
            context.user = flags.user.or(context.user.take());
            let namespace = flags.namespace.or(context.namespace.take());
            context.namespace = namespace.filter(|it| !it.is_empty());
        }
    })?;
    let verb = if file.is_some() {
        "modified"
    } else {
        "created"
    };
    output::line(&format!("Context {name:?} {verb}."))
}

/// Changes one kubeconfig file. `kubeconfig::read` would make its relative paths absolute.
fn edit(file: &Path, change: impl FnOnce(&mut Kubeconfig)) -> CliResult {
    let failed = || {
        CliError::new(format!(
            "the kubeconfig {} cannot be changed",
            file.display()
        ))
    };
    let text = fs::read(file).map_err(|e| failed().with_cause(e))?;
    let value = decode::parse_value(&text).map_err(|e| failed().with_cause(e))?;
    let config: Option<Kubeconfig> =
        codec::from_value(&value).map_err(|e| failed().with_cause(e))?;
    let mut config = config.unwrap_or_default();
    change(&mut config);
    replace(file, &decode::to_yaml(&json!(config))).map_err(|e| failed().with_cause(e))
}

/// Replaces a file atomically. It keeps its owner and mode, and a symbolic link stays one.
fn replace(file: &Path, text: &str) -> std::io::Result<()> {
    let file = fs::canonicalize(file)?;
    // A rename would also replace a file that the user may not write.
    let old = fs::OpenOptions::new().write(true).open(&file)?.metadata()?;
    let path = file.with_extension(format!("{:x}", ambient::random()));
    let mut new = (fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600))
    .open(&path)?;
    fchown(&new, Some(old.uid()), Some(old.gid()))
        .and_then(|()| new.set_permissions(old.permissions()))
        .and_then(|()| new.write_all(text.as_bytes()))
        .and_then(|()| new.sync_all())
        .and_then(|()| fs::rename(&path, &file))
        .inspect_err(|_| _ = fs::remove_file(&path))
}
