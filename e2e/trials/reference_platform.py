#!/usr/bin/env python3
"""Builds a team's usual platform on a server and two hosts, and checks that each part does its job.

    e2e/trials/reference_platform.py STOA

The hosts have the packaged configuration, and the rest follows the manual: Prometheus with the targets and the role of
kube-prometheus, default-deny policies, a wildcard certificate, an autoscaled service that starts slowly, and sign-in.

Needs root, a static busybox, the browser of e2e/console, and Prometheus in PATH: `.ci/run` installs it in target/prometheus.
It runs in namespaces of its own.
"""
import json
import re
import shutil
import subprocess
import threading
import time
from collections import Counter
from pathlib import Path
from urllib.parse import quote

from hosts import boot_host, check, create_network, manual_example, wait
from isolation import attempt, main, sh
from local_cluster import IMAGE_SCRIPT, Json
from restore import ROOT

AGENTS = {"m4": "10.0.0.4", "m5": "10.0.0.5"}
KUBELET_PAGES = ["/metrics", "/metrics/cadvisor", "/metrics/probes", "/metrics/slis"]
SECRETS = "/var/run/secrets/kubernetes.io/serviceaccount"

SERVER_SETTINGS = """
listen: 0.0.0.0:7443
advertise: 10.0.0.1
tls-cert-file: {dir}/wildcard.crt
tls-private-key-file: {dir}/wildcard.key
oidc-issuer-url: https://10.0.0.254:9443
oidc-client-id: stoa
oidc-ca-file: {dir}/wildcard.crt
oidc-username-claim: email
oidc-groups-claim: groups
"""

# It uses five times its request while it starts, and then nothing.
SHOP = """
{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: shop}, spec: {selector: {matchLabels: {app: web}},
 strategy: {rollingUpdate: {maxSurge: 100%}},
 template: {metadata: {labels: {app: web}}, spec: {terminationGracePeriodSeconds: 10,
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule,
   labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [pod-template-hash]}],
  containers: [{name: web, image: 'box:1', resources: {requests: {cpu: 40m}, limits: {cpu: 200m}},
   command: [sh, -c, 'trap exit TERM; timeout 10 sh -c "while :; do :; done"; httpd -f -p 8080 -h /etc & wait'],
   readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}}]}}}}
---
{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web, namespace: shop}, spec: {minReplicas: 3,
 maxReplicas: 12, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web},
 metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: nginx}, spec: {controller: stoa.dev/ingress}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, namespace: shop}, spec: {ingressClassName: nginx,
 tls: [{hosts: [shop.example.com]}], rules: [{host: shop.example.com, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: default-deny, namespace: shop},
 spec: {podSelector: {}, policyTypes: [Ingress, Egress]}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: developers, namespace: shop},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit},
 subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: developers}]}
"""

# What cert-manager creates for a challenge.
SOLVER = """
{apiVersion: v1, kind: Pod, metadata: {name: solver, labels: {acme.cert-manager.io/http01-solver: 'true'}}, spec: {
 terminationGracePeriodSeconds: 0, containers: [{name: acmesolver, image: 'box:1', command: [sh, -c,
  'cd /tmp; mkdir -p .well-known/acme-challenge; echo proof >.well-known/acme-challenge/token; httpd -f -p 8089']}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: solver}, spec: {type: NodePort, ports: [{name: http, port: 8089}],
 selector: {acme.cert-manager.io/http01-solver: 'true'}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: solver,
 annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: '0.0.0.0/0,::/0'}}, spec: {ingressClassName: stoa,
 rules: [{host: shop.example.com, http: {paths: [{path: /.well-known/acme-challenge/token, pathType: Exact,
  backend: {service: {name: solver, port: {number: 8089}}}}]}}]}}
"""

MONITORING = """
{apiVersion: v1, kind: ServiceAccount, metadata: {name: prometheus, namespace: monitoring}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: prometheus}, rules: [
 {apiGroups: [''], resources: [nodes/metrics], verbs: [get]}, {nonResourceURLs: [/metrics, /metrics/slis], verbs: [get]},
 {apiGroups: [''], resources: [services, endpoints, pods], verbs: [get, list, watch]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: prometheus},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus},
 subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: operator}, rules: [
 {apiGroups: [''], resources: [nodes, services, endpoints], verbs: [get, list, create, update]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: operator},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator},
 subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: operator}]}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: prometheus, namespace: monitoring}, spec: {
 selector: {matchLabels: {app: prometheus}}, template: {metadata: {labels: {app: prometheus}}, spec: {
  serviceAccountName: prometheus, volumes: [{name: config, configMap: {name: prometheus}}, {name: data, emptyDir: {}}],
  containers: [{name: prometheus, image: 'prometheus:1',
   command: [/bin/prometheus, --config.file=/config/prometheus.yml, --storage.tsdb.path=/data],
   volumeMounts: [{name: config, mountPath: /config}, {name: data, mountPath: /data}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: prometheus, namespace: monitoring}, spec: {type: NodePort,
 selector: {app: prometheus}, ports: [{port: 9090, nodePort: 30900}]}}
"""


