//! The syscalls that this release knows, and the default seccomp profile for processes in an image.
//!
//! The profile follows Docker's and Podman's defaults, so that images that run under those tools
//! also run under Stoa. A syscall that needs a capability is allowed if the process keeps that
//! capability.

use nix::libc;

use super::capability::bit;
use super::seccomp::{SeccompAction, SeccompFilter, SyscallArgCondition, SyscallCase};

/// Pairs syscall names with their numbers on this architecture.
macro_rules! numbers {
    ($($call:ident)*) => {
        &[$((stringify!($call), libc::$call)),*]
    };
}

/// Syscalls that exist on all architectures.
#[rustfmt::skip]
const COMMON: &[(&str, libc::c_long)] = numbers![
    SYS_accept SYS_accept4 SYS_acct SYS_add_key SYS_adjtimex SYS_bind SYS_bpf SYS_brk SYS_capget
    SYS_capset SYS_chdir SYS_chroot SYS_clock_adjtime SYS_clock_getres SYS_clock_gettime
    SYS_clock_nanosleep SYS_clock_settime SYS_clone SYS_clone3 SYS_close SYS_close_range
    SYS_connect SYS_copy_file_range SYS_delete_module SYS_dup SYS_dup3 SYS_epoll_create1
    SYS_epoll_ctl SYS_epoll_pwait SYS_epoll_pwait2 SYS_eventfd2 SYS_execve SYS_execveat SYS_exit
    SYS_exit_group SYS_faccessat SYS_faccessat2 SYS_fadvise64 SYS_fallocate SYS_fanotify_init
    SYS_fanotify_mark SYS_fchdir SYS_fchmod SYS_fchmodat SYS_fchown SYS_fchownat SYS_fcntl
    SYS_fdatasync SYS_fgetxattr SYS_finit_module SYS_flistxattr SYS_flock SYS_fremovexattr
    SYS_fsconfig SYS_fsetxattr SYS_fsmount SYS_fsopen SYS_fspick SYS_fstat SYS_fstatfs SYS_fsync
    SYS_ftruncate SYS_futex SYS_futex_waitv SYS_get_mempolicy SYS_get_robust_list SYS_getcpu
    SYS_getcwd SYS_getdents64 SYS_getegid SYS_geteuid SYS_getgid SYS_getgroups SYS_getitimer
    SYS_getpeername SYS_getpgid SYS_getpid SYS_getppid SYS_getpriority SYS_getrandom
    SYS_getresgid SYS_getresuid SYS_getrusage SYS_getsid SYS_getsockname SYS_getsockopt
    SYS_gettid SYS_gettimeofday SYS_getuid SYS_getxattr SYS_init_module SYS_inotify_add_watch
    SYS_inotify_init1 SYS_inotify_rm_watch SYS_io_cancel SYS_io_destroy SYS_io_getevents
    SYS_io_setup SYS_io_submit SYS_io_uring_enter SYS_io_uring_register SYS_io_uring_setup
    SYS_ioctl SYS_ioprio_get SYS_ioprio_set SYS_kcmp SYS_kexec_load
    SYS_keyctl SYS_kill SYS_landlock_add_rule SYS_landlock_create_ruleset
    SYS_landlock_restrict_self SYS_lgetxattr SYS_linkat SYS_listen SYS_listxattr SYS_llistxattr
    SYS_lookup_dcookie SYS_lremovexattr SYS_lseek SYS_lsetxattr SYS_madvise SYS_mbind
    SYS_membarrier SYS_memfd_create SYS_memfd_secret SYS_migrate_pages SYS_mincore SYS_mkdirat
    SYS_mknodat SYS_mlock SYS_mlock2 SYS_mlockall SYS_mmap SYS_mount SYS_mount_setattr
    SYS_move_mount SYS_move_pages SYS_mprotect SYS_mq_getsetattr SYS_mq_notify SYS_mq_open
    SYS_mq_timedreceive SYS_mq_timedsend SYS_mq_unlink SYS_mremap SYS_mseal SYS_msgctl SYS_msgget
    SYS_msgrcv SYS_msgsnd SYS_msync SYS_munlock SYS_munlockall SYS_munmap SYS_name_to_handle_at
    SYS_nanosleep SYS_newfstatat SYS_nfsservctl SYS_open_by_handle_at SYS_open_tree SYS_openat
    SYS_openat2 SYS_perf_event_open SYS_personality SYS_pidfd_getfd SYS_pidfd_open
    SYS_pidfd_send_signal SYS_pipe2 SYS_pivot_root SYS_pkey_alloc SYS_pkey_free SYS_pkey_mprotect
    SYS_ppoll SYS_prctl SYS_pread64 SYS_preadv SYS_preadv2 SYS_prlimit64 SYS_process_madvise
    SYS_process_mrelease SYS_process_vm_readv SYS_process_vm_writev SYS_pselect6 SYS_ptrace
    SYS_pwrite64 SYS_pwritev SYS_pwritev2 SYS_quotactl SYS_quotactl_fd SYS_read SYS_readahead
    SYS_readlinkat SYS_readv SYS_reboot SYS_recvfrom SYS_recvmmsg SYS_recvmsg
    SYS_remap_file_pages SYS_removexattr SYS_renameat2 SYS_request_key SYS_restart_syscall
    SYS_rseq SYS_rt_sigaction SYS_rt_sigpending SYS_rt_sigprocmask SYS_rt_sigqueueinfo
    SYS_rt_sigreturn SYS_rt_sigsuspend SYS_rt_sigtimedwait SYS_rt_tgsigqueueinfo
    SYS_sched_get_priority_max SYS_sched_get_priority_min SYS_sched_getaffinity SYS_sched_getattr
    SYS_sched_getparam SYS_sched_getscheduler SYS_sched_rr_get_interval SYS_sched_setaffinity
    SYS_sched_setattr SYS_sched_setparam SYS_sched_setscheduler SYS_sched_yield SYS_seccomp
    SYS_semctl SYS_semget SYS_semop SYS_semtimedop SYS_sendfile SYS_sendmmsg SYS_sendmsg
    SYS_sendto SYS_set_mempolicy SYS_set_mempolicy_home_node SYS_set_robust_list
    SYS_set_tid_address SYS_setdomainname SYS_setfsgid SYS_setfsuid SYS_setgid SYS_setgroups
    SYS_sethostname SYS_setitimer SYS_setns SYS_setpgid SYS_setpriority SYS_setregid
    SYS_setresgid SYS_setresuid SYS_setreuid SYS_setsid SYS_setsockopt SYS_settimeofday
    SYS_setuid SYS_setxattr SYS_shmat SYS_shmctl SYS_shmdt SYS_shmget SYS_shutdown
    SYS_sigaltstack SYS_signalfd4 SYS_socket SYS_socketpair SYS_splice SYS_statfs SYS_statx
    SYS_swapoff SYS_swapon SYS_symlinkat SYS_sync SYS_syncfs SYS_sysinfo SYS_syslog SYS_tee
    SYS_tgkill SYS_timer_create SYS_timer_delete SYS_timer_getoverrun SYS_timer_gettime
    SYS_timer_settime SYS_timerfd_create SYS_timerfd_gettime SYS_timerfd_settime SYS_times
    SYS_tkill SYS_truncate SYS_umask SYS_umount2 SYS_uname SYS_unlinkat SYS_unshare
    SYS_userfaultfd SYS_utimensat SYS_vhangup SYS_vmsplice SYS_wait4 SYS_waitid SYS_write
    SYS_writev
];

