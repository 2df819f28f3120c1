#!/usr/bin/env python3
"""Takes three servers and three agents through eleven years, in jumps of 25 days.

    e2e/trials/years.py STOA

The cluster runs a database, a daily job and the example's nightly backup. Every three years, two agents and a server
are off for 5 to 15 months. Hosts boot eight times with a clock that is up to 16 years wrong. The operator reads
`stoa why -A` at each jump, and runs only the commands that it names.

At each jump, a user's kubeconfig and Prometheus's token must work at the first try. The database must have all its
rows, and the backup must have the claims of all running hosts. No wrong clock may shorten a certificate or delete a
result. Stored objects and agents' files must not double between the third year and the end. Finally, the last backup is
rehearsed.

Needs root, libfaketime, rclone and a static busybox. It runs in namespaces of its own. YEARS=2 shortens it.
"""
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from datetime import datetime
from pathlib import Path

from hosts import boot_host, create_network, wait
from isolation import attempt, main, sh
from local_cluster import IMAGE_SCRIPT, Json
from restore import code_blocks
from restore_namespace import prepare_nightly_backup

JUMP_DAYS = 25
DAY_S = 86_400
ADDRESSES = {"s1": "10.0.0.1", "s2": "10.0.0.2", "s3": "10.0.0.3", "a1": "10.0.0.11", "a2": "10.0.0.12", "a3": "10.0.0.13"}
SERVERS = ["s1", "s2", "s3"]
AGENTS = ["a1", "a2", "a3"]
REPLICAS = ["db-0", "db-1"]
NODE_PORT = 30080

# What happens at each jump of a cycle of three years: hosts go off or on, or boot with a clock that is so many days off.
CYCLE = 44
POWER_OFF = {2: "a3", 12: "s3", 22: "a2"}
POWER_ON = {8: "a3", 30: "s3", 39: "a2"}
WRONG_BOOTS = {
    1: (list(ADDRESSES), -6_000),
    9: (["a3"], 2_000),
    10: (list(ADDRESSES), 2_000),
    11: (["s2"], -700),
    40: (list(ADDRESSES), -400),
    41: (["s1"], 3_000),
    42: (["a3"], -6_000),
    43: (list(ADDRESSES), 280),
}

SHOP = """
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, serviceName: db,
 podManagementPolicy: Parallel, selector: {matchLabels: {app: db}},
 volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}}],
 template: {metadata: {labels: {app: db}}, spec: {terminationGracePeriodSeconds: 1,
  affinity: {
   nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [
    {key: kubernetes.io/hostname, operator: In, values: [a1, a2]}]}]}},
   podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [
    {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}]}},
  containers: [{name: db, image: 'box:1', command: [httpd, -f, -p, '8080', -h, /etc], volumeMounts: [{name: data, mountPath: /data}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {app: db},
 ports: [{port: 8080, nodePort: NODE_PORT}]}}
---
{apiVersion: batch/v1, kind: CronJob, metadata: {name: report}, spec: {schedule: '@daily', concurrencyPolicy: Forbid,
 jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'box:1', command: [echo, done]}]}}}}}}
"""

# Its lifetime outlasts two jumps, but not a clock that is ahead.
RESULT = """{apiVersion: batch/v1, kind: Job, metadata: {name: result}, spec: {ttlSecondsAfterFinished: 5184000,
 template: {spec: {restartPolicy: Never, containers: [{name: c, image: 'box:1', command: ['true']}]}}}}"""


