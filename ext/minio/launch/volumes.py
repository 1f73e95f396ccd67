"""Finds this node's volumes among MinIO's arguments, and looks at what they hold. Everything here blocks."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

import attrs
import msgspec

from cluster.base.errors import ConfigError
from cluster.base.presence import exists, is_visible
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.format import SYSTEM_ENTRIES
from cluster.state.config import expand_range
from s3.errors import S3Error
from s3.protocol.names import check_bucket_name

PEER_PORT = 4000
MINIO_DIRECTORY = ".minio.sys"
_OWN_PREFIX = "storectl-"  # of the entries that a node creates in a volume


class MinioFilesNotServed(msgspec.Struct, frozen=True):
    """Event: a directory in a volume has become a bucket, but the files in it are not objects."""

    path: str
    advice: str = "the files are left alone; upload them, for example with `mc mirror`"


@attrs.frozen(kw_only=True)
class Placement:
    """The volumes of this node. In a cluster, `peer_address` is its own address among the `seeds`."""

    volumes: Sequence[str]
    peer_address: str = ""
    seeds: tuple[str, ...] = ()


def place_node(patterns: Sequence[str], *, peer_address: str, has_secret: bool) -> Placement:
    """Reads directories, or the URLs of a cluster's drives. `peer_address` is that setting. Raises ConfigError."""
    volumes = [volume for pattern in patterns for volume in expand_range(pattern)]
    if not any("://" in volume for volume in volumes):
        return Placement(volumes=volumes)
    urls = _parse_drive_urls(volumes)
    hosts = _list_hosts(urls)
    if len(hosts) == 1:
        return Placement(volumes=[url.path for url in urls])
    if not has_secret:
        raise ConfigError(
            f"these URLs describe a cluster of {len(hosts)} nodes, which needs a secret of its own, because a root "
            "password can be guessed. Make one with `openssl rand -hex 32`, and give it to every node as "
            f"STORECTL_CLUSTER_SECRET. The nodes must reach each other at port {PEER_PORT}, over TCP and UDP"
        )
    own = _find_own_host(hosts, peer_address.rpartition(":")[0].strip("[]"))
    return Placement(
        volumes=[url.path for url in urls if url.hostname == own],
        peer_address=_peer_address_of(own),
        seeds=tuple(map(_peer_address_of, hosts)),
    )


def _parse_drive_urls(volumes: Sequence[str]) -> list[SplitResult]:
    """Raises ConfigError unless each volume is a URL with a host and a directory."""
    try:
        urls = [urlsplit(volume) for volume in volumes]
    except ValueError as error:
        raise ConfigError(f"the URL of a drive is invalid: {error}") from error
    if not all(
        url.scheme in {"http", "https"} and url.hostname and url.path.strip("/") for url in urls
    ):
        raise ConfigError("give either directories, or only URLs of the form http://HOST/DIRECTORY")
    return urls


def _list_hosts(urls: Sequence[SplitResult]) -> list[str]:
    """Returns the host of each node. Raises ConfigError if two nodes differ only in their ports."""
    hosts = list(dict.fromkeys(url.hostname or "" for url in urls))
    if len({url.netloc for url in urls}) > len(hosts):
        raise ConfigError(
            "several nodes on one host need peer ports of their own. Start each with: storectl node start DIR "
            f"--listen :PORT --peer-listen {hosts[0]}:PEER_PORT --seed {hosts[0]}:PEER_PORT... --secret-file FILE"
        )
    return hosts


def _peer_address_of(host: str) -> str:
    return f"[{host}]:{PEER_PORT}" if ":" in host else f"{host}:{PEER_PORT}"


def _find_own_host(hosts: Sequence[str], named: str) -> str:
    """Tries the host name first, because the DNS name of a pod may not resolve yet."""
    name = socket.gethostname().lower().partition(".")[0]
    if named:
        candidates = [host for host in hosts if host == named]
    else:
        candidates = [host for host in hosts if host.partition(".")[0] == name]
        if len(candidates) != 1:
            candidates = [host for host in hosts if _is_own_address(host)]
    if len(candidates) != 1:
        raise ConfigError(
            f"cannot tell which of {', '.join(hosts)} this node is: give it that host name, or set "
            f"STORECTL_NODE_PEER_ADDRESS=HOST:{PEER_PORT}"
        )
    return candidates[0]


def _is_own_address(host: str) -> bool:
    with suppress(OSError, UnicodeError):
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
        return True
    return False


def has_minio_files(volume: Path) -> bool:
    """Returns whether the volume can be read, and MinIO has used it."""
    return is_visible(volume / MINIO_DIRECTORY)


def refuse_within_buckets(paths: Sequence[str], volumes: Sequence[Path]) -> None:
    """Raises ConfigError for a path that MinIO would show as a bucket, and that would be imported as one."""
    absolute_paths = [Path(path).absolute() for path in paths]
    for path, volume in product(absolute_paths, volumes):
        is_shown = volume in path.parents and not str(path.relative_to(volume)).startswith(".")
        if is_shown and call_for_directories(has_minio_files, [volume]).get(volume):
            raise ConfigError(
                f"{path} is among MinIO's buckets: choose a directory outside {volume}"
            )


def find_bucket_directories(volume: Path) -> tuple[list[str], list[MinioFilesNotServed]]:
    """Returns the directories that MinIO would show as buckets, which start scripts create with `mkdir`."""
    return call_for_directories(_list_directories, [volume]).get(volume, ([], []))


def list_volume(volume: Path) -> frozenset[str]:
    """Returns the names in a volume, or none if it cannot be read."""
    entries = call_for_directories(_list_entries, [volume]).get(volume, [])
    return frozenset(entry.name for entry in entries)


def inspect_bucket_directories(
    entries: Sequence[Path],
) -> tuple[list[str], list[MinioFilesNotServed]]:
    """Like `find_bucket_directories`, for some entries of a volume."""
    names = []
    events = []
    for entry in entries:
        if entry.name in SYSTEM_ENTRIES or entry.name.startswith(_OWN_PREFIX):
            continue
        with suppress(S3Error, OSError):
            check_bucket_name(entry.name)
            has_files = any(not child.name.startswith(".") for child in entry.iterdir())
            is_known = exists(entry.parent / MINIO_DIRECTORY / "buckets" / entry.name)
            if is_known or (has_files and has_minio_files(entry.parent)):
                continue  # it is imported, and stays deleted if a client deletes it
            names.append(entry.name)
            if has_files:
                events.append(MinioFilesNotServed(str(entry)))
    return names, events


def _list_directories(volume: Path) -> tuple[list[str], list[MinioFilesNotServed]]:
    return inspect_bucket_directories(_list_entries(volume))


def _list_entries(volume: Path) -> list[Path]:
    with suppress(OSError):  # the node reports a volume that it cannot use
        return sorted(volume.iterdir())
    return []
