"""The sections of breadth.py on objects, which need no real agent. kubectl runs the same command lines."""
import re
from http.client import HTTPConnection

from breadth_run import PEER, Run
from local_cluster import Json

V1 = "/apis/stoa.dev/v1"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
REPLICAS = 20


def application(run: Run, name: str, replicas: int, **labels: str) -> list[Json]:
    """Returns a Deployment, its Service and its ConfigMap."""
    labels = {"app": name, **labels}
    metadata = {"name": name, "labels": labels}
    env = [{"name": f"{run.word().upper()}_{number}", "value": run.word(40)} for number in range(run.random.randint(1, 8))]
    container = {"name": "main", "image": f"registry.example/{name}:1", "env": env, "resources": {"requests": {"cpu": "1"}}}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    deployment = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    data = {run.word(): run.word(80) for _ in range(run.random.randint(5, 30))}
    return [
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": deployment},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}},
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data},
    ]


def files(run: Run) -> None:
    """A directory of 30 or 300 manifests, from its first apply to its deletion."""
    run.use_simulated_nodes()
    for number in range(run.size(10)):
        for one in application(run, f"{run.word()}-{number}", 1, set="files"):
            run.write_manifests(f"old/{number}-{one['kind']}.yaml", [one])
            if one["kind"] == "ConfigMap":
                one["data"]["changed"] = run.word()
            run.write_manifests(f"new/{number}-{one['kind']}.yaml", [one])

    kinds = "deployments,services,configmaps -l set=files"
    for tool in run.tools():
        for far in run.links() if tool == "stoa" else [False]:
            run.command(f"{tool} apply -f old", "new", far=far)
            run.command(f"{tool} wait deployments --all --for condition=Available", far=far)
            run.command(f"{tool} apply -f old", "unchanged", far=far)
            run.command(f"{tool} diff -f new", far=far, codes=(1,))
            for line in (
                "apply -f new",
                "get -f new",
                "get -f new -o yaml",
                f"describe {kinds}",
                f"label {kinds} colour=blue",
                f"annotate {kinds} note=checked",
                "scale deployments --all --replicas 2",
                "set env deployments --all LEVEL=debug",
                "replace -f new",
                "delete -f new",
                "create -f old",
                f"delete {kinds}",
            ):
                run.command(f"{tool} {line}", far=far)


def pods(run: Run) -> None:
    """A namespace with 1,000 or 10,000 Pods: reads it through each interface, changes it, and empties it."""
    run.use_simulated_nodes()
    names = [f"{run.word()}-{number}" for number in range(run.size(50))]
    run.random.shuffle(names)
    shop = [one for index, name in enumerate(names) for one in application(run, name, REPLICAS, half=str(index % 2))]
    run.write_manifests("shop.yaml", shop)
    first = run.tools()[0]
    run.command(f"{first} apply -f shop.yaml && TOOL rollout status deployments", TOOL=first)

    for tool in run.tools():
        for line in (
            "get pods",
            "get pods -o name",
            "get pods -o yaml",
            "get pods -o json",
            "get pods --sort-by .metadata.creationTimestamp",
            "get pods -o 'jsonpath={.items[*].metadata.name}'",
            "get pods -l app=APP",
            "get all",
            "get events",
            "describe pods -l app=APP",
            "describe deployment APP",
            "rollout status deployments",
        ):
            # kubectl's own time for these would fill most of the run.
            if tool != "kubectl" or not re.search("yaml|-o json$|get all", line):
                run.command(f"{tool} {line}", APP=names[0])
    if run.cluster:
        read_through_stoa(run, names[0])

    run.command(f"{first} label pods -l half=0 colour=blue")
    run.command(f"{first} rollout restart deployments -l half=0 && TOOL rollout status deployments", TOOL=first)
    if first != PEER:
        run.command("stoa backup create --key-file key shop.backup")
    run.administer(f"{first} delete namespace NAMESPACE")


def read_through_stoa(run: Run, app: str) -> None:
    """Adds Tasks that wait, and times the reads that Kubernetes lacks."""
    assert run.cluster
    run.write("key", "YnJlYWR0aGJyZWFkdGhicmVhZHRoYnJlYWR0aGJyZWE=\n")
    waiting = []
    for number in range(run.size(200)):
        spec = {"framework": "default", "command": ["true"], "resources": {"cpus": str(run.random.randint(65, 90))}}
        waiting.append({"apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": f"waits-{number}"}, "spec": spec})
    run.write_manifests("waiting.yaml", waiting)
    run.command("stoa why", "healthy Pods")
    run.command("stoa apply -f waiting.yaml")

    run.near_and_far("stoa get tasks")
    for line in (
        "describe pods -l half=0",
        "wait pods --all --for condition=Ready",
        "events",
        "top tasks",
        "top tasks --since 1h",
        "queue",
        "why",
        "why task/waits-0",
        "why deployment/APP",
    ):
        run.command(f"stoa {line}", APP=app)
    run.administer("stoa why -A")

    pods = f"/api/v1/namespaces/{run.namespace}/pods"
    run.request("API: list Pods", run.connect(), pods)
    run.request("API: list Pods as a Table", run.connect(), pods, Accept=TABLE)
    run.request("API: list Pods by label", run.connect(), f"{pods}?labelSelector=app%3D{app}")
    for route in (
        "overview?namespace=NAMESPACE",
        "problems?namespace=NAMESPACE",
        "queue?namespace=NAMESPACE&timeline=true",
        "search?name=APP",
        "namespaces/NAMESPACE/tasks?view=true&sortBy=Age",
        "namespaces/NAMESPACE/tasks?view=true&search=APP",
    ):
        run.request(f"console: {route}", run.connect(), f"{V1}/{route}".replace("NAMESPACE", run.namespace).replace("APP", app))

    master = re.findall(r"mesos +([\d.]+:\d+)", run.cluster.up_output)[0]
    for path in "/state", "/state-summary", "/tasks", "/slaves":
        run.request(f"Mesos: {path}", HTTPConnection(master), path)
    for call in "GET_STATE", "GET_AGENTS":
        run.request(f"Mesos: {call}", HTTPConnection(master), "/api/v1", f'{{"type": "{call}"}}', Accept="application/json")