def fake_clock(name: str) -> str:
    """Returns a command's prefix with which it reads its wall clock from a file."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    return (f"env LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE={Path.cwd()}/{name}.clock FAKETIME_CACHE_DURATION=1 "
            "FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1")


def set_clock(name: str, day: int) -> None:
    Path("clock.new").write_text(f"{day:+}d\n")
    Path("clock.new").replace(f"{name}.clock")


def stoa(arguments: str, kubeconfig: str = "admin.kubeconfig") -> str:
    """Returns a command line that runs at the right time."""
    return f"{fake_clock('true')} stoa --kubeconfig {kubeconfig} {arguments}"


def get(name: str, field: str) -> str:
    return attempt(stoa(f"get {name} -n shop -o 'jsonpath={{{field}}}'"))


class Hosts:
    """Each has its own clock."""

    def __init__(self) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.flags: dict[str, str] = {}
        self.day = 0

    def boot(self, name: str, days_off: int = 0) -> None:
        set_clock(name, self.day + days_off)
        command = f"{fake_clock(name)} stoa {self.flags[name]} --name {name} --data-dir {name}"
        self.running[name] = boot_host(name, ADDRESSES[name], command)

    def power_off(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()
        sh(f"ip link delete {name}; ip netns delete {name}")
        wait(f"{name} to be off", lambda: not attempt(f"pgrep -f -- '-[-]data-dir {name}'"))

    def set_time(self, day: int) -> None:
        self.day = day
        # libfaketime reads its file every second or two. The pause makes all clocks jump together.
        attempt("pkill -STOP -f -- '^stoa .*--data-dir'")
        for name in ["true", *ADDRESSES]:
            set_clock(name, day)
        time.sleep(2)
        attempt("pkill -CONT -f -- '^stoa .*--data-dir'")

    def give_token(self, agent: str) -> None:
        token = sh(stoa("token create --role agent 2>/dev/null")).strip()
        self.flags[agent] = f"agent --server https://10.0.0.1:7443 --advertise {ADDRESSES[agent]} --token {token}"

    def install(self) -> None:
        self.set_time(0)
        for name in SERVERS:
            self.flags[name] = f"server --listen {ADDRESSES[name]}:7443 --peer-listen {ADDRESSES[name]}:7444 --agent-timeout 15s"
            if name != "s1":
                token = sh("stoa token create --role server 2>/dev/null").strip()
                self.flags[name] += f" --join https://10.0.0.1:7443 --token {token}"
            self.boot(name)
            wait(name, lambda: attempt("stoa member list").count("Follower") + 1 == len(self.running) and attempt("stoa get ns default"))
        wait("all servers in the kubeconfig", lambda: "10.0.0.3" in Path("s1/kubeconfig").read_text())
        shutil.copy("s1/kubeconfig", "admin.kubeconfig")
        for name in AGENTS:
            self.give_token(name)
            self.boot(name)


class Operator:
    """Follows the advice of `stoa why -A`, and nothing else."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.actions: Counter[str] = Counter()

    def look(self) -> str:
        said = attempt(stoa("why -A"))
        if "`stoa auth rotate-ca` replaces it" in said:
            self.act("rotate the CA", stoa("auth rotate-ca"))
        if "replace what `stoa auth rotate-ca --status` lists" in said:
            self.continue_rotation()
        if "copy the file `kubeconfig` again" in said:
            self.renew("admin")
        if "`stoa auth kubeconfig jane`" in said:
            self.renew("jane")
        if "`stoa auth token prometheus -n kube-system" in said:
            self.renew("prometheus")
        for agent in re.findall(r"agent/(\w+) runs, but is not admitted: .* restart the agent with a new token", said):
            self.actions["give an agent a token"] += 1
            self.hosts.give_token(agent)
            self.hosts.power_off(agent)
            self.hosts.boot(agent)
        return said

    def act(self, action: str, command: str) -> None:
        self.actions[action] += 1
        sh(command)

    def renew(self, user: str) -> None:
        commands = {
            "admin": "cp s1/kubeconfig admin.kubeconfig",
            "jane": stoa("auth kubeconfig jane -n shop >jane.kubeconfig"),
            "prometheus": stoa("auth token prometheus -n kube-system --duration 8760h >token; cp s1/pki/ca.crt ."),
        }
        self.act(f"renew {user}", commands[user])

    def continue_rotation(self) -> None:
        status = sh(stoa("auth rotate-ca --status")).partition("\n")[2]
        for user in ["admin", "jane", "prometheus"]:
            if user in status:
                self.renew(user)
        if not status.strip() and attempt(stoa("auth rotate-ca --finish")):
            self.actions["finish the rotation"] += 1


