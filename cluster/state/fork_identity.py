"""The identity that all nodes of a fork share, and its file (docs/formats/state-directory.md). All functions block."""

import json
from pathlib import Path
from random import SystemRandom

import attrs

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId
from cluster.base.strict_json import parse_json
from cluster.state.durable_files import write_private
from cluster.state.input_files import read_bytes
from cluster.transport.tls.identity import Authority, make_authority

_KIND = "storectl fork identity, version 1"


@attrs.frozen(kw_only=True)
class ForkIdentity:
    """The id and the certificate authority of a fork. `ancestors` lists the ids that its data has had, oldest first."""

    cluster: ClusterId
    ancestors: tuple[ClusterId, ...]
    authority: Authority

    @property
    def parent(self) -> ClusterId:
        """The cluster whose drives were copied."""
        return self.ancestors[-1]


def make_fork_identity(ancestors: tuple[ClusterId, ...], now_ms: int) -> ForkIdentity:
    """Creates the identity of a new fork of the last of `ancestors`."""
    cluster = ClusterId(SystemRandom().randbytes(16))
    return ForkIdentity(
        cluster=cluster, ancestors=ancestors, authority=make_authority(cluster, now_ms)
    )


def write_fork_identity(path: Path, identity: ForkIdentity) -> None:
    """Writes an identity atomically and durably. Raises OSError."""
    fields = {
        "what": _KIND,
        "cluster": identity.cluster.hex(),
        "ancestors": [ancestor.hex() for ancestor in identity.ancestors],
        "certificate": identity.authority.certificate.decode(),
        "key": identity.authority.key.decode(),
    }
    write_private(path, json.dumps(fields, indent=2).encode() + b"\n")


def read_fork_identity(path: Path) -> ForkIdentity:
    """Reads the file of `write_fork_identity`. Raises ConfigError."""
    try:
        fields = parse_json(read_bytes(path))
        identity = ForkIdentity(
            cluster=ClusterId(bytes.fromhex(fields["cluster"])),
            ancestors=tuple(ClusterId(bytes.fromhex(ancestor)) for ancestor in fields["ancestors"]),
            authority=Authority(fields["certificate"].encode(), fields["key"].encode()),
        )
        is_known = fields["what"] == _KIND and identity.ancestors
        if is_known and identity.authority.is_intact and identity.authority.is_of(identity.cluster):
            return identity
    except ValueError, KeyError, TypeError, AttributeError:
        pass
    raise ConfigError(
        f"{path} is not the identity of a fork: name the file that `storectl cluster fork --write-identity` has written"
    )
