#!/usr/bin/env python3
"""Creates Pods that no agent can run, deletes their namespace, and follows the server's memory for five minutes.

The exit code is 3 if the server then has more than twice the memory of before.
"""
import argparse
import sys
import time

from local_cluster import anonymous_kb, container, local_cluster, wait
from soak import processes

# The server releases the memory of its start after 3 s.
SETTLE_S = 10
SAMPLE_S, SAMPLES = 30, 10
RATIO_MAX = 2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stoa")
    parser.add_argument("pods", type=int, nargs="?", default=5000, help="at most 5,000")
    args = parser.parse_args()
    labels = {"app": "burst"}
    pod = {"nodeSelector": {"no": "agent"}, "containers": [container("absent", "echo", "x" * 2000)]}
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"replicas": args.pods, "selector": {"matchLabels": labels}, "template": template}
    deployment = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "burst"}, "spec": spec}

    with local_cluster(args.stoa, "--replicas=1", "--agents=1") as cluster:
        time.sleep(SETTLE_S)
        server = processes(cluster, "server")[0]
        before = anonymous_kb(server)
        print(f"before: {before} KB", flush=True)

        cluster.stoa("create", "namespace", "burst")
        cluster.stoa("apply", "-n", "burst", "-f", "-", manifest=deployment)
        wait(lambda: cluster.stoa("get", "-n", "burst", "deployment/burst", "-o=jsonpath={.status.replicas}").strip() == str(args.pods))
        print(f"with the Pods: {anonymous_kb(server)} KB", flush=True)

        cluster.stoa("delete", "namespace", "burst")
        for sample in range(1, SAMPLES + 1):
            time.sleep(SAMPLE_S)
            print(f"{sample * SAMPLE_S} s after the deletion: {anonymous_kb(server)} KB", flush=True)
        ratio = anonymous_kb(server) / before
    print(f"of before: {ratio:.2f}")
    sys.exit(3 if ratio > RATIO_MAX else 0)


if __name__ == "__main__":
    main()
