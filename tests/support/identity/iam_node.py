"""Runs a node with two gateways and an admin listener."""

from tests.support.e2e.node import running_node


def running_iam_node(root, *arguments):
    """Returns a node with the extension iam, and with an audit log in `root`."""
    config = root / "storectl.toml"
    config.write_text(f'node.extensions = ["iam"]\naudit.file = "{root}/audit.jsonl"\n')
    return running_node(root, drives=1, arguments=(*arguments, "--config", str(config)))
