//! The files through which a server hands out credentials, and those that it needs to start with the right
//! authority.

use std::io::ErrorKind;
use std::path::PathBuf;

use manifests::token::JoinRole;

use super::files::{read, write_secret};
use super::{
    Authority, Pair, PkiError, SERVERS, Stage, Subject, Succession, Trust, kubeconfig, with_servers,
};
use crate::vault::roots::with_lines;

/// The change of the authority that this server follows. The file is gone once the change is done.
const SUCCESSION: &str = "succession.json";

/// Where a server keeps its credentials, and for whom they are.
#[derive(Clone, Debug)]
pub struct Papers {
    /// The server's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The folder of `ca.crt`, `ca.key` and `encryption.keys`. Servers on one machine may share it.
    pub keys: PathBuf,
    /// Every name under which others reach the server.
    pub sans: Vec<String>,
    /// Where clients reach it.
    pub url: String,
}

/// How long a join token is good for that a server writes into its data directory, in seconds. A token for
/// servers brings its holder the key of the authority.
#[must_use]
pub const fn lasts_s(role: JoinRole) -> u64 {
    match role {
        JoinRole::Agent => 365 * 24 * 60 * 60,
        JoinRole::Server => 60 * 60,
    }
}

impl Papers {
    /// Makes certificates for the server and an administrator, and writes them with the kubeconfig. Answers
    /// the server's.
    ///
    /// # Errors
    /// The cryptography library fails, or a file cannot be written.
    pub fn renew(&self, trust: &Trust, now_s: u64) -> Result<Pair, PkiError> {
        let server = trust.server(&self.name, &self.sans, now_s)?;
        let admin = trust.issuing.issue(&Subject::Admin, &[], now_s)?;
        let dir = self.data_dir.join("pki");
        server.save(&dir, "server")?;
        admin.save(&dir, "admin")?;
        // Clients look for the authority beside the certificates, wherever its key is kept. If that is here, the
        // file has to begin with the authority of `ca.key`, which is the older one until a change is done.
        let trusted = trust.trusted.iter().map(Authority::certificate_pem);
        let trusted: String = trusted.collect();
        write_secret(&dir.join("ca.crt"), &trusted)?;
        let config = kubeconfig(&trust.shown.among(trusted), &admin, &self.url);
        let path = self.data_dir.join("kubeconfig");
        // The other servers that the file names are still there.
        let servers = servers_of(&read(&path)?.unwrap_or_default());
        let named = with_servers(&config, &servers).filter(|_| !servers.is_empty());
        write_secret(&path, &named.unwrap_or(config))?;
        Ok(server)
    }

    /// Names these servers (`https://host:port`) in the administrator's kubeconfig, so that commands find another
    /// one when this one is out of reach.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn name_servers(&self, servers: &[String]) -> Result<(), PkiError> {
        let path = self.data_dir.join("kubeconfig");
        // The administrator may have taken the file away.
        let text = read(&path)?.unwrap_or_default();
        match with_servers(&text, servers) {
            Some(named) => write_secret(&path, &named),
            None => Ok(()),
        }
    }

    /// Writes a join token for this role.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn hand_out(&self, role: JoinRole, token: &str) -> Result<(), PkiError> {
        let path = self.data_dir.join("tokens").join(role.as_str());
        write_secret(&path, &format!("{token}\n"))
    }

    /// The change of the authority that this server follows, if there is one.
    ///
    /// # Errors
    /// The file cannot be read or is damaged.
    pub fn succession(&self) -> Result<Option<Succession>, PkiError> {
        let path = self.data_dir.join("pki").join(SUCCESSION);
        let Some(text) = read(&path)? else {
            return Ok(None);
        };
        let damaged = |error: serde_json::Error| PkiError::Io {
            path,
            source: error.into(),
        };
        serde_json::from_str(&text).map(Some).map_err(damaged)
    }

    /// Keeps a stage of the change, so that the server starts with it. It does so before anybody learns that
    /// the server has reached the stage. `own` signs its certificates then. `roots` are the root keys of Secrets, one a line: one of them is
    /// derived from the old authority's key, and has to outlive it.
    ///
    /// # Errors
    /// A file cannot be written. The next call begins anew.
    pub fn keep(&self, change: &Succession, own: &Authority, roots: &str) -> Result<(), PkiError> {
        let keys = self.keys.join("encryption.keys");
        let present = read(&keys)?.unwrap_or_default();
        let all = with_lines(&present, roots);
        if all != present {
            write_secret(&keys, &all)?;
        }
        let path = self.data_dir.join("pki").join(SUCCESSION);
        let text = serde_json::to_string(change).map_err(|error| PkiError::Io {
            path: path.clone(),
            source: error.into(),
        })?;
        write_secret(&path, &text)?;
        if change.stage != Stage::Done {
            return Ok(());
        }
        // A server that stops between these steps finds the file and takes them again.
        own.save(&self.keys)?;
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => {
                Err(PkiError::Io { path, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// What this server signs with and trusts when it starts with this authority from its folder of keys.
    ///
    /// # Errors
    /// A file cannot be read or written, or is damaged.
    pub fn trust(&self, authority: Authority) -> Result<Trust, PkiError> {
        let Some(change) = self.succession()? else {
            return Ok(Trust::of(authority));
        };
        if !change.concerns(&authority) {
            let keys = self.keys.display();
            tracing::warn!(
                "{keys} holds another CA than the one that was being replaced: it counts"
            );
            return Ok(Trust::of(authority));
        }
        // A server that shares the directory of keys may have finished the rotation.
        let change = change.not_behind(&Trust::of(authority.clone()));
        let trust = change.trust(&authority)?;
        if change.stage == Stage::Done {
            self.keep(&change, &trust.shown, "")?;
        }
        Ok(trust)
    }
}

/// The servers that a kubeconfig names beside its own.
fn servers_of(text: &str) -> Vec<String> {
    let config = manifests::decode::value(text.as_bytes()).unwrap_or_default();
    let extensions = config["clusters"][0]["cluster"]["extensions"].as_array();
    let extensions = extensions.into_iter().flatten();
    let ours = extensions.filter(|one| one["name"] == SERVERS);
    let servers = ours.filter_map(|one| one["extension"]["servers"].as_array());
    let urls = servers.flatten().filter_map(serde_json::Value::as_str);
    urls.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
