//! Makes a layer write through the symlinks of lower layers.
//!
//! A layer may contain `lib/x` without an entry for `lib`, while a lower layer has the symlink
//! `lib -> usr/lib`. The file then belongs in `usr/lib`; in overlayfs, a directory `lib` would hide
//! the symlink. Layers are unpacked concurrently, so the files are moved when the layer is
//! committed.
//!
//! No path that is passed to the kernel here contains a symlink: [`lookup`] has checked every
//! component, and nothing else writes to these directories.

use std::collections::BTreeSet;
use std::fs::{self, File, FileType};
use std::io;
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::lgetxattr;
use stoa_runtime::edge::files::tree;
use stoa_runtime::edge::kernel::id_map::opaque_xattr;

use super::layer_dir::FileAttributes;

/// The kernel's limit on symlinks in one path.
const SYMLINKS_MAX: usize = 40;

/// Moves the content of each implied directory that is a symlink in the lower layers to the
/// symlink's target. Returns the directories that are implied afterwards. `below` lists the lower
/// layers, topmost first. `spare` is an unused path on the same file system.
pub(super) fn follow_lower_links(
    layer: &Path,
    implied: &BTreeSet<PathBuf>,
    below: &[PathBuf],
    spare: &Path,
) -> io::Result<BTreeSet<PathBuf>> {
    let below: Vec<&Path> = below.iter().map(PathBuf::as_path).collect();
    let all = [&[layer], below.as_slice()].concat();
    let mut pending = implied.clone();
    let mut done = BTreeSet::new();
    // A directory sorts before its content.
    while let Some(dir) = pending.pop_first() {
        let is_link = lookup(&below, &dir).is_some_and(|(_, kind)| kind.is_symlink());
        if !is_link || lookup(&[layer], &dir).is_none_or(|(_, kind)| !kind.is_dir()) {
            done.insert(dir);
            continue;
        }
        fs::rename(layer.join(&dir), spare)?;
        let Some(target) = resolve(&all, &dir).filter(|target| *target != dir) else {
            fs::rename(spare, layer.join(&dir))?;
            done.insert(dir);
            continue;
        };
        let missing = target.ancestors().filter(|part| !layer.join(part).exists());
        done.extend(missing.map(Path::to_path_buf));
        fs::create_dir_all(layer.join(&target))?;
        let inner = pending.extract_if(dir.clone().., |path| path.starts_with(&dir));
        let inner = inner.filter_map(|path| Some(target.join(path.strip_prefix(&dir).ok()?)));
        let mut inner: BTreeSet<PathBuf> = inner.collect();
        for (path, attributes) in move_content(spare, layer, &target)? {
            // The directory existed in both places. The one with an archive entry keeps its
            // metadata.
            if !inner.remove(&path) {
                attributes.apply(File::open(layer.join(&path))?.as_fd())?;
                pending.remove(&path);
                done.remove(&path);
            }
        }
        pending.append(&mut inner);
        tree::remove(spare)?;
    }
    Ok(done)
}

/// Moves everything in `from` into the directory `target` of a layer. Returns the subdirectories
/// that were merged with existing ones, and their metadata in `from`.
fn move_content(
    from: &Path,
    layer: &Path,
    target: &Path,
) -> io::Result<Vec<(PathBuf, FileAttributes)>> {
    let mut pending = vec![(from.to_path_buf(), target.to_path_buf())];
    let mut merged = Vec::new();
    while let Some((from, target)) = pending.pop() {
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            let path = target.join(entry.file_name());
            let to = layer.join(&path);
            match fs::symlink_metadata(&to).map(|old| old.is_dir()) {
                Ok(true) if entry.file_type()?.is_dir() => {
                    let attributes = FileAttributes::read(&File::open(entry.path())?)?;
                    merged.push((path.clone(), attributes));
                    pending.push((entry.path(), path));
                    continue;
                }
                Ok(true) => tree::remove(&to)?,
                Ok(false) => fs::remove_file(&to)?,
                Err(_missing) => {}
            }
            fs::rename(entry.path(), to)?;
        }
    }
    Ok(merged)
}

