#!/usr/bin/env python3
"""Runs the packaged units under real systemd: restarts, an upgrade, logins, and a reboot with a late mount.

    .ci/systemd; e2e/trials/systemd.py STOA [--previous STOA] [--package DIR] [STEP...]

Needs root, busybox, dbus and libpam-systemd. systemd_host.py describes the host. A step that fails does not stop the
others. STOA_TRIAL_TIMEOUT sets the seconds of each wait.
"""
import argparse
import json
import os
import signal
import sys
import tempfile
import time
from pathlib import Path

from systemd_host import IS_V2, REPOSITORY, CheckError, SystemdHost

# As cli/package/make does, but without a copy of the binary.
INSTALL = """
cd "$ROOT"
install -m644 "$PACKAGE"/*.service usr/lib/systemd/system
install "$PACKAGE/stoa-generator" usr/lib/systemd/system-generators
install -D -m644 -t etc/stoa "$PACKAGE"/{server,agent}.yaml
install "$PACKAGE/postinst" root
touch usr/bin/stoa root/stoa; mount -o bind,ro "$PREVIOUS" usr/bin/stoa; mount -o bind,ro "$STOA" root/stoa
"$REPOSITORY/e2e/images/image.sh" srv/image >/dev/null
for account in ann:20501 bob:1934601104; do
  name=${account%:*} uid=${account#*:}
  echo "$name:x:$uid:$uid::/home/$name:/bin/sh" >>etc/passwd; echo "$name:x:$uid:" >>etc/group; echo "$name:*:::::::" >>etc/shadow
  install -d -o "$uid" "home/$name"
done
mkdir -m777 srv/{marks,export,export/work} shared
"""

# A remote file system and a directory service, which each come up once its file exists.
LATE_SERVICES = """
cd /etc/systemd/system
for name in storage directory; do
  printf '[Service]\\nType=oneshot\\nRemainAfterExit=yes\\nExecStart=sh -c "until [ -e /run/%s-is-up ]; do sleep 0.2; done"\\n' $name >$name.service
  touch /run/$name-is-up
done
printf '[Unit]\\nWants=nss-user-lookup.target\\nBefore=nss-user-lookup.target\\n[Install]\\nWantedBy=multi-user.target\\n' >>directory.service
echo '/srv/export /shared none bind,_netdev,x-systemd.requires=storage.service 0 0' >/etc/fstab
systemctl daemon-reload; systemctl enable --now directory; systemctl start shared.mount
"""

# On cgroup v2, systemd itself removes the empty cgroups when the agent stops. On v1 they are outside the service's.
REMOVE_EMPTY_CGROUPS = "true" if IS_V2 else "find /sys/fs/cgroup/*/stoa -depth -type d -delete 2>/dev/null || true"
MEMORY_CGROUP = "grep ^0:: /proc/self/cgroup" if IS_V2 else "grep :memory: /proc/self/cgroup"
IMAGE = "oci:/srv/image:latest"
SMALL = "--cpus 0.01 --mem 32Mi"


def expect(found: object, wanted: object) -> None:
    if found != wanted:
        raise CheckError(f"expected {wanted!r}, found {found!r}")


def expect_in(part: str, text: str) -> None:
    if part not in text:
        raise CheckError(f"expected {part!r} in {text!r}")


def until_mark(name: str) -> str:
    return f"until [ -e /srv/marks/{name} ]; do sleep 0.2; done"


def apply(host: SystemdHost, manifest: object) -> None:
    (host.root / "root/manifest.json").write_text(json.dumps(manifest))
    host.sh("stoa apply -f /root/manifest.json")


def as_user(name: str, script: str) -> str:
    """Returns a script that submits as a colleague, without a login."""
    return f"export KUBECONFIG=/home/{name}/kubeconfig; cd /home/{name}; {script}"


