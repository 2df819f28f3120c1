//! Parses the source and destination of `stoa cp`.

use std::path::Path;

/// A local path or a path in a task.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CopyPath<'a> {
    /// A local path.
    Local(&'a Path),
    /// A task name and a path in that task.
    InTask(&'a str, &'a str),
}

impl<'a> CopyPath<'a> {
    /// Parses `PATH` or `TASK:PATH`. A local path that contains a colon must be written as
    /// `./PATH`.
    pub(super) fn parse(word: &'a str) -> Self {
        match word.split_once(':') {
            Some((task, path)) if is_task(task) => {
                Self::InTask(task, if path.is_empty() { "." } else { path })
            }
            Some(_) | None => Self::Local(Path::new(word)),
        }
    }
}

/// `NAME` or `task/NAME`.
fn is_task(word: &str) -> bool {
    let name = word.split_once('/').map_or(word, |(kind, name)| {
        if kind.starts_with("task") || kind == "tk" {
            name
        } else {
            ""
        }
    });
    !name.is_empty() && !name.contains('/') && !name.starts_with('.')
}

/// Splits a path in a task into its directory and file name.
pub(super) fn split(path: &str) -> (&str, &str) {
    let path = match path.trim_end_matches('/') {
        "" => "/",
        path => path,
    };
    match path.rsplit_once('/') {
        _ if path == "/" || path.ends_with("/..") || path == ".." => (path, "."),
        Some(("", name)) => ("/", name),
        Some((dir, name)) => (dir, name),
        None => (".", path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_task_paths_are_parsed() {
        for (word, expected) in [
            ("web:/etc/hosts", CopyPath::InTask("web", "/etc/hosts")),
            ("task/web:a:b", CopyPath::InTask("task/web", "a:b")),
            ("web:", CopyPath::InTask("web", ".")),
            ("./web:x", CopyPath::Local(Path::new("./web:x"))),
            ("/a:b", CopyPath::Local(Path::new("/a:b"))),
            ("dir/web:x", CopyPath::Local(Path::new("dir/web:x"))),
            ("file", CopyPath::Local(Path::new("file"))),
        ] {
            assert_eq!(CopyPath::parse(word), expected, "{word}");
        }
    }

    #[test]
    fn paths_split_into_directory_and_name() {
        for (path, expected) in [
            ("/a/b/c", ("/a/b", "c")),
            ("/a/b/", ("/a", "b")),
            ("/a", ("/", "a")),
            ("a", (".", "a")),
            ("a/b", ("a", "b")),
            ("/", ("/", ".")),
            (".", (".", ".")),
            ("..", ("..", ".")),
            ("/a/..", ("/a/..", ".")),
        ] {
            assert_eq!(split(path), expected, "{path}");
        }
    }
}
