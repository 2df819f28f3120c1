#!/usr/bin/env python3
"""Follows the runbook: three servers lose their disks while two PostgreSQL databases take writes, and are restored
from a scheduled copy in S3. Then the namespace is deleted, and returns from its exports.

    e2e/trials/restore.py STOA

Needs root, rclone, seaweedfs's `weed`, Debian's postgresql and a static busybox. It runs in namespaces of its own.
"""
import json
import os
import re
import shutil
import signal
import sys
import threading
from pathlib import Path

from isolation import attempt, main, sh
from local_cluster import IMAGE_SCRIPT, Json, container, wait

ROOT = Path(__file__).resolve().parents[2]
SERVERS = {"s1": "10.0.0.1", "s2": "10.0.0.2", "s3": "10.0.0.3"}
SYSTEMCTL = """#!/bin/sh
case $1 in
  start) stoa server --config $HOST.yaml >>$HOST.log 2>&1 </dev/null & echo $! >$HOST.pid ;;
  stop) while kill $(cat $HOST.pid) 2>/dev/null; do sleep 0.1; done ;;
esac
"""


def code_blocks(page: str, section: str) -> list[str]:
    """Returns a section's examples, with the configuration in the working directory."""
    text = (ROOT / "docs/operate" / page).read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", text.replace("/etc/stoa/", ""), re.DOTALL)


def on_server(name: str, script: str) -> None:
    script = script.replace("/var/lib/stoa", name).replace("--name s1", f"--name {name}")
    sh(f"export HOST={name}\n{script}")


def postgres_dir() -> Path:
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


def build_image() -> None:
    programs = f"{postgres_dir()}/{{postgres,initdb,pg_basebackup,pg_isready,psql}}"
    programs += f" {postgres_dir().parent}/lib/{{plpgsql,dict_snowball,libpqwalreceiver}}.so"
    sh(f"""'{IMAGE_SCRIPT}' base root
        cp -L --parents {programs} $(ldd {programs} | grep -oP '\\s\\K/\\S+' | sort -u) root
        cp -r --parents /usr/share/postgresql /usr/share/zoneinfo root
        tar -C root -cf layer .; LAYER=layer '{IMAGE_SCRIPT}' image""")


def start_cluster() -> None:
    copy_flag, remote = code_blocks("backups.md", "Copy snapshots off the host")
    remote = remote.replace("https://s3.example.com", "http://127.0.0.1:8333")
    Path("rclone.conf").write_text(remote.replace("...", "test"))
    sh("""mkdir bucket; AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test weed server -s3 -dir bucket -ip 127.0.0.1 \
        -master.telemetry=false -master.volumeSizeLimitMB 64 -volume.max 32 >weed.log 2>&1 &""")
    wait(lambda: attempt("rclone --config rclone.conf --low-level-retries 1 mkdir backup:stoa && echo created"))
    for name, ip in SERVERS.items():
        flags = f"name: {name}\ndata-dir: {name}\nlisten: {ip}:7443\npeer-listen: {ip}:7444\nsnapshot-interval: 10s\n"
        if name != "s1":
            flags += f"join: https://10.0.0.1:7443\ntoken: {join_token('server')}\n"
        Path(f"{name}.yaml").write_text(flags + copy_flag)
        on_server(name, "systemctl start stoa-server")
        wait_for_voter(name)
    sh(f"""stoa agent --name restore-test --data-dir agent --server https://10.0.0.1:7443 \
        --token {join_token("agent")} >agent.log 2>&1 & echo $! >agent.pid""")
    wait(Path("s2/pki/backup.key").exists)
    shutil.copy("s2/pki/backup.key", ".")


def join_token(role: str) -> str:
    return sh(f"stoa token create --role {role} 2>/dev/null | grep -om1 'stoa[.]{role}[^ ]*'").strip()


def wait_for_voter(name: str) -> None:
    wait(lambda: attempt(f"stoa member list | grep -E '^{name} .*(Leader|Follower)'"))