def start_cluster(host: SystemdHost) -> None:
    host.sh(LATE_SERVICES)
    host.sh("/root/postinst configure; systemctl enable --now stoa-server")
    host.until("stoa get namespace default")
    host.sh("echo token: $(cat /var/lib/stoa/tokens/agent) >>/etc/stoa/agent.yaml; systemctl enable --now stoa-agent")
    host.sh("stoa create tenant lab --colleagues --user ann --user bob")
    host.sh("for name in ann bob; do stoa auth kubeconfig $name -n lab >/home/$name/kubeconfig; done")
    host.until("stoa get agent h1 | grep -w Ready")


def start_crashing_pod(host: SystemdHost, name: str) -> None:
    """Returns when the Pod's cgroup is empty. Once its mark exists, it writes its memory limit and keeps running."""
    limit = "cat /sys/fs/cgroup/memory.max" if IS_V2 else "cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    script = f"[ -e /marks/{name} ] || exit 1; {limit} >/marks/{name}.limit; exec sleep 600"
    container = {
        "name": "main", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script],
        "resources": {"limits": {"memory": "32Mi"}}, "volumeMounts": [{"name": "marks", "mountPath": "/marks"}],
    }
    volumes = [{"name": "marks", "hostPath": {"path": "/srv/marks"}}]
    spec = {"terminationGracePeriodSeconds": 0, "containers": [container], "volumes": volumes}
    apply(host, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
    host.until(f"stoa get pod {name} | grep CrashLoopBackOff")


def expect_running_pod(host: SystemdHost, name: str) -> None:
    host.until(f"grep -x {32 << 20} /srv/marks/{name}.limit")


def upgrade(host: SystemdHost) -> None:
    """Tasks, indexes and a Pod in its backoff outlive an upgrade, a reload and restarts."""
    host.sh(f"stoa run kept -d {SMALL} -- sh -c 'echo >>/srv/marks/starts; {until_mark('end')}; exit 7'")
    host.sh(f"stoa run many -d {SMALL} --array 1-3%1 -- sh -c 'echo >>/srv/marks/starts; {until_mark('end')}'")
    host.until("[ $(wc -l </srv/marks/starts) = 2 ]")
    start_crashing_pod(host, "upgraded")
    host.sh(f"{REMOVE_EMPTY_CGROUPS}; mount --bind /root/stoa /usr/bin/stoa; /root/postinst configure")
    host.sh("systemctl daemon-reload; systemctl daemon-reexec; systemctl restart 'stoa-*'")
    host.sh("touch /srv/marks/{end,upgraded}")
    host.until("[ $(stoa get task kept -o jsonpath={.status.exitCode}) = 7 ]")
    host.until("stoa get job many | grep -w Complete")
    expect(host.sh("wc -l </srv/marks/starts"), "4")
    expect_running_pod(host, "upgraded")


def stop(host: SystemdHost) -> None:
    """Without its agent, a Pod gets every level of its cgroups back."""
    host.sh("stoa delete pods --all")
    start_crashing_pod(host, "alone")
    host.sh(f"systemctl stop stoa-agent; {REMOVE_EMPTY_CGROUPS}; touch /srv/marks/alone")
    try:
        expect_running_pod(host, "alone")
    finally:
        host.sh("systemctl start stoa-agent")
    host.until("stoa get pod alone | grep -w 1/1")


def pilots(host: SystemdHost) -> None:
    """An index that exceeds its memory fails alone, although its script hides the kill."""
    script = "[ $JOB_COMPLETION_INDEX != 2 ] || head -c 200000000 /dev/zero | tail; true"
    for name, flags in ("hog", ""), ("hog-image", f"--image {IMAGE}"):
        host.run(f"stoa run {name} {SMALL} {flags} --array 1-3%1 -- sh -c '{script}'")
        host.until(f"stoa get job {name} | grep -Ew 'Complete|Failed'")
        expect(host.sh(f"stoa get job {name} -o 'jsonpath={{.status.failedIndexes}} {{.status.completedIndexes}}'"), "2 1,3")


def limits(host: SystemdHost) -> None:
    """A job has slurmd's rlimits, or its own."""
    # Only a host with CAP_SYS_RESOURCE can grant this one.
    expect(host.sh("systemctl show --value -p LimitMEMLOCK stoa-agent"), "infinity")
    expect(host.sh(f"stoa run {SMALL} -- sh -c 'ulimit -s'"), host.sh("ulimit -H -s"))
    expect(host.sh(f"stoa run {SMALL} --image {IMAGE} -- sh -c 'ulimit -s'"), "8192")

    rlimits = [{"resource": "NOFILE", "soft": 70, "hard": 80}]
    command = ["sh", "-c", "echo $(ulimit -Sn) $(ulimit -Hn)"]
    for name, own in ("own", rlimits), ("raised", [{"resource": "NOFILE", "soft": 70, "hard": 1 << 21}]):
        spec = {"framework": "default", "command": command, "rlimits": own}
        apply(host, {"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": name}, "spec": spec})
    array = json.loads(host.sh(f"stoa run own-array {SMALL} --array 1 --dry-run -o json -- sh -c '{command[2]}'"))
    array["spec"]["template"].setdefault("metadata", {}).setdefault("annotations", {})["stoa.dev/rlimits"] = json.dumps(rlimits)
    apply(host, array)
    host.until("stoa logs own | grep -x '70 80' && stoa logs own-array | grep '70 80'")
    host.until("stoa get task raised -o yaml | grep 'own hard'")
    host.sh("stoa delete task raised")


