//! Loads Stoa's default AppArmor profile, and applies profiles to processes.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::process::{Command, Stdio};

use crate::confine::APP_ARMOR_DEFAULT;

/// Where distributions install `apparmor_parser`.
const PARSER_PATH: &str = "/usr/sbin:/sbin:/usr/bin:/bin";

pub(super) fn is_enabled() -> bool {
    let enabled = fs::read("/sys/module/apparmor/parameters/enabled");
    enabled.is_ok_and(|text| text.starts_with(b"Y"))
}

/// Loads the profile of the type `RuntimeDefault`, unless the kernel has it. Blocks.
///
/// # Errors
/// `apparmor_parser` is missing or fails.
pub fn ensure_default_profile() -> io::Result<()> {
    let loaded = fs::read_to_string("/sys/kernel/security/apparmor/profiles").unwrap_or_default();
    if (loaded.lines()).any(|line| line.split(' ').next() == Some(APP_ARMOR_DEFAULT)) {
        return Ok(());
    }
    let mut parser = Command::new("apparmor_parser")
        .args(["--replace", "--skip-cache"])
        .env("PATH", PARSER_PATH)
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| io::Error::other(format!("apparmor_parser: {e}; install it")))?;
    let written = (parser.stdin.take()).map_or(Ok(()), |mut input| {
        input.write_all(include_bytes!("app_armor.profile"))
    });
    let output = parser.wait_with_output()?;
    if output.status.success() {
        written
    } else {
        Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim(),
        ))
    }
}

/// Confines the program that this process, or a child of it, executes next. Call it while `/proc` is
/// the host's: a container can mount a file of its own at that path.
pub(crate) fn confine_next_exec(profile: &str) -> io::Result<()> {
    let mut file =
        (fs::File::options().write(true)).open("/proc/thread-self/attr/apparmor/exec")?;
    match file.write_all(format!("exec {profile}").as_bytes()) {
        Err(e) if e.kind() == ErrorKind::NotFound => Err(io::Error::other(
            "it is not loaded on this host; load it with apparmor_parser",
        )),
        written => written,
    }
}
