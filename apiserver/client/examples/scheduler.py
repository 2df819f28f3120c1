"""A scheduler: launches the pending tasks of a framework, the largest first, and exits when none is left.

Usage: python3 scheduler.py FRAMEWORK. It uses only the API, and ends with its server. `stoa_framework` does much more.
"""
import json
import re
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


def respond(api: client.CustomObjectsApi, offer: Object, pending: list[Object]) -> None:
    """Accepts the offer, or declines it if no task can use it."""
    while True:
        names = choose(offer, pending)
        causes = send(api, offer, names)
        # An accept is refused as a whole. Leave out the tasks that it names, such as one that waits for its retry.
        refused = {names[int(n)] for cause in causes for n in re.findall(r"^tasks\[(\d+)", cause.get("field", ""))}
        if not refused:
            return
        pending = [task for task in pending if task["metadata"]["name"] not in refused]


def send(api: client.CustomObjectsApi, offer: Object, names: list[str]) -> list[Object]:
    """Accepts the offer with these tasks, or declines it if there are none. Returns the causes of a refusal."""
    verb, body = ("accept", {"tasks": [{"name": name} for name in names]}) if names else ("decline", {})
    path = f"/apis/stoa.dev/v1/namespaces/default/offers/{offer['metadata']['name']}/{verb}"
    url = api.api_client.configuration.host + path
    credentials: Any = api.api_client.configuration.auth_settings()
    headers = {"Content-Type": "application/json"} | {it["key"]: it["value"] for it in credentials.values()}
    text = json.dumps(body | {"refuseSeconds": 1})
    response = api.api_client.rest_client.pool_manager.request("POST", url, body=text, headers=headers)
    result = json.loads(response.data)
    if response.status == 200:
        for name in names:
            print(f"launched {name} on {offer['spec']['agent']}", flush=True)
        return []
    print(f"cannot {verb}: {result['message']}", file=sys.stderr)
    return list(result.get("details", {}).get("causes", []))


def pending_tasks(api: client.CustomObjectsApi, framework: str) -> list[Object]:
    """Returns the pending tasks, without those of gangs, which must be launched together."""
    fields = f"spec.framework={framework},status.state=Pending"
    found: Any = api.list_namespaced_custom_object(*WHERE, "tasks", field_selector=fields)
    return [it for it in found["items"] if "group" not in it["spec"] and "gang" not in it["spec"].get("pod", {})]


def run(api: client.CustomObjectsApi, framework: str) -> None:
    fields = f"spec.framework={framework}"
    for event in watch.Watch().stream(api.list_namespaced_custom_object, *WHERE, "offers", field_selector=fields):
        offer = event["object"]
        if event["type"] == "ADDED" and offer.get("status", {}).get("phase", "Open") == "Open":
            respond(api, offer, pending_tasks(api, framework))
            if not pending_tasks(api, framework):
                return


if __name__ == "__main__":
    config.load_kube_config()
    run(client.CustomObjectsApi(), sys.argv[1])
