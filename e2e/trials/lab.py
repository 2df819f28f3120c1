#!/usr/bin/env python3
"""Runs a lab's work as real Unix users, from a login host without an agent, on two hosts with eight fake GPUs each.

    [LAB_PYTHON=PYTHON] e2e/trials/lab.py STOA

There are two users, and one GPU always fails.

With LAB_PYTHON, it also follows the recipes of docs/use/lab.md. That interpreter needs Snakemake, its plugin
cluster-generic, dask-jobqueue and PyTorch, and must be readable for all users. The system tier runs the trial without
LAB_PYTHON.

Needs root and busybox. It runs in namespaces of its own.
"""
import os
import re
import subprocess
import sys
from pathlib import Path

from hosts import boot_host, check, create_network, manual_example, wait
from isolation import attempt, main, sh

AGENTS = {"h4": "10.0.0.4", "h5": "10.0.0.5"}
USERS = {"ann": 20501, "bob": 20502}
BROKEN = "GPU-h4-2"

# Opening a card fails with "No such device" where it is allowed, because it has no driver. No user is in its group.
FAKE_GPUS = """mkdir {name}.dev; mount -t tmpfs -o mode=755 none {name}.dev; mkdir {name}.dev/{{pts,shm}}; chmod 1777 {name}.dev/shm
    cp -a /dev/{{null,zero,full,random,urandom,tty,fd,stdin,stdout,stderr}} {name}.dev; mount --move {name}.dev /dev
    mknod -m 666 /dev/nvidiactl c 195 255; mknod -m 666 /dev/nvidia-uvm c 195 254; mount -t tmpfs none /proc/driver
    for n in {{0..7}}; do
      mknod -m 660 /dev/nvidia$n c 195 $n; chgrp 44 /dev/nvidia$n; mkdir -p /proc/driver/nvidia/gpus/$n
      [ $n -lt 4 ] && model=A100-SXM4-80GB || model=L4-24GB
      printf 'Model: NVIDIA %s\\nGPU UUID: GPU-{name}-%s\\nDevice Minor: %s\\n' $model $n $n >/proc/driver/nvidia/gpus/$n/information
    done"""
OPEN_CARDS = "for n in 0 1 2 3 4 5 6 7; do cat /dev/nvidia$n 2>&1 | grep -q 'No such device' && printf $n; done; true"

# The second member sends its rank to the first. nc exits when its peer has no more to send, so a pipe may be too late.
EXCHANGE = """if [ $RANK = 0 ]; then
  echo "$WORLD_SIZE $(busybox nc -l -p $MASTER_PORT) $STOA_PEERS"
else
  echo $RANK >rank
  until busybox nc $MASTER_ADDR $MASTER_PORT <rank; do sleep 0.2; done
fi"""

SNAKEFILE = """
rule all:
    input: expand("part-{n}", n=range(3))
    output: "total"
    shell: "cat {input} > {output}"
rule part:
    output: "part-{n}"
    shell: "mkdir tried-{wildcards.n} && exit 1; echo $USER {wildcards.n} > {output}"
"""

DASK_WORK = """
import socket
client.wait_for_workers(2, timeout=150)
print(sorted(client.run(socket.gethostname).values()), sum(client.gather(client.map(abs, range(100)))))
cluster.close()
"""

ALL_REDUCE = """
import sys, torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.tensor([dist.get_rank() + 1])
dist.all_reduce(total)
print("sum", total.item(), sys.prefix)
"""


