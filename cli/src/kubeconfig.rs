//! Loads kubeconfig files and merges them as kubectl does.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kube::config::{Kubeconfig, KubeconfigError};

use crate::exit::{CliError, CliResult};

/// A kubeconfig and where it came from.
#[derive(Debug)]
pub(crate) struct LoadedKubeconfig {
    /// The file, or the environment variable that lists the files. Used in messages.
    pub(crate) origin: String,
    /// The files that were read: at least one.
    pub(crate) files: Vec<PathBuf>,
    /// The parsed contents.
    pub(crate) kubeconfig: Kubeconfig,
    /// How it was found.
    pub(crate) source: KubeconfigSource,
}

/// What has selected a kubeconfig.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KubeconfigSource {
    /// A flag or a variable.
    Explicit,
    /// The directory of a local cluster.
    Local,
    /// Nothing, so it is `~/.kube/config`.
    Fallback,
}

/// Reads one kubeconfig file.
pub(crate) fn read(file: &Path) -> CliResult<LoadedKubeconfig> {
    let kubeconfig = Kubeconfig::read_from(file).map_err(|e| unreadable(file, &e))?;
    Ok(LoadedKubeconfig {
        origin: file.display().to_string(),
        files: vec![file.to_path_buf()],
        kubeconfig,
        source: KubeconfigSource::Explicit,
    })
}

fn unreadable(file: &Path, error: &KubeconfigError) -> CliError {
    // The further lines of a syntax error quote the file, which has credentials.
    let text = error.to_string();
    CliError::new(format!("the kubeconfig {} cannot be read", file.display()))
        .with_cause(text.lines().next().unwrap_or_default())
}

/// Reads and merges the colon-separated files in an environment variable. Returns `None` if it is
/// empty. Skips missing files, but at least one must exist.
pub(crate) fn read_path_list(variable: &str, value: &OsStr) -> CliResult<Option<LoadedKubeconfig>> {
    let mut seen = BTreeSet::new();
    let paths: Vec<PathBuf> = std::env::split_paths(value)
        .filter(|path| !path.as_os_str().is_empty() && seen.insert(path.clone()))
        .collect();
    if paths.is_empty() {
        return Ok(None);
    }
    let mut found = Vec::new();
    let mut files = Vec::new();
    for path in &paths {
        match Kubeconfig::read_from(path) {
            Ok(kubeconfig) => {
                found.push(kubeconfig);
                files.push(path.clone());
            }
            Err(KubeconfigError::ReadConfig(error, _)) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(unreadable(path, &error)),
        }
    }
    if found.is_empty() {
        let names: Vec<_> = paths
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        return Err(CliError::new(format!(
            "none of the files in ${variable} exists: {}",
            names.join(", ")
        ))
        .hint(format!(
            "correct it, or `unset {variable}` to use ./stoa-data/kubeconfig or ~/.kube/config"
        )));
    }
    Ok(Some(LoadedKubeconfig {
        origin: format!("${variable}"),
        files,
        source: KubeconfigSource::Explicit,
        kubeconfig: merge_all(found).map_err(|e| {
            CliError::new(format!("cannot merge the files in ${variable}")).with_cause(e)
        })?,
    }))
}

/// Merges kubeconfigs. The first definition of each cluster, user and context wins, as does the
/// first current context.
fn merge_all(all: Vec<Kubeconfig>) -> Result<Kubeconfig, KubeconfigError> {
    all.into_iter()
        .try_fold(Kubeconfig::default(), |merged, mut next| {
            // kubectl writes `current-context: ""` when none is set.
            next.current_context = next.current_context.filter(|name| !name.is_empty());
            merged.merge(next)
        })
}

#[cfg(test)]
mod tests {
    use stoa_client::kubeconfig::{servers, take_proxy};

    use super::*;

    fn file(name: &str, server: &str, more: &str) -> String {
        format!(
            "apiVersion: v1\nkind: Config\n{more}\n\
             contexts: [{{name: {name}, context: {{cluster: {name}, user: {name}}}}}]\n\
             clusters: [{{name: {name}, cluster: {{server: '{server}', certificate-authority: ca.crt}}}}]\n\
             users: [{{name: {name}, user: {{}}}}]\n"
        )
    }

