"""Runs commands against a cluster, and decodes their output."""

import json

from cli import exits


def json_output(node, *command):
    """Returns the decoded JSON output of a command that must succeed."""
    answer = node.storectl(*command, "--json")
    assert answer.returncode == exits.OK, answer.stderr
    return json.loads(answer.stdout)


def id_of(node):
    """Returns the id of a node, which depends on the order in which the nodes joined."""
    return next(row["node"] for row in json_output(node, "node", "list") if row["is_asked"])


def refused(node, *command):
    """Returns the exit status and the error message of a command that must fail."""
    answer = node.storectl(*command)
    assert "Traceback" not in answer.stderr
    return answer.returncode, answer.stderr


def holds_shards(node):
    return any(node.root.glob("drive*/shards/*/*"))


def text_output(node, *command, status=exits.OK):
    """Runs a command that must exit with `status`. Returns its output, or its error message if it fails."""
    ended = node.storectl(*command)
    assert ended.returncode == status, ended
    return ended.stdout if status == exits.OK else ended.stderr
