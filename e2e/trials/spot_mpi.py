#!/usr/bin/env python3
"""Runs MPICH as a gang Job in one zone, on hosts that start on demand. One host vanishes. Another, which also runs the
only replica of a Deployment, ends after a notice of two minutes. The result must be right, and no request may fail.

    e2e/trials/spot_mpi.py STOA

Needs root, and MPICH's mpicc and mpiexec. It runs in namespaces of its own, and so does each host.
"""
import http.client
import json
import os
import subprocess
import sys
import threading
import time
import urllib.request
from pathlib import Path

from isolation import main
from local_cluster import Json, wait

RANKS, STEPS, NOTICE_S, MODULUS = 3, 300, 120, 1_000_003
# Each step depends on all ranks and all earlier steps. A line of `runs` has a run's first step and its hosts.
PROGRAM = r"""
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
int main(void) {
    int rank;
    long step = 0, value = 1;
    char host[64], hosts[RANKS][64];
    MPI_Init(NULL, NULL);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    FILE *file = fopen("checkpoint", "r");
    if (!file || fscanf(file, "%ld %ld", &step, &value) != 2) return 1;
    snprintf(host, sizeof host, "%s", getenv("STOA_AGENT"));
    MPI_Allgather(host, 64, MPI_CHAR, hosts, 64, MPI_CHAR, MPI_COMM_WORLD);
    if (rank == 0) {
        file = fopen("runs", "a");
        fprintf(file, "%ld", step);
        for (int i = 0; i < RANKS; i++) fprintf(file, " %s", hosts[i]);
        fprintf(file, "\n");
        fclose(file);
    }
    while (step < STEPS) {
        long part = (value * (rank + 1) + step++) % MODULUS;
        MPI_Request request;
        usleep(500000);
        /* A blocking call would spin while it waits for a lost rank. */
        MPI_Iallreduce(&part, &value, 1, MPI_LONG, MPI_SUM, MPI_COMM_WORLD, &request);
        for (int done = 0; !done; usleep(2000)) MPI_Test(&request, &done, MPI_STATUS_IGNORE);
        if (rank == 0 && step % 10 == 0) {
            file = fopen("checkpoint.new", "w");
            fprintf(file, "%ld %ld", step, value);
            fclose(file);
            rename("checkpoint.new", "checkpoint");
        }
    }
    return MPI_Finalize();
}
"""
# The first Pod runs mpiexec, which prints a command for each Pod.
RANK = f"""export UCX_TLS=tcp,self UCX_NET_DEVICES=eth0 FI_PROVIDER=tcp
if [ $JOB_COMPLETION_INDEX = 0 ]; then
  mpiexec -launcher manual -iface eth0 -genvnone -hosts $(seq -s, -f rank%g {RANKS}) ./program |
    while read -r tag command; do [ "$tag" != HYDRA_LAUNCH: ] || echo "$command" >launch-${{command##* }}; done &
fi
until [ -s launch-$JOB_COMPLETION_INDEX ]; do sleep 0.2; done
command=$(cat launch-$JOB_COMPLETION_INDEX); rm launch-$JOB_COMPLETION_INDEX
$command; wait; grep -q '^{STEPS} ' checkpoint
"""
# The provider. A host is a network namespace and a PID namespace. Its link goes first, so its peers get no reset.
HOST = """dir=hosts/$STOA_NAME
case $1 in
  start)
    mkdir $dir; echo running >$dir/status; echo $STOA_NAME >>starts
    n=$(grep -nx $STOA_NAME starts | cut -d: -f1)
    ip netns add $STOA_NAME
    ip link add host$n up master eth0 type veth peer eth0 netns $STOA_NAME
    printf 'link set lo up\\nlink set eth0 up\\naddress add 10.0.0.1%s/24 dev eth0\\nroute add default via 10.0.0.1' \
      $n | ip -n $STOA_NAME -batch -
    nsenter --net=/run/netns/$STOA_NAME unshare -mpf --kill-child --mount-proc bash -c '"$@"; exit' - \
      stoa agent --data-dir $dir/data --listen 10.0.0.1$n:5051 >$STOA_NAME.log 2>&1 &
    echo $! >$dir/pid ;;
  kill)
    [ -e $dir/pid ] || exit 0
    ip -n $STOA_NAME link delete eth0; kill -9 $(cat $dir/pid); rm $dir/pid; echo gone >$dir/status ;;
  stop)
    [ -d $dir ] || exit 0
    sh -e $0 kill
    while [ "$(ip netns pids $STOA_NAME)" ]; do sleep 0.1; done
    nsenter --net=/run/netns/$STOA_NAME unshare -mpf --mount-proc stoa agent reset --data-dir $dir/data
    ip netns delete $STOA_NAME; rm -r $dir ;;
  status) cat $dir/status ;;
esac
"""


