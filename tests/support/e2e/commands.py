"""Runs commands against a cluster, and decodes their output."""

import json

from cli import exits


def said(node, *command):
    """What a command answers, for scripts."""
    answer = node.storectl(*command, "--json")
    assert answer.returncode == exits.OK, answer.stderr
    return json.loads(answer.stdout)


def id_of(node):
    """The number that the cluster knows the node by: which of two joined first is not known."""
    return next(row["node"] for row in said(node, "node", "list") if row["is_asked"])


def refused(node, *command):
    """The exit status of a command that fails, and why."""
    answer = node.storectl(*command)
    assert "Traceback" not in answer.stderr
    return answer.returncode, answer.stderr


def holds_shards(node):
    return any(node.root.glob("drive*/shards/*/*"))


def done(node, *command, status=exits.OK):
    """Runs a command that must exit with `status`. Returns its output, or its error message if it fails."""
    ended = node.storectl(*command)
    assert ended.returncode == status, ended
    return ended.stdout if status == exits.OK else ended.stderr