def boot(name: str, address: str, role: str, settings: str) -> subprocess.Popen[bytes]:
    """Starts a server or an agent with the packaged configuration and these settings."""
    config = (ROOT / f"cli/package/{role}.yaml").read_text().replace("127.0.0.1:7443", "10.0.0.1:7443")
    Path(f"{name}.yaml").write_text(config + settings)
    data = re.findall(r"data-dir: (\S+)", config)[0]
    prepare = f"hostname {name}; mkdir {name} {data}; mount --bind {name} {data}"
    return boot_host(name, address, f"{prepare}; stoa {role} --config {name}.yaml")


def install_hosts() -> None:
    sh("""openssl req -x509 -newkey rsa:2048 -nodes -days 90 -subj /CN=company -out wildcard.crt -keyout wildcard.key \
        -addext 'subjectAltName=DNS:*.example.com,IP:10.0.0.254' -addext basicConstraints=CA:FALSE 2>/dev/null""")
    boot("s1", "10.0.0.1", "server", SERVER_SETTINGS.format(dir=Path.cwd()))
    wait("the server", lambda: attempt("stoa get ns default"))
    token = sh("stoa token create --role agent 2>/dev/null").strip()
    for name, address in AGENTS.items():
        boot(name, address, "agent", f"token: {token}\ningress-http: 0.0.0.0:80\ningress-https: 0.0.0.0:443\n")
    prometheus = shutil.which("prometheus")
    sh(f"""'{IMAGE_SCRIPT}' box root; cp {prometheus} root/bin
        tar -C root -cf layer .; LAYER=layer '{IMAGE_SCRIPT}' prometheus""")
    wait("the agents", lambda: attempt("stoa get agents").count(" Ready ") == len(AGENTS))
    sh("tar -C box -c . | stoa image load - --name box:1")


def scrape_job(job: str, path: str, service: tuple[str, str, str], tls: Json) -> Json:
    """Returns what the Prometheus operator makes of a ServiceMonitor's endpoint."""
    namespace, label, port = service
    meta = "__meta_kubernetes_"
    return {
        "job_name": job + path, "metrics_path": path, "scheme": "https", "honor_labels": True,
        "bearer_token_file": f"{SECRETS}/token", "tls_config": tls,
        "kubernetes_sd_configs": [{"role": "endpoints", "namespaces": {"names": [namespace]}}],
        "relabel_configs": [
            {"action": "keep", "source_labels": [f"{meta}service_label_{label}"], "regex": job},
            {"action": "keep", "source_labels": [f"{meta}endpoint_port_name"], "regex": port},
            {"target_label": "job", "replacement": job},
            {"target_label": "metrics_path", "replacement": path},
        ],
    }


def list_kubelets() -> None:
    """Does what the Prometheus operator does, with its permissions."""
    metadata = {"name": "kubelet", "namespace": "kube-system", "labels": {"app.kubernetes.io/name": "kubelet"}}
    ports = [{"name": "https-metrics", "port": 10250}]
    addresses = [
        {"ip": address["address"], "targetRef": {"kind": "Node", "name": node["metadata"]["name"]}}
        for node in json.loads(sh("stoa --as operator get nodes -o json"))["items"]
        for address in node["status"]["addresses"] if address["type"] == "InternalIP"
    ]
    service = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"clusterIP": "None", "ports": ports}}
    endpoints = {"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": [{"addresses": addresses, "ports": ports}]}
    for manifest in service, endpoints:
        sh("stoa --as operator create -f -", json.dumps(manifest))


def install_monitoring() -> None:
    kubelet = ("kube-system", "app_kubernetes_io_name", "https-metrics")
    jobs = [scrape_job("kubelet", path, kubelet, {"insecure_skip_verify": True}) for path in KUBELET_PAGES]
    trust = {"ca_file": f"{SECRETS}/ca.crt", "server_name": "kubernetes"}
    jobs += [scrape_job("apiserver", path, ("default", "component", "https"), trust) for path in ["/metrics", "/metrics/slis"]]
    Path("prometheus.yml").write_text(json.dumps({"global": {"scrape_interval": "10s"}, "scrape_configs": jobs}))
    sh("""stoa create namespace monitoring; stoa create configmap prometheus -n monitoring --from-file prometheus.yml
        tar -C prometheus -c . | stoa image load - --name prometheus:1""")
    sh("stoa apply -f -", MONITORING)
    list_kubelets()


def query(expression: str) -> list[Json]:
    response = attempt(f"curl -sSf -m 20 'http://10.0.0.4:30900/api/v1/query?query={quote(expression)}'")
    return [series["metric"] for series in json.loads(response)["data"]["result"]] if response else []


