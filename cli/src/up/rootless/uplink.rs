//! Connects the network namespace of the bridges to the host's network, with pasta or slirp4netns.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

use rustix::process::{Signal, set_parent_process_death_signal};
use stoa_agent::rootless::UPLINK_NETWORK;

use crate::up::child::ChildCommand;

const TUN_DEVICE: &str = "/dev/net/tun";

/// Returns the command of each program that can connect the namespace of `holder`, the faster first.
/// Neither program lets Pods reach the host's loopback interface.
///
/// # Errors
/// What the host must change.
pub(in crate::up) fn commands(holder: u32) -> Result<Vec<ChildCommand>, String> {
    let at = |offset| Ipv4Addr::from_bits(UPLINK_NETWORK.to_bits() + offset);
    let lines = [
        format!(
            "pasta --foreground --quiet --config-net --ipv4-only --no-map-gw --address {} --netmask 24 \
             --gateway {} -t none -u none -T none -U none {holder}",
            at(100),
            at(2)
        ),
        format!(
            "slirp4netns --configure --mtu 65520 --cidr {UPLINK_NETWORK}/24 --disable-host-loopback \
             --disable-dns {holder} tap0"
        ),
    ];
    let installed = lines
        .iter()
        .filter(|line| line.split(' ').next().is_some_and(is_installed));
    let commands: Vec<_> = installed
        .map(|line| ChildCommand {
            args: [super::VERB]
                .into_iter()
                .chain(line.split(' '))
                .map(OsString::from)
                .collect(),
            env: Vec::new(),
        })
        .collect();
    if commands.is_empty() {
        return Err("install pasta (the package passt) or slirp4netns".to_owned());
    }
    let opened = File::options().read(true).write(true).open(TUN_DEVICE);
    opened.map_err(|error| format!("let this user open {TUN_DEVICE}: {error}"))?;
    Ok(commands)
}

fn is_installed(program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Replaces this process by the program, which would otherwise outlive an `up` that is killed.
pub(super) fn exec(program: &OsStr, args: impl Iterator<Item = OsString>) -> io::Error {
    match set_parent_process_death_signal(Some(Signal::KILL)) {
        Ok(()) => Command::new(program).args(args).exec(),
        Err(error) => error.into(),
    }
}
