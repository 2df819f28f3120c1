"""A host whose process 1 is real systemd, with logind, in namespaces of this one.

Its root is a tmpfs with the host's /usr below an overlay, and only a few files of the host's /etc. It has no disk, no
udev and no link to the outside, /sys and /proc/sys are read-only, and it sees only cgroups of its own. A reboot keeps its
files. Use it in a mount namespace that ends with the program.
"""
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
SYSTEMD_FILES = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target") / "systemd/root"
V1_HIERARCHIES = {"systemd", "unified", "cpu", "cpuacct", "memory", "pids", "devices", "freezer"}
CGROUPS = Path("/sys/fs/cgroup")
IS_V2 = (CGROUPS / "cgroup.controllers").exists()
TIMEOUT_SECONDS = int(os.environ.get("STOA_TRIAL_TIMEOUT", "90"))

# The units that are taken out set up hardware, the kernel or consoles.
BUILD_ROOT = """
mount -t tmpfs -o mode=755 none "$ROOT"; cd "$ROOT"
mkdir -p usr etc/systemd/system var/{lib,log,tmp} home root srv tmp run proc sys dev .old .usr/{upper,work}
chmod 1777 tmp var/tmp; ln -s ../run var/run
cp -P /bin /sbin /lib* .
[ ! -d "$SYSTEMD_FILES/usr" ] || cp -a "$SYSTEMD_FILES/usr/." .usr/upper
mount -t overlay -o lowerdir=/usr,upperdir=.usr/upper,workdir=.usr/work none usr
for name in alternatives dbus-1 ld.so.cache login.defs os-release pam.d security; do
  [ ! -e /etc/$name ] || cp -a /etc/$name etc
done
for file in passwd group; do awk -F: '($3 < 1000 || $3 == 65534) && $1 != "stoa"' /etc/$file >etc/$file; done
awk -F: '{ print $1 ":*:::::::" }' etc/passwd >etc/shadow
printf '%s: files\\n' passwd group shadow hosts >etc/nsswitch.conf
echo 127.0.0.1 localhost h1 >etc/hosts; echo h1 >etc/hostname; touch etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
cd usr/lib/systemd
find system/*.target.wants ! -type d ! -name 'dbus.s*' ! -name systemd-logind.service ! -name 'systemd-journald.s*' -delete
find system-generators ! -type d ! -name systemd-fstab-generator -delete
for unit in user@ modprobe@ systemd-remount-fs; do ln -s /dev/null "$ROOT/etc/systemd/system/$unit.service"; done
printf '[Login]\\nUserStopDelaySec=0\\n' >"$ROOT/etc/systemd/logind.conf"
"""

# Runs as process 1. Its arguments are the directories of its cgroups, each followed by its place below /sys/fs/cgroup.
BOOT = """
cd "$ROOT"
mount -t proc none proc
for path in sys sysrq-trigger; do [ ! -e proc/$path ] || mount -o bind,ro proc/$path proc/$path; done
mount --bind proc/sys/net proc/sys/net; mount -o remount,bind,rw proc/sys/net
cat /proc/sys/kernel/random/uuid >.boot_id; mount -o bind,ro .boot_id proc/sys/kernel/random/boot_id
mount -t sysfs -o ro none sys
mount -t tmpfs -o mode=755 none dev; mkdir dev/{pts,shm}
cp -a /dev/{null,zero,full,random,urandom,tty} dev; ln -s pts/ptmx dev/ptmx
mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
[ "$2" = . ] || mount -t tmpfs -o mode=755 none sys/fs/cgroup
while (($#)); do mkdir -p "sys/fs/cgroup/$2"; mount --bind "$1" "sys/fs/cgroup/$2"; echo 0 >"$1/cgroup.procs"; shift 2; done
[ -e sys/fs/cgroup/cgroup.procs ] || mount -o remount,ro sys/fs/cgroup
pivot_root . .old; umount --lazy --no-mtab /.old
ulimit -S -s 8192
exec env -i container=stoa unshare --cgroup setpriv \\
  --bounding-set -sys_module,-sys_time,-sys_rawio,-sys_boot,-syslog,-wake_alarm,-audit_control,-audit_read,-mac_admin \\
  /usr/lib/systemd/systemd --unit=multi-user.target
"""


