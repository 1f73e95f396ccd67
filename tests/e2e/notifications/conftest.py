"""One node with a gateway for the tests of a module. Each test has a bucket and a target of the same name."""

import contextlib
import itertools

import pytest

from cli.client import send_request
from ext.notifications import api
from tests.support.e2e.client import Client
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.notifications.receivers import rules_xml

_numbers = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = NO_RESERVE | {"STORECTL_S3_LIFECYCLE_DAY_SECONDS": "1"}
    root, arguments = tmp_path_factory.mktemp("notifications"), ("--erasure=2+1", "--workers=2")
    node = NodeProcess(root, 3, "AKEVENTS", "a-secret-for-events", arguments, settings)
    for number in 1, 2, 3:
        node.drive(number).mkdir()
    node.start()
    try:
        yield node
        assert " bug " not in "".join(log.read_text() for log in root.glob("log-*"))
    finally:
        node.kill()


class Scene:
    def __init__(self, node):
        self.node, self.name = node, f"events-{next(_numbers)}"
        self.s3("PUT")

    def s3(self, method, key="", body=b"", query="", headers=None):
        node = self.node
        with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
            answer = client.ask(method, f"/{self.name}/{key}", body, query, headers)
        assert answer[0] < 300, answer
        return answer

    def admin(self, request):
        return send_request(self.node.state, request)

    def add_target(self, kind, url, token="", **settings):
        """Adds or replaces the target, and sends it the objects that are created."""
        described = api.TargetSettings(kind=kind, url=url, **settings)
        added = self.admin(api.AddTarget(self.name, described, token, replace=True))
        self.s3("PUT", "", rules_xml(f"{self.name}:{kind}"), "notification")
        return added

    def info(self):
        return next(one for one in self.admin(api.ListTargets()) if one.name == self.name)


@pytest.fixture
def scene(node):
    scene = Scene(node)
    yield scene
    if any(one.name == scene.name for one in scene.admin(api.ListTargets())):
        scene.admin(api.RemoveTarget(scene.name, force=True))
