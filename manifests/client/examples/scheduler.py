"""A scheduler: launches the pending tasks of a framework, the largest first, and exits when none is left.

Usage: python3 scheduler.py FRAMEWORK. docs/use/frameworks.md explains it.
"""
import sys
from decimal import Decimal
from typing import Any

from kubernetes import client, config, watch
from kubernetes.utils.quantity import parse_quantity

Object = dict[str, Any]
WHERE = ("stoa.dev", "v1", "default")


def amounts(holder: Object) -> dict[str, Decimal]:
    """Returns the resources of an offer or a task, without ports."""
    resources = holder["spec"].get("resources", {})
    return {name: parse_quantity(amount) for name, amount in resources.items() if name != "ports"}


def choose(offer: Object, pending: list[Object]) -> list[str]:
    """Returns the names of the tasks to launch: the largest first, as many as fit."""
    left, chosen = amounts(offer), []
    for task in sorted(pending, key=lambda task: -amounts(task).get("cpus", 0)):
        needs = amounts(task)
        if all(amount <= left.get(name, 0) for name, amount in needs.items()):
            left = {name: amount - needs.get(name, 0) for name, amount in left.items()}
            chosen.append(task["metadata"]["name"])
    return chosen


def respond(api: client.CustomObjectsApi, offer: Object, names: list[str]) -> None:
    """Accepts the offer with these tasks, or declines it if there are none."""
    verb, body = ("accept", {"tasks": [{"name": name} for name in names]}) if names else ("decline", {})
    path = f"/apis/stoa.dev/v1/namespaces/default/offers/{offer['metadata']['name']}/{verb}"
    url = api.api_client.configuration.host + path
    response = api.api_client.call_api("POST", url, {"Content-Type": "application/json"}, body | {"refuseSeconds": 1})
    text = response.read().decode()
    if response.status == 200:
        for name in names:
            print(f"launched {name} on {offer['spec']['agent']}", flush=True)
    elif response.status not in (404, 409):  # With these, the offer has ended, and another will follow.
        sys.exit(f"cannot {verb} the offer: {text}")


def pending_tasks(api: client.CustomObjectsApi, framework: str) -> list[Object]:
    fields = f"spec.framework={framework},status.state=Pending"
    found: Any = api.list_namespaced_custom_object(*WHERE, "tasks", field_selector=fields)
    return list(found["items"])


def run(api: client.CustomObjectsApi, framework: str) -> None:
    fields = f"spec.framework={framework}"
    for event in watch.Watch().stream(api.list_namespaced_custom_object, *WHERE, "offers", field_selector=fields):
        offer = event["object"]
        if event["type"] == "ADDED" and offer.get("status", {}).get("phase", "Open") == "Open":
            respond(api, offer, choose(offer, pending_tasks(api, framework)))
            if not pending_tasks(api, framework):
                return


if __name__ == "__main__":
    config.load_kube_config()
    run(client.CustomObjectsApi(), sys.argv[1])