/// Syscalls that exist on both x86-64 and arm64, but that the `libc` crate omits for one of them.
const MISSING_FROM_LIBC: &[(&str, libc::c_long)] = &[
    ("SYS_fchmodat2", 452),
    ("SYS_getrlimit", x86_or_arm(97, 163)),
    ("SYS_io_pgetevents", x86_or_arm(333, 292)),
    ("SYS_kexec_file_load", x86_or_arm(320, 294)),
    ("SYS_renameat", x86_or_arm(264, 38)),
    ("SYS_setrlimit", x86_or_arm(160, 164)),
    ("SYS_sync_file_range", x86_or_arm(277, 84)),
];

const fn x86_or_arm(x86: libc::c_long, arm: libc::c_long) -> libc::c_long {
    if cfg!(target_arch = "x86_64") {
        x86
    } else {
        arm
    }
}

/// Legacy syscalls that newer architectures lack.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const LEGACY: &[(&str, libc::c_long)] = numbers![
    SYS__sysctl SYS_access SYS_afs_syscall SYS_alarm SYS_arch_prctl SYS_chmod SYS_chown SYS_creat
    SYS_dup2 SYS_epoll_create SYS_epoll_ctl_old SYS_epoll_wait SYS_epoll_wait_old SYS_eventfd
    SYS_fork SYS_futimesat SYS_get_thread_area SYS_getdents SYS_getpgrp SYS_getpmsg
    SYS_inotify_init SYS_ioperm SYS_iopl SYS_lchown SYS_link SYS_lstat SYS_mkdir SYS_mknod
    SYS_modify_ldt SYS_open SYS_pause SYS_pipe SYS_poll SYS_putpmsg SYS_readlink SYS_rename
    SYS_rmdir SYS_security SYS_select SYS_set_thread_area SYS_signalfd SYS_stat SYS_symlink
    SYS_sysfs SYS_time SYS_tuxcall SYS_unlink SYS_uselib SYS_ustat SYS_utime SYS_utimes SYS_vfork
    SYS_vserver
];