class Users:
    """Check at each jump that everything works, and remember what they have written."""

    def __init__(self, hosts: Hosts) -> None:
        self.hosts = hosts
        self.rows: dict[str, list[str]] = {replica: [] for replica in REPLICAS}
        self.agents: dict[str, str] = {}
        self.backups: set[Path] = set()
        self.last_backup = Path()
        self.partial_backups = 0

    def install(self, operator: Operator) -> None:
        prepare_nightly_backup()
        sh(code_blocks("backups.md", "Back up a namespace every night")[1])
        sh(f"""'{IMAGE_SCRIPT}' image >/dev/null; tar -C image -c . | stoa image load - --name box:1
            stoa create tenant shop --user jane --security-level privileged
            stoa create secret generic backup -n shop --from-file key=shop.key --from-file rclone.conf
            sed 's/backoffLimit: 2/backoffLimit: 0/' backup.yaml | stoa apply -n shop -f -
            stoa apply -n shop -f -""", SHOP.replace("NODE_PORT", str(NODE_PORT)))
        account = {"kind": "ServiceAccount", "name": "prometheus", "namespace": "kube-system"}
        rbac = "rbac.authorization.k8s.io"
        objects: list[Json] = [
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "prometheus", "namespace": "kube-system"}},
            {"apiVersion": f"{rbac}/v1", "kind": "ClusterRole", "metadata": {"name": "metrics"},
             "rules": [{"nonResourceURLs": ["/metrics"], "verbs": ["get"]}]},
            {"apiVersion": f"{rbac}/v1", "kind": "ClusterRoleBinding", "metadata": {"name": "metrics"},
             "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "metrics"}, "subjects": [account]},
        ]
        sh("stoa apply -f -; stoa rollout status statefulset/db -n shop", "\n---\n".join(map(json.dumps, objects)))
        self.agents = {replica: get(f"pod/{replica}", ".spec.nodeName") for replica in REPLICAS}
        operator.renew("jane")
        operator.renew("prometheus")
        operator.actions.clear()

    def live_replicas(self) -> list[str]:
        return [replica for replica, agent in self.agents.items() if agent in self.hosts.running]

    def work(self) -> None:
        """Nobody repeats a request with a credential: it must work at once."""
        sh(stoa("get pods >/dev/null 2>jane.log", "jane.kubeconfig"))
        sh("curl -fsS --cacert ca.crt -H \"Authorization: Bearer $(cat token)\" https://10.0.0.1:7443/metrics >metrics")
        for replica in self.live_replicas():
            self.write_row(replica)
        wait("the Service", lambda: attempt(f"curl -fsm 2 http://{ADDRESSES['a1']}:{NODE_PORT}/passwd"))

    def write_row(self, replica: str) -> None:
        row = f"day-{self.hosts.day}"
        if row in self.rows[replica]:
            return
        self.rows[replica].append(row)
        script = f"grep -qx {row} /data/rows || echo {row} >>/data/rows; sync /data/rows; cat /data/rows"
        command = stoa(f"exec {replica} -- sh -c '{script}' 2>/dev/null", "jane.kubeconfig")
        wait(f"all rows of {replica}", lambda: attempt(command).split() == self.rows[replica])

    def await_nightly_jobs(self) -> None:
        def is_recent(stamp: str) -> bool:
            today_s = time.time() + self.hosts.day * DAY_S
            return bool(stamp) and abs(datetime.fromisoformat(stamp).timestamp() - today_s) < DAY_S

        wait("the daily job", lambda: is_recent(get("cronjob/report", ".status.lastSuccessfulTime")))
        wait("the backup's start", lambda: is_recent(get("cronjob/backup", ".status.lastScheduleTime")))
        wait("the backup's end", lambda: set(Path("bucket").glob("*/*/*")) - self.backups and not get("cronjob/backup", ".status.active"))
        self.last_backup = max(set(Path("bucket").glob("*/*/*")) - self.backups, key=lambda path: path.stat().st_mtime)
        saved = sorted(path.stem.removeprefix("data-") for path in (self.last_backup / "claims").iterdir())
        if saved != self.live_replicas():
            sys.exit(f"FAILED: the backup has the claims of {saved}")
        self.partial_backups += saved != REPLICAS

    def rehearse(self) -> None:
        print(sh(stoa(f"backup restore {self.last_backup} --key-file shop.key --into rehearsal")))
        sh(stoa("rollout status statefulset/db -n rehearsal"))
        for replica, rows in self.rows.items():
            restored = sh(stoa(f"exec -n rehearsal {replica} -- cat /data/rows")).split()
            if restored not in (rows, rows[:-1]):
                sys.exit(f"FAILED: the last backup of {replica} has {len(restored)} of {len(rows)} rows")