def sh(script: str, stdin: str = "") -> str:
    return subprocess.check_output(["bash", "-ec", script], input=stdin, text=True, timeout=300).strip()


def apply(version: str, kind: str, name: str, spec: Json, **metadata: Json) -> None:
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": name, **metadata}, "spec": spec}
    sh("stoa apply -f -", json.dumps(manifest))


def get(what: str, path: str) -> str:
    time.sleep(0.5)
    return sh(f"stoa get {what} -o 'jsonpath={{{path}}}'")


def pod(cpus: str, script: str, **fields: Json) -> Json:
    command = ["sh", "-ec", f"cd '{Path.cwd()}'; export PATH='{os.environ['PATH']}'\n{script}"]
    container = {"name": "main", "command": command, "resources": {"requests": {"cpu": cpus}}, **fields}
    return {"runtimeClassName": "process", "terminationGracePeriodSeconds": 10, "containers": [container]}


def runs() -> list[list[str]]:
    return [line.split() for line in Path("runs").read_text().splitlines()]


def checkpoint() -> list[int]:
    return [int(word) for word in Path("checkpoint").read_text().split()]


def check(is_right: bool, text: str) -> bool:
    print(text if is_right else f"WRONG: {text}")
    return is_right


def start_cluster() -> None:
    sh("stoa server --name s1 --data-dir s1 --listen 10.0.0.1:7443 >s1.log 2>&1 &")
    wait(lambda: sh("stoa get namespaces 2>/dev/null || true"))
    sh("""stoa agent --name spot-client --data-dir client --server https://10.0.0.1:7443 --listen 10.0.0.1:5051 \
        --token $(cat s1/tokens/agent) >client.log 2>&1 & echo $! >client.pid""")
    wait(lambda: get("agents", ".items[*].metadata.name"))
    sh("""stoa patch agent spot-client --type merge -p '{"spec":{"taints":[{"key":"own","effect":"NoSchedule"}]}}'""")
    for zone, priority, size in ("small", 1, RANKS - 1), ("large", 0, RANKS + 2):
        template = {"resources": {"cpus": "2", "mem": "1Gi"}, "attributes": {"zone": zone}}
        spec = {"max": size, "priority": priority, "idleAfter": "30s", "template": template}
        apply("stoa.dev/v1", "AgentGroup", zone, spec)
        flags = " ".join(f"--{verb} 'sh -e host.sh {verb}'" for verb in ("start", "stop", "status"))
        sh(f"stoa provision {zone} {flags} >{zone}.log 2>&1 & echo $! >{zone}.pid")
    wait(lambda: get("agentgroups", ".items[*].status.reason") == "Ready Ready")


def start_job() -> None:
    apply("stoa.dev/v1", "ResourcePool", "spot", {"ignoreDisruptions": True})
    metadata = {"annotations": {"stoa.dev/required-topology": "zone", "stoa.dev/pool": "spot"}}
    template = {"metadata": metadata, "spec": pod("1.5", RANK) | {"restartPolicy": "Never"}}
    spec = {"completionMode": "Indexed", "completions": RANKS, "parallelism": RANKS, "template": template}
    apply("batch/v1", "Job", "mpi", spec, annotations={"stoa.dev/gang": "true"})


class Web:
    """A Deployment of one replica, and a client of its Service on the permanent agent's host."""

    def __init__(self) -> None:
        labels, probe = {"app": "web"}, {"tcpSocket": {"port": 8080}, "periodSeconds": 1}
        spec = pod("0.1", f"exec '{sys.executable}' -m http.server 8080", readinessProbe=probe)
        template = {"metadata": {"labels": labels}, "spec": spec}
        apply("apps/v1", "Deployment", "web", {"selector": {"matchLabels": labels}, "template": template})
        apply("v1", "Service", "web", {"selector": labels, "ports": [{"port": 8080}]})
        self.address = get("service/web", ".spec.clusterIP")
        wait(self.request)
        self.results: list[bool] = []
        self.stop = threading.Event()
        self.client = threading.Thread(target=self.load, daemon=True)
        self.client.start()

    def hosts(self) -> list[str]:
        return get("pods -l app=web", ".items[*].spec.nodeName").split()

    def request(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self.address}:8080/runs", timeout=3) as response:
                return bool(response.read())
        except (OSError, http.client.HTTPException):
            return False

    def load(self) -> None:
        while not self.stop.wait(0.02):
            self.results.append(self.request())


