//! Relative paths that cannot escape the sandbox.

use std::ffi::OsStr;
use std::path::{Component, Path, PathBuf};

use stoa_manifests::validate::uris::is_reserved_output_name;

/// A path relative to the sandbox root, with only normal components. The root is the empty path.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SandboxPath(PathBuf);

impl SandboxPath {
    /// Parses a path.
    ///
    /// # Errors
    /// The reason why the path is not allowed.
    pub fn parse(path: &Path) -> Result<Self, &'static str> {
        let mut inner = PathBuf::new();
        for part in path.components() {
            match part {
                Component::Normal(name) => inner.push(name),
                Component::CurDir => {}
                Component::ParentDir => return Err("leads out of its directory"),
                Component::RootDir | Component::Prefix(_) => {
                    return Err("is an absolute path, which would lead out of the sandbox");
                }
            }
        }
        // Check the first component, because a directory with a reserved name would also replace
        // the task's output file.
        let top = inner.iter().next().and_then(OsStr::to_str);
        if top.is_some_and(is_reserved_output_name) {
            return Err("is where the task's own output goes");
        }
        Ok(Self(inner))
    }

    /// Returns the parent directory.
    pub fn parent(&self) -> Self {
        Self(self.0.parent().map(Path::to_path_buf).unwrap_or_default())
    }

    /// Returns the path, relative to the sandbox.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Whether this is the sandbox root.
    pub fn is_root(&self) -> bool {
        self.0.as_os_str().is_empty()
    }

    /// Resolves `path` relative to this one.
    ///
    /// # Errors
    /// The reason why the path is not allowed.
    pub fn join(&self, path: &Path) -> Result<Self, &'static str> {
        Self::parse(&self.0.join(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_normal_path_components_are_allowed() {
        for (path, expected) in [
            ("a/./b//c/", Ok("a/b/c")),
            ("./", Ok("")),
            ("", Ok("")),
            ("a/..b", Ok("a/..b")),
            ("a/stdout", Ok("a/stdout")),
            ("a/../b", Err("leads out of its directory")),
            ("/etc/passwd", Err("absolute path")),
            ("./stdout", Err("own output")),
            ("stderr.3", Err("own output")),
            ("stdout/a", Err("own output")),
        ] {
            match (SandboxPath::parse(Path::new(path)), expected) {
                (Err(reason), Err(part)) => assert!(reason.contains(part), "{path}: {reason}"),
                (found, expected) => {
                    let found = found.map(|inner| inner.0);
                    assert_eq!(found, expected.map(PathBuf::from), "{path}");
                }
            }
        }
    }

    #[test]
    fn a_path_is_resolved_relative_to_a_dir() {
        let archive = SandboxPath::parse(Path::new("lib/a.tgz")).unwrap();
        let dir = archive.parent();
        assert_eq!(
            dir.join(Path::new("b/c")).unwrap().path(),
            Path::new("lib/b/c")
        );
        for outside in ["/b", "../b"] {
            assert!(dir.join(Path::new(outside)).is_err(), "{outside}");
        }
        assert!(
            SandboxPath::parse(Path::new("a"))
                .unwrap()
                .parent()
                .is_root()
        );
    }
}
