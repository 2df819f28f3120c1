//! Operating system access: time, randomness, hostname and the process group.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::Write;
use std::time::{Duration, SystemTime};

/// Returns the Unix time in seconds.
pub(super) fn now() -> f64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0.0, |since| since.as_secs_f64())
}

/// Returns a random number, using the seed that the standard library gives each hasher.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Returns a random number from 0 to 1.
pub(super) fn random_fraction() -> f64 {
    f64::from(u32::try_from(random() >> 32).unwrap_or_default()) / f64::from(u32::MAX)
}

/// Returns the 16 bytes of a new random UUID.
pub(super) fn uuid() -> [u8; 16] {
    let mut uuid = [0; 16];
    let (left, right) = uuid.split_at_mut(8);
    left.copy_from_slice(&random().to_be_bytes());
    right.copy_from_slice(&random().to_be_bytes());
    uuid[6] = uuid[6] & 0x0f | 0x40;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    uuid
}

/// Returns this host's name.
pub(super) fn hostname() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Logs a line to stderr, as Mesos's own library does.
pub(super) fn log(text: &str) {
    // The application may have closed stderr.
    _ = writeln!(std::io::stderr(), "libmesos: {text}");
}

/// Kills this process's group after the grace period. Agents expect this behaviour from an executor
/// that is shutting down.
pub(super) fn kill_group_after(grace: Duration) {
    let end = move || {
        std::thread::sleep(grace);
        log("the executor did not exit within its grace period: killing its process group");
        if let Err(error) =
            rustix::process::kill_current_process_group(rustix::process::Signal::KILL)
        {
            log(&format!("the process group could not be killed: {error}"));
        }
    };
    if let Err(error) = std::thread::Builder::new()
        .name("mesos-end".to_owned())
        .spawn(end)
    {
        log(&format!(
            "cannot start the shutdown timer of this executor: {error}"
        ));
    }
}
