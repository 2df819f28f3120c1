"""How `Api` finds and reaches its servers. Those and the proxy are on loopback."""
import json
import os
import socket
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from unittest.mock import patch

import urllib3
from stoa_framework import ApiError
from stoa_framework._api import Api


class EmptyObject(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")

    def log_message(self, *args):
        pass


class ApiTest(unittest.TestCase):
    def setUp(self):
        server = HTTPServer(("127.0.0.1", 0), EmptyObject)
        self.addCleanup(server.server_close)
        Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        self.server = f"http://127.0.0.1:{server.server_port}"

        closed = socket.socket()
        self.addCleanup(closed.close)
        closed.bind(("127.0.0.1", 0))
        self.proxy = f"http://127.0.0.1:{closed.getsockname()[1]}"

    def api(self, cluster, **env):
        config = {
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": cluster}],
        }
        with TemporaryDirectory() as home, patch.dict(os.environ, env, HOME=home, clear=True):
            Path(home, ".kube").mkdir()
            Path(home, ".kube/config").write_text(json.dumps(config))
            return Api()

    def test_an_empty_kubeconfig_variable_is_unset(self):
        self.assertEqual(self.api({"server": self.server}, KUBECONFIG="").request("GET", "/"), {})

    def test_loopback_bypasses_the_proxy_of_the_environment(self):
        api = self.api({"server": self.server}, HTTP_PROXY=self.proxy, HTTPS_PROXY=self.proxy)
        self.assertEqual(api.request("GET", "/"), {})

    def test_the_proxy_of_the_cluster_applies_to_loopback(self):
        with self.assertRaisesRegex(ApiError, "proxy"):
            self.api({"server": self.server, "proxy-url": self.proxy}).request("GET", "/")

    def test_no_proxy_applies_to_each_server(self):
        others = ["https://a.inner.invalid", "https://b.invalid:6443", "https://localhost", "https://[::1]:6443"]
        extension = {"name": "stoa.dev/servers", "extension": {"servers": others}}
        cluster = {"server": "https://outer.invalid", "extensions": [extension]}
        api = self.api(cluster, HTTPS_PROXY=self.proxy, NO_PROXY="*.inner.invalid,b.invalid")
        is_proxied = [isinstance(it.rest_client.pool_manager, urllib3.ProxyManager) for it in api._clients]
        self.assertEqual(is_proxied, [True, False, False, False, False])