def wait_for_run(number: int, event: str, since: float) -> bool:
    wait(lambda: len(runs()) >= number)
    delay, (step, *hosts) = time.time() - since, runs()[number - 1]
    zones = {get(f"node/{host}", ".metadata.labels.zone") for host in hosts}
    text = f"{delay:.0f} s after {event}: runs from step {step} on {len(set(hosts))} hosts in zone {', '.join(zones)}"
    return check(len(set(hosts)) == RANKS and zones == {"large"} and (number == 1 or int(step) > 0), text)


def scenario() -> bool:
    start_job()
    checks = [wait_for_run(1, "the Job's creation", time.time())]
    wait(lambda: checkpoint()[0])
    sh(f"STOA_NAME={runs()[-1][-1]} sh -e host.sh kill")
    checks.append(wait_for_run(2, "a host vanished", time.time()))

    web = Web()
    (host,), noticed = web.hosts(), int(time.time())
    checks.append(check(host in runs()[-1], f"{host}, with a rank and the Deployment's Pod, gets a notice"))
    sh(f"date -ud @{noticed + NOTICE_S} '+ending %FT%TZ' >notice; mv notice hosts/{host}/status")
    end = threading.Timer(noticed + NOTICE_S - time.time(), sh, [f"STOA_NAME={host} sh -e host.sh kill"])
    end.start()
    wait(lambda: host not in web.hosts())
    print(f"{time.time() - noticed:.0f} s after the notice: the Deployment has left the host")
    time.sleep(NOTICE_S / 2)
    checks.append(wait_for_run(3, "the notice", noticed))
    end.join()
    wait(lambda: get("job/mpi", ".status.completionTime"))
    web.stop.set()
    web.client.join()

    value = 1
    for step in range(STEPS):
        value = sum((value * (rank + 1) + step) % MODULUS for rank in range(RANKS))
    checks += [
        check(checkpoint() == [STEPS, value], f"result {checkpoint()[1]}, expected {value}"),
        check(len(runs()) == 3, f"{len(runs())} runs, {get('job/mpi', '.status.failed') or 0} counted as failed"),
        check(all(web.results), f"{web.results.count(False)} of {len(web.results)} requests failed"),
    ]
    sh("stoa delete deployment web")
    idle = time.time()
    wait(lambda: not any(Path("hosts").iterdir()) and get("agents", ".items[*].metadata.name") == "spot-client")
    print(f"{time.time() - idle:.0f} s after the last work: no host is left of {sh('xargs <starts')}")
    return all(checks)


def run_isolated() -> None:
    sh("""for dir in /run /var/log /var/lib; do mount -t tmpfs none $dir; done
        ip link add eth0 up address 02:00:00:00:00:01 type bridge; ip address add 10.0.0.1/24 dev eth0
        ip route add default dev eth0; mkdir hosts; touch runs; echo 0 1 >checkpoint
        echo 'hosts: files' >nsswitch.conf; mount --bind nsswitch.conf /etc/nsswitch.conf""")
    libraries = Path(sh("command -v mpicc")).parent.with_name("lib")
    sh(f"mpicc -D{RANKS=} -D{STEPS=} -D{MODULUS=} -Wl,-rpath,'{libraries}' -o program -x c -", PROGRAM)
    Path("host.sh").write_text(HOST)
    try:
        start_cluster()
        sys.exit(0 if scenario() else 1)
    finally:
        sh("""set +e; stoa get events -A >events.log
            for pid in $(cat *.pid); do while kill $pid 2>/dev/null; do sleep 0.5; done; done
            for name in $(ls hosts); do STOA_NAME=$name sh host.sh stop; done; stoa agent reset --data-dir client""")


if __name__ == "__main__":
    main(run_isolated, __doc__)
