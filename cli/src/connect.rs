//! Connection settings: kubeconfig lookup, flags that override it, and proxies.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use http::Uri;
use kube::config::KubeConfigOptions;
use stoa_client::edge::failover::ServerEndpoint;
use stoa_client::edge::proxy::from_env;
use stoa_client::proxy::Proxy;
use stoa_manifests::duration::{Span, SpanError};
use tokio::net::TcpStream;

use crate::cluster::ClusterConnection;
use crate::exit::{CliError, CliResult};
use crate::kubeconfig::{self, KubeconfigSource, LoadedKubeconfig};
use crate::local_dirs;
use crate::name::TargetName;

/// Connect timeout for the servers that a kubeconfig lists besides its own. Behind a load balancer,
/// a firewall may drop the packets to all of them.
const ALTERNATE_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Flags that select the cluster and the user.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectionFlags {
    /// Kubeconfig file [default: $STOA_KUBECONFIG, $KUBECONFIG, that of `stoa up`, ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use
    #[arg(long, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// API server URLs, overriding the kubeconfig; tried in order until one is reachable
    #[arg(short, long = "server", value_name = "URL", value_delimiter = ',')]
    pub(crate) servers: Vec<String>,
    /// Namespace [default: the context's, or `default`]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// User to impersonate
    #[arg(long = "as", value_name = "USER")]
    pub(crate) acting: Option<String>,
    /// Group to impersonate; may be repeated
    #[arg(long = "as-group", value_name = "GROUP", requires = "acting")]
    pub(crate) acting_groups: Vec<String>,
    /// How long to wait for each response, e.g. 5s; does not end streams [default: 0, no limit]
    #[arg(long, value_parser = parse_timeout, value_name = "TIME")]
    pub(crate) request_timeout: Option<Span>,
}

/// Parses a duration. As in kubectl, a number without a unit means seconds.
pub(crate) fn parse_timeout(text: &str) -> Result<Span, SpanError> {
    let seconds = text.parse::<u32>().map(|it| Span::from_secs(it.into()));
    seconds.or_else(|_unit| text.parse())
}

impl ConnectionFlags {
    /// Merges two sets of flags. Those after the subcommand override those before it.
    pub(crate) fn or(self, outer: &Self) -> Self {
        Self {
            kubeconfig: self.kubeconfig.or_else(|| outer.kubeconfig.clone()),
            context: self.context.or_else(|| outer.context.clone()),
            servers: if self.servers.is_empty() {
                outer.servers.clone()
            } else {
                self.servers
            },
            namespace: self.namespace.or_else(|| outer.namespace.clone()),
            acting_groups: if self.acting.is_some() {
                self.acting_groups
            } else {
                outer.acting_groups.clone()
            },
            acting: self.acting.or_else(|| outer.acting.clone()),
            request_timeout: self.request_timeout.or(outer.request_timeout),
        }
    }

    /// Like [`Self::cluster`], but ignores an empty `--namespace` or `--as`, as kubectl does.
    /// For a write, that would be a guess.
    pub(crate) async fn cluster_for_reading(&self) -> CliResult<ClusterConnection> {
        let mut flags = self.clone();
        flags.namespace.take_if(|name| name.is_empty());
        flags.acting.take_if(|name| name.is_empty());
        flags.cluster().await
    }

    /// Whether a flag selects the cluster.
    pub(crate) const fn names_cluster(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some() || !self.servers.is_empty()
    }