class Database:
    """PostgreSQL in a StatefulSet, and a client that remembers each committed row."""

    def __init__(self, name: str) -> None:
        self.name, self.address = name, ""
        self.committed: list[int] = []
        self.stop = threading.Event()
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.apply()
        wait(lambda: self.locate() and self.sql("create table records (n int)"))
        self.writer.start()
        self.wait_for_commits()

    def apply(self) -> None:
        script = f"""export PATH=$PATH:{postgres_dir()} PGDATA=/data/pg
            [ -e $PGDATA ] || {{ initdb -A trust && echo 'host all all all trust' >>$PGDATA/pg_hba.conf; }}
            chmod 700 $PGDATA; rm -f $PGDATA/postmaster.pid; exec postgres -h '*' -k /tmp"""
        main = container(f"oci:{Path.cwd()}/image:latest", "sh", "-ec", script)
        main |= {"volumeMounts": [{"name": "data", "mountPath": "/data"}], "envFrom": [{"secretRef": {"name": "db"}}]}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "256Mi"}}}
        pod = {"securityContext": {"runAsUser": 1000, "fsGroup": 1000}, "containers": [main]}
        spec: Json = {
            "selector": {"matchLabels": {"app": self.name}},
            "template": {"metadata": {"labels": {"app": self.name}}, "spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }
        manifest = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": self.name}, "spec": spec}
        sh("stoa apply -n shop -f -", json.dumps(manifest))

    def locate(self) -> str:
        self.address = attempt(f"stoa get pod -n shop {self.name}-0 -o jsonpath={{.status.podIP}}")
        return self.address

    def sql(self, statement: str) -> str:
        return self.address and attempt(f"timeout 10 {postgres_dir()}/psql -h {self.address} -Atc '{statement}'")

    def write(self) -> None:
        row = 0
        while not self.stop.wait(0.1):
            row += 1
            if self.sql(f"insert into records values ({row})"):
                self.committed.append(row)

    def wait_for_commits(self) -> None:
        goal = len(self.committed) + 10
        wait(lambda: len(self.committed) >= goal)

    def check(self, when: str) -> None:
        wait(lambda: self.locate() and self.sql("select 1"))
        self.stop.set()
        self.writer.join()
        lost = set(self.committed) - {int(row) for row in self.sql("select n from records").split()}
        print(f"{when}: {self.name} lacks {len(lost)} of {len(self.committed)} committed rows", flush=True)
        if lost:
            sys.exit(1)


def next_copy() -> str:
    """Returns the name of a copied snapshot that is newer than this call."""
    now = sh("date -u +%Y%m%dT%H%M%SZ~").strip()
    newest = "rclone --config rclone.conf lsf backup:stoa | sort | tail -1"
    wait(lambda: attempt(newest) > now)
    return attempt(newest)


def scenario() -> None:
    fetch, restore, inspect, review = code_blocks("runbook.md", "Restore")
    sh("stoa create namespace shop; stoa create secret generic db -n shop --from-literal TZ=UTC")
    older = Database("db")
    snapshot = next_copy()
    newer = Database("newer")
    for name in SERVERS:
        os.kill(int(Path(f"{name}.pid").read_text()), signal.SIGKILL)
        on_server(name, "systemctl stop stoa-server; rm -r /var/lib/stoa; mkdir /var/lib/stoa")
    older.wait_for_commits()
    newer.wait_for_commits()
    sh(fetch.replace("NAME", snapshot))
    for name in SERVERS:
        on_server(name, restore)
    for name in SERVERS:
        wait_for_voter(name)
    print(sh(inspect))
    newer.apply()
    wait(lambda: attempt("stoa get pvc data-newer-0 -n shop | grep Bound"))
    print(sh(review))
    wait(lambda: "Nothing is held" in sh("stoa recovery list"))
    older.check("after the restore")
    newer.check("after the restore")

    sh(fetch.replace("NAME", next_copy()))
    sh("for claim in data-db-0 data-newer-0; do stoa claim export $claim -n shop >$claim.export; done")
    sh("stoa delete namespace shop")
    wait(lambda: "shop" not in sh("stoa get namespaces"))
    restore_objects, import_claim = code_blocks("runbook.md", "Deleted namespace")[1].splitlines()
    # It fails, and names the claims whose files a snapshot lacks.
    attempt(restore_objects)
    sh(import_claim)
    sh(import_claim.replace("data-db-0", "data-newer-0"))
    older.check("after the namespace's return")
    newer.check("after the namespace's return")


def run_isolated() -> None:
    sh("for dir in /run /var/log /var/lib; do mount -t tmpfs none $dir; done")
    sh("ip link add eth0 up type bridge")
    for ip in SERVERS.values():
        sh(f"ip address add {ip}/24 dev eth0")
    Path("systemctl").write_text(SYSTEMCTL)
    Path("systemctl").chmod(0o755)
    build_image()
    try:
        start_cluster()
        scenario()
    finally:
        attempt("while kill $(cat agent.pid); do sleep 0.5; done; stoa agent reset --data-dir agent")


if __name__ == "__main__":
    main(run_isolated, __doc__)
