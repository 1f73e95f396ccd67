"""Fills a store with encrypted objects, and salvages them."""

from tests.support.e2e.commands import json_output, text_output
from tests.support.rotation.load import BUCKET, ask


def fill(node):
    """Creates the bucket and the named key, and returns the key pair of a new user."""
    text_output(node, "encryption-key", "create", "shop")
    text_output(node, "user", "add", "ann", "--policy", "readwrite")
    pair = json_output(node, "key", "create", "ann")
    keys = pair["access_key"], pair["secret_key"]
    assert ask(node, keys, "PUT", f"/{BUCKET}")[0] == 200
    return keys


def salvage(nodes, target, *options):
    """Returns the contents that `salvage` writes from the drives of stopped nodes, by path."""
    drives = [f"--drives={node.drive(n)}" for node in nodes for n in range(1, node.drives + 1)]
    nodes[0].storectl("salvage", *drives, "--to", str(target), target=options)
    files = (target / "objects").glob("*/*")
    return {f"/{BUCKET}/{path.name}": path.read_bytes() for path in files}
