//! The command lines and directories from `docs/operate/operations.md`.

use std::path::{Path, PathBuf};

use super::{MultiHostCluster, host_of};
use crate::{TestError, TestResult};

impl MultiHostCluster {
    /// Returns a node's data directory, `/var/lib/stoa` in the guide.
    pub(in crate::multi_host) fn data_dir(&self, name: &str) -> PathBuf {
        self.processes.root().join(host_of(name)).join(name)
    }

    /// Returns the CA directory on the server's host, `/etc/stoa/pki` in the guide.
    pub(super) fn pki_dir(&self, server: &str) -> PathBuf {
        self.processes.root().join(host_of(server)).join("pki")
    }

    pub(in crate::multi_host) fn kubeconfig(&self, server: &str) -> PathBuf {
        self.data_dir(server).join("kubeconfig")
    }

    /// Returns `host:port` for the node's host.
    pub(in crate::multi_host) fn address(&self, name: &str, port: u16) -> TestResult<String> {
        Ok(format!(
            "{}:{port}",
            self.net.ip_address(&self.network_name(name))?
        ))
    }

    /// Returns the value of `--initial-cluster`.
    pub(in crate::multi_host) fn initial_cluster(&self) -> TestResult<String> {
        let mut members = Vec::new();
        for name in self.settings.servers {
            members.push(format!("{name}={}", self.address(name, 7444)?));
        }
        Ok(members.join(","))
    }

    /// Returns the arguments for a single-server cluster.
    pub(super) fn standalone_args(&self, name: &str) -> TestResult<Vec<String>> {
        let args = [
            ("--name", name.to_owned()),
            ("--data-dir", path_string(&self.data_dir(name))),
            ("--listen", self.address(name, 7443)?),
            ("--peer-listen", self.address(name, 7444)?),
        ];
        let mut args = subcommand_args("server", args, self.settings.server_flags);
        let timeout = self.settings.agent_timeout;
        args.extend(timeout.map(|time| format!("--agent-timeout={time}")));
        Ok(args)
    }

    /// Returns the arguments for one of the initial servers.
    pub(super) fn initial_member_args(&self, name: &str) -> TestResult<Vec<String>> {
        let mut args = self.standalone_args(name)?;
        args.extend(["--pki-dir".to_owned(), path_string(&self.pki_dir(name))]);
        args.extend(["--initial-cluster".to_owned(), self.initial_cluster()?]);
        Ok(args)
    }

    /// Returns the arguments for joining the cluster at this URL.
    pub(in crate::multi_host) fn join_args(
        &self,
        name: &str,
        url: &str,
        token: &str,
    ) -> TestResult<Vec<String>> {
        let mut args = self.standalone_args(name)?;
        args.extend(["--join", url, "--token", token].map(str::to_owned));
        Ok(args)
    }

    /// Returns the arguments for an agent that knows all servers.
    pub(super) fn agent_args(&self, name: &str) -> TestResult<Vec<String>> {
        self.agent_args_at(name, self.urls()?)
    }

    /// Returns the arguments for an agent that knows only these URLs.
    pub(in crate::multi_host) fn agent_args_at(
        &self,
        name: &str,
        urls: String,
    ) -> TestResult<Vec<String>> {
        let args = [
            ("--name", name.to_owned()),
            ("--data-dir", path_string(&self.data_dir(name))),
            ("--server", urls),
            ("--token", self.token("s1", "agent")?),
            ("--listen", self.address(name, 5051)?),
            ("--resources", self.settings.resources.to_owned()),
        ];
        let mut args = subcommand_args("agent", args, self.settings.agent_flags);
        let heartbeat = self.settings.heartbeat;
        args.extend(heartbeat.map(|time| format!("--heartbeat={time}")));
        Ok(args)
    }

    /// Returns the flags with which `stoa` reaches any running server as the administrator.
    pub(in crate::multi_host) fn connection_flags(&self) -> TestResult<[String; 2]> {
        Ok([
            format!("--kubeconfig={}", self.kubeconfig("s1").display()),
            format!("--server={}", self.urls()?),
        ])
    }

    fn urls(&self) -> TestResult<String> {
        let urls = self.settings.servers.iter().map(|server| self.url(server));
        Ok(urls.collect::<TestResult<Vec<_>>>()?.join(","))
    }

    pub(super) fn url(&self, server: &str) -> TestResult<String> {
        Ok(format!("https://{}", self.address(server, 7443)?))
    }

    /// Returns this server's current join token.
    pub(super) fn token(&self, server: &str, role: &str) -> TestResult<String> {
        let file = self.data_dir(server).join("tokens").join(role);
        let token = std::fs::read_to_string(&file);
        let token = token.map_err(|e| TestError::from(e).context(&path_string(&file)))?;
        Ok(token.trim().to_owned())
    }
}

/// Builds the arguments for a `stoa` subcommand.
fn subcommand_args<const N: usize>(
    command: &str,
    flags: [(&str, String); N],
    more: &[&str],
) -> Vec<String> {
    let mut words = vec![command.to_owned()];
    for (flag, value) in flags {
        words.extend([flag.to_owned(), value]);
    }
    words.extend(more.iter().map(|flag| (*flag).to_owned()));
    words
}

fn path_string(path: &Path) -> String {
    path.display().to_string()
}