#[cfg(not(target_arch = "x86_64"))]
const LEGACY: &[(&str, libc::c_long)] = &[];

/// Syscalls that modify or inspect the host. Each entry pairs a list of capabilities with a group
/// of syscalls. Holding any one of the capabilities allows the whole group.
const CAPABILITY_GATED: &[(&[&str], &[&str])] = &[
    (&["DAC_READ_SEARCH"], &["open_by_handle_at"]),
    (&["SYS_ADMIN", "BPF"], &["bpf"]),
    (&["SYS_ADMIN", "PERFMON"], &["perf_event_open"]),
    (&["SYS_ADMIN", "SYSLOG"], &["syslog"]),
    (
        &["SYS_ADMIN"],
        &[
            "fanotify_init",
            "fsconfig",
            "fsmount",
            "fsopen",
            "fspick",
            "lookup_dcookie",
            "mount",
            "mount_setattr",
            "move_mount",
            "open_tree",
            "quotactl",
            "quotactl_fd",
            "setdomainname",
            "sethostname",
            "setns",
            "umount2",
            "unshare",
        ],
    ),
    (&["SYS_BOOT"], &["reboot"]),
    (&["SYS_CHROOT"], &["chroot"]),
    (
        &["SYS_MODULE"],
        &["delete_module", "finit_module", "init_module"],
    ),
    (&["SYS_PACCT"], &["acct"]),
    (&["SYS_PTRACE"], &["kcmp", "pidfd_getfd", "process_madvise"]),
    (&["SYS_RAWIO"], &["ioperm", "iopl"]),
    (&["SYS_TIME"], &["clock_settime", "settimeofday"]),
    (&["SYS_TTY_CONFIG"], &["vhangup"]),
    (
        &["SYS_NICE"],
        &[
            "get_mempolicy",
            "mbind",
            "set_mempolicy",
            "set_mempolicy_home_node",
        ],
    ),
];

/// Syscalls that are always denied: they reach resources that are not namespaced (keyrings, swap,
/// page migration), have a history of vulnerabilities, or are obsolete.
const DENIED: &[&str] = &[
    "_sysctl",
    "add_key",
    "afs_syscall",
    "getpmsg",
    "io_uring_enter",
    "io_uring_register",
    "io_uring_setup",
    "kexec_file_load",
    "kexec_load",
    "keyctl",
    "migrate_pages",
    "move_pages",
    "nfsservctl",
    "pivot_root",
    "putpmsg",
    "request_key",
    "security",
    "swapoff",
    "swapon",
    "sysfs",
    "tuxcall",
    "uselib",
    "userfaultfd",
    "ustat",
    "vserver",
];

/// The `CLONE_NEW*` flags.
const NEW_NAMESPACES: u64 = 0x7e02_0000;

/// The address family of sockets to the hypervisor. Network namespaces do not confine these
/// sockets.
const AF_VSOCK: u64 = 40;

