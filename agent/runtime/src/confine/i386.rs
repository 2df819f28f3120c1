//! Translates a seccomp profile's rules to the syscalls of 32-bit programs on x86-64.
//!
//! A 64-bit program can make these syscalls too. So each one gets the rule of the 64-bit syscall that
//! does the same, and fails if seccomp cannot see an argument that this rule tests.

use super::seccomp::{
    CasesByName, ENOSYS, SeccompAction, SyscallArgCondition, SyscallCase, SyscallRule,
};

/// Runs of names with consecutive numbers, each with its first number.
type NumberedNames = &'static [(u32, &'static str)];

/// `NAME=OTHER` does what `OTHER` does on x86-64.
#[rustfmt::skip]
const SYSCALLS: NumberedNames = &[
    (0, "restart_syscall exit fork read write open close waitpid=wait4 creat link unlink execve
        chdir time mknod chmod lchown break oldstat=stat lseek getpid mount umount=umount2 setuid
        getuid stime=settimeofday ptrace alarm oldfstat=fstat pause utime stty gtty access
        nice=setpriority ftime sync kill rename mkdir rmdir dup pipe times prof brk setgid getgid
        signal=rt_sigaction geteuid getegid acct umount2 lock ioctl fcntl mpx setpgid ulimit
        oldolduname=uname umask chroot ustat dup2 getppid getpgrp setsid sigaction=rt_sigaction
        sgetmask=rt_sigprocmask ssetmask=rt_sigprocmask setreuid setregid sigsuspend=rt_sigsuspend
        sigpending=rt_sigpending sethostname setrlimit getrlimit getrusage gettimeofday
        settimeofday getgroups setgroups select symlink oldlstat=lstat readlink uselib swapon
        reboot readdir=getdents mmap munmap truncate ftruncate fchmod fchown getpriority
        setpriority profil statfs fstatfs ioperm socketcall syslog setitimer getitimer stat lstat
        fstat olduname=uname iopl vhangup idle vm86old wait4 swapoff sysinfo ipc fsync
        sigreturn=rt_sigreturn clone setdomainname uname modify_ldt adjtimex mprotect
        sigprocmask=rt_sigprocmask create_module init_module delete_module get_kernel_syms
        quotactl getpgid fchdir bdflush sysfs personality afs_syscall setfsuid setfsgid
        _llseek=lseek getdents _newselect=select flock msync readv writev getsid fdatasync _sysctl
        mlock munlock mlockall munlockall sched_setparam sched_getparam sched_setscheduler
        sched_getscheduler sched_yield sched_get_priority_max sched_get_priority_min
        sched_rr_get_interval nanosleep mremap setresuid getresuid vm86 query_module poll
        nfsservctl setresgid getresgid prctl rt_sigreturn rt_sigaction rt_sigprocmask
        rt_sigpending rt_sigtimedwait rt_sigqueueinfo rt_sigsuspend pread64 pwrite64 chown getcwd
        capget capset sigaltstack sendfile getpmsg putpmsg vfork ugetrlimit=getrlimit mmap2=mmap
        truncate64=truncate ftruncate64=ftruncate stat64=stat lstat64=lstat fstat64=fstat
        lchown32=lchown getuid32=getuid getgid32=getgid geteuid32=geteuid getegid32=getegid
        setreuid32=setreuid setregid32=setregid getgroups32=getgroups setgroups32=setgroups
        fchown32=fchown setresuid32=setresuid getresuid32=getresuid setresgid32=setresgid
        getresgid32=getresgid chown32=chown setuid32=setuid setgid32=setgid setfsuid32=setfsuid
        setfsgid32=setfsgid pivot_root mincore madvise getdents64 fcntl64=fcntl"),
    (224, "gettid readahead setxattr lsetxattr fsetxattr getxattr lgetxattr fgetxattr listxattr
        llistxattr flistxattr removexattr lremovexattr fremovexattr tkill sendfile64=sendfile
        futex sched_setaffinity sched_getaffinity set_thread_area get_thread_area io_setup
        io_destroy io_getevents io_submit io_cancel fadvise64"),
    (252, "exit_group lookup_dcookie epoll_create epoll_ctl epoll_wait remap_file_pages
        set_tid_address timer_create timer_settime timer_gettime timer_getoverrun timer_delete
        clock_settime clock_gettime clock_getres clock_nanosleep statfs64=statfs fstatfs64=fstatfs
        tgkill utimes fadvise64_64=fadvise64 vserver mbind get_mempolicy set_mempolicy mq_open
        mq_unlink mq_timedsend mq_timedreceive mq_notify mq_getsetattr kexec_load waitid"),
    (286, "add_key request_key keyctl ioprio_set ioprio_get inotify_init inotify_add_watch
        inotify_rm_watch migrate_pages openat mkdirat mknodat fchownat futimesat
        fstatat64=newfstatat unlinkat renameat linkat symlinkat readlinkat fchmodat faccessat
        pselect6 ppoll unshare set_robust_list get_robust_list splice sync_file_range tee vmsplice
        move_pages getcpu epoll_pwait utimensat signalfd timerfd_create eventfd fallocate
        timerfd_settime timerfd_gettime signalfd4 eventfd2 epoll_create1 dup3 pipe2 inotify_init1
        preadv pwritev rt_tgsigqueueinfo perf_event_open recvmmsg fanotify_init fanotify_mark
        prlimit64 name_to_handle_at open_by_handle_at clock_adjtime syncfs sendmmsg setns
        process_vm_readv process_vm_writev kcmp finit_module sched_setattr sched_getattr renameat2
        seccomp getrandom memfd_create bpf execveat socket socketpair bind connect listen accept4
        getsockopt setsockopt getsockname getpeername sendto sendmsg recvfrom recvmsg shutdown
        userfaultfd membarrier mlock2 copy_file_range preadv2 pwritev2 pkey_mprotect pkey_alloc
        pkey_free statx arch_prctl io_pgetevents rseq"),
    (393, "semget semctl shmget shmctl shmat shmdt msgget msgsnd msgrcv msgctl
        clock_gettime64=clock_gettime clock_settime64=clock_settime clock_adjtime64=clock_adjtime
        clock_getres_time64=clock_getres clock_nanosleep_time64=clock_nanosleep
        timer_gettime64=timer_gettime timer_settime64=timer_settime
        timerfd_gettime64=timerfd_gettime timerfd_settime64=timerfd_settime
        utimensat_time64=utimensat pselect6_time64=pselect6 ppoll_time64=ppoll"),
    (416, "io_pgetevents_time64=io_pgetevents recvmmsg_time64=recvmmsg
        mq_timedsend_time64=mq_timedsend mq_timedreceive_time64=mq_timedreceive
        semtimedop_time64=semtimedop rt_sigtimedwait_time64=rt_sigtimedwait futex_time64=futex
        sched_rr_get_interval_time64=sched_rr_get_interval pidfd_send_signal io_uring_setup
        io_uring_enter io_uring_register open_tree move_mount fsopen fsconfig fsmount fspick
        pidfd_open clone3 close_range openat2 pidfd_getfd faccessat2 process_madvise epoll_pwait2
        mount_setattr quotactl_fd landlock_create_ruleset landlock_add_rule landlock_restrict_self
        memfd_secret process_mrelease futex_waitv set_mempolicy_home_node"),
    (452, "fchmodat2"),
    (462, "mseal"),
];

/// The operations of `socketcall`, by its first argument.
#[rustfmt::skip]
const SOCKET_OPERATIONS: NumberedNames = &[
    (1, "socket bind connect listen accept getsockname getpeername socketpair send=sendto
        recv=recvfrom sendto recvfrom shutdown setsockopt getsockopt sendmsg recvmsg accept4
        recvmmsg sendmmsg"),
];

/// The operations of `ipc`, by the low 16 bits of its first argument.
const IPC_OPERATIONS: NumberedNames = &[
    (1, "semop semget semctl semtimedop"),
    (11, "msgsnd msgrcv msgget msgctl"),
    (21, "shmat shmdt shmget shmctl"),
];

/// Returns the rules for 32-bit syscalls. `otherwise` is the profile's default action.
pub(super) fn rules(profile: &CasesByName<'_>, otherwise: SeccompAction) -> Vec<SyscallRule> {
    let rule = |(number, name, equivalent): (u32, &str, &str)| {
        let cases = match (name, profile.get(name)) {
            ("socketcall", None) => multiplexed(SOCKET_OPERATIONS, profile, otherwise),
            ("ipc", None) => multiplexed(IPC_OPERATIONS, profile, otherwise),
            // The profile's author has written this rule for the 32-bit arguments.
            (_, Some(own)) if name != equivalent => translated(own, u8::MAX),
            _ => translated(profile.get(equivalent)?, equal_arguments(name)),
        };
        Some(SyscallRule { number, cases })
    };
    entries(SYSCALLS).filter_map(rule).collect()
}

/// Returns each number with its name, and that of its equivalent on x86-64.
fn entries(table: NumberedNames) -> impl Iterator<Item = (u32, &'static str, &'static str)> {
    let words = table
        .iter()
        .flat_map(|(first, names)| (*first..).zip(names.split_ascii_whitespace()));
    words.map(|(number, word)| {
        let (name, equivalent) = word.split_once('=').unwrap_or((word, word));
        (number, name, equivalent)
    })
}

/// Returns how many of the first arguments are as on x86-64. The others are in memory, in another order
/// or unit, or follow a 64-bit value that takes two registers.
fn equal_arguments(name: &str) -> u8 {
    match name {
        "mmap" | "select" | "nice" | "stime" | "sgetmask" | "ssetmask" | "sigsuspend" => 0,
        "_llseek" | "fadvise64" | "fadvise64_64" | "fstatfs64" | "ftruncate64" | "readahead"
        | "signal" | "statfs64" | "sync_file_range" | "truncate64" | "umount" => 1,
        "fallocate" | "fanotify_mark" | "readdir" => 2,
        "clone" | "pread64" | "preadv" | "preadv2" | "pwrite64" | "pwritev" | "pwritev2"
        | "waitpid" => 3,
        "mmap2" => 5,
        _ => 6,
    }
}

/// Returns the cases for a syscall of which this many arguments can be tested.
fn translated(cases: &[SyscallCase], arguments: u8) -> Vec<SyscallCase> {
    let mut cases = cases.to_vec();
    for check in cases.iter_mut().flat_map(|case| &mut case.checks) {
        if check.argument >= arguments {
            // A C library may then try the syscall's newer form.
            return vec![SyscallCase::always(SeccompAction::Refuse(ENOSYS))];
        }
        // Seccomp sees the upper half of a register, which the syscall ignores.
        check.mask &= u64::from(u32::MAX);
        check.value &= u64::from(u32::MAX);
    }
    cases
}

/// Returns the cases of a syscall whose first argument chooses an operation. The kernel rejects unknown ones.
fn multiplexed(
    operations: NumberedNames,
    profile: &CasesByName<'_>,
    otherwise: SeccompAction,
) -> Vec<SyscallCase> {
    let case = |(number, name, equivalent): (u32, &str, &str)| {
        let cases = profile.get(name).or(profile.get(equivalent));
        let first = cases.and_then(|all| translated(all, 0).into_iter().next());
        SyscallCase {
            checks: vec![SyscallArgCondition {
                mask: 0xffff,
                ..SyscallArgCondition::equal(0, number.into())
            }],
            verdict: first.map_or(otherwise, |case| case.verdict),
        }
    };
    let restricted = entries(operations)
        .map(case)
        .filter(|case| case.verdict != SeccompAction::Allow);
    restricted
        .chain([SyscallCase::always(SeccompAction::Allow)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confine::syscalls::number;

    #[test]
    fn every_syscall_that_a_64_bit_kernel_implements_has_an_equivalent() {
        let all = [SYSCALLS, SOCKET_OPERATIONS, IPC_OPERATIONS]
            .into_iter()
            .flat_map(entries);
        let without = Vec::from_iter(all.map(|it| it.2).filter(|name| number(name).is_none()));
        let wanted = "break stty gtty ftime prof lock mpx ulimit profil socketcall idle vm86old ipc \
            create_module get_kernel_syms bdflush vm86 query_module";
        if cfg!(target_arch = "x86_64") {
            assert_eq!(without.join(" "), wanted);
        }
    }
}
