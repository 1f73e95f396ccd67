"""Parses the URL of a drive: a libpq connection URI whose path may name a schema after the database."""

import os
import re
import socket

import attrs
import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from cluster.base.errors import ConfigError
from cluster.base.lookups import look_up_any
from cluster.state.locations import DriveUrl

ALLOW_FSYNC_OFF = "allow_fsync_off=true"  # the only option that is not libpq's
_DEFAULT_SCHEMA = "storectl"
# A node notices a dead network within ten seconds, which is before the server ends its session (see connections).
_DEFAULTS = {
    "connect_timeout": "4",
    "tcp_user_timeout": "10000",
    "keepalives_idle": "4",
    "keepalives_interval": "2",
    "keepalives_count": "3",
    "fallback_application_name": "storectl",
}


@attrs.frozen(kw_only=True)
class SchemaAddress:
    """How to reach the schema of a drive. `conninfo` may hold a password."""

    conninfo: str = attrs.field(repr=False)
    schema: str
    allows_fsync_off: bool


def parse_schema_address(url: DriveUrl) -> SchemaAddress:
    """Parses postgresql://[USER[:PASSWORD]@]HOST[:PORT]/DATABASE[/SCHEMA][?OPTIONS]. Raises ConfigError."""
    credentials, separator, rest = url.secret_url.partition("://")[2].rpartition("@")
    location, _, query = rest.partition("?")
    host, _, path = location.partition("/")
    database, _, schema = path.partition("/")
    if not re.fullmatch(r"([a-z_][a-z0-9_]{0,62})?", schema):
        raise ConfigError("the name of a schema must be lowercase letters, digits and underscores")
    options = [option for option in query.split("&") if option]
    of_libpq = "&".join(option for option in options if option != ALLOW_FSYNC_OFF)
    try:
        given = conninfo_to_dict(
            f"postgresql://{credentials}{separator}{host}/{database}?{of_libpq}"
        )
        conninfo = make_conninfo("", **_DEFAULTS | given | {"client_encoding": "utf8"})
    except psycopg.Error, UnicodeError:
        # The message of libpq quotes the part that it does not understand, which may be the password.
        raise ConfigError(
            'its URL has an option that libpq does not know, or a "%" that is not written as %25'
        ) from None
    return SchemaAddress(
        conninfo=conninfo,
        schema=schema or _DEFAULT_SCHEMA,
        allows_fsync_off=ALLOW_FSYNC_OFF in options,
    )


def look_up_hosts(address: SchemaAddress) -> SchemaAddress:
    """Returns an address that needs no lookup. It keeps the names, which TLS verifies. Blocks, and raises OSError."""
    options = conninfo_to_dict(address.conninfo)

    def list_option(name: str) -> list[str]:
        return str(options.get(name, os.environ.get(f"PG{name.upper()}", ""))).split(",")

    hosts = list_option("host")
    ports = list_option("port")
    if len(ports) == 1:
        ports *= len(hosts)
    are_all_names = all(host and not host.startswith(("/", "@")) for host in hosts)
    if not are_all_names or any(list_option("hostaddr")) or len(ports) != len(hosts):
        return address
    try:
        numeric = look_up_any(hosts)
    except socket.gaierror as error:
        raise OSError(error.strerror) from None  # without its number, which is not an errno
    servers = [
        (host, hostaddr, port)
        for host, port in zip(hosts, ports, strict=True)
        for hostaddr in numeric.get(host, ())
    ]
    host_list, hostaddr_list, port_list = map(",".join, zip(*servers, strict=True))
    conninfo = make_conninfo(address.conninfo, host=host_list, hostaddr=hostaddr_list)
    if any(ports):
        conninfo = make_conninfo(conninfo, port=port_list)
    return attrs.evolve(address, conninfo=conninfo)
