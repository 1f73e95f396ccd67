"""Starts a node that must refuse its store."""

from cli import exits
from storectl import __version__
from tests.upgrade.next_version import NEXT_LEVEL


def start_refused(node):
    node.start(wait=False)
    status, node.process = node.process.wait(timeout=120), None
    log = node.log.read_text()
    assert status == exits.CONFIG, log
    assert "Traceback" not in log
    assert f"level {NEXT_LEVEL}, but storectl {__version__} supports only level" in log
