"""The cases of `kubelet.py` for logs, exec, attach and port-forward."""
import time
from collections.abc import Iterator
from functools import partial
from itertools import pairwise, product

from kubelet_client import CLOSE, RESIZE, STDIN, V4, V5, Case, Pod, pod, shell, until
from kubelet_lifecycle import IDLE
from local_cluster import Json

FORWARD_PROTOCOLS = {"none": "", "v4": V4, "v4-base64": "v4.base64.channel.k8s.io"}
PROTOCOLS = FORWARD_PROTOCOLS | {"v1": "channel.k8s.io", "v1-base64": "base64.channel.k8s.io", "v5": V5}


def log_views(target: Pod) -> object:
    target.wait_finished()
    views: list[Json] = [{}, {"follow": True}, {"tailLines": 0}, {"limitBytes": 5}, {"sinceSeconds": 600}]
    return [target.log(**options) for options in views]


def log_times(target: Pod) -> object:
    target.wait_finished()
    lines = target.log(timestamps=True).splitlines()
    times = [line.split()[0] for line in lines]
    return {
        "lines": len(lines),
        "increase": all(before < after for before, after in pairwise(times)),
        "stable": target.log(timestamps=True, tailLines=1).splitlines() == lines[-1:],
        "resumable": lines[-1] in target.log(timestamps=True, sinceTime=times[-2]),
    }


def previous_log(target: Pod) -> object:
    until(lambda: (main := target.main())["restartCount"] and "running" in main["state"] and target.log())
    return target.log(previous=True), target.log(previous=False)


def logs() -> Iterator[Case]:
    for name, script in {
        "lines": "seq 5",
        "unterminated": "printf 'a\\nb'",
        "long-line": "seq 20000 | tr -d '\\n'; echo",
        "binary": "printf 'a\\0\\377\\rb\\n\\n'",
        "both-streams": "echo a; sleep 1; echo b >&2; sleep 1; echo c",
        "reopened": "echo a > /dev/stdout; echo b > /proc/1/fd/1",
    }.items():
        yield Case(f"log-{name}", pod(shell(script)), log_views)
    for name, script in {
        "one-write": "seq 5000",
        "many-writes": "for i in `seq 500`; do echo $i >&2; done",
        "split-line": "printf a; sleep 1; echo b; echo c",
    }.items():
        yield Case(f"log-times-{name}", pod(shell(script)), log_times)
    yield Case("log-terminal", pod(shell("echo a; echo b >&2; sleep 1", tty=True)), log_views)
    twice = f"mkdir /shared/again 2> /dev/null && echo first && exit 1; echo second; {IDLE}"
    yield Case("log-previous", pod(shell(twice), restartPolicy="Always"), previous_log)


def dialogue(protocol: str, target: Pod) -> object:
    results = []
    for code in (0, 7):
        stream = target.exec(f"read word; echo $word; echo aside >&2; exit {code}", protocol, stdin=1)
        stream.send(STDIN, b"hello\n")
        results.append(stream.result())
    return results


def upload(size: int, end: str, target: Pod) -> object:
    # containerd closes stdin as soon as the command has no stdout.
    stream = target.exec("count=`wc -c`; echo $count > /tmp/count", V5 if end == "channel" else V4, stdin=1)
    stream.send(STDIN, bytes(size))
    if end == "channel":
        stream.send(CLOSE, bytes([STDIN]))
        stream.read_all()
    else:
        # Kubernetes drops input that the command has not read when the connection closes.
        time.sleep(4)
        stream.socket.close()
    return target.file("/tmp/count")


def disconnect(flags: Json, target: Pod) -> object:
    stream = target.exec("echo > /tmp/started; sleep 4; echo unread; sleep 1; echo done > /tmp/done", **flags)
    started = target.file("/tmp/started")
    stream.disconnect()
    return started, target.file("/tmp/done")


def terminal(target: Pod) -> object:
    stream = target.exec("echo > /tmp/started; read word; stty size; echo $TERM", stdin=1, tty=1)
    target.file("/tmp/started")
    stream.send(RESIZE, b'{"Width": 100, "Height": 40}')
    time.sleep(2)
    stream.send(STDIN, b"go\n")
    return stream.result()


def attach(protocol: str, target: Pod) -> object:
    stream = target.stream("attach", protocol, stdin=1, stdout=1)
    stream.send(STDIN, b"hello\n")
    return stream.result()


def attach_and_close(target: Pod) -> object:
    stream = target.stream("attach", V4, stdin=1, stdout=1)
    stream.send(STDIN, b"hello\n")
    until(target.log)
    stream.socket.close()
    time.sleep(4)
    return target.log()


def forward(protocol: str, target: Pod) -> object:
    target.file("/tmp/page")
    stream = target.stream("portforward", protocol, ports=8080)
    stream.send(0, b"GET /page HTTP/1.0\r\n\r\n")
    channels = stream.read_all()
    return channels[0][:2], channels[1][:2], channels[0].partition(b"\r\n\r\n")[2]


def streams() -> Iterator[Case]:
    idle = pod(shell(IDLE))
    for name, protocol in PROTOCOLS.items():
        yield Case(f"exec-{name}", idle, partial(dialogue, protocol))
        echo = shell("read word; sleep 1; echo $word; sleep 1", stdin=True)
        yield Case(f"attach-{name}", pod(echo), partial(attach, protocol))
    for name, protocol in FORWARD_PROTOCOLS.items():
        server = shell(f"httpd -p 127.0.0.1:8080 -h /tmp; seq 20000 > /tmp/page; {IDLE}")
        yield Case(f"forward-{name}", pod(server), partial(forward, protocol))
    for size, end in product((5, 1 << 20, 8 << 20), ("channel", "connection")):
        yield Case(f"upload-{size}-closes-{end}", idle, partial(upload, size, end))
    for name, flags in {"plain": {}, "stdin": {"stdin": 1}, "terminal": {"stdin": 1, "tty": 1}}.items():
        yield Case(f"exec-disconnect-{name}", idle, partial(disconnect, flags))
    for name, is_once in {"once": True, "open": False}.items():
        yield Case(f"attach-stdin-{name}", pod(shell("cat; echo end", stdin=True, stdinOnce=is_once)), attach_and_close)
    yield Case("exec-terminal", idle, terminal)
    yield Case("exec-python-flags", idle, lambda it: it.exec("echo a", stdout=True, stdin=False).result())
    yield Case("exec-download", idle, lambda it: it.exec("seq 300000").result())
    yield Case("exec-killed", idle, lambda it: it.exec("kill -9 $$").result())
    yield Case("exec-late-output", idle, lambda it: it.exec("(sleep 1; echo late) & echo early").result())
    yield Case("exec-missing-program", idle, lambda it: it.stream("exec", V4, command="none", stdout=1).result())