class CheckError(Exception):
    """A check that has failed."""


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise CheckError(f"timed out waiting for {what}")
        time.sleep(0.3)


def new_cgroups() -> dict[str, Path]:
    """Returns a cgroup for each hierarchy, by its place. Those of v1 stay within the limits of this process."""
    name = f"stoa-systemd-{os.getpid()}"
    if IS_V2:
        return {".": CGROUPS / name}
    cgroups = {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        for place in V1_HIERARCHIES & set((controllers.removeprefix("name=") or "unified").split(",")):
            parent = CGROUPS / place / own.lstrip("/")
            # In a container, the top of the mount may be this process's cgroup.
            cgroups[place] = (parent if parent.is_dir() else CGROUPS / place) / name
    return cgroups


class SystemdHost:
    """The host's files, and its process 1 while it is on."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.cgroups = new_cgroups()
        self.namespaces: subprocess.Popen[bytes] | None = None
        self.init_pid = ""
        self.variables = {"PATH": "/usr/sbin:/usr/bin", "ROOT": str(root), "SYSTEMD_FILES": str(SYSTEMD_FILES)}
        self.prepare(BUILD_ROOT)

    def prepare(self, script: str, **variables: object) -> None:
        """Runs a script outside the host, whose files are in $ROOT."""
        environment = self.variables | {name: str(value) for name, value in variables.items()}
        subprocess.run(["bash", "-ec", script], env=environment, check=True)

    def boot(self) -> None:
        """Returns when systemd accepts commands."""
        arguments = []
        for place, cgroup in self.cgroups.items():
            cgroup.mkdir(exist_ok=True)
            arguments += [str(cgroup), place]
        unshare = ["unshare", "--pid", "--mount", "--net", "--ipc", "--uts", "--kill-child"]
        command = ["setpriv", "--pdeathsig=KILL", *unshare, "bash", "-ec", BOOT, "boot", *arguments]
        self.namespaces = subprocess.Popen(command, env=self.variables, stdin=subprocess.DEVNULL, start_new_session=True)
        wait("process 1", self.find_init)
        wait("systemd", lambda: self.attempt("systemctl is-active --quiet basic.target") is not None)

    def find_init(self) -> str:
        if not self.namespaces or self.namespaces.poll() is not None:
            sys.exit("systemd has not started: see above")
        # Before that program runs, the namespace still has the real host's files.
        pgrep = ["pgrep", "--parent", str(self.namespaces.pid), "--exact", "systemd"]
        self.init_pid = subprocess.run(pgrep, capture_output=True, text=True, check=False).stdout.strip()
        return self.init_pid

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        command = ["nsenter", "--all", "--target", self.init_pid, "timeout", str(TIMEOUT_SECONDS), "bash", "-ec", script]
        variables = {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root", "KUBECONFIG": "/var/lib/stoa/kubeconfig"}
        return subprocess.run(command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)

    def sh(self, script: str) -> str:
        """Runs a script as root and as the cluster's administrator, and returns its output."""
        done = self.run(script)
        if done.returncode != 0:
            raise CheckError(f"{script}: exit code {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def attempt(self, script: str) -> str | None:
        done = self.run(script)
        return done.stdout.strip() if done.returncode == 0 else None

    def until(self, script: str) -> None:
        wait(script, lambda: self.attempt(script) is not None)

    def reboot(self) -> None:
        self.run("systemctl reboot")
        wait("the shutdown", lambda: self.namespaces and self.namespaces.poll() is not None)
        self.power_off()
        self.boot()

    def power_off(self) -> None:
        """Kills all processes, and removes the cgroups."""
        if self.namespaces:
            # If process 1 ends first, `unshare` reaps it.
            is_booted = self.namespaces.poll() is None and self.find_init()
            if is_booted:
                os.kill(int(self.init_pid), signal.SIGKILL)
            else:
                self.namespaces.kill()
            self.namespaces.wait()
        wait("the removal of the cgroups", self.remove_cgroups)

    def remove_cgroups(self) -> bool:
        for cgroup in self.cgroups.values():
            subprocess.run(["find", cgroup, "-depth", "-type", "d", "-delete"], capture_output=True, check=False)
        return not any(cgroup.exists() for cgroup in self.cgroups.values())
