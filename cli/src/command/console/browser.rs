//! Opens a link in the browser. Every user of the host can read a process's arguments, so the browser gets
//! the path of a private file that redirects to the link.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::ambient;
use crate::exit::{CliError, CliResult};

/// Removes the file `$1` once its link has expired. The browser reads it after this process has exited.
const REMOVE_LATER: &str = r#"sleep 60; rm -f -- "$1""#;

/// Starts the browser, and does not wait for it.
pub(super) fn open(link: &str) -> CliResult {
    // A browser from a snap has its own /tmp, and may read the home directory only outside hidden files.
    let in_home = env::home_dir().and_then(|home| write_page(&home, link).ok());
    let page = in_home.map_or_else(|| write_page(&env::temp_dir(), link), Ok);
    let page = page
        .map_err(|error| CliError::new("cannot write a page for the browser").with_cause(error))?;

    let browser = env::var("BROWSER").ok().filter(|own| !own.is_empty());
    let browser = browser.unwrap_or_else(|| "xdg-open".to_owned());
    let started = command(&browser).arg(&page).spawn().and_then(|_browser| {
        // In its own process group, it outlives a Ctrl-C and the terminal.
        let mut remover = command("sh");
        remover.args(["-c", REMOVE_LATER, "sh"]).arg(&page);
        remover.current_dir("/").process_group(0).spawn()
    });
    started.map(drop).map_err(|error| {
        let _expires_anyway = fs::remove_file(&page);
        CliError::new(format!("cannot start {browser}")).with_cause(error)
    })
}

fn write_page(dir: &Path, link: &str) -> io::Result<PathBuf> {
    let name = format!("stoa-console-{:x}.html", ambient::random());
    let path = std::path::absolute(dir.join(name))?;
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    // The server has chosen the link's host.
    let link = link.replace('&', "&amp;").replace('"', "&quot;");
    let page = format!(
        "<!doctype html><title>Stoa</title><meta http-equiv=\"refresh\" content=\"0;url={link}\">\n"
    );
    let written = file.write_all(page.as_bytes());
    written.inspect_err(|_| _ = fs::remove_file(&path))?;
    Ok(path)
}

#[expect(
    clippy::disallowed_methods,
    reason = "starting the user's browser is the purpose of this command"
)]
fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}
