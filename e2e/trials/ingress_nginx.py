"""The nginx configuration for the Ingresses of one host, by the rules of the ingress-nginx controller.

Each step names the function of kubernetes/ingress-nginx whose behaviour it follows.
"""
from typing import NamedTuple


class Rule(NamedTuple):
    path: str
    kind: str
    backend: int


class Ingress(NamedTuple):
    name: str
    host: str
    annotations: dict[str, str]
    rules: list[Rule]
    default_backend: int | None

    def is_protected(self) -> bool:
        return bool(self.annotations.keys() & {"auth-type", "whitelist-source-range"})


class Location(NamedTuple):
    path: str
    is_exact: bool
    backend: int | None
    annotations: dict[str, str]

    def needs_rewrite(self) -> bool:
        return self.annotations.get("rewrite-target", self.path) != self.path

    def is_regex(self) -> bool:
        return self.needs_rewrite() or "use-regex" in self.annotations


def locations(ingresses: list[Ingress]) -> list[Location]:
    """`ingresses` come oldest first."""
    # createServers
    default = Location("/", False, ingresses[0].default_backend, ingresses[0].annotations)
    found = [default]
    # getBackendServers. SetDefaultNGINXPathType has turned ImplementationSpecific into Prefix.
    for ingress in ingresses:
        for rule in ingress.rules:
            new = Location(rule.path, rule.kind == "Exact", rule.backend, ingress.annotations)
            same = next((it for it in found if it.path == new.path), None)
            if same is None or same.is_exact != new.is_exact:
                found.append(new)
            elif same is default:
                found[0] = new
    found.sort(key=lambda it: (len(it.path.encode()), it.path.encode()), reverse=True)
    # updateServerLocations
    exact = {it.path for it in found if it.is_exact}
    result = []
    for it in found:
        if it.path == "/" or it.is_exact or it.is_regex():
            result.append(it)
            continue
        result.append(it._replace(path=it.path.removesuffix("/") + "/"))
        if it.path not in exact:
            result.append(it._replace(is_exact=True))
    return result


def has_duplicate_location(ingresses: list[Ingress]) -> bool:
    found = locations(ingresses)
    return not any(it.is_regex() for it in found) and len({(it.path, it.is_exact) for it in found}) < len(found)


def server(ingresses: list[Ingress], port: int, backend_ports: list[int]) -> str:
    """nginx.tmpl, with buildLocation and buildProxyPass."""
    found = locations(ingresses)
    is_regex = any(it.is_regex() for it in found)
    lines = [f"server {{ listen 127.0.0.1:{port}; server_name {ingresses[0].host};"]
    for it in found:
        notes = it.annotations
        if "app-root" in notes:
            lines.append(f"if ($uri = /) {{ return 302 $scheme://$http_host{notes['app-root']}; }}")
        lines.append(f'location ~* "^{it.path}" {{' if is_regex else f'location {"=" * it.is_exact} "{it.path}" {{')
        if "whitelist-source-range" in notes:
            lines.append(f"allow {notes['whitelist-source-range']}; deny all;")
        if "auth-type" in notes:
            lines.append(f"auth_basic {notes['auth-realm']}; auth_basic_user_file /dev/null;")
        if "permanent-redirect" in notes:
            lines.append(f"return 301 {notes['permanent-redirect']};")
        if it.needs_rewrite():
            lines.append(f'rewrite "(?i){it.path}" {notes["rewrite-target"]} break;')
        lines.append("try_files /none =404; }" if it.backend is None else f"proxy_pass http://127.0.0.1:{backend_ports[it.backend]}; }}")
    return "\n".join([*lines, "}"])
