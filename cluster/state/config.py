"""Defines the settings of a node, and loads them from a TOML file, the environment and command-line flags.

Flags override the environment, which overrides the file. `node.listen` in the file is `STORECTL_NODE_LISTEN` in the
environment. An unknown setting in the file, or a value of the wrong type, is an error.
"""

import ipaddress
import os
import re
import tomllib
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin
from urllib.parse import urlsplit

import attrs
import msgspec

from cluster.base.errors import ConfigError
from cluster.state.input_files import hint_at_pasting, read_text
from cluster.state.locations import DriveLocation, is_url, parse_location

OR_ANY_PORT = ",0"  # may follow the port of admin.listen
ENVIRONMENT_PREFIX = "STORECTL_"
_EXTENSION_TABLES = "ext"
_MAX_RANGE = 1000  # the most names to which one pair of braces expands
_MAX_NAMES = 10_000  # and all pairs of a pattern together
BUFFERS_MIB = 64  # per process, unless the operator sets a budget for the node
MIN_BUFFERS_MIB = 16  # a 4 MiB chunk with as much parity needs 8; a PUT and a GET must both fit
_MAX_FILE_BYTES = 256 << 10
# The time and the memory of tomllib grow with the square of the number of parts in a dotted key.
_DEEP_KEY = re.compile(r"""(?:\.[ \t]*(?:[\w-]+|"(?:[^"\\\n]|\\.)*"|'[^'\n]*')[ \t]*){32}""")
# Name prefixes of the settings that a running node reloads on SIGHUP.
_RELOADABLE = (
    "audit.",
    "log.",
    "s3.domains",
    "s3.head_seconds",
    "s3.idle_seconds",
    "s3.max_connections",
    "s3.requests_per_",
    "s3.signature_v2",
    "s3.stop_seconds",
    "s3.tls_",
    "s3.trusted_proxies",
    "s3.download_pause_seconds",
    "s3.upload_pause_seconds",
    "admin.max_connections",
    "admin.metrics_public",
    "s3.public_url",
)


def _setting(name: str, default: Any, text: str, *, least: float = 0, most: float = 1e9) -> Any:
    """Defines a field of Config. `least` and `most` are the inclusive bounds of a numeric setting."""
    reloads = name.startswith(_RELOADABLE)
    metadata = {"name": name, "text": text, "least": least, "most": most, "reloads": reloads}
    return attrs.field(default=default, metadata=metadata)


