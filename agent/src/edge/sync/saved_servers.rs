//! Keeps the known servers on disk, so that a restart does not depend on the configured ones.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use stoa_client::SharedServerList;
use stoa_manifests::codec;
use stoa_runtime::edge::files::write_marker;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

/// The file, a JSON list of URLs. It includes the configured ones.
const FILE_NAME: &str = "servers";

/// The interval between comparisons with the file, which also repeat a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The shortest interval between writes.
const WRITE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Adds the saved servers to a list of the configured ones. The first request still goes to a
/// configured one, since the others may be reachable only through it.
pub(crate) fn load(data_dir: &Path, servers: &SharedServerList) {
    let path = data_dir.join(FILE_NAME);
    let Ok(bytes) = fs::read(&path) else { return };
    match codec::from_slice::<Vec<String>>(&bytes) {
        Ok(saved) if servers.all().iter().all(|url| saved.contains(url)) => {
            servers.set_discovered(&saved);
        }
        // The operator may be moving the agent to another cluster, and the old one still accepts it.
        Ok(_) => info!("--server has changed; ignoring the servers that were discovered before"),
        Err(error) => warn!(%error, "ignoring {}", path.display()),
    }
}

/// Saves each change of the list, forever.
pub(crate) async fn keep_saved(data_dir: PathBuf, servers: SharedServerList) {
    let mut changes = servers.subscribe();
    loop {
        let path = data_dir.join(FILE_NAME);
        let urls = servers.all();
        let saved = urls.clone();
        let written = spawn_blocking(move || write_marker(&path, &serde_json::to_string(&saved)?));
        if let Err(error) = written.await.map_err(io::Error::other).flatten() {
            warn!(%error, "cannot save the list of servers in {}", data_dir.display());
        }
        sleep(WRITE_INTERVAL_MIN).await;
        let changed = changes.wait_for(|list| list.urls().ne(urls.iter().map(String::as_str)));
        drop(tokio::time::timeout(RETRY_INTERVAL, changed).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_servers_are_used_unless_a_configured_one_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let saved = r#"["https://s1:1", "https://s2:1", "https://lb:1"]"#;
        for (content, configured, count) in [
            (saved, "https://lb:1", 3),
            (saved, "https://s2:1", 3),
            (saved, "https://another:1", 1),
            (saved, "https://s1:1 https://another:1", 2),
            (&saved[..20], "https://s1:1", 1),
        ] {
            fs::write(dir.path().join(FILE_NAME), content).unwrap();
            let urls: Vec<_> = configured.split(' ').map(|url| format!("{url}/")).collect();
            let servers = SharedServerList::new("a1", &urls);
            load(dir.path(), &servers);
            assert_eq!(servers.count(), count, "{configured}");
            assert!(configured.contains(&servers.current().url));
        }
    }
}
