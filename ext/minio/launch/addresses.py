"""Finds the addresses among MinIO's options and variables, and opens the S3 port before the node is loaded.

Many init jobs do not wait for the server, and succeed only because MinIO listens within a fraction of a second. Once
the port is open, the kernel queues their connections until the node accepts them. This module must load quickly.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress

from cluster.base.binding import bind_listeners, passive_query
from cluster.base.errors import ConfigError
from ext.minio.launch.command_line import CommandLine
from ext.minio.launch.variables import Variables


def open_port_early(line: CommandLine, environment: Mapping[str, str]) -> list[socket.socket]:
    """Returns the listening sockets of the S3 port. If that fails, it returns none, and the node reports the reason.

    A node of a cluster gets none either. It may wait long for its peers, and a refused client tries another node.
    """
    with suppress(ConfigError, OSError, ValueError, OverflowError):
        variables = Variables(environment)
        volumes = line.volumes or [variables.take("MINIO_VOLUMES")]
        if not any("://" in volume for volume in volumes):
            host, port = find_s3_address(line, variables).rsplit(":", 1)
            return bind_listeners(socket.getaddrinfo(*passive_query(host.strip("[]"))), int(port))
    return []


def find_s3_address(line: CommandLine, variables: Variables) -> str:
    """Returns the value of `node.listen`."""
    given = line.address or _take(variables, "MINIO_ADDRESS", "MINIO_API_PORT_NUMBER")
    return given or variables.environment.get("STORECTL_NODE_LISTEN") or ":9000"


def find_console_address(line: CommandLine, variables: Variables) -> str:
    """Returns the value of `admin.listen`, or "" if none is given."""
    return line.console_address or _take(
        variables, "MINIO_CONSOLE_ADDRESS", "MINIO_CONSOLE_PORT_NUMBER"
    )


def _take(variables: Variables, address: str, port: str) -> str:
    value = variables.take(address, port)
    return f":{value}" if value.isdecimal() else value
