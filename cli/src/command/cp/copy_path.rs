//! Parses the source and destination of `stoa cp`.

use std::path::{Path, PathBuf};

use crate::exit::{CliError, CliResult};
use crate::output;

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
            Some((task, path)) if is_task(task) => Self::InTask(task, path),
            Some(_) | None => Self::Local(Path::new(word)),
        }
    }
}

/// Refuses the arguments that an unset variable leaves.
pub(super) fn checked(word: &str) -> Result<String, &'static str> {
    match CopyPath::parse(word) {
        _ if word.is_empty() => Err("a path cannot be empty"),
        _ if word.starts_with(':') => Err("the task's name cannot be empty"),
        CopyPath::InTask(_, "") => Err("a path cannot be empty; `TASK:.` is the working directory"),
        CopyPath::InTask(..) | CopyPath::Local(_) => Ok(word.to_owned()),
    }
}

/// Returns the name that an upload gets in an existing directory. It is empty for `DIR/.`, which
/// means the contents.
pub(super) fn name_in_directory(from: &Path, canonical: &Path) -> PathBuf {
    // `Path` hides a final `.`.
    if from
        .to_string_lossy()
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        == Some(".")
    {
        return PathBuf::new();
    }
    let name = from.file_name().or(canonical.file_name());
    name.map(PathBuf::from).unwrap_or_default()
}

/// Returns the local path that the task's file or directory `name` gets.
pub(super) fn download_target(name: &str, to: &Path) -> CliResult<PathBuf> {
    let shown = to.display();
    if !to.is_dir() {
        // The copy would replace a device or a link such as /dev/stdout, instead of writing to it.
        if to.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(CliError::usage(format!("{shown} is not a regular file"))
                .hint("choose another path, or redirect `stoa exec TASK -- cat FILE`"));
        }
        return Ok(to.to_owned());
    }
    if name == "." {
        return Ok(to.canonicalize()?);
    }
    let target = to.join(name);
    output::warn(&[format!(
        "copying to {}, where kubectl would copy to {shown} itself; for a directory's contents, end FROM with /.",
        target.display()
    )]);
    Ok(target)
}

/// `NAME`, `task/NAME` or `job/NAME`.
fn is_task(word: &str) -> bool {
    let name = word.split_once('/').map_or(word, |(kind, name)| {
        if kind.starts_with("task") || matches!(kind, "tk" | "job") {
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
            ("job/a_1,5:out", CopyPath::InTask("job/a_1,5", "out")),
            ("web:.", CopyPath::InTask("web", ".")),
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
