"""Checks the outcome of a command or of an S3 call."""

import pytest
from botocore.exceptions import ClientError

from cli import exits


def code(call, **arguments):
    """The error that a call gets."""
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    return caught.value.response["Error"]["Code"]


def done(node, *command, status=exits.OK):
    ended = node.storectl(*command)
    assert ended.returncode == status, ended
    return ended.stdout if status == exits.OK else ended.stderr
