"""The links that the console shares work over HTTPS, and through a load balancer."""

import ssl
import urllib.request
from urllib.parse import urlsplit

import pytest

from tests.e2e.console.steps import choose, fill_bucket
from tests.support.certificates import make_files
from tests.support.console.driver import ADMIN_LISTENER, DESKTOP, Console
from tests.support.e2e.cluster import Place, free_port, running_cluster
from tests.support.e2e.node import NO_RESERVE, running_node
from tests.support.e2e.proxies import nginx_command, running_proxy

pytestmark = [pytest.mark.e2e, pytest.mark.long]
KEY = "a b+c%é?#.txt"
DATA = b"shared"


def share(console, node):
    """Stores an object, and returns the link that the console makes for it."""
    fill_bucket(node, "files", {KEY: DATA})
    console.sign_in(node)
    console.visit("/objects/files")
    choose(console.page, KEY, "Share")
    link = console.page.get_by_role("textbox", name="Link").input_value()
    assert not console.page.get_by_role("dialog").locator(".banner").count()
    console.page.goto("about:blank")  # it would poll the stopped node
    return link


def download(link, certificates):
    context = ssl.create_default_context(cafile=certificates / "cert.pem")
    with urllib.request.urlopen(link, context=context) as response:
        return response.read()


def test_a_node_with_a_certificate_shares_over_https(browser, tmp_path):
    make_files(tmp_path)
    settings = {
        "STORECTL_S3_TLS_CERTIFICATE": str(tmp_path / "cert.pem"),
        "STORECTL_S3_TLS_KEY": str(tmp_path / "key.pem"),
    }
    with (
        running_node(tmp_path, drives=1, arguments=ADMIN_LISTENER, settings=settings) as node,
        browser.new_context(viewport=DESKTOP, ignore_https_errors=True) as context,
    ):
        console = Console(context.new_page())
        link = share(console, node)
        assert {urlsplit(url).scheme for url in (node.admin_url, link)} == {"https"}
        assert download(link, tmp_path) == DATA
        assert not console.problems


def test_a_link_works_through_a_load_balancer_without_the_node_that_made_it(console, tmp_path):
    make_files(tmp_path)
    port = free_port()
    settings = NO_RESERVE | {
        "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
        "STORECTL_S3_PUBLIC_URL": f"https://localhost:{port}",
    }
    with running_cluster(tmp_path, place_of=lambda _: Place(settings=settings)) as cluster:
        backends = "; server ".join(urlsplit(node.endpoint).netloc for node in cluster.nodes)
        with running_proxy(nginx_command, tmp_path, backends, port) as url:
            link = share(console, cluster.nodes[0])
            assert link.startswith(f"{url}/files/")
            cluster.nodes[0].kill()
            assert [download(link, tmp_path) for _ in cluster.nodes] == [DATA] * 3