def check_monitoring() -> None:
    targets = len(AGENTS) * len(KUBELET_PAGES) + 2
    wait("all targets to be up", lambda: len(query("up == 1")) == targets)
    check(not query("up == 0"), "a target is down")
    for metric in ["container_cpu_usage_seconds_total", "container_memory_working_set_bytes"]:
        wait(f"{metric} of each container", lambda metric=metric: not containers_without(metric))  # type: ignore[misc]
    wait("the counts of probes", lambda: query('prober_probe_total{namespace="shop",result="successful"}'))


def containers_without(metric: str) -> set[tuple[str, str]]:
    pods = json.loads(sh("stoa get pods -A -o json"))["items"]
    running = {(pod["metadata"]["name"], one["name"]) for pod in pods for one in pod["spec"]["containers"]}
    # kube-prometheus's rules select these labels.
    found = query(f'{metric}{{job="kubelet",metrics_path="/metrics/cadvisor",image!=""}} > 0')
    return running - {(series["pod"], series["container"]) for series in found}


def https_status(address: str) -> str:
    options = f"-s -o /dev/null -w '%{{http_code}}' --cacert wildcard.crt --resolve shop.example.com:443:{address}"
    return attempt(f"curl -m 20 {options} https://shop.example.com/hostname; true")


def install_shop() -> None:
    sh(manual_example("use/ingress.md", "Share one certificate"))
    sh("stoa create namespace shop; stoa apply -f - --wait --timeout 3m", SHOP)
    wait("three replicas", lambda: attempt("stoa get deployment web -n shop -o jsonpath={.status.readyReplicas}") == "3")
    for name, address in AGENTS.items():
        check(https_status(address) not in ["200", "000"], f"{name} passes the default-deny policy, or has no certificate")
    check("the Ingress is kept from port 8080" in attempt("stoa why -A; true"), "`why` does not blame the policy")

    sh("stoa apply -n shop -f -", manual_example("operate/network.md", "Admit the Ingress"))
    for name, address in AGENTS.items():
        wait(f"HTTPS on {name}", lambda address=address: all(https_status(address) == "200" for _ in range(6)))  # type: ignore[misc]
        redirect = sh(f"curl -s -o /dev/null -w '%{{redirect_url}}' -H 'Host: shop.example.com' {address}/a")
        check(redirect == "https://shop.example.com/a", f"{name} redirects to {redirect!r}")


def check_challenge() -> None:
    sh("stoa apply -n shop -f -", SOLVER)
    request = "curl -sf -m 20 -H 'Host: shop.example.com' {}/.well-known/acme-challenge/token"
    wait("the challenge", lambda: all(attempt(request.format(address)) == "proof" for address in AGENTS.values()))
    sh("stoa delete -n shop -f -", SOLVER)


def check_rollout() -> None:
    statuses: Counter[tuple[str, str]] = Counter()
    is_over = threading.Event()

    def request() -> None:
        while not is_over.wait(0.1):
            statuses.update((name, https_status(address)) for name, address in AGENTS.items())

    client = threading.Thread(target=request)
    client.start()
    try:
        sh("stoa rollout restart deployment/web -n shop; stoa rollout status deployment/web -n shop --timeout 3m")
        # Two evaluations of the autoscaler, and a whole window of its samples.
        time.sleep(45)
    finally:
        is_over.set()
        client.join()
    check(set(statuses) == {(name, "200") for name in AGENTS}, f"requests fail in a rollout: {statuses}")
    is_active = "stoa get hpa web -n shop -o 'jsonpath={.status.conditions[?(@.type==\"ScalingActive\")].status}'"
    wait("the autoscaler's metrics", lambda: "True" in sh(is_active))
    sizes = set(re.findall(r"New size: (\d+)", sh("stoa events -n shop")))
    check(sizes == {"3"}, f"the autoscaler has chosen {sizes}")
    print(f"{statuses.total()} requests through a rollout, and 3 replicas throughout")


def check_second_apply() -> None:
    said = sh("stoa apply -f -", f"{SHOP}---{MONITORING}")
    check(all(line.endswith(" unchanged") for line in said.splitlines()), f"a second apply changes something:\n{said}")
    # A tool such as OpenTofu takes any label or annotation that it has not written for drift.
    for item in json.loads(sh("stoa get ingresses,services,networkpolicies,hpa -n shop -o json"))["items"]:
        added = {**item["metadata"].get("annotations", {}), **item["metadata"].get("labels", {})}
        check(all("kubernetes.io/" in key for key in added), f"the server has added to {item['kind']}: {added}")


def run_isolated() -> None:
    create_network()
    try:
        install_hosts()
        install_shop()
        install_monitoring()
        check_challenge()
        check_rollout()
        check_monitoring()
        check_second_apply()
        seen = sh(f"node {ROOT}/e2e/console/platform_sign_in.js")
        check("web" in seen and "prometheus" not in seen, f"a developer sees:\n{seen}")
        wait("an empty list of problems", lambda: "No problems" in attempt("stoa why -A"))
        print("ok")
    finally:
        subprocess.run("stoa why -A; stoa get pods,hpa,ingresses -A -o wide", shell=True, check=False)


if __name__ == "__main__":
    main(run_isolated, __doc__)
