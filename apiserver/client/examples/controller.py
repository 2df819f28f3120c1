"""A controller: runs one Task for each value of a Sweep, and counts those that have ended.

Usage: python3 controller.py. docs/use/frameworks.md explains it.
"""
import queue
import sys
import threading
import time
from typing import Any

from kubernetes import client, config, watch
from urllib3.exceptions import HTTPError

Object = dict[str, Any]
SWEEPS = ("example.com", "v1", "default", "sweeps")
TASKS = ("stoa.dev", "v1", "default", "tasks")
LABEL = "example.com/sweep"


def new_task(sweep: Object, name: str, value: str) -> Object:
    own, spec = sweep["metadata"], sweep["spec"]
    owner = {"apiVersion": "example.com/v1", "kind": "Sweep", "name": own["name"], "uid": own["uid"]}
    return {
        "apiVersion": "stoa.dev/v1",
        "kind": "Task",
        "metadata": {"name": name, "labels": {LABEL: own["name"]}, "ownerReferences": [owner | {"controller": True}]},
        "spec": {
            "framework": spec["framework"],
            "command": [*spec["command"], value],
            "resources": {"cpus": "0.1", "mem": "16Mi"},
        },
    }


def reconcile(api: client.CustomObjectsApi, name: str) -> None:
    """Creates the Sweep's missing tasks, and writes its status."""
    sweep: Any = api.get_namespaced_custom_object(*SWEEPS, name)
    if "deletionTimestamp" in sweep["metadata"]:
        return
    tasks: Any = api.list_namespaced_custom_object(*TASKS, label_selector=f"{LABEL}={name}")
    states = {task["metadata"]["name"]: task.get("status", {}).get("state") for task in tasks["items"]}
    for index, value in enumerate(sweep["spec"]["values"]):
        if f"{name}-{index}" not in states:
            api.create_namespaced_custom_object(*TASKS, new_task(sweep, f"{name}-{index}", value))
    status = {"finished": list(states.values()).count("Finished"), "failed": list(states.values()).count("Failed")}
    if sweep.get("status") != status:
        api.replace_namespaced_custom_object_status(*SWEEPS, name, sweep | {"status": status})


def observe(where: tuple[str, ...], selector: str, changed: queue.Queue[str]) -> None:
    """Queues the name of the Sweep that each change concerns. A new watch starts with all objects."""
    list_objects = client.CustomObjectsApi().list_namespaced_custom_object
    while True:
        try:
            for event in watch.Watch().stream(list_objects, *where, label_selector=selector):
                metadata = event["object"]["metadata"]
                # A label may be empty, and an empty name would address all Sweeps.
                if name := metadata["labels"][LABEL] if where == TASKS else metadata["name"]:
                    changed.put(name)
        except (client.ApiException, HTTPError) as error:
            print(f"cannot watch {where[-1]}: {error}", file=sys.stderr)
            time.sleep(1)


def run(api: client.CustomObjectsApi) -> None:
    changed: queue.Queue[str] = queue.Queue()
    for where, selector in ((SWEEPS, ""), (TASKS, LABEL)):
        threading.Thread(target=observe, args=(where, selector, changed), daemon=True).start()
    while name := changed.get():
        try:
            reconcile(api, name)
        except (client.ApiException, HTTPError) as error:
            # 404: the Sweep was deleted, and the garbage collector deletes its tasks.
            if getattr(error, "status", None) != 404:
                print(f"cannot reconcile {name}: {error}", file=sys.stderr)
                threading.Timer(1, changed.put, [name]).start()


if __name__ == "__main__":
    config.load_kube_config()
    run(client.CustomObjectsApi())
