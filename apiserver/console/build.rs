//! Lists the files under `static/` as a Rust expression, so that a new file needs no other change.

use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    // Cargo compares the modification times of everything below a directory.
    println!("cargo::rerun-if-changed=static");
    let list = format!("&[{}]", entries("")?);
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out).join("files.rs"), list)
}

/// Returns `(path, content),` for each file below `dir`, which is empty or ends with a slash.
fn entries(dir: &str) -> io::Result<String> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(format!("static/{dir}"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        // Editors leave hidden files and backups.
        if !name.starts_with('.') && !name.ends_with('~') {
            paths.push(format!("{dir}{name}"));
        }
    }
    paths.sort();
    let entry = |path: &String| {
        if Path::new("static").join(path).is_dir() {
            entries(&format!("{path}/"))
        } else {
            Ok(format!(
                "({path:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/static/\", {path:?}))),\n"
            ))
        }
    };
    paths.iter().map(entry).collect()
}