def user(name: str, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a script in the user's login shell, in her directory `work`."""
    home = Path(f"home/{name}").resolve()
    login = ["setpriv", "--reuid", name, "--regid", name, "--init-groups", "env", "-i", f"HOME={home}", f"USER={name}"]
    command = [*login, f"PATH={Path('bin').resolve()}:/usr/bin:/bin", "bash", "-ec", script]
    return subprocess.run(command, cwd=home / "work", input=stdin, text=True, capture_output=True, check=False, timeout=600)


def ann(script: str, stdin: str = "") -> str:
    done = user("ann", script, stdin)
    check(done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def refused(name: str, script: str, cause: str) -> None:
    done = user(name, script)
    check(done.returncode != 0 and cause in done.stdout + done.stderr, f"{script} must fail with {cause!r}: {done}")


def expect(found: object, wanted: object) -> None:
    check(found == wanted, f"expected {wanted!r}, found {found!r}")


def install() -> None:
    sh("mkdir bin; touch bin/stoa; mount --bind $(realpath stoa) bin/stoa; cp /etc/{passwd,group,hosts} .")
    # The host may have accounts of these names.
    sh(f"sed -i -E '/^({'|'.join(USERS)}|lab):/d' passwd group")
    # Dask finds its own address by the default route.
    sh("echo lab:x:20500:ann,bob >>group; ip route add default via 10.0.0.1")
    for name, uid in USERS.items():
        sh(f"""echo {name}:x:{uid}:{uid}::$PWD/home/{name}:/bin/bash >>passwd; echo {name}:x:{uid}: >>group
            mkdir -p home/{name}/{{.kube,work}}; echo private >home/{name}/diary; chmod 700 home/{name}""")
    for name, address in {**AGENTS, "$(hostname)": "10.0.0.254"}.items():
        sh(f'sed -i "1i {address} {name}" hosts')
    sh("for file in passwd group hosts; do mount --bind $file /etc/$file; done")
    boot_host("s1", "10.0.0.1", "stoa server --listen 10.0.0.1:7443 --data-dir s1")
    wait("the server", lambda: attempt("stoa get ns default"))
    token = sh("stoa token create --role agent 2>/dev/null").strip()
    for name, address in AGENTS.items():
        agent = f"stoa agent --server https://10.0.0.1:7443 --token {token} --data-dir {name} --resources 'cpus=8;mem=12Gi'"
        boot_host(name, address, f"hostname {name}; {FAKE_GPUS.format(name=name)}; {agent}")
    sh(manual_example("use/lab.md", "Set up the tenant"))
    sh("stoa auth kubeconfig bob -n lab >bob.kubeconfig; stoa create tenant other --user ann")
    sh("stoa create tenant wheel --user root --colleagues")
    for name in USERS:
        sh(f"install -m 600 {name}.kubeconfig home/{name}/.kube/config; chown -R {name}: home/{name}")
    wait("the cards", lambda: attempt("stoa get agents").count(" 8/8 ") == len(AGENTS))


def jobs_run_as_their_owners() -> None:
    home = Path("home/ann").resolve()
    describe = "-- sh -c 'echo $(id -un) $(id -Gn) $HOME $PWD $(cat ~/diary) $(ls /sys/class/net)'"
    wanted = f"ann ann lab {home} {home}/work private"
    check(ann(f"stoa run own {describe}").startswith(wanted), ann("stoa logs own"))
    ann(f"stoa run many --array 1 {describe}")
    check(wanted in ann("stoa logs many"), ann("stoa logs many"))
    expect(ann("echo id -un | stoa run -i -- sh"), "ann")
    expect(ann("stoa get task own -o 'jsonpath={.spec.resources.cpus} {.spec.resources.mem} {.spec.framework}'"), "1 1Gi user.ann.lab")
    refused("bob", f"stoa run -- cat {home}/diary", "Permission denied")
    refused("bob", "stoa run --user ann -- true", "agentusers")
    refused("bob", "stoa annotate namespace lab stoa.dev/run-as-", "orbidden")
    task = "{apiVersion: stoa.dev/v1, kind: Task, metadata: {name: x}, spec: {framework: default, command: [id], submitter: ann}}"
    refused("bob", f"echo '{task}' | stoa create -f -", "leave it out")

    ann("stoa run long -d -w /tmp -- sleep 600; stoa wait task/long --for 'jsonpath={.status.state}=Running'")
    expect(ann("stoa exec long -- id -un"), "ann")
    refused("bob", "stoa exec long -- id", "only that user")
    refused("bob", "stoa cp long:stdout copy", "only that user")
    ann("stoa cancel long")
    for name, flags in [("edited", ""), ("edited-array", "--array 1")]:
        refused("ann", f"TOKEN=hers stoa run {name} {flags} -w /tmp -- sh -c 'echo as $(id -un) ${{#TOKEN}}; false'", "")
        refused("bob", f"stoa rerun {name}", "variables of ann")
        ann(f"stoa logs {name} | grep 'as ann 4'")
        user("bob", f"TOKEN=his stoa rerun {name} --export=ALL")
    wait("a colleague's reruns", lambda: user("bob", "stoa logs edited; stoa logs edited-array").stdout.count("as bob 3") == 2)
    check("hers" not in user("bob", "stoa get tasks,pods,jobs,events -o yaml").stdout, "a colleague reads the variables")
    login = "#!/bin/bash -l\n#SBATCH -n2 -o private.out\nsrun id -un"
    expect(ann("umask 077; stoa run --script <(cat); stat -c %a private.out", login).split(), ["ann", "ann", "600"])
    check("no job runs as" in attempt("stoa run --as root -n wheel -- id 2>&1; true"), "a job runs as root")


def jobs_get_only_their_cards() -> None:
    expect(ann("stoa run --script <(cat)", OPEN_CARDS), "")
    check(re.fullmatch("[4-7]{3}", ann("stoa run --gres gpu:l4:3 --script <(cat)", OPEN_CARDS)), "wrong cards for a model")
    check(re.fullmatch("[0-3]", ann("stoa run --gpus 1 --gpu-memory 40Gi --script <(cat)", OPEN_CARDS)), "wrong card for a size")
    expect(sh("stoa run -- sh -c 'cat /dev/nvidia0 2>&1; echo \"[$CUDA_VISIBLE_DEVICES]\"' 2>/dev/null").split()[-2:], ["permitted", "[]"])
    expect(ann("stoa run --gpus 2 --gpu-memory 80GB -- printenv CUDA_VISIBLE_DEVICES"), "0,1")
    expect(ann("stoa run --gpus 2 -e CUDA_VISIBLE_DEVICES=1 -- printenv CUDA_VISIBLE_DEVICES"), "1")
    check(re.fullmatch("[0-7]", ann("stoa run -n other --sandbox --gpus 1 --script <(cat)", OPEN_CARDS)), "a tenant cannot open its card")
    ann("stoa run absent -d --gpus h100:1 -- true")
    wait("the reason", lambda: "too few GPUs of the model h100" in ann("stoa why task/absent"))
    ann("stoa delete task absent")

    # Jobs for any card must not take those that others wait for.
    for model in ["a100:", "", "l4:"]:
        ann(f"stoa run mix{model[:-1]} -d --array 1-12 --gpus {model}1 -- sh -c 'sleep 0.3; echo $NVIDIA_VISIBLE_DEVICES'")
    ann("stoa wait job/mixa100 job/mix job/mixl4 --for condition=Complete --timeout 3m")
    expect(len(re.findall(r"GPU-h\d-[0-3]", ann("stoa logs mixa100"))), 12)
    expect(len(re.findall(r"GPU-h\d-[4-7]", ann("stoa logs mixl4"))), 12)


def a_broken_card_is_avoided_and_named() -> None:
    # After its first failure, the card gets a run only while the host's other cards are in use. So those runs wait.
    work = f"""[ "$NVIDIA_VISIBLE_DEVICES" = {BROKEN} ] && echo >>failures && exit 1
        until [ $(wc -l <failures) -ge 3 ]; do sleep 0.2; done; sleep 1"""
    ann("touch failures; stoa run sweep --array 1-100 --gpus 1 --restart on-failure:1 --script <(cat)", work)
    print("runs that failed on the broken card:", ann("stoa get job sweep -o 'jsonpath={.status.failed}'"))
    remedy = "stoa cordon h4 --gpu nvidia.com-2"
    wait("the card in `why -A`", lambda: remedy in attempt("stoa why -A"))
    check(remedy in ann("stoa why job/sweep"), ann("stoa why job/sweep"))
    expect(ann("stoa top gpus").count("Failing"), 1)
    sh(remedy)
    wait("the disabled card", lambda: " 7/8 " in attempt("stoa get agents") and remedy not in attempt("stoa why -A"))
    wait("the free cards", lambda: ann("stoa top agents").split()[-4:] == ["h4", "7/8", "h5", "8/8"])
    ann("stoa run --array 1-30 --gpus 1 --script <(cat)", work)

    # A card that is disabled while it is in use takes no other card with it.
    ann("stoa run holder -d --gpus 1 -- sh -c 'echo $STOA_AGENT ${NVIDIA_VISIBLE_DEVICES##*-} >held; sleep 600'")
    wait("a card in use", lambda: user("ann", "cat held").stdout)
    card = "{} --gpu nvidia.com-{}".format(*ann("cat held").split())
    sh(f"stoa cordon {card}")
    together = "echo >>together; until [ $(wc -l <together) = 14 ]; do sleep 0.2; done"
    ann("stoa run --array 1-14 --gpus 1 --time 2min --script <(cat); stoa cancel holder", together)
    sh(f"stoa uncordon {card}")


def members_start_and_stop_together() -> None:
    ann("stoa run pair --nodes 2 --script <(cat)", EXCHANGE)
    check(re.search(r"2 1 10.0.0.[45],10.0.0.[45]", ann("stoa logs pair_0")), ann("stoa logs pair"))
    ann("stoa run bridged -n other --sandbox --nodes 2 --script <(cat)", EXCHANGE)

    failing = "echo $RANK >>starts; test -e repaired && exit; [ $RANK = 0 ] && sleep 600; until grep -q 0 starts; do sleep 0.1; done; false"
    refused("ann", f"stoa run half --nodes 2 --gpus 4 --script <(echo '{failing}')", "job/half is")
    wait("the members' cards", lambda: ann("stoa top agents").split()[-3::2] == ["7/8", "8/8"])
    ann("touch repaired; stoa rerun half; stoa wait job/half --for condition=Complete --timeout 2m")
    expect(sorted(ann("cat starts").split()), ["0", "0", "1", "1"])


def recipes_work(python: str) -> None:
    ann(f"""{python} -m venv --system-site-packages ~/venv
        for tool in snakemake torchrun; do sed "1c#!$HOME/venv/bin/python" {Path(python).parent}/$tool >~/venv/bin/$tool; done
        chmod +x ~/venv/bin/{{snakemake,torchrun}}""")
    activate = "source ~/venv/bin/activate\n"
    ann("cat >Snakefile", SNAKEFILE)
    ann(activate + manual_example("use/lab.md", "Snakemake"))
    expect(ann("cat total"), "ann 0\nann 1\nann 2")
    # A worker takes more than half a host.
    dask = manual_example("use/lab.md", "Dask").replace("cores=2", "cores=5")
    expect(ann(activate + "python", dask + DASK_WORK), "['h4', 'h5'] 4950")
    ann("cat >train.py", ALL_REDUCE)
    ann(manual_example("use/lab.md", "Run on several hosts"))
    expect(ann("stoa logs train").count(f"sum 3 {Path('home/ann/venv').resolve()}"), 2)


def run_isolated() -> None:
    create_network()
    try:
        install()
        for part in [jobs_run_as_their_owners, jobs_get_only_their_cards, a_broken_card_is_avoided_and_named, members_start_and_stop_together]:
            part()
            print("ok:", part.__name__.replace("_", " "), flush=True)
        if "LAB_PYTHON" in os.environ:
            recipes_work(os.environ["LAB_PYTHON"])
            print("ok: Snakemake, Dask and PyTorch")
    finally:
        if sys.exc_info()[0]:
            subprocess.run("stoa why -A; stoa top gpus; stoa get jobs -A", shell=True, check=False)


if __name__ == "__main__":
    main(run_isolated, __doc__)