    /// Reads the kubeconfig and builds a client. Nothing is sent yet.
    pub(crate) async fn cluster(&self) -> CliResult<ClusterConnection> {
        let LoadedKubeconfig {
            origin,
            mut kubeconfig,
            source,
            files,
        } = self.kubeconfig()?;
        let is_overridden = self.context.is_some() || !self.servers.is_empty();
        let source = if is_overridden { None } else { Some(source) };
        let is_implicit = source == Some(KubeconfigSource::Fallback);
        let implicit_context = if is_implicit {
            kubeconfig.current_context.clone()
        } else {
            None
        };

        let options = KubeConfigOptions {
            context: self.context.clone(),
            ..Default::default()
        };
        let unusable = || CliError::new(format!("the kubeconfig {origin} cannot be used"));
        let known = stoa_client::kubeconfig::servers(&kubeconfig, self.context.as_deref());
        let proxy = stoa_client::kubeconfig::take_proxy(&mut kubeconfig, self.context.as_deref());
        let proxy = proxy.map(|url| Proxy::parse(&url)).transpose();
        let proxy = proxy.map_err(|e| unusable().with_cause(format!("invalid proxy-url: {e}")))?;
        let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &options)
            .await
            .map_err(|e| unusable().with_cause(e))?;
        if source == Some(KubeconfigSource::Local) {
            refuse_other_cluster(&files[0], &config.cluster_url).await?;
        }
        config.proxy_url = None;
        let default_namespace = config.default_namespace.clone();
        if let Some(namespace) = &self.namespace {
            TargetName::new(namespace).map_err(|e| {
                e.at("--namespace")
                    .hint("use a name, or leave out the flag")
            })?;
            config.default_namespace.clone_from(namespace);
        }
        if self.acting.as_deref() == Some("") {
            // The command would run with the user's own permissions.
            return Err(CliError::usage("--as is empty; is a variable unset?")
                .hint("use a name, or leave out the flag"));
        }
        if self.acting.is_some() {
            config.auth_info.impersonate.clone_from(&self.acting);
            config.auth_info.impersonate_groups = Some(self.acting_groups.clone());
        }
        let endpoints = self.servers(&config.cluster_url, &known)?;
        let endpoints = endpoints.into_iter().map(|server| {
            let proxy = proxy.clone().or_else(|| from_env(&server));
            let mut config = config.clone();
            if self.servers.is_empty() && server != config.cluster_url {
                config.connect_timeout = Some(ALTERNATE_CONNECT_TIMEOUT);
            }
            config.cluster_url = server;
            ServerEndpoint { config, proxy }
        });
        let mut cluster = ClusterConnection::new(endpoints.collect(), origin)?;
        cluster.default_namespace = default_namespace;
        cluster.namespace_is_fixed = self.namespace.is_some();
        if let Some(timeout) = self.request_timeout.filter(|it| it.ms() > 0) {
            cluster.set_request_timeout(timeout.as_duration());
        }
        if let Some(context) = implicit_context {
            cluster.name_foreign_context(&context);
        }
        Ok(cluster)
    }

    /// Returns the servers in the order to try: those on the command line, or else the kubeconfig's
    /// server followed by its alternates.
    fn servers(&self, primary: &Uri, known: &[String]) -> CliResult<Vec<Uri>> {
        if !self.servers.is_empty() {
            let parsed = self.servers.iter().map(|server| {
                server.parse::<Uri>().map_err(|e| {
                    CliError::usage(format!("--server {server} is not a valid URL")).with_cause(e)
                })
            });
            return parsed.collect();
        }
        Ok(stoa_client::kubeconfig::with_alternates(primary, known))
    }

    /// Finds and reads the kubeconfig.
    pub(crate) fn kubeconfig(&self) -> CliResult<LoadedKubeconfig> {
        if let Some(file) = &self.kubeconfig {
            return kubeconfig::read(file);
        }
        for variable in ["STOA_KUBECONFIG", "KUBECONFIG"] {
            let value = std::env::var_os(variable).unwrap_or_default();
            // `stoa up` uses this variable for a single file whose path contains a colon.
            if variable == "STOA_KUBECONFIG" && Path::new(&value).is_file() {
                return kubeconfig::read(Path::new(&value));
            }
            if let Some(found) = kubeconfig::read_path_list(variable, &value)? {
                return Ok(found);
            }
        }
        if let Some(file) = local_dirs::kubeconfig() {
            return Ok(LoadedKubeconfig {
                source: KubeconfigSource::Local,
                ..kubeconfig::read(&file)?
            });
        }
        let home = std::env::home_dir().map(|home| home.join(".kube/config"));
        let file = home.filter(|file| file.is_file());
        Ok(LoadedKubeconfig {
            source: KubeconfigSource::Fallback,
            ..kubeconfig::read(&file.ok_or_else(no_kubeconfig)?)?
        })
    }
}

/// A stopped cluster and its running copy have the same port and credentials.
async fn refuse_other_cluster(file: &Path, server: &Uri) -> CliResult {
    if server.host() == Some("127.0.0.1")
        && let Some(port) = server.port_u16()
        && local_dirs::is_stopped(file)
        && TcpStream::connect((Ipv4Addr::LOCALHOST, port))
            .await
            .is_ok()
    {
        let file = file.display();
        let text = format!("the cluster of {file} is not running, and another one has its port");
        return Err(CliError::new(text).hint("start it with `stoa up`, or use --kubeconfig"));
    }
    Ok(())
}

fn no_kubeconfig() -> CliError {
    CliError::new("no kubeconfig found").hint(
        "start a local cluster with `stoa up`, or select one with --kubeconfig FILE or $STOA_KUBECONFIG",
    )
}
