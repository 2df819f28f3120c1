"""The cases of `kubelet.py` for probes, hooks, signals and sidecars. All containers of a Pod share `/shared`."""
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import product

from kubelet_client import Case, Pod, pod, shell, until
from local_cluster import Json

IDLE = "while :; do sleep 1000 & wait; done"
SERVE = f"mkdir /tmp/dir; touch /tmp/up /tmp/dir/index.html; httpd -p 8080 -h /tmp; {IDLE}"
HANDLERS: dict[str, Json] = {
    "exec": {"exec": {"command": ["test", "-e", "/tmp/up"]}},
    "http": {"httpGet": {"port": 8080, "path": "/up"}},
    "tcp": {"tcpSocket": {"port": 8080}},
}
QUICK = {"periodSeconds": 2, "timeoutSeconds": 5, "failureThreshold": 2}


def runs(script: str) -> Json:
    return {"exec": {"command": ["sh", "-c", script]}}


def note(word: str) -> str:
    return f"echo {word} >> /shared/notes"


def health_after(seconds: int, target: Pod) -> object:
    """That a container is not stopped can only be seen by letting time pass."""
    target.wait_started()
    time.sleep(seconds)
    main = target.main()
    return {"state": list(main["state"]), "ready": main["ready"], "started": main["started"]}


def ending(target: Pod) -> object:
    target.wait_finished()
    status = target.status()
    found: Json = {"phase": status["phase"]}
    for it in status.get("initContainerStatuses", []) + status["containerStatuses"]:
        end = it["state"].get("terminated")
        found[it["name"]] = end and (end["exitCode"], end["reason"], it["restartCount"], target.log(it["name"]))
    return found


def log_of_deletion(container: str, target: Pod) -> object:
    target.wait_started()
    until(lambda: "up" in target.log())
    with ThreadPoolExecutor() as pool:
        log = pool.submit(target.log, container, follow="true")
        time.sleep(2)
        target.api.request("DELETE", target.path)
        return log.result()


def termination_message(target: Pod) -> object:
    target.wait_finished()
    return target.main()["state"]["terminated"].get("message")


def probes() -> Iterator[Case]:
    for kind, (name, handler) in product(("startup", "liveness", "readiness"), HANDLERS.items()):
        slow = {f"{kind}Probe": {**handler, **QUICK, "periodSeconds": 12, "failureThreshold": 1}}
        yield Case(f"{kind}-{name}-slow-start", pod(shell(f"sleep 2; {SERVE}") | slow), partial(health_after, 17))
        failing = pod(shell(IDLE) | {f"{kind}Probe": handler | QUICK})
        yield Case(f"{kind}-{name}-fails", failing, partial(health_after, 6) if kind == "readiness" else ending)
    for name, start_s, fields in (
        ("liveness-defaults", 22, {"livenessProbe": HANDLERS["tcp"]}),
        ("liveness-delay", 3, {"livenessProbe": HANDLERS["tcp"] | {"initialDelaySeconds": 2, "failureThreshold": 1}}),
        ("startup-two-periods", 12, {"startupProbe": HANDLERS["tcp"] | {"failureThreshold": 2}}),
        ("startup-holds-liveness", 3, {"startupProbe": runs("true"), "livenessProbe": HANDLERS["tcp"] | QUICK}),
    ):
        yield Case(name, pod(shell(f"sleep {start_s}; {SERVE}") | fields), partial(health_after, start_s + 13))
    unusual: dict[str, Json] = {
        "named-port": {"httpGet": {"port": "web", "path": "up"}},
        "unknown-port": {"httpGet": {"port": "none"}},
        "redirect": {"httpGet": {"port": 8080, "path": "/dir"}},
        "space-in-path": {"httpGet": {"port": 8080, "path": "/a b"}},
        "variable": {"exec": {"command": ["test", "-e", "$(FILE)"]}},
        "environment": runs("test -e $FILE -a `pwd` = /tmp"),
        "much-output": runs("seq 50000"),
        "missing-program": {"exec": {"command": ["none"]}},
        "timeout": runs("sleep 30") | {"timeoutSeconds": 1, "failureThreshold": 1},
    }
    server = shell(f"touch 'a b'; {SERVE}", workingDir="/tmp", env=[{"name": "FILE", "value": "/tmp/up"}])
    server["ports"] = [{"name": "web", "containerPort": 8080}]
    for name, handler in unusual.items():
        yield Case(f"liveness-{name}", pod(server | {"livenessProbe": QUICK | handler}), partial(health_after, 14))


