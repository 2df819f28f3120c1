//! A server's credential files: the certificates, kubeconfig and join tokens that it hands out, and
//! the state it needs to restart with the right CA.

use std::io::ErrorKind;
use std::path::PathBuf;

use stoa_manifests::codec;
use stoa_manifests::token::JoinRole;
use stoa_registry::vault::roots::with_lines;

use super::files::{read, write_secret};
use super::{
    CaRotation, CaRotationStage, CertAndKey, CertSubject, ClusterCa, PkiError, SERVERS_EXTENSION,
    TrustState, kubeconfig, with_servers,
};
use crate::clock_record::{self, ClockRecord};
use crate::load_balancer::LoadBalancerAddress;

/// The file that holds the CA rotation in progress. It is removed when the rotation is done.
pub(crate) const ROTATION_FILE: &str = "succession.json";

/// The file with the root keys for encryption at rest, next to the CA. Without it, the CA's key is
/// the only root key.
pub(crate) const ROOT_KEYS_FILE: &str = "encryption.keys";

/// The file that holds the load balancer's address, for the first certificate after a restart. It is
/// not in `pki`, which is copied to restored clusters.
const LOAD_BALANCER_FILE: &str = "load-balancer.json";

/// Where a server keeps its credentials, and the names that they are issued for.
#[derive(Clone, Debug)]
pub(crate) struct CredentialFiles {
    /// The server's name.
    pub name: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The directory of `ca.crt`, `ca.key` and `encryption.keys`. Servers on one host may share it.
    pub keys_dir: PathBuf,
    /// Every name under which others reach the server.
    pub sans: Vec<String>,
    /// Where clients reach it.
    pub url: String,
    /// Where clients reach any server.
    pub load_balancer: Option<LoadBalancerAddress>,
}

/// Returns the lifetime, in seconds, of the join token that a server writes to its data directory.
/// A server token gives its holder the CA key.
#[must_use]
pub(crate) const fn token_lifetime_s(role: JoinRole) -> u64 {
    match role {
        JoinRole::Agent => 365 * 24 * 60 * 60,
        JoinRole::Server => 60 * 60,
    }
}

impl CredentialFiles {
    /// Issues certificates for the server and an administrator, and writes them and the kubeconfig.
    /// Returns the server's.
    ///
    /// # Errors
    /// The cryptography library fails, or a file cannot be written.
    pub(crate) fn renew(&self, trust: &TrustState, now_s: u64) -> Result<CertAndKey, PkiError> {
        let dir = self.data_dir.join("pki");
        let server = self.issue_server_cert(trust, now_s)?;
        let previous = CertAndKey::load(&dir, "admin");
        let admin = (trust.issuing).reissue(&CertSubject::Admin, &[], now_s, previous.as_ref())?;
        server.save(&dir, "server")?;
        admin.save(&dir, "admin")?;
        if self.saved_load_balancer()? != self.load_balancer {
            let text = serde_json::json!(self.load_balancer).to_string();
            write_secret(&self.data_dir.join(LOAD_BALANCER_FILE), &text)?;
        }
        // Clients look for the CA next to the certificates, wherever its key is kept. If the key is
        // here too, the file must start with the CA of `ca.key`, which is the older one until the
        // rotation is done.
        let trusted = trust.trusted.iter().map(ClusterCa::certificate_pem);
        let trusted: String = trusted.collect();
        write_secret(&dir.join("ca.crt"), &trusted)?;
        let balancer = self.load_balancer.as_ref();
        let url = balancer.map_or_else(|| self.url.clone(), |it| format!("https://{}", it.address));
        let config = kubeconfig(&trust.serving.with_bundle(trusted), &admin, &url);
        let path = self.data_dir.join("kubeconfig");
        // Keep the other servers that the file lists.
        let servers = servers_of(&read(&path)?.unwrap_or_default());
        let config = if servers.is_empty() {
            config
        } else {
            with_servers(&config, &servers).unwrap_or(config)
        };
        write_secret(&path, &config)?;
        Ok(server)
    }

    /// Issues the server's next certificate, and writes nothing.
    ///
    /// # Errors
    /// A name is unusable, or the cryptography library fails.
    pub(crate) fn issue_server_cert(
        &self,
        trust: &TrustState,
        now_s: u64,
    ) -> Result<CertAndKey, PkiError> {
        let previous = self.saved_server_cert();
        trust.issue_server_cert(&self.name, &self.server_names(), now_s, previous.as_ref())
    }

    /// Returns the server's certificate of the last renewal.
    pub(crate) fn saved_server_cert(&self) -> Option<CertAndKey> {
        CertAndKey::load(&self.data_dir.join("pki"), "server")
    }

    /// Returns the saved record of the server's clock. A damaged file counts as none.
    pub(crate) fn saved_clock_record(&self) -> Option<ClockRecord> {
        let text = read(&self.data_dir.join(clock_record::FILE_NAME)).ok()??;
        codec::from_str(&text).ok()
    }

