#!/usr/bin/env python3
"""Follows the manual: Helm installs three PostgreSQL replicas on three hosts, and the example CronJob backs them up.
They must return with their rows after the loss of a host, of the namespace, and of all hosts, with and without a snapshot.

    e2e/trials/restore_namespace.py STOA

Needs root, Helm 4, rclone, Debian's postgresql and a static busybox. It runs in namespaces of its own.
"""
import json
import re
import secrets
import subprocess
import sys
import time
from pathlib import Path

from hosts import create_network
from isolation import attempt, main, sh
from local_cluster import IMAGE_SCRIPT, wait
from restore import (
    ROOT,
    build_image,
    code_blocks,
    join_token,
    postgres_dir,
    wait_for_voter,
)

PODS = ["db-0", "db-1", "db-2"]
ROWS = 1000


class Hosts:
    """The server s1, and agents. Each has its own network, mounts and processes."""

    def __init__(self) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.last_agent = 0

    def boot(self, name: str, address: str, command: str) -> None:
        sh(f"""ip netns add {name}; ip link add {name} up master br0 type veth peer name eth0 netns {name}
            ip -n {name} link set lo up; ip -n {name} link set eth0 up; ip neighbour flush dev br0
            ip -n {name} address add {address}/24 dev eth0; ip -n {name} route add default via 10.0.0.254""")
        script = f"""for dir in /run /var/log /var/lib; do mount -t tmpfs none $dir; done
            stoa {command} --name {name} --data-dir {name} >>{name}.log 2>&1; exit"""
        enter = ["nsenter", f"--net=/run/netns/{name}", "unshare", "-mpf", "--kill-child", "--mount-proc"]
        self.running[name] = subprocess.Popen([*enter, "bash", "-c", script])

    def start_cluster(self) -> None:
        self.boot("s1", "10.0.0.1", "server --listen 10.0.0.1:7443 --peer-listen 10.0.0.1:7444")
        wait_for_voter("s1")
        for _ in PODS:
            self.add_agent()

    def add_agent(self) -> None:
        self.last_agent += 1
        name = f"host{self.last_agent}"
        self.boot(name, f"10.0.0.{10 + self.last_agent}", f"agent --server https://10.0.0.1:7443 --token {join_token('agent')}")
        wait(lambda: attempt(f"stoa get agent {name} | grep -w Ready"))

    def destroy(self, *names: str) -> None:
        for name in names:
            process = self.running.pop(name)
            process.kill()
            process.wait()
            sh(f"ip link delete {name}; ip netns delete {name}; until rm -rf {name}; do :; done")


def helm(verb: str) -> None:
    """Changes the Pod template, so an upgrade conflicts unless Helm still manages its fields."""
    values = f"programs={postgres_dir()},release=r{secrets.token_hex(4)}"
    sh(f"helm {verb} db '{ROOT}/e2e/trials/postgres-chart' -n shop --set {values}")


def sql(pod: str, statement: str) -> str:
    """Signs in with the Secret's password."""
    return attempt(f"stoa exec -n shop {pod} -- psql -Atc '{statement}'")


def get(name: str, field: str) -> str:
    return sh(f"stoa get {name} -n shop -o 'jsonpath={{{field}}}'").strip()


def wait_for_rollout() -> None:
    sh("stoa rollout status statefulset/db -n shop")


def install() -> None:
    build_image()
    sh("tar -C image -c . | stoa image load - --name postgres:trial; stoa create namespace shop")
    helm("install")
    uid = get("statefulset/db", ".metadata.uid")
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": uid, "controller": True}
    metadata = {"name": "generated", "ownerReferences": [owner]}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"PGPASSWORD": secrets.token_hex()}}
    sh("stoa create -n shop -f -", json.dumps(secret))
    wait_for_rollout()
    sql("db-0", f"create table records as select generate_series(1, {ROWS})")
    wait(lambda: all(sql(pod, "select count(*) from records") == str(ROWS) for pod in PODS))
    for pod in PODS:
        # A standby on an empty volume would get the rows from the primary, but not this file.
        sh(f"stoa exec -n shop {pod} -- sh -c 'echo {pod} >/data/owner'")


