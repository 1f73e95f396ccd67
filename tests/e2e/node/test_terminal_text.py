"""No command and no line of the log lets a key act on a terminal."""

import json

import pytest

from cli.s3_client import send_s3
from tests.support.e2e.node import running_node

pytestmark = pytest.mark.e2e
KEY = "a\x1b]0;title\x07\x9b2J\u202e\r\nforged [/bold]"
SHOWN = r"a\x1b]0;title\x07\x9b2J\u202e\r\nforged [/bold]"


def test_a_key_stays_text_and_is_exact_in_json(tmp_path):
    with running_node(tmp_path, drives=1) as node:
        send_s3(node.state, "PUT", "data")
        send_s3(node.state, "PUT", "data", KEY, body=b"x")
        send_s3(node.state, "POST", "data", KEY, query={"uploads": ""})
        outputs = [
            node.storectl(*words)
            for words in (
                ("object", "find", "data", "forged"),
                ("object", "inspect", "data", KEY),
                ("uploads", "list", "data"),
                ("user", "disable", KEY),
            )
        ]
        found = node.storectl("object", "find", "data", "forged", "--json").stdout
        node.wait_logged("forged")
    for done in outputs:
        assert SHOWN in done.stdout + done.stderr
    assert json.loads(found)["key"] == KEY
    for text in found, node.log.read_bytes().decode(), *(done.stdout for done in outputs):
        assert text.replace("\n", "").isprintable()
        assert "\nforged" not in text