def hooks() -> Iterator[Case]:
    handlers: dict[str, Json | None] = {
        "none": None,
        "exec": runs(f"sleep 1; {note('hook')}"),
        "failing": runs(f"{note('hook')}; false"),
        "sleep": {"sleep": {"seconds": 1}},
        "http": {"httpGet": {"port": 8080, "path": "/cgi-bin/hook"}},
        "endless": runs(f"{note('hook')}; sleep 1000"),
    }
    cgi = f"mkdir /tmp/cgi-bin; cd /tmp/cgi-bin; printf '#!/bin/sh\\n{note('hook')}; echo' > hook; chmod +x hook"
    script = f"{cgi}; trap '{note('term')}; cat /shared/notes; exit 3' TERM; echo up; {SERVE}"
    grace = {"terminationGracePeriodSeconds": 6}
    for name, handler in handlers.items():
        main = shell(script, lifecycle={"preStop": handler})
        yield Case(f"pre-stop-{name}-deletion", pod(main, **grace), partial(log_of_deletion, "main"))
        yield Case(f"pre-stop-{name}-liveness", pod(main | {"livenessProbe": runs("false") | QUICK}, **grace), ending)
    main = shell(script, lifecycle={"preStop": handlers["exec"]})
    yield Case("pre-stop-exec-deadline", pod(main, activeDeadlineSeconds=10, **grace), ending)
    main = shell(script, lifecycle={"postStart": runs("sleep 2; false"), "preStop": handlers["exec"]})
    yield Case("post-start-fails", pod(main, **grace), ending)
    first = shell("sleep 6", "first", lifecycle={"postStart": handlers["exec"]})
    yield Case("post-start-delays-next", pod(first, shell("cat /shared/notes")), ending)
    main = shell(IDLE, lifecycle={"postStart": runs("sleep 6; touch /tmp/up")}, livenessProbe=HANDLERS["exec"] | QUICK)
    yield Case("post-start-delays-probes", pod(main), partial(health_after, 12))
    daemon = runs(f"(sleep 2; {note('daemon')}) > /dev/null 2>&1 &")
    yield Case("post-start-daemon", pod(shell("sleep 7; cat /shared/notes", lifecycle={"postStart": daemon})), ending)


def signals() -> Iterator[Case]:
    scripts = {
        "unhandled": "exec sleep 1000",
        "ignored": f"trap 'echo term' TERM; {IDLE}",
        "clean-exit": f"trap 'sleep 1; echo flushed; exit 0' TERM; {IDLE}",
        "child": f"(trap 'echo child' TERM; {IDLE}) & trap 'sleep 1; exit 4' TERM; {IDLE}",
    }
    probe = runs("false") | QUICK | {"terminationGracePeriodSeconds": 4}
    for (name, script), is_shared in product(scripts.items(), (False, True)):
        spec = pod(shell(script, livenessProbe=probe), shareProcessNamespace=is_shared)
        yield Case(f"signal-{name}-{'shared' if is_shared else 'own'}-pids", spec, ending)
    yield Case("signal-masks", pod({"name": "main", "command": ["grep", "^Sig[BI]", "/proc/self/status"]}), ending)
    yield Case("exit-leaves-child", pod(shell("sleep 1000 & echo done; exit 9")), ending)
    yield Case("exit-missing-program", pod({"name": "main", "command": ["none"]}), ending)
    yield Case("exit-message-file", pod(shell("echo why > /dev/termination-log")), termination_message)
    fallback = shell("seq 200; false", terminationMessagePolicy="FallbackToLogsOnError")
    yield Case("exit-message-log", pod(fallback), termination_message)


def sidecars() -> Iterator[Case]:
    def sidecar(name: str, **fields: object) -> Json:
        stop = f"{note('-' + name)}; cat /shared/notes; exit 0"
        script = f"trap '{stop}' TERM; sleep 1; {note('+' + name)}; touch /tmp/up; {IDLE}"
        startup = HANDLERS["exec"] | QUICK | {"failureThreshold": 20}
        return shell(script, name, restartPolicy="Always", startupProbe=startup, **fields)

    grace = {"terminationGracePeriodSeconds": 20}
    for name, inits in {
        "one": [sidecar("a")],
        "two": [sidecar("a"), sidecar("b")],
        "before-init": [sidecar("a"), shell(note("init"), "init")],
        "hook": [sidecar("a", lifecycle={"preStop": runs(note("hook"))})],
    }.items():
        for code in (0, 1):
            main = shell(f"{note('main')}; exit {code}")
            yield Case(f"sidecar-{name}-exit-{code}", pod(main, initContainers=inits, **grace), ending)
        main = shell(f"trap 'sleep 3; {note('-main')}; exit 0' TERM; echo up; {IDLE}")
        yield Case(f"sidecar-{name}-deletion", pod(main, initContainers=inits, **grace), partial(log_of_deletion, "a"))
    yield Case("sidecar-failed-init", pod(shell("true"), initContainers=[sidecar("a"), shell("false", "b")], **grace), ending)
    once = "test -e /shared/again || { touch /shared/again; exit 1; }"
    restarting = shell(f"{once}; touch /shared/up; {IDLE}", "a", restartPolicy="Always")
    main = shell("until test -e /shared/up; do sleep 1; done")
    yield Case("sidecar-restarts", pod(main, initContainers=[restarting]), ending)
    yield Case("init-restarts", pod(shell("true"), initContainers=[shell(once, "a")], restartPolicy="OnFailure"), ending)