    /// Returns a `KUBECONFIG` value that lists these files.
    fn variable(dir: &Path, names: &[&str]) -> std::ffi::OsString {
        let paths = names.iter().map(|name| match *name {
            "" => PathBuf::new(),
            name => dir.join(name),
        });
        std::env::join_paths(paths).unwrap()
    }

    #[test]
    fn first_file_takes_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("inner");
        std::fs::create_dir(&inner).unwrap();
        for (path, text) in [
            ("one", file("a", "https://one", "current-context: ''")),
            ("inner/two", file("b", "https://two", "current-context: b")),
            ("three", file("a", "https://three", "current-context: a")),
            ("empty", String::new()),
        ] {
            std::fs::write(dir.path().join(path), text).unwrap();
        }
        let names = ["", "gone", "one", "empty", "inner/two", "one", "three"];
        let found = read_path_list("V", &variable(dir.path(), &names)).unwrap();
        let merged = found.unwrap().kubeconfig;
        assert_eq!(merged.current_context.as_deref(), Some("b"));
        let clusters: Vec<_> = merged
            .clusters
            .iter()
            .map(|named| {
                let cluster = named.cluster.clone().unwrap();
                (
                    named.name.clone(),
                    cluster.server.unwrap(),
                    cluster.certificate_authority.unwrap(),
                )
            })
            .collect();
        let ca = |dir: &Path| dir.join("ca.crt").display().to_string();
        assert_eq!(
            clusters,
            [
                ("a".into(), "https://one".into(), ca(dir.path())),
                ("b".into(), "https://two".into(), ca(&inner)),
            ]
        );
    }

    #[test]
    fn errors_name_missing_or_invalid_files() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("bad"),
            "clusters: 7\nusers: [{user: {token: t0ken}}]\n",
        )
        .unwrap();
        std::fs::write(dir.path().join("good"), file("a", "https://a", "")).unwrap();
        let read = |names: &[&str]| read_path_list("V", &variable(dir.path(), names));
        assert!(read(&[""]).unwrap().is_none() && read(&["", ""]).unwrap().is_none());
        let missing = read(&["x", "y"]).unwrap_err().text();
        assert!(
            missing.contains("/x, ") && missing.contains("unset V"),
            "{missing}"
        );
        let wrong = read(&["good", "bad"]).unwrap_err().text();
        assert!(wrong.contains("/bad cannot be read"), "{wrong}");
        assert!(!wrong.contains("t0ken"), "{wrong}");
    }

    #[test]
    fn alternate_servers_come_from_the_selected_cluster() {
        let text = file("a", "https://a", "current-context: a");
        assert!(servers(&Kubeconfig::from_yaml(&text).unwrap(), None).is_empty());
        let urls = ["https://a".to_owned(), "https://b".to_owned()];
        let text = stoa_apiserver::pki::with_servers(&text, &urls).unwrap();
        let config = Kubeconfig::from_yaml(&text).unwrap();
        assert_eq!(servers(&config, None), urls);
        assert_eq!(servers(&config, Some("a")), urls);
        assert!(servers(&config, Some("x")).is_empty());
    }

    #[test]
    fn proxy_comes_from_the_selected_cluster() {
        let text = file("a", "https://a", "current-context: a")
            .replace("server:", "proxy-url: http://p, server:");
        let read = || Kubeconfig::from_yaml(&text).unwrap();
        for (context, expected) in [
            (None, Some("http://p")),
            (Some("a"), Some("http://p")),
            (Some("x"), None),
        ] {
            assert_eq!(
                take_proxy(&mut read(), context).as_deref(),
                expected,
                "{context:?}"
            );
        }
        let mut config = read();
        take_proxy(&mut config, None);
        assert_eq!(
            take_proxy(&mut config, None).as_deref(),
            Some("http://none")
        );
    }
}
