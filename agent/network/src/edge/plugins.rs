//! CNI: finds network configurations and invokes their plugins.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use stoa_manifests::codec;
use stoa_runtime::RunId;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use super::network_dir::NetworkDir;
use crate::cni::{CniCommand, CniConfigList};
use crate::link::CONTAINER_INTERFACE;
use crate::port::PublishedPort;
use crate::{NetworkOptions, NetworkRecord, cni};

/// Timeout of a plugin call. A plugin may have to request an address from a server.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the CNI configuration with this name.
///
/// # Errors
/// No configuration has this name. The message lists the available configurations and any
/// unreadable files.
pub(super) fn find(options: &NetworkOptions, name: &str) -> Result<CniConfigList, String> {
    let dir = &options.cni_configs;
    let mut others = Vec::new();
    let mut errors = Vec::new();
    for path in config_files(dir).unwrap_or_default() {
        let text = fs::read_to_string(&path).map_err(|e| format!("cannot be read: {e}"));
        match text.and_then(|text| CniConfigList::parse(&text)) {
            Ok(chain) if chain.name == name => return Ok(chain),
            Ok(chain) => others.push(chain.name),
            Err(error) => errors.push(format!("; {} {error}", path.display())),
        }
    }
    let others = if others.is_empty() {
        "there is none".to_owned()
    } else {
        format!("there are {}", others.join(", "))
    };
    Err(format!(
        "this agent has no network {name:?}. Networks are Host, None, Bridge, and the CNI configurations in {}: \
         {others}{}",
        dir.display(),
        errors.concat()
    ))
}

/// Lists the configuration files, sorted by name.
fn config_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let is_config = |path: &PathBuf| {
        let ending = path.extension().and_then(|ending| ending.to_str());
        ending.is_some_and(|ending| ["conflist", "conf", "json"].contains(&ending))
    };
    let entries = fs::read_dir(dir)?.flatten();
    let mut files: Vec<_> = entries
        .map(|entry| entry.path())
        .filter(is_config)
        .collect();
    files.sort();
    Ok(files)
}

/// Runs DEL on the plugins that created a run's network, if any did.
pub(super) async fn delete_recorded(
    options: &NetworkOptions,
    id: &RunId,
    dir: &NetworkDir,
    record: &NetworkRecord,
) -> io::Result<()> {
    let NetworkRecord::Cni {
        chain,
        ports,
        result,
    } = record
    else {
        return Ok(());
    };
    let attachment = CniAttachment {
        options,
        chain,
        ports,
        id,
        dir,
    };
    let deleted = attachment.delete(result.as_ref()).await;
    deleted.map_err(io::Error::other)
}

/// A CNI plugin chain applied to one run.
#[derive(Debug)]
pub(super) struct CniAttachment<'a> {
    pub(super) options: &'a NetworkOptions,
    pub(super) chain: &'a CniConfigList,
    pub(super) ports: &'a [PublishedPort],
    pub(super) id: &'a RunId,
    pub(super) dir: &'a NetworkDir,
}

impl CniAttachment<'_> {
    /// Runs ADD on each plugin in order. Returns the last plugin's result.
    pub(super) async fn add(&self) -> Result<Value, String> {
        let mut result = None;
        for plugin in &self.chain.plugins {
            let request = self.chain.request(plugin, self.ports, result.as_ref());
            let kind = cni::plugin_type(plugin);
            let response = self.call(kind, CniCommand::Add, &request).await?;
            let response = codec::from_slice(&response)
                .map_err(|e| format!("the CNI plugin {kind} returned invalid JSON: {e}"))?;
            result = Some(response);
        }
        Ok(result.unwrap_or_default())
    }

    /// Runs CHECK on each plugin.
    pub(super) async fn check(&self, result: &Value) -> Result<(), String> {
        // CHECK was added in CNI 0.4.
        let is_old = ["0.1", "0.2", "0.3"]
            .iter()
            .any(|old| self.chain.cni_version.starts_with(old));
        if is_old || self.chain.disable_check {
            return Ok(());
        }
        for plugin in &self.chain.plugins {
            let request = self.chain.request(plugin, self.ports, Some(result));
            self.call(cni::plugin_type(plugin), CniCommand::Check, &request)
                .await?;
        }
        Ok(())
    }

    /// Runs DEL on each plugin in reverse order. Continues after a failure.
    async fn delete(&self, result: Option<&Value>) -> Result<(), String> {
        let mut errors = Vec::new();
        for plugin in self.chain.plugins.iter().rev() {
            let request = self.chain.request(plugin, self.ports, result);
            let deleted = self
                .call(cni::plugin_type(plugin), CniCommand::Del, &request)
                .await;
            errors.extend(deleted.err());
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors.join("; "))
        }
    }

    async fn call(&self, kind: &str, verb: CniCommand, request: &Value) -> Result<Vec<u8>, String> {
        let dirs = &self.options.cni_plugins;
        let mut programs = dirs.iter().map(|dir| dir.join(kind));
        let Some(program) = programs.find(|program| program.is_file()) else {
            let looked: Vec<_> = dirs.iter().map(|dir| dir.to_string_lossy()).collect();
            return Err(format!(
                "the network {} needs the CNI plugin {kind}, which is not installed on this host; \
                 searched {}",
                self.chain.name,
                looked.join(", ")
            ));
        };
        let failed = |reason: String| format!("the CNI plugin {kind} failed: {reason}");
        let output = timeout(PLUGIN_TIMEOUT, self.run(&program, verb, request)).await;
        let output = output
            .map_err(|_late| {
                failed(format!(
                    "no response within {} seconds",
                    PLUGIN_TIMEOUT.as_secs()
                ))
            })?
            .map_err(|e| failed(e.to_string()))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let status = output.status.to_string();
        Err(failed(cni::error_message(
            &output.stdout,
            &output.stderr,
            &status,
        )))
    }

    async fn run(
        &self,
        program: &Path,
        verb: CniCommand,
        request: &Value,
    ) -> io::Result<std::process::Output> {
        let path = std::env::join_paths(&self.options.cni_plugins).map_err(io::Error::other)?;
        let namespace = self.dir.namespace();
        // After a reboot the network namespace is gone. Pass an empty path, so that the plugin only
        // removes its own files.
        let namespace = if namespace.exists() {
            namespace
        } else {
            PathBuf::new()
        };
        let mut child = Command::new(program)
            .env("CNI_COMMAND", verb.as_str())
            .env("CNI_CONTAINERID", self.id.to_string())
            .env("CNI_NETNS", namespace)
            .env("CNI_IFNAME", CONTAINER_INTERFACE)
            .env("CNI_PATH", path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            match input.write_all(request.to_string().as_bytes()).await {
                // The plugin exited without reading stdin. Its output explains why.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                written => written?,
            }
        }
        child.wait_with_output().await
    }
}
