"""Runs the commands of a tutorial in a fresh clone."""

import os
import re

from tests.support.checkout import ROOT
from tests.support.e2e.cluster import free_port
from tests.support.e2e.node import NO_RESERVE

AWS = ROOT / ".cache/clients/awscli/bin"
SECONDS = 600


def move(script: str, port: str, first: int) -> str:
    """Returns the script with other ports, so that `port`1 becomes `first`."""
    return re.sub(
        rf"127\.0\.0\.1:{port}(\d)", lambda found: f"127.0.0.1:{first + int(found[1]) - 1}", script
    )


def settings(**ports: str) -> dict[str, str]:
    """Returns the environment of a reader who has installed aws-cli."""
    path = f"{AWS}:{os.environ['PATH']}"
    return os.environ | NO_RESERVE | ports | {
        "STORECTL_ADMIN_LISTEN": "127.0.0.1:0",
        "STORECTL_FIRST_ADMIN_PORT": str(free_port(3)),
        "PATH": path,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_RETRY_MODE": "standard",  # the machine of the tests may be busy
        "AWS_MAX_ATTEMPTS": "10",
    }  # fmt: skip
