//! The VM: one QEMU process in a network namespace of its own, with a copy of the cached disk.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, setns, unshare};

use super::{TIMEOUT, bounded, output, until};
use crate::{TestResult, host};

/// Runs in the VM's directory. `$0` is the cached image.
const PREPARE: &str = r#"
qemu-system-x86_64 --version
ln -sf "$0/kernel" "$0/initrd" "$0/key" .
[ -e disk ] || qemu-img create -q -f qcow2 -F raw -b "$0/disk" disk
ip link set lo up
ip tuntap add tap0 mode tap
ip address add 10.0.0.254/24 dev tap0
ip link set tap0 up"#;

/// Westmere has AES and CRC instructions but no AVX, which is slow to emulate.
const QEMU_FLAGS: &str = "-accel tcg -cpu Westmere -smp 1 -m 2G -nodefaults -display none \
    -chardev file,id=console,path=console,append=on -serial chardev:console -pidfile pid \
    -qmp unix:monitor,server=on,wait=off -kernel kernel -initrd initrd -device virtio-rng-pci \
    -drive file=disk,format=qcow2,if=virtio,cache=unsafe \
    -netdev tap,id=lan,ifname=tap0,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile=";

/// The flags from `mitigations` on only save CPU time.
const KERNEL_FLAGS: &str = "console=ttyS0 loglevel=4 net.ifnames=0 no_timer_check \
    mitigations=off nokaslr norandmaps cryptomgr.notests init_on_alloc=0 audit=0 \
    lsm=landlock,yama,apparmor tsc=reliable noreplace-smp systemd.show_status=error \
    initcall_blacklist=tracer_init_tracefs,trace_eval_init,init_kprobe_trace,i8042_init";

/// The commands of one boot share a connection.
const SSH_FLAGS: &str = "-F none -i key -o IdentitiesOnly=yes -o BatchMode=yes -o LogLevel=ERROR \
    -o UserKnownHostsFile=known -o StrictHostKeyChecking=accept-new -o ConnectTimeout=60 \
    -o KexAlgorithms=curve25519-sha256 -o ControlMaster=auto -o ControlPath=control \
    -o ControlPersist=600 root@10.0.0.1";

/// A running VM. Dropping it pauses or deletes it.
#[derive(Debug)]
pub(super) struct DebianVm {
    dir: PathBuf,
    keep: bool,
}

impl DebianVm {
    /// Resumes the paused VM of `dir`, or else boots one. The calling thread joins its network.
    pub(super) fn start(dir: &Path, keep: bool) -> TestResult<Self> {
        let dir = dir.to_owned();
        let vm = Self { dir, keep };
        if vm.monitor("cont").is_ok() {
            let pid = fs::read_to_string(vm.dir.join("pid"))?;
            let network = File::open(format!("/proc/{}/ns/net", pid.trim()))?;
            setns(network, CloneFlags::CLONE_NEWNET)?;
        } else {
            vm.boot()?;
        }
        until("the VM to accept commands", TIMEOUT, || vm.run("true"))?;
        Ok(vm)
    }

    fn boot(&self) -> TestResult<()> {
        let build = host::repository_root().join("e2e/vm/host-image.sh");
        let image = output(Command::new(build).stderr(Stdio::inherit()))?;
        unshare(CloneFlags::CLONE_NEWNET)?;
        let mut shell = Command::new("sh");
        output(shell.current_dir(&self.dir).args(["-ec", PREPARE, &image]))?;
        Command::new("qemu-system-x86_64")
            .current_dir(&self.dir)
            .args(QEMU_FLAGS.split(' '))
            .args(["-append", KERNEL_FLAGS])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.dir.join("qemu.log"))?)
            .spawn()?;
        until("QEMU (see qemu.log)", TIMEOUT / 10, || self.monitor("cont"))
    }

    /// Runs a script as root in `bash -e`, and returns its stdout.
    pub(super) fn run(&self, script: &str) -> TestResult<String> {
        let outcome = output(self.ssh().arg(format!("set -e\n{script}")));
        outcome.map_err(|e| e.context(script.trim().lines().next().unwrap_or_default()))
    }

    /// Starts a clean reboot.
    pub(super) fn reboot(&self) {
        // The reboot may close the connection before the command returns.
        drop(self.run("systemctl reboot"));
        self.disconnect();
    }

    /// Resets the VM, which loses everything that its kernel has not written to the disk.
    pub(super) fn cut_power(&self) -> TestResult<()> {
        self.monitor("system_reset")?;
        self.disconnect();
        Ok(())
    }

    fn ssh(&self) -> Command {
        let mut ssh = bounded(Path::new("ssh"));
        ssh.current_dir(&self.dir).args(SSH_FLAGS.split(' '));
        ssh
    }

    fn disconnect(&self) {
        // This fails if there is no connection.
        drop(output(self.ssh().args(["-O", "exit"])));
    }

    /// Executes a command of QEMU's monitor.
    fn monitor(&self, command: &str) -> TestResult<()> {
        let socket = UnixStream::connect(self.dir.join("monitor"))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut lines = BufReader::new(&socket).lines();
        for command in ["qmp_capabilities", command] {
            (&socket).write_all(format!("{{\"execute\": \"{command}\"}}\n").as_bytes())?;
            for line in lines.by_ref() {
                if line?.starts_with("{\"return\"") {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Drop for DebianVm {
    fn drop(&mut self) {
        self.disconnect();
        // QEMU may not have started.
        drop(self.monitor(if self.keep { "stop" } else { "quit" }));
        if !self.keep {
            drop(fs::remove_file(self.dir.join("disk")));
        }
    }
}