def prepare_nightly_backup() -> None:
    """Serves the directory `bucket`, and writes `rclone.conf`, `shop.key` and the example CronJob's `backup.yaml`."""
    sh("mkdir bucket; rclone serve webdav bucket --addr 10.0.0.254:8080 >rclone.log 2>&1 &")
    Path("rclone.conf").write_text("[backup]\ntype = webdav\nurl = http://10.0.0.254:8080\n")
    sh(f"""mkdir -p tools/bin; strip -o tools/bin/stoa stoa; cp -L $(command -v rclone) tools/bin
        cp -L --parents $(ldd tools/bin/* | grep -oP '\\s\\K/\\S+' | sort -u) tools
        tar -C tools -cf layer .; LAYER=layer '{IMAGE_SCRIPT}' tools-image""")
    example = (ROOT / "manifests/examples/backup.yaml").read_text()
    Path("backup.yaml").write_text(re.sub(r"image: .*", f"image: oci:{Path.cwd()}/tools-image:latest", example))
    sh(code_blocks("backups.md", "Back up a namespace")[0].splitlines()[0])


def back_up() -> None:
    prepare_nightly_backup()
    first_run, allow_images = code_blocks("backups.md", "Back up a namespace every night")
    for script in [allow_images, first_run]:
        sh(script)
    print(sh("stoa logs -n shop job/first -c create"))
    list_backups, fetch = code_blocks("runbook.md", "Lost claim")[0].splitlines()
    sh(fetch.replace("NAME", sh(list_backups).split()[-1]))
    sh("stoa snapshot save backup.stoa; cp s1/pki/backup.key .")


def recover(loss: str, commands: str) -> None:
    started = time.monotonic()
    print(sh(commands))
    wait_for_rollout()
    seconds = time.monotonic() - started
    hosts = {get(f"pod/{pod}", ".spec.nodeName") for pod in PODS}
    rows = [sql(pod, "select count(*) from records") for pod in PODS]
    volumes = [attempt(f"stoa exec -n shop {pod} -- cat /data/owner") for pod in PODS]
    is_owned = get("secret/generated", ".metadata.ownerReferences[0].uid") == get("statefulset/db", ".metadata.uid")
    count = len(commands.splitlines())
    print(f"{loss}: {count} commands, {seconds:.0f} s, hosts {sorted(hosts)}, rows {rows}, volumes {volumes}", flush=True)
    if count > 2 or len(hosts) != 3 or set(rows) != {str(ROWS)} or volumes != PODS or not is_owned:
        sys.exit(f"{loss}: the application is not back")
    helm("upgrade")
    wait_for_rollout()


def scenario(hosts: Hosts) -> None:
    hosts.start_cluster()
    install()
    back_up()
    first_agents = " ".join(name for name in hosts.running if name != "s1")

    primary = get("pod/db-0", ".spec.nodeName")
    hosts.destroy(primary)
    hosts.add_agent()
    recover("one host", code_blocks("runbook.md", "Lost claim")[1].replace("a1", primary))

    sh("stoa delete namespace shop")
    recover("the namespace", code_blocks("runbook.md", "Deleted namespace")[0])

    restore = code_blocks("runbook.md", "All hosts lost")[0]
    hosts.destroy(*hosts.running)
    hosts.start_cluster()
    recover("all hosts", restore)

    hosts.destroy(*hosts.running)
    sh("stoa snapshot restore backup.stoa --key-file backup.key --data-dir s1 --name s1 --initial-cluster s1=10.0.0.1:7444")
    hosts.start_cluster()
    recover("all hosts, with a snapshot", f"stoa delete agent {first_agents}\n{restore}")


def run_isolated() -> None:
    create_network()
    try:
        scenario(Hosts())
    finally:
        subprocess.run(["stoa", "why", "-A"], check=False)


if __name__ == "__main__":
    main(run_isolated, __doc__)
