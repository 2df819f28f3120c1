//! What an operator can do about a host that cannot start runs.

/// By a part of the failure. Its error has crossed processes as text, and only this advice depends on it.
const REMEDIES: [(&str, &str); 17] = [
    ("or unmounted", "mount it again, or restart the agent"),
    (
        "cgroup",
        "see `stoa doctor` on the host, and mount /sys/fs/cgroup read-write",
    ),
    (
        "os error 30)",
        "see `dmesg`, then repair the file system and mount it read-write",
    ),
    (
        "os error 28)",
        "free space or inodes; see `df -h` and `df -i`",
    ),
    ("os error 122)", "raise the disk quota of the agent's user"),
    ("os error 5)", "see `dmesg`, and repair or replace the disk"),
    ("os error 116)", "mount the network file system again"),
    (
        "os error 23)",
        "raise fs.file-max, or stop the program that holds the files",
    ),
    ("os error 24)", "raise the agent's LimitNOFILE"),
    (
        "os error 11)",
        "the host or the agent has reached its limit on processes; see kernel.pid_max, kernel.threads-max and TasksMax",
    ),
    (
        "other users cannot use it",
        "correct the mode with chmod: 666 for a device, 755 for /dev",
    ),
    (
        "/dev/null",
        "run `rm -f /dev/null; mknod -m 666 /dev/null c 1 3`",
    ),
    (
        "/dev/zero",
        "run `rm -f /dev/zero; mknod -m 666 /dev/zero c 1 5`",
    ),
    (
        "/dev/random",
        "run `rm -f /dev/random; mknod -m 666 /dev/random c 1 8`",
    ),
    (
        "/dev/urandom",
        "run `rm -f /dev/urandom; mknod -m 666 /dev/urandom c 1 9`",
    ),
    ("/proc/self/stat", "run `mount -t proc proc /proc`"),
    ("start the supervisor", "install Stoa's program again"),
];

/// Returns the remedy for a failed test of a start, in the imperative.
pub(crate) fn remedy(failure: &str) -> &'static str {
    let known = REMEDIES.iter().find(|(part, _)| failure.contains(part));
    known.map_or(
        "see `dmesg`, the agent's log and its supervisor.log",
        |(_, remedy)| remedy,
    )
}
