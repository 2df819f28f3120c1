"""Hosts for a trial. Each has its own network, mounts, processes and boot ID, and an address in 10.0.0.0/24."""
import re
import subprocess
import sys
import time
from collections.abc import Callable

from isolation import sh
from restore import ROOT

WAIT_S = 180


def wait(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: timed out waiting for {what}")
        time.sleep(0.3)


def check(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {problem}")


def manual_example(page: str, section: str) -> str:
    text = (ROOT / "docs" / page).read_text().split(f"# {section}\n")[1]
    return str(re.findall(r"```\w+\n(.*?)```", text, re.DOTALL)[0])


def create_network() -> None:
    """The trial itself gets the address 10.0.0.254."""
    sh("""mount -t tmpfs none /run
        ip link add br0 address 02:00:00:00:00:01 up type bridge; ip address add 10.0.0.254/24 dev br0""")


def boot_host(name: str, address: str, command: str) -> subprocess.Popen[bytes]:
    """Killing the returned process turns the host off."""
    sh(f"""ip netns add {name}; ip link add {name} up master br0 type veth peer name eth0 netns {name}
        ip -n {name} link set eth0 address 02:00:00:00:01:{address.rpartition('.')[2]:0>2}
        ip -n {name} link set lo up; ip -n {name} link set eth0 up
        ip -n {name} address add {address}/24 dev eth0; ip -n {name} route add default via 10.0.0.254
        cat /proc/sys/kernel/random/uuid >{name}.boot""")
    script = f"""for dir in /run /var/log /var/lib; do mount -t tmpfs none $dir; done
        mount --bind {name}.boot /proc/sys/kernel/random/boot_id
        {command} >>{name}.log 2>&1; exit"""
    enter = ["nsenter", f"--net=/run/netns/{name}", "unshare", "-mpuf", "--kill-child", "--mount-proc"]
    return subprocess.Popen([*enter, "bash", "-c", script])