/// The allowed `personality` arguments: the query value, and the Linux personality in its 32-bit
/// and 64-bit variants.
const PERSONALITIES: [u64; 5] = [0, 8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// Returns the name and the number of each syscall of this architecture.
pub(super) fn all() -> impl Iterator<Item = (&'static str, u32)> {
    let known = COMMON.iter().chain(MISSING_FROM_LIBC).chain(LEGACY);
    known.filter_map(|(name, number)| {
        Some((name.strip_prefix("SYS_")?, u32::try_from(*number).ok()?))
    })
}

/// Builds the default filter for a containerised process with these capabilities. Unknown syscalls
/// fail with ENOSYS, so that programs fall back to older syscalls.
pub(super) fn default_filter(capabilities: u64) -> SeccompFilter {
    let profile = all()
        .map(|(name, _)| (name, cases(name, capabilities)))
        .collect();
    SeccompFilter::new(&profile, SeccompAction::Refuse(enosys()), true)
}

fn enosys() -> u16 {
    u16::try_from(libc::ENOSYS).unwrap_or(u16::MAX)
}

fn eperm() -> u16 {
    u16::try_from(libc::EPERM).unwrap_or(u16::MAX)
}

fn cases(name: &str, capabilities: u64) -> Vec<SyscallCase> {
    let holds = |name: &&str| bit(name).is_some_and(|bit| capabilities & bit != 0);
    let refuse = |error| SyscallCase::always(SeccompAction::Refuse(error));
    let allow_if = |check| SyscallCase {
        checks: vec![check],
        verdict: SeccompAction::Allow,
    };
    let guards = CAPABILITY_GATED
        .iter()
        .find(|(_, calls)| calls.contains(&name));
    match name {
        "clone" if !holds(&"SYS_ADMIN") => vec![
            allow_if(SyscallArgCondition {
                mask: NEW_NAMESPACES,
                ..SyscallArgCondition::equal(0, 0)
            }),
            refuse(eperm()),
        ],
        // `clone3` passes its flags in memory, which seccomp cannot inspect. Programs fall back to
        // `clone`.
        "clone3" if !holds(&"SYS_ADMIN") => vec![refuse(enosys())],
        "socket" => vec![
            // The kernel reads only the low 32 bits of this argument.
            allow_if(SyscallArgCondition {
                mask: 0xffff_ffff,
                is_equal: false,
                ..SyscallArgCondition::equal(0, AF_VSOCK)
            }),
            refuse(eperm()),
        ],
        "personality" => {
            let known = PERSONALITIES.map(|value| allow_if(SyscallArgCondition::equal(0, value)));
            known.into_iter().chain([refuse(eperm())]).collect()
        }
        _ if DENIED.contains(&name) => vec![refuse(eperm())],
        _ if guards.is_some_and(|(guards, _)| !guards.iter().any(holds)) => {
            vec![refuse(eperm())]
        }
        _ => vec![SyscallCase::always(SeccompAction::Allow)],
    }
}

#[cfg(test)]
pub(crate) fn number(name: &str) -> Option<u32> {
    all().find_map(|(known, number)| (known == name).then_some(number))
}

#[cfg(test)]
mod tests {
    use super::super::capability;
    use super::*;

    #[test]
    fn every_name_in_the_tables_is_a_syscall() {
        let guarded = CAPABILITY_GATED.iter().flat_map(|(_, calls)| calls.iter());
        for name in guarded.chain(DENIED) {
            let may_be_legacy = cfg!(not(target_arch = "x86_64"));
            assert!(number(name).is_some() || may_be_legacy, "{name}");
        }
        for guard in CAPABILITY_GATED
            .iter()
            .flat_map(|(guards, _)| guards.iter())
        {
            assert!(bit(guard).is_some(), "{guard}");
        }
    }

    /// Returns the numbers in the kernel's `asm-generic/unistd.h` of Linux 6.1, and those of
    /// `fchmodat2` and `mseal`.
    fn arm64_numbers() -> Vec<u32> {
        let ranges = [0..=243, 260..=294, 424..=450];
        ranges.into_iter().flatten().chain([452, 462]).collect()
    }

    #[test]
    fn every_syscall_of_arm64_is_known() {
        let mut numbers: Vec<_> = all().map(|(_, number)| number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        // On x86-64, the count shows whether a syscall of arm64 is listed as legacy.
        assert_eq!(numbers.len() - LEGACY.len(), arm64_numbers().len());
        if cfg!(target_arch = "aarch64") {
            assert_eq!(numbers, arm64_numbers());
        }
    }

    #[test]
    fn syscalls_that_glibc_needs_on_arm64_are_allowed() {
        let allowed = [SyscallCase::always(SeccompAction::Allow)];
        for name in ["renameat", "sync_file_range", "getrlimit", "setrlimit"] {
            assert!(number(name).is_some(), "{name}");
            assert!(LEGACY.iter().all(|(legacy, _)| !legacy.ends_with(name)));
            assert_eq!(cases(name, 0), allowed, "{name}");
        }
    }

    #[test]
    fn capabilities_allow_gated_syscalls() {
        let verdict = |name, capabilities| cases(name, capabilities)[0].verdict;
        let refused = SeccompAction::Refuse(eperm());
        let admin = bit("SYS_ADMIN").unwrap();
        for (name, capabilities, wanted) in [
            ("read", 0, SeccompAction::Allow),
            ("mount", capability::DEFAULT, refused),
            ("mount", admin, SeccompAction::Allow),
            ("bpf", bit("BPF").unwrap(), SeccompAction::Allow),
            (
                "clone3",
                capability::DEFAULT,
                SeccompAction::Refuse(enosys()),
            ),
            ("clone3", admin, SeccompAction::Allow),
            ("keyctl", capability::ALL, refused),
            ("chroot", capability::DEFAULT, SeccompAction::Allow),
        ] {
            assert_eq!(verdict(name, capabilities), wanted, "{name}");
        }
    }
}