/// Finds a path as overlayfs would in these layers, topmost first, without following any symlink.
/// Returns its location and type. A whiteout is returned as the device that it is.
fn lookup(layers: &[&Path], path: &Path) -> Option<(PathBuf, FileType)> {
    let mut dirs: Vec<PathBuf> = layers.iter().map(|layer| layer.to_path_buf()).collect();
    let mut found = None;
    for name in path {
        found = None;
        for place in std::mem::take(&mut dirs).iter().map(|dir| dir.join(name)) {
            let Ok(kind) = fs::symlink_metadata(&place).map(|one| one.file_type()) else {
                continue;
            };
            let is_opaque = lgetxattr(&place, opaque_xattr(), &mut [0_u8; 1]).is_ok();
            dirs.extend(kind.is_dir().then(|| place.clone()));
            found.get_or_insert((place, kind));
            if !kind.is_dir() || is_opaque {
                break;
            }
        }
        found.as_ref()?;
    }
    found
}

/// Resolves all symlinks in a directory's path, with the image as the root. The result may not
/// exist yet. Returns `None` if the path leads to something other than a directory.
fn resolve(layers: &[&Path], path: &Path) -> Option<PathBuf> {
    let mut path = path.to_path_buf();
    'links: for _ in 0..=SYMLINKS_MAX {
        let mut resolved = PathBuf::new();
        let mut rest = path.components();
        while let Some(part) = rest.next() {
            match part {
                Component::Normal(name) => match lookup(layers, &resolved.join(name)) {
                    Some((place, kind)) if kind.is_symlink() => {
                        let target = fs::read_link(place).ok()?;
                        path = resolved.join(target).join(rest.as_path());
                        continue 'links;
                    }
                    Some((_, kind)) if !kind.is_dir() => return None,
                    Some(_) | None => resolved.push(name),
                },
                Component::ParentDir => _ = resolved.pop(),
                Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
            }
        }
        return Some(resolved);
    }
    None
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Creates files, and symlinks where the entry is `PATH>TARGET`.
    fn create(root: &Path, entries: &str) {
        for entry in entries.split(' ') {
            let (path, target) = entry.split_once('>').unwrap_or((entry, ""));
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match target {
                "" => fs::write(path, "").unwrap(),
                target => symlink(target, path).unwrap(),
            }
        }
    }

    #[test]
    fn files_follow_the_symlinks_of_lower_layers() {
        // The lower layer, the layer's files and implied directories, and both afterwards.
        for (lower, files, implied, moved, still_implied) in [
            ("lib>usr/lib", "lib/x", "lib", "usr/lib/x", "usr usr/lib"),
            (
                "var/run>/run",
                "var/run/x",
                "var var/run",
                "run/x",
                "run var",
            ),
            ("a/up>../../../b", "a/up/x", "a a/up", "b/x", "a b"),
            ("a>b b/c>../d", "a/c/x", "a a/c", "d/x", "b d"),
            ("a>b", "a/c/x b/c/y", "a a/c", "b/c/x b/c/y", ""),
            // A directory with an entry of its own replaces the symlink.
            ("lib>usr/lib", "lib/x", "", "lib/x", ""),
            ("a>a", "a/x", "a", "a/x", "a"),
            ("a>f f", "a/x", "a", "a/x", "a"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let [layer, below, spare] = ["layer", "below", "spare"].map(|n| root.path().join(n));
            create(&below, lower);
            create(&layer, files);
            let paths = |text: &str| text.split_whitespace().map(PathBuf::from).collect();
            let found = follow_lower_links(&layer, &paths(implied), &[below], &spare).unwrap();
            assert_eq!(found, paths(still_implied), "{lower}");
            assert!(
                moved.split(' ').all(|path| layer.join(path).is_file()),
                "{lower}"
            );
            let first = files.split(' ').next().unwrap();
            assert_eq!(layer.join(first).exists(), files == moved, "{lower}");
            assert!(!spare.exists());
        }
    }
}