def large_uid(host: SystemdHost) -> None:
    """SSSD gives such uids to the users of some domains."""
    expect(host.sh(as_user("bob", f"stoa run {SMALL} -- id -u")), "1934601104")


def logout(host: SystemdHost) -> None:
    """logind removes a user's shared memory when she logs out, but not that of her job."""
    job = f"touch /dev/shm/batch; ipcmk -S 1; touch /srv/marks/made; {until_mark('out')}; ls /dev/shm/batch; ipcs -s | grep -c ann"
    host.sh(as_user("ann", f"stoa run shm -d {SMALL} -- sh -ec '{job}'"))
    host.until("[ -e /srv/marks/made ]")
    host.sh("systemd-run --quiet --wait su - ann -c 'touch /dev/shm/login'")
    host.until("[ ! -e /dev/shm/login ]")
    host.sh("touch /srv/marks/out")
    host.until("stoa get task shm -n lab | grep -Ew 'Finished|Failed'")
    expect(host.sh("stoa logs shm -n lab").split()[-2:], ["/dev/shm/batch", "1"])


def su(host: SystemdHost) -> None:
    """pam_systemd takes no process out of its task's cgroup for good."""
    expect_in("/stoa/", host.sh(f"stoa run {SMALL} -- su - ann -c '{MEMORY_CGROUP}'"))
    # Without the task's variables, the process gets a session, and the supervisor moves it back.
    script = f"env | grep ^XDG_SESSION_ID; until {MEMORY_CGROUP} | grep /stoa/; do sleep 0.2; done"
    for flags in "", "--array 1":
        host.sh(f"stoa run {SMALL} {flags} -- env -i su - ann -c 'set -e; {script}'")


def added_memory(host: SystemdHost) -> None:
    """The running agent offers it."""
    host.sh("sed 's/^MemTotal:.*/MemTotal: 1074790400 kB/; s/^MemAvailable:.*/MemAvailable: 1074790400 kB/' /proc/meminfo >/run/meminfo")
    host.sh("mount --bind /run/meminfo /proc/meminfo")
    try:
        host.until("[ $(stoa get agent h1 -o jsonpath={.status.allocatable.mem}) = 1Ti ]")
    finally:
        host.sh("umount /proc/meminfo")