    /// Writes the record of the server's clock.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn save_clock_record(&self, record: &ClockRecord) -> Result<(), PkiError> {
        let text = serde_json::json!(record).to_string();
        write_secret(&self.data_dir.join(clock_record::FILE_NAME), &text)
    }

    /// Returns the names in the server's certificate.
    pub(crate) fn server_names(&self) -> Vec<String> {
        let balancer = self.load_balancer.iter().map(|it| &it.host);
        let balancer = balancer.filter(|host| !self.sans.contains(host));
        self.sans.iter().chain(balancer).cloned().collect()
    }

    /// Returns the load balancer of the last renewal. A damaged file has none, and the store then
    /// corrects it.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn saved_load_balancer(&self) -> Result<Option<LoadBalancerAddress>, PkiError> {
        let text = read(&self.data_dir.join(LOAD_BALANCER_FILE))?;
        Ok(text.and_then(|text| codec::from_str(&text).ok()))
    }

    /// Lists these servers (`https://host:port`) in the administrator's kubeconfig, so that
    /// commands can fail over when this one is unreachable.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub(crate) fn set_kubeconfig_servers(&self, servers: &[String]) -> Result<(), PkiError> {
        let path = self.data_dir.join("kubeconfig");
        // The administrator may have removed the file.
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
    pub(crate) fn write_join_token(&self, role: JoinRole, token: &str) -> Result<(), PkiError> {
        let path = self.data_dir.join("tokens").join(role.as_str());
        write_secret(&path, &format!("{token}\n"))
    }

    /// Returns the CA rotation in progress on this server, if any.
    ///
    /// # Errors
    /// The file cannot be read or is corrupt.
    pub(crate) fn rotation(&self) -> Result<Option<CaRotation>, PkiError> {
        let path = self.data_dir.join("pki").join(ROTATION_FILE);
        let Some(text) = read(&path)? else {
            return Ok(None);
        };
        let damaged = |error: serde_json::Error| PkiError::Io {
            path,
            source: error.into(),
        };
        codec::from_str(&text).map(Some).map_err(damaged)
    }

    /// Persists a stage of the rotation, so that the server restarts at it. Call this before
    /// reporting that the server has reached the stage. `own` is the CA that signs the server's
    /// certificates at that stage. `roots` are the root keys for Secrets, one per line: one of them
    /// is derived from the old CA's key and must outlive it.
    ///
    /// # Errors
    /// A file cannot be written. The next call starts over.
    pub(crate) fn save_rotation(
        &self,
        change: &CaRotation,
        own: &ClusterCa,
        roots: &str,
    ) -> Result<(), PkiError> {
        let keys = self.keys_dir.join(ROOT_KEYS_FILE);
        let present = read(&keys)?.unwrap_or_default();
        let all = with_lines(&present, roots);
        if all != present {
            write_secret(&keys, &all)?;
        }
        let path = self.data_dir.join("pki").join(ROTATION_FILE);
        let text = serde_json::to_string(change).map_err(|error| PkiError::Io {
            path: path.clone(),
            source: error.into(),
        })?;
        write_secret(&path, &text)?;
        if change.stage != CaRotationStage::Done {
            return Ok(());
        }
        // A server that stops between these steps finds the file and repeats them.
        own.save(&self.keys_dir)?;
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => {
                Err(PkiError::Io { path, source })
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Returns the trust state for a server that starts with this CA from its key directory.
    ///
    /// # Errors
    /// A file cannot be read or written, or is corrupt.
    pub(crate) fn trust(&self, ca: ClusterCa) -> Result<TrustState, PkiError> {
        let Some(change) = self.rotation()? else {
            return Ok(TrustState::single(ca));
        };
        if !change.involves(&ca) {
            let keys = self.keys_dir.display();
            tracing::warn!(
                "{keys} contains a different CA from the one that was being rotated; using that CA"
            );
            return Ok(TrustState::single(ca));
        }
        // A server that shares the directory of keys may have finished the rotation.
        let change = change.not_behind(&TrustState::single(ca.clone()));
        let trust = change.trust(&ca)?;
        if change.stage == CaRotationStage::Done {
            self.save_rotation(&change, &trust.serving, "")?;
        }
        Ok(trust)
    }
}

/// Returns the servers listed in a kubeconfig's extension.
fn servers_of(text: &str) -> Vec<String> {
    let config = stoa_manifests::decode::parse_value(text.as_bytes()).unwrap_or_default();
    let extensions = config["clusters"][0]["cluster"]["extensions"].as_array();
    let extensions = extensions.into_iter().flatten();
    let ours = extensions.filter(|one| one["name"] == SERVERS_EXTENSION);
    let servers = ours.filter_map(|one| one["extension"]["servers"].as_array());
    let urls = servers.flatten().filter_map(serde_json::Value::as_str);
    urls.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests;