@attrs.frozen(kw_only=True)
class Config:
    """The settings of a node. Each field's `metadata` holds its name in the file and its description."""

    drives: tuple[str, ...] = _setting(
        "node.drives",
        (),
        "The directories or postgresql:// URLs that are the node's drives. `DIR{1...6}` expands to DIR1 through DIR6.",
    )
    index_directories: tuple[str, ...] = _setting(
        "node.index_directories",
        (),
        "A directory on each SSD that may hold the indexes of drives. `storectl drive move-index` moves them there.",
    )
    name: str = _setting(
        "node.name",
        "",
        "The node's name in the status, the log and commands. If empty, the host name is used.",
    )
    listen: str = _setting(
        "node.listen",
        "127.0.0.1:9000",
        "The address for S3 clients. `:PORT` means all IPv4 and IPv6 addresses, and port 0 picks a free port.",
    )
    peer_listen: str = _setting(
        "node.peer_listen",
        "",
        "The address for other nodes (UDP and TCP). If empty, no other node can join.",
    )
    peer_address: str = _setting(
        "node.peer_address",
        "",
        "The address at which other nodes reach this one. If empty, node.peer_listen is used.",
    )
    machine: str = _setting(
        "node.machine",
        "",
        "The failure domain. Nodes with the same value are assumed to fail together. If empty, it is the node.",
    )
    zone: str = _setting(
        "node.zone",
        "",
        "The failure domain above the machine, such as a rack or a room.",
    )
    workers: int = _setting(
        "node.workers",
        0,
        "The most processes that serve clients. A quiet node uses one. 0 chooses it from the cores and the memory.",
        most=128,
    )
    transport: Literal["auto", "quic", "tcp"] = _setting(
        "node.transport",
        "auto",
        "The protocol between nodes. `auto` uses QUIC for RPCs and TCP for shards.",
    )
    peer_timeout_seconds: float = _setting(
        "node.peer_timeout_seconds",
        2.0,
        "The shortest silence after which another node counts as down. Pings become rarer in proportion, which saves "
        "CPU time in a large cluster.",
        least=2,
        most=10,
    )
    state: str = _setting(
        "node.state",
        "",
        "The state directory. If empty, it is storectl-state next to the first drive, which must be a directory.",
    )
    allow_root: bool = _setting(
        "node.allow_root", False, "Whether root may start a store that another user has written."
    )
    suspect_copies: bool = _setting(
        "node.suspect_copies",
        True,
        "Whether a store whose drives were copied or moved keeps replication, notifications and changes on tiers off "
        "until `storectl cluster promote`.",
    )
    replace_volumes: Literal["mounted", "empty", "never"] = _setting(
        "node.replace_volumes",
        "never",
        "Which empty directories a node fills by itself, at the paths of its lost drives: those that are `mounted` as "
        "the drives were, all that are `empty`, or none (`never`). It needs a cluster secret.",
    )
    run_as_owner: bool = _setting(
        "node.run_as_owner",
        False,
        "Whether a node that root starts becomes the user who owns its store or, if that is new, its directory.",
    )
    erasure: str = _setting(
        "node.erasure",
        "",
        "The erasure code of a new store, such as 4+2. If empty, it depends on the number of drives. "
        "`storectl layout code` changes it later.",
    )
    region: str = _setting(
        "s3.region",
        "",
        "The region for which requests must be signed. If empty, any region is accepted.",
    )
    signature_v2: bool = _setting(
        "s3.signature_v2", True, "Whether Signature Version 2 is accepted in addition to Version 4."
    )
    domains: tuple[str, ...] = _setting(
        "s3.domains",
        (),
        "The domains for virtual-hosted-style requests, in which the host name is BUCKET.DOMAIN.",
    )
    public_url: str = _setting(
        "s3.public_url",
        "",
        "Where clients reach the S3 port, such as https://s3.example.com. Share links begin with it.",
    )
    trusted_proxies: tuple[str, ...] = _setting(
        "s3.trusted_proxies",
        (),
        "The addresses and networks of proxies whose Forwarded and X-Forwarded-* headers are trusted.",
    )
    tls_certificate: str = _setting(
        "s3.tls_certificate",
        "",
        "A PEM file with the certificate and its chain. It turns HTTPS on, and is reread when it changes.",
    )
    tls_key: str = _setting(
        "s3.tls_key", "", "A PEM file with the private key of s3.tls_certificate."
    )
    lifecycle_day_seconds: float = _setting(
        "s3.lifecycle_day_seconds",
        86400.0,
        "The length of a day in lifecycle rules. Shorten it only to test rules.",
        least=1,
    )
    upload_days: int = _setting(
        "s3.upload_days",
        7,
        "Incomplete multipart uploads that no lifecycle rule covers are aborted after this many days. 0 keeps them.",
    )
    requests_per_address: float = _setting(
        "s3.requests_per_address",
        0.0,
        "The requests per second that this node accepts from one address. 0 means no limit.",
    )
    requests_per_key: float = _setting(
        "s3.requests_per_key",
        0.0,
        "The requests per second that this node accepts for one access key. 0 means no limit.",
    )
    requests_per_bucket: float = _setting(
        "s3.requests_per_bucket",
        0.0,
        "The requests per second that this node accepts for one bucket. 0 means no limit.",
    )
    max_connections: int = _setting(
        "s3.max_connections",
        4096,
        "The maximum number of client connections to each worker of this node.",
        least=1,
    )
    max_connections_per_address: int = _setting(
        "s3.max_connections_per_address",
        2048,
        "The maximum number of client connections from one address to each worker.",
        least=1,
    )
    head_seconds: float = _setting(
        "s3.head_seconds",
        10.0,
        "The time within which a request's headers must be complete, counted from their first byte."
        " A TLS handshake has the same limit.",
        least=1,
    )
    idle_seconds: float = _setting(
        "s3.idle_seconds", 60.0, "An idle connection is closed after this time.", least=1
    )
    upload_pause_seconds: float = _setting(
        "s3.upload_pause_seconds",
        30.0,
        "An upload is disconnected if it transfers less than 30 KiB in this time.",
        least=1,
    )
    download_pause_seconds: float = _setting(
        "s3.download_pause_seconds",
        900.0,
        "A download is disconnected if it transfers less than 30 KiB in this time.",
        least=1,
    )
    stop_seconds: float = _setting(
        "s3.stop_seconds",
        20.0,
        "The time that requests in flight get to finish when the node stops.",
    )
    admin_listen: str = _setting(
        "admin.listen",
        "",
        "The address of the admin API, the metrics and the console. It uses the certificate, the trusted proxies and "
        "the time limits of the S3 port. HOST:PORT,0 takes a free port if PORT is in use. If empty, there is only "
        "the admin socket.",
    )
    admin_max_connections: int = _setting(
        "admin.max_connections",
        128,
        "The maximum number of connections to admin.listen.",
        least=1,
    )
    metrics_public: bool = _setting(
        "admin.metrics_public", False, "Whether /metrics can be read without a credential."
    )
    grpc_listen: str = _setting(
        "grpc.listen",
        "",
        "The address of the gRPC API, which needs the extra `grpc`. It uses the certificate, the trusted proxies and "
        "the time limits of the S3 port. If empty, it is not served.",
    )
    grpc_max_calls: int = _setting(
        "grpc.max_calls",
        128,
        "The maximum number of open gRPC calls with a token. Each takes a thread and up to 5 MiB. A node accepts "
        "fewer if its memory limit requires that.",
        least=1,
        most=4096,
    )
    ack: Literal["shards", "node"] = _setting(
        "write.ack",
        "shards",
        "Whether a PUT leaves out a drive that is far slower than the others. With `shards` it does if k+1 shards "
        "remain. With `node` it waits instead, if the object would not survive the loss of a machine.",
    )
    outage_seconds: float = _setting(
        "access.outage_seconds",
        60.0,
        "How long a known access key is still accepted while too few drives respond to verify it.",
    )
    allow_well_known_keys: bool = _setting(
        "access.allow_well_known_keys",
        False,
        "Whether the root secret key may be a well-known default, such as minioadmin. Only for development. "
        "If it is not set, `server` allows one that it is given.",
    )
    buffer_mib: int = _setting(
        "memory.buffer_mib",
        0,
        "The buffers for object data, for the whole node. Slow uploads can use the same amount again. "
        "GETs of up to 64 KiB do not count. 0 means an eighth of the memory that the node may use, but from "
        f"{MIN_BUFFERS_MIB} to {BUFFERS_MIB} MiB for each process.",
    )
    row_cache_mib: int = _setting(
        "memory.row_cache_mib",
        8,
        "The size of each drive's cache of object metadata. 0 disables it.",
    )
    read_grace_seconds: float = _setting(
        "drive.read_grace_seconds",
        900.0,
        "How long overwritten or deleted data is kept for downloads and file copies in progress. "
        "On a nearly full drive, it is at most one minute.",
    )
    min_free_mib: int = _setting(
        "drive.min_free_mib",
        1024,
        "The free space that each drive reserves for its index. Below it, the drive accepts no shards.",
    )
    min_free_ratio: float = _setting(
        "drive.min_free_ratio",
        0.02,
        "The same reserve as a fraction of the drive. The larger one applies, up to a tenth of the drive.",
        most=1,
    )
    drive_timeout_seconds: float = _setting(
        "drive.timeout_seconds",
        30.0,
        "A drive is out of service while one of its system calls has taken longer than this.",
        least=0.5,
    )
    rebuild_drive_minutes: float = _setting(
        "healing.rebuild_drive_minutes",
        30.0,
        "A drive that has been out of service for this long is rebuilt in the free space of the others.",
        least=0.01,
    )
    rebuild_node_minutes: float = _setting(
        "healing.rebuild_node_minutes",
        360.0,
        "The same for the drives of a node that does not respond, unless it has announced maintenance.",
        least=0.01,
    )
    scrub_days: float = _setting(
        "healing.scrub_days",
        7.0,
        "All stored data is read and verified once within this period.",
        least=0.01,
        most=365,
    )
    max_queue_ratio: float = _setting(
        "feed.max_queue_ratio",
        0.05,
        "The fraction of a drive that the queues of notifications and replication may take. Above it, the oldest "
        "notifications are dropped, and replication catches up by a scan. Use the same value on all nodes.",
        least=1e-6,
        most=1,
    )
    max_queue_mib: float = _setting(
        "feed.max_queue_mib",
        16_384.0,
        "The same limit as a size. The smaller one applies.",
        least=0.01,
    )
    extensions: tuple[str, ...] = _setting(
        "node.extensions", (), "The names of the installed extensions that this node loads."
    )
    disabled_extensions: tuple[str, ...] = _setting(
        "node.disabled_extensions", (), "The names of the built-in extensions that this node omits."
    )
    extension_settings: Mapping[str, Mapping[str, Any]] = _setting(
        _EXTENSION_TABLES, {}, "The settings of extensions, in one table `[ext.NAME]` for each."
    )
    log_format: Literal["human", "json"] = _setting(
        "log.format", "human", "The format of log lines."
    )
    log_level: Literal["debug", "info", "warning", "error"] = _setting(
        "log.level", "info", "The lowest level of the events that are logged."
    )
    log_requests: Literal["none", "errors", "all"] = _setting(
        "log.requests",
        "errors",
        "Which requests are logged. `errors` means those with status 500 or above, and those whose signature a proxy "
        "seems to have broken.",
    )
    import_accepted_gaps: int = _setting(
        "import.accepted_gaps",
        0,
        "How many versions, settings and identities `storectl server` may leave out when it imports MinIO's volumes.",
    )
    import_ignored_changes: str = _setting(
        "import.ignored_changes",
        "",
        "Lets `storectl server` start although MinIO has written since the import. Its refusal gives the value.",
    )
    apply_file: str = _setting(
        "apply.file",
        "",
        "A file for `storectl apply`, which the node applies when it starts, and at SIGHUP.",
    )
    stateful_set: str = _setting(
        "kubernetes.stateful_set",
        "",
        "The StatefulSet of the Helm chart, whose pods the node labels as evictable while the store can spare them.",
    )
    zone_label: str = _setting(
        "kubernetes.zone_label",
        "",
        "The label of the pod's machine that names the node's zone, unless node.zone is set.",
    )
    audit_file: str = _setting(
        "audit.file", "", "A file that gets a line of JSON for every request and admin operation."
    )
    audit_file_mib: float = _setting(
        "audit.file_mib",
        100.0,
        "At this size, audit.file is renamed to FILE.1. 0 leaves its rotation to another program.",
    )
    audit_files_kept: int = _setting(
        "audit.files_kept", 10, "How many rotated audit files are kept.", least=1, most=10_000
    )
    audit_webhook: str = _setting(
        "audit.webhook",
        "",
        "An HTTP or HTTPS URL to which the audit records are posted in batches.",
    )
    audit_webhook_token_file: str = _setting(
        "audit.webhook_token_file", "", "A file with the bearer token for audit.webhook."
    )

    def __attrs_post_init__(self) -> None:
        for field in attrs.fields(Config):
            _convert(field, getattr(self, field.name))
        if 0 < self.buffer_mib < MIN_BUFFERS_MIB:
            raise ConfigError(
                f"memory.buffer_mib must be at least {MIN_BUFFERS_MIB}, not {self.buffer_mib}"
            )
        if bool(self.tls_certificate) != bool(self.tls_key):
            raise ConfigError("s3.tls_certificate and s3.tls_key must be set together")
        for name, address in (
            ("node.peer_listen", self.peer_listen),
            ("node.peer_address", self.peer_address),
            ("admin.listen", self.admin_listen.removesuffix(OR_ANY_PORT) or self.admin_listen),
            ("grpc.listen", self.grpc_listen),
        ):
            if address:
                _split_address(name, address)
        if not re.fullmatch(r"(\w[\w.-]{0,62})?", self.name, re.ASCII):
            raise ConfigError(
                f"node.name: {self.name!r} must be at most 63 letters, digits, dots, hyphens and underscores"
            )
        if self.audit_webhook:
            _check_webhook(self.audit_webhook)
        for network in self.trusted_proxies:
            _check_network("s3.trusted_proxies", network)
        _check_origin("s3.public_url", self.public_url)
        for domain in self.domains:
            if not re.fullmatch(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?", domain):
                raise ConfigError(f"s3.domains: {domain!r} is not a lowercase domain name")

    @property
    def node_name(self) -> str:
        """The configured name, or by default the host name without its domain."""
        return self.name or os.uname().nodename.partition(".")[0]

    @property
    def address(self) -> tuple[str, int]:
        """The host and port of `listen`. An empty host means all addresses. Raises ConfigError."""
        return _split_address("node.listen", self.listen)

    @property
    def admin_address(self) -> tuple[str, int] | None:
        """The host and port of `admin_listen`, or None if the node has no admin listener."""
        address = self.admin_listen.removesuffix(OR_ANY_PORT)
        return _split_address("admin.listen", address) if address else None

    @property
    def grpc_address(self) -> tuple[str, int] | None:
        """The host and port of `grpc_listen`, or None if the node does not serve gRPC."""
        return _split_address("grpc.listen", self.grpc_listen) if self.grpc_listen else None

    @property
    def fixed_zone(self) -> str | None:
        """The node's zone, or None if it comes from a label of its machine."""
        return None if self.zone_label and not self.zone else self.zone

    @property
    def enabled_extensions(self) -> tuple[str, ...]:
        """The extensions that `extensions` lists, and the one that `grpc_listen` needs."""
        return (*self.extensions, "grpc") if self.grpc_listen else self.extensions


def _check_webhook(text: str) -> None:
    """Raises a ConfigError that does not repeat the URL, because that may hold a secret."""
    try:
        url = urlsplit(text)
        (url.hostname or "").encode("idna")
        is_usable = url.scheme in {"http", "https"} and url.hostname and url.port != 0
    except ValueError:
        is_usable = False
    if not (is_usable and re.fullmatch(r"[!-~]+", text)):
        raise ConfigError("audit.webhook must be a URL such as https://logs.example.com/storectl")
    if "@" in urlsplit(text).netloc:
        raise ConfigError("audit.webhook must not hold a password: use audit.webhook_token_file")


def _check_origin(name: str, text: str) -> None:
    """Raises ConfigError unless the setting `name` is empty, or an HTTP or HTTPS URL without a path."""
    if not text:
        return
    origin = re.fullmatch(
        r"https?://(?:[A-Za-z0-9._-]+|\[[0-9a-fA-F:]+\])(?::([0-9]{1,5}))?/?", text
    )
    if origin is None or int(origin[1] or 0) > 65535:
        raise ConfigError(f"{name}: {text!r} is not http://HOST[:PORT] or https://HOST[:PORT]")


def _check_network(name: str, text: str) -> None:
    try:
        ipaddress.ip_network(text)
    except ValueError as error:
        raise ConfigError(f"{name}: {error}; write 10.0.0.5, 10.0.0.0/24 or ::1") from None


def _split_address(name: str, text: str) -> tuple[str, int]:
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise ConfigError(f"{name}: {text!r} is not HOST:PORT")
    return host.strip("[]"), int(port)


def load_config(
    path: Path | None, environment: Mapping[str, str], flags: Mapping[str, Any]
) -> Config:
    """Loads the settings, ignoring flags that are None. Raises a ConfigError that names the invalid setting."""
    fields = {field.metadata["name"]: field for field in attrs.fields(Config)}
    values: dict[str, Any] = {}
    if path is not None:
        for name, value in _flatten(_read(path)).items():
            if name not in fields:
                raise ConfigError(f"{path}: unknown setting {name}")
            values[fields[name].name] = _convert(fields[name], value)
    for name, field in fields.items():
        text = environment.get(variable_of_setting(name))
        if text is not None:
            is_list = get_origin(field.type) is tuple
            given = [element for element in text.split(",") if element] if is_list else text
            values[field.name] = _convert(field, given, strict=False)
    values.update({name: value for name, value in flags.items() if value is not None})
    return Config(**values)


def variable_of_setting(name: str) -> str:
    """Returns the environment variable for a setting such as "node.listen"."""
    return ENVIRONMENT_PREFIX + name.upper().replace(".", "_")


def _read(path: Path) -> dict[str, Any]:
    text = read_text(path, _MAX_FILE_BYTES)
    if _DEEP_KEY.search(text):
        raise ConfigError(f"{path} is nested too deeply")
    try:
        return tomllib.loads(text)
    except ValueError as error:
        problem = f"{error}{hint_at_pasting(text)}"
        raise ConfigError(f"{path}: {problem}. Correct the file, or restore it") from error
    except RecursionError:
        raise ConfigError(f"{path} is nested too deeply") from None


def _flatten(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the values of a TOML document by names such as "node.listen". The extensions' tables stay whole."""
    flat = {}
    for section, content in tables.items():
        if isinstance(content, dict) and section != _EXTENSION_TABLES:
            flat.update({f"{section}.{key}": value for key, value in content.items()})
        else:
            flat[section] = content
    return flat


def _convert(field: attrs.Attribute[Any], value: Any, *, strict: bool = True) -> Any:
    """Converts a value to the type of a setting, and checks its bounds.

    Without `strict`, numbers and booleans may be given as text. Raises ConfigError, which names the setting and says
    what it accepts.
    """
    kind: Any = field.type
    if kind in {int, float}:
        least = kind(field.metadata["least"])
        most = kind(field.metadata["most"])
        kind = Annotated[kind, msgspec.Meta(ge=least, le=most)]
    try:
        return msgspec.convert(value, kind, strict=strict)
    except msgspec.ValidationError:
        name = field.metadata["name"]
        given = "" if "://" in repr(value) else f", not {value!r}"  # a URL may hold a password
        raise ConfigError(f"{name} must be {accepted_values(field)}{given}") from None


def accepted_values(field: attrs.Attribute[Any]) -> str:
    """Describes the values that a field of Config accepts, such as "a number from 0 to 1"."""
    kind: Any = field.type
    if get_origin(kind) is Literal:
        return " or ".join(get_args(kind))
    if kind in {int, float}:
        number = "a whole number" if kind is int else "a number"
        return f"{number} from {field.metadata['least']:,.10g} to {field.metadata['most']:,.10g}"
    if kind is bool:
        return "true or false"
    if get_origin(kind) is Mapping:
        return "tables in the configuration file"
    return "a string" if kind is str else "a list of strings"


def describe_settings() -> list[tuple[str, str, str]]:
    """Returns the name, the default and the description of every setting."""
    return [
        (
            field.metadata["name"],
            str(field.default),
            field.metadata["text"] + (" (reloadable)" if field.metadata["reloads"] else ""),
        )
        for field in attrs.fields(Config)
    ]


def expand_drives(patterns: tuple[str, ...]) -> list[DriveLocation]:
    """Expands patterns to absolute paths, for example DIR{1...6} to DIR1 through DIR6. Raises ConfigError.

    A URL is not expanded, because its password may hold braces.
    """
    paths: list[DriveLocation] = []
    for pattern in patterns:
        names = [pattern] if is_url(pattern) else expand_range(pattern)
        paths += map(parse_location, names)
    if not paths:
        raise ConfigError("specify the drives: --drives 'DIR{1...6}'")
    doubles = sorted(str(path) for path, count in Counter(paths).items() if count > 1)
    if doubles:
        raise ConfigError(f"drives are listed more than once: {', '.join(doubles)}")
    return paths


def expand_directories(patterns: tuple[str, ...]) -> tuple[Path, ...]:
    """Expands patterns to distinct absolute paths. Raises ConfigError."""
    names = (name for pattern in patterns for name in expand_range(pattern))
    return tuple(dict.fromkeys(Path(name).absolute() for name in names))


def expand_range(pattern: str) -> list[str]:
    """Expands each {FIRST...LAST} in a pattern. Raises ConfigError."""
    before, brace, rest = pattern.partition("{")
    if not brace:
        return [pattern]
    inner, closing, after = rest.partition("}")
    first, dots, last = inner.partition("...")
    is_range = closing and dots and first.isdecimal() and last.isdecimal()
    if not is_range or not 0 <= int(last) - int(first) < _MAX_RANGE:
        raise ConfigError(f"{pattern!r}: braces take a range of numbers, for example {{1...6}}")
    width = len(first) if first.startswith("0") else 0
    numbers = range(int(first), int(last) + 1)
    tails = expand_range(after)
    if len(numbers) * len(tails) > _MAX_NAMES:
        raise ConfigError(f"{pattern!r} stands for more than {_MAX_NAMES:,} names")
    return [f"{before}{number:0{width}d}{tail}" for number in numbers for tail in tails]