def reboot(host: SystemdHost) -> None:
    """An index runs again only when its directory and its user's account are there."""
    job = f"touch /srv/marks/began; {until_mark('rebooted')}; touch result"
    host.sh(as_user("ann", f"cd /shared/work; stoa run fit -d {SMALL} --array 1 -- sh -c '{job}'"))
    host.until("[ -e /srv/marks/began ]")
    host.reboot()
    host.sh("touch /srv/marks/rebooted")
    host.until("systemctl is-active stoa-server && stoa get namespace default")
    expect_in("nss-user-lookup.target", host.sh("systemctl show -p After stoa-agent"))
    for service, unit in ("directory", "directory.service"), ("storage", "shared.mount"):
        state = host.run("systemctl is-active stoa-agent").stdout.strip()
        host.sh(f"touch /run/{service}-is-up; systemctl start {unit}")
        expect(f"before {unit}, the agent is {state}", f"before {unit}, the agent is inactive")
    host.until("stoa get job fit -n lab | grep -w Complete")
    host.sh("ls /shared/work/result")


def noexec(host: SystemdHost) -> None:
    """`doctor` and `why` name the mount option."""
    host.sh("systemctl stop stoa-agent; mount -o bind,noexec /var/lib/stoa-agent /var/lib/stoa-agent; systemctl start stoa-agent")
    expect_in("noexec", host.run("stoa doctor").stdout)
    expect_in("noexec", host.run(f"cp /bin/true /var/lib/stoa-agent; stoa run {SMALL} -- /var/lib/stoa-agent/true").stderr)
    host.run(f"stoa run copy {SMALL} -- sh -c 'cp /bin/true $STOA_SANDBOX; $STOA_SANDBOX/true'")
    expect_in("noexec", host.run("stoa why task/copy").stdout)


STEPS = [upgrade, stop, pilots, limits, large_uid, logout, su, added_memory, reboot, noexec]


def run_steps(host: SystemdHost, names: list[str]) -> bool:
    failed = []
    for step in (step for step in STEPS if not names or step.__name__ in names):
        start = time.monotonic()
        try:
            step(host)
            print(f"ok     {step.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
        except CheckError as error:
            print(f"FAILED {step.__name__}: {error}", flush=True)
            failed.append(step)
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stoa", type=Path)
    parser.add_argument("steps", nargs="*", metavar="STEP", help=", ".join(step.__name__ for step in STEPS))
    parser.add_argument("--previous", type=Path, help="the binary before the upgrade; by default the same")
    parser.add_argument("--package", type=Path, default=REPOSITORY / "cli/package", help="the units and scripts")
    args = parser.parse_intermixed_args()
    if unknown := set(args.steps) - {step.__name__ for step in STEPS}:
        parser.error(f"no such step: {', '.join(unknown)}")
    if "STOA_TRIAL_ROOT" not in os.environ:
        with tempfile.TemporaryDirectory() as root:
            command = ["unshare", "--mount", sys.executable, "-B", *sys.argv]
            return os.spawnvpe(os.P_WAIT, "unshare", command, os.environ | {"STOA_TRIAL_ROOT": root})

    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    host = SystemdHost(Path(os.environ["STOA_TRIAL_ROOT"]))
    binaries = {"STOA": args.stoa.resolve(), "PREVIOUS": (args.previous or args.stoa).resolve()}
    host.prepare(INSTALL, PACKAGE=args.package.resolve(), REPOSITORY=REPOSITORY, **binaries)
    has_passed = False
    try:
        start = time.monotonic()
        host.boot()
        host.until("systemctl is-active systemd-logind")
        print(f"{host.sh('systemctl --version').splitlines()[0]} has booted in {time.monotonic() - start:.1f} s", flush=True)
        start_cluster(host)
        has_passed = run_steps(host, args.steps)
    finally:
        if not has_passed and host.init_pid:
            print(host.run("journalctl --no-hostname --lines 60; stoa why -A").stdout)
        host.power_off()
    return int(not has_passed)


if __name__ == "__main__":
    sys.exit(main())
