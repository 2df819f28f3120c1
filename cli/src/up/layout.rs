//! The files in the data directory of `stoa up`.

use std::convert::Infallible;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kube::config::Kubeconfig;
use manifests::codec;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::plan::LocalClusterPlan;
use crate::exit::{CliError, CliResult};
use crate::quote::quoted;

/// Paths within the data directory.
#[derive(Clone, Debug)]
pub(crate) struct UpDataDir {
    root: PathBuf,
}

impl UpDataDir {
    /// Creates the directory and makes its path absolute, for use by children and in messages.
    pub(crate) fn new(root: &Path) -> CliResult<Self> {
        let unusable = |root: &Path| {
            CliError::new(format!("cannot use the data directory {}", root.display()))
                .hint("choose another with --data-dir")
        };
        fs::create_dir_all(root.join("logs")).map_err(|e| unusable(root).with_cause(e))?;
        let root = root
            .canonicalize()
            .map_err(|e| unusable(root).with_cause(e))?;
        Ok(Self { root })
    }

    /// Returns the data directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the log directory.
    pub(crate) fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// Returns the log file of one process.
    pub(crate) fn log(&self, name: &str) -> PathBuf {
        self.logs().join(format!("{name}.log"))
    }

    /// Returns the data directory of one process.
    pub(crate) fn data(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the directory of the shared CA.
    pub(crate) fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// Returns the path of the administrator's kubeconfig.
    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.root.join("kubeconfig")
    }

    /// Returns the shell command that points `stoa` and kubectl at this cluster.
    pub(crate) fn export_command(&self) -> String {
        let path = self.kubeconfig();
        // KUBECONFIG is a colon-separated list.
        let listed = path.as_os_str().as_encoded_bytes().contains(&b':');
        let variable = if listed {
            "STOA_KUBECONFIG"
        } else {
            "KUBECONFIG"
        };
        format!("export {variable}={}", quoted(path))
    }

    fn plan_file(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    /// Locks the directory, so that only one `up` uses it. The lock is released when the process
    /// exits.
    pub(crate) fn lock(&self) -> CliResult<File> {
        let path = self.root.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(file),
            Err(Errno::WOULDBLOCK) => {
                let root = self.root.display();
                Err(CliError::new(format!("another `stoa up` uses {root}"))
                    .hint("stop that process, or choose another directory with --data-dir"))
            }
            Err(e) => Err(std::io::Error::from(e).into()),
        }
    }

    /// Loads the plan of the previous start, if any.
    pub(crate) fn load_plan(&self) -> CliResult<Option<LocalClusterPlan>> {
        let path = self.plan_file();
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e.into()),
        };
        codec::from_slice(&text).map(Some).map_err(|e| {
            CliError::new(format!("cannot parse {}", path.display()))
                .with_cause(e)
                .hint("restore the file, or start a new cluster with another --data-dir")
        })
    }

    /// Saves the plan.
    pub(crate) fn save_plan(&self, plan: &LocalClusterPlan) -> CliResult {
        let text = serde_json::to_vec_pretty(plan)
            .map_err(|e| CliError::new("the plan cannot be written").with_cause(e))?;
        write_atomically(&self.plan_file(), &text, 0o644)
    }

    /// Writes the cluster's kubeconfig, based on the first server's. Adds a context for each server
    /// (`--context s2`), for use while the first one is down.
    pub(crate) fn write_kubeconfig(&self, plan: &LocalClusterPlan) -> CliResult {
        let unusable = || CliError::new("cannot parse the first server's kubeconfig");
        let text = fs::read_to_string(self.data(&plan.replicas[0].name).join("kubeconfig"))?;
        let mut config = Kubeconfig::from_yaml(&text).map_err(|e| unusable().with_cause(e))?;
        let (Some(cluster), Some(context)) = (
            config.clusters.first().cloned(),
            config.contexts.first().cloned(),
        ) else {
            return Err(unusable());
        };
        let servers: Vec<String> = (0..plan.replicas.len()).map(|it| plan.url(it)).collect();
        for (index, replica) in plan.replicas.iter().enumerate() {
            let (mut cluster, mut context) = (cluster.clone(), context.clone());
            cluster.name.clone_from(&replica.name);
            context.name.clone_from(&replica.name);
            if let (Some(inner), Some(outer)) = (&mut cluster.cluster, &mut context.context) {
                inner.server = Some(plan.url(index));
                outer.cluster.clone_from(&replica.name);
            }
            config.clusters.push(cluster);
            config.contexts.push(context);
        }
        let text = serde_saphyr::to_string(&config).map_err(|e| unusable().with_cause(e))?;
        let text = apiserver::pki::with_servers(&text, &servers).unwrap_or(text);
        write_atomically(&self.kubeconfig(), text.as_bytes(), 0o600)
    }

    /// Rewrites the cluster's kubeconfig whenever the first server renews its certificates, e.g.
    /// during CA rotation.
    pub(crate) async fn refresh_kubeconfig(&self, plan: &LocalClusterPlan) -> Infallible {
        let source = self.data(&plan.replicas[0].name).join("kubeconfig");
        let certificates = || {
            let text = fs::read_to_string(&source).ok()?;
            let lines = text.lines().filter(|line| line.contains("certificate"));
            Some(lines.collect::<String>())
        };
        let mut adopted = certificates();
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let present = certificates();
            if present != adopted && self.write_kubeconfig(plan).is_ok() {
                adopted = present;
            }
        }
    }

    /// Returns a join token that one of the servers wrote.
    pub(crate) fn token(&self, plan: &LocalClusterPlan, role: &str) -> Option<String> {
        let files = plan
            .replicas
            .iter()
            .map(|r| self.data(&r.name).join("tokens").join(role));
        files
            .filter_map(|file| fs::read_to_string(file).ok())
            .map(|t| t.trim().to_owned())
            .next()
    }
}

/// Returns the last lines of a log.
pub(super) fn tail(log: &Path, lines: usize) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Replaces a file atomically.
fn write_atomically(path: &Path, text: &[u8], mode: u32) -> CliResult {
    let fresh = path.with_extension("new");
    let mut file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(mode)
        .open(&fresh)?;
    file.write_all(text)?;
    file.sync_all()?;
    Ok(fs::rename(&fresh, path)?)
}
