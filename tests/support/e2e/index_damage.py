"""Damages pages in the index of a stopped node."""

from contextlib import closing

from cluster.engine.index.sqlite import INDEX_FILE, PAGE_BYTES
from cluster.engine.local.index_damage.journal.entries import JOURNAL_FILE
from tests.support.disks.index_pages import leaf_with_keys
from tests.support.e2e.client import Client

KEYS = [f"data/{number:03}{'x' * 200}" for number in range(120)]


def ask(node, method, key="", **options):
    with closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
        return client.ask(method, f"/bucket/{key}".rstrip("/"), **options)


def fill_and_stop(node):
    ask(node, "PUT")
    for key in KEYS:
        assert ask(node, "PUT", key, body=key.encode())[0] == 200
    node.wait_caught_up()  # a PUT does not wait for the slowest drive
    node.stop()


def damage_leaf(drive, fraction=0.5, prefix="data/"):
    damage_page(drive, leaf_with_keys(drive, prefix, fraction))


def damage_page(drive, page, content=b"\xa5" * PAGE_BYTES):
    (drive / JOURNAL_FILE).unlink(missing_ok=True)  # or a store of one drive would lose nothing
    with (drive / INDEX_FILE).open("r+b") as file:
        file.seek(page.offset)
        file.write(content)
