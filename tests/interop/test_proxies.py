"""Real clients through nginx, Caddy, Traefik and HAProxy, with the settings of the guide and with the defaults."""

import os
from contextlib import closing, contextmanager
from functools import partial
from urllib.parse import urlsplit

import pytest

from tests.interop.installed import PROGRAMS
from tests.support.certificates import make_files
from tests.support.checkout import ROOT
from tests.support.e2e.client import Client
from tests.support.e2e.node import running_node
from tests.support.e2e.proxies import check_proxy, examples, nginx_command, running_proxy
from tests.support.e2e.real_clients import in_environment, run
from tests.support.programs import require

pytestmark = pytest.mark.interop
TRAEFIK = ROOT / ".cache/traefik/bin/traefik"


def caddy_command(directory, backend, port, site=""):
    options = "{\n admin off\n auto_https disable_redirects\n}\n"
    (directory / "Caddyfile").write_text(
        options + (site or examples("caddyfile", directory, backend, port)[0])
    )
    homes = [f"XDG_CONFIG_HOME={directory}", f"XDG_DATA_HOME={directory}"]
    return ["env", *homes, require("caddy"), "run", "--config", str(directory / "Caddyfile")]


def traefik_command(directory, backend, port, documents=()):
    static, dynamic = documents or examples("yaml", directory, backend, port)
    (directory / "traefik.yaml").write_text(static.replace("/etc/traefik", str(directory)))
    (directory / "storectl.yaml").write_text(dynamic)
    return [TRAEFIK, f"--configFile={directory}/traefik.yaml", "--global.checkNewVersion=false"]


def haproxy_command(directory, backend, port, text=""):
    (directory / "bundle.pem").write_text(
        (directory / "cert.pem").read_text() + (directory / "key.pem").read_text()
    )
    (directory / "haproxy.cfg").write_text(text or examples("haproxy", directory, backend, port)[0])
    return [require("haproxy"), "-db", "-f", str(directory / "haproxy.cfg")]


def plain_nginx(directory, backend, port, host="proxy_set_header Host $http_host;"):
    """No S3 server works with its default Host, and its default limit for a body is 1 MiB."""
    server = (
        f"server {{ listen 127.0.0.1:{port} ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem; "
        f"client_max_body_size 0; location / {{ proxy_pass http://{backend}; {host} }} }}"
    )
    return nginx_command(directory, backend, port, server)


def plain_caddy(directory, backend, port):
    site = f"localhost:{port} {{\n tls {directory}/cert.pem {directory}/key.pem\n reverse_proxy {backend}\n}}\n"
    return caddy_command(directory, backend, port, site)


def plain_traefik(directory, backend, port):
    static = f"""
entryPoints: {{s3: {{address: "127.0.0.1:{port}"}}}}
providers: {{file: {{filename: /etc/traefik/storectl.yaml}}}}
"""
    dynamic = f"""
http:
  routers: {{s3: {{rule: "Host(`localhost`)", service: s3, tls: {{}} }} }}
  services: {{s3: {{loadBalancer: {{servers: [url: "http://{backend}"]}} }} }}
tls: {{certificates: [{{certFile: {directory}/cert.pem, keyFile: {directory}/key.pem}}]}}
"""
    return traefik_command(directory, backend, port, (static, dynamic))


def plain_haproxy(directory, backend, port):
    text = f"listen s3\n mode http\n bind 127.0.0.1:{port} ssl crt {directory}/bundle.pem\n server node {backend}\n"
    return haproxy_command(directory, backend, port, text)


@pytest.mark.parametrize("command", [caddy_command, traefik_command, haproxy_command])
def test_clients_are_known_behind_a_proxy_of_the_guide(tmp_path, command):
    check_proxy(command, tmp_path)


@contextmanager
def behind(command, directory):
    """Yields a node with the default settings, and the URL of its proxy."""
    make_files(directory)
    with running_node(directory, drives=1) as node:
        with running_proxy(command, directory, urlsplit(node.endpoint).netloc) as url:
            yield node, url


@pytest.mark.parametrize("command", [plain_nginx, plain_caddy, plain_traefik, plain_haproxy])
def test_clients_work_through_a_proxy_with_its_defaults(tmp_path, command):
    original = tmp_path / "a b+c.bin"
    original.write_bytes(os.urandom((17 << 20) + 3))
    with behind(command, tmp_path) as (node, url):
        for number, use in enumerate([use_aws, use_rclone, use_mc]):
            copy = tmp_path / f"copy{number}"
            use(node, url, original, copy)
            assert copy.read_bytes() == original.read_bytes()
        # Veeam and older versions of AWS's CRT sign the length of a request without a body.
        with closing(Client(url, node.access_key, node.secret_key)) as client:
            assert client.ask("PUT", "/bucket")[0] == 200
            for method, status in ("GET", 200), ("HEAD", 200), ("DELETE", 204):
                assert client.ask(method, "/bucket", headers={"content-length": "0"})[0] == status
        assert "SignatureDoesNotMatch" not in node.log.read_text()


def test_the_log_names_the_header_that_nginx_replaces_by_default(tmp_path):
    with behind(partial(plain_nginx, host=""), tmp_path) as (node, url):
        with closing(Client(url, node.access_key, node.secret_key)) as client:
            assert client.ask("GET", "/")[0] == 403
        node.wait_logged(f"a signed header: host (now {urlsplit(node.endpoint).netloc})")


def use_aws(node, url, original, copy):
    environment = {
        "AWS_ACCESS_KEY_ID": node.access_key,
        "AWS_SECRET_ACCESS_KEY": node.secret_key,
        "AWS_ENDPOINT_URL": url,
        "AWS_CA_BUNDLE": str(node.root / "cert.pem"),
        "AWS_MAX_ATTEMPTS": "1",
    }
    aws = partial(run, in_environment("awscli", "aws"), "s3", env=environment)
    aws("mb", "s3://aws")
    aws("cp", str(original), "s3://aws/")
    aws("cp", f"s3://aws/{original.name}", str(copy))
    aws("rb", "--force", "s3://aws")


def use_rclone(node, url, original, copy):
    environment = {
        "RCLONE_CONFIG": str(node.root / "rclone.conf"),
        "RCLONE_CA_CERT": str(node.root / "cert.pem"),
        "RCLONE_CONFIG_STORE_TYPE": "s3",
        "RCLONE_CONFIG_STORE_PROVIDER": "Minio",
        "RCLONE_CONFIG_STORE_ACCESS_KEY_ID": node.access_key,
        "RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY": node.secret_key,
        "RCLONE_CONFIG_STORE_ENDPOINT": url,
    }
    rclone = partial(run, require("rclone"), "--retries=1", env=environment)
    rclone("copy", str(original), "store:rclone")
    rclone("copyto", f"store:rclone/{original.name}", str(copy))
    rclone("purge", "store:rclone")


def use_mc(node, url, original, copy):
    environment = {
        "MC_CONFIG_DIR": str(node.root / "mc"),
        "MC_HOST_store": url.replace("//", f"//{node.access_key}:{node.secret_key}@"),
        "SSL_CERT_FILE": str(node.root / "cert.pem"),
    }
    mc = partial(run, str(PROGRAMS / "bin/mc"), env=environment)
    mc("mb", "store/mcb")
    mc("cp", str(original), "store/mcb/")
    mc("cp", f"store/mcb/{original.name}", str(copy))
    mc("rb", "--force", "store/mcb")