def boot_with_wrong_clock(hosts: Hosts, names: list[str], days_off: int) -> None:
    sh(f"{stoa('delete job result -n shop --ignore-not-found')}; {stoa('create -n shop -f -')}", RESULT)
    sh(stoa("wait job/result -n shop --for condition=Complete --timeout 3m"))
    names = [name for name in names if name in hosts.running]
    ends = certificate_ends()
    for name in names:
        hosts.power_off(name)
    for name in names:
        hosts.boot(name, days_off)
    # The time service takes this long. It is enough for a leader, a renewal and a run of each CronJob.
    time.sleep(30)
    hosts.set_time(hosts.day)
    wait("the cluster", lambda: attempt(stoa("create configmap probe -n shop --dry-run=server")))
    wait("the servers", lambda: not re.search("Unreachable|Skewed", " ".join(
        line for line in attempt(stoa("member list")).splitlines() if line.split()[0] in names)))
    if not get("job/result", ".metadata.name"):
        sys.exit("FAILED: a result was deleted before its time")
    shortened = [path for path, end in certificate_ends().items() if end < ends[path]]
    if shortened:
        sys.exit(f"FAILED: these end earlier than before: {shortened}")


def certificate_ends() -> dict[str, datetime]:
    paths = [f"{name}/pki/agent.crt" for name in AGENTS] + [f"{name}/pki/{it}.crt" for name in SERVERS for it in ["server", "admin"]]
    return {path: chain_end(path) for path in paths}


def chain_end(path: str) -> datetime:
    """A certificate is of no use after the end of its CA, which follows it in the file."""
    chain = re.findall(r"-----BEGIN.*?-----END CERTIFICATE-----", Path(path).read_text(), re.DOTALL)
    ends = [sh("openssl x509 -enddate -dateopt iso_8601 -noout", pem).split("=")[1].strip() for pem in chain]
    return min(map(datetime.fromisoformat, ends))


def sizes() -> Counter[str]:
    """Counts the stored objects of each kind, and the files in each directory of the agents."""
    counts: Counter[str] = Counter()
    for kind in sh(stoa("api-resources --verbs list -o name")).split():
        counts[kind] = len(attempt(stoa(f"get {kind} -A -o name")).split())
    for directory in (path for agent in AGENTS for path in Path(agent).iterdir()):
        counts[f"agents' {directory.name}"] += len(attempt(f"find {directory} -xdev; true").split("\n"))
    return counts


def live_one_jump(hosts: Hosts, users: Users, operator: Operator, jump: int) -> None:
    event = jump % CYCLE
    if event in POWER_OFF:
        hosts.power_off(POWER_OFF[event])
        wait("the lost host to be listed", lambda: POWER_OFF[event] in operator.look())
    users.backups = set(Path("bucket").glob("*/*/*"))
    hosts.set_time(jump * JUMP_DAYS)
    users.await_nightly_jobs()
    if event in POWER_ON:
        hosts.boot(POWER_ON[event])
    if event in WRONG_BOOTS:
        boot_with_wrong_clock(hosts, *WRONG_BOOTS[event])

    def are_hosts_well() -> bool:
        titles = " ".join(line for line in operator.look().splitlines() if line.startswith("["))
        return attempt(stoa("get ns shop")) != "" and not any(re.search(rf"(agent/|server ){name}\b", titles) for name in hosts.running)

    wait("the hosts that run", are_hosts_well)
    users.work()
    operator.look()


def scenario() -> None:
    hosts = Hosts()
    operator = Operator(hosts)
    users = Users(hosts)
    hosts.install()
    users.install(operator)
    jumps = int(os.environ.get("YEARS", "11")) * 365 // JUMP_DAYS + 1
    early: Counter[str] = Counter()
    jump = 0
    # The end finds all hosts running.
    while jump < jumps or len(hosts.running) < len(ADDRESSES):
        jump += 1
        live_one_jump(hosts, users, operator, jump)
        print(f"day {hosts.day}: {dict(operator.actions)}", flush=True)
        if jump == CYCLE:
            early = sizes()

    live_one_jump(hosts, users, operator, jump + 1)
    late = sizes()
    for name in sorted(name for name in late if late[name] != early[name]):
        print(f"{name}: {early[name]} after three years, {late[name]} at the end")
    grown = [name for name in late if early and late[name] > 2 * early[name] + 20]
    if grown:
        sys.exit(f"FAILED: these grow: {grown}")
    wait("an empty list", lambda: "No problems" in operator.look())
    users.rehearse()
    print(f"ok: {hosts.day} days, {users.partial_backups} backups with a host off, {sum(operator.actions.values())} actions of the operator")


def run_isolated() -> None:
    create_network()
    try:
        scenario()
    finally:
        subprocess.run(["bash", "-c", stoa("why -A; ") + stoa("get cronjobs,jobs,pods,agents -A")], check=False)


if __name__ == "__main__":
    main(run_isolated, __doc__)
