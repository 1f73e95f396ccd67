"""Keeps an encrypted copy of the node's private key on each of its drives, in case its state directory is lost.

Peers accept only the key that the layout pins, so a node cannot simply generate another. The copy is encrypted with a
secret derived from the CA's key. A stolen drive therefore does not reveal it, and a removed node, which knows the
secret, does not have the drive.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from cluster.base.errors import ConfigError, SealedError
from cluster.base.ids import NodeId
from cluster.base.presence import exists
from cluster.base.runtime import Runtime
from cluster.engine.local.format import COPIES
from cluster.layout.document import Layout
from cluster.node.join.peer_identity import PeerIdentity, read_authority, read_identity
from cluster.state.directory import (
    AUTHORITY_FILE,
    CERTIFICATE_KEY_FILE,
    StateDirectory,
    derive_members_secret,
)
from cluster.state.durable_files import write_private
from cluster.state.key_shares import on_all_drives
from cluster.state.mirror import write_mirrored
from cluster.state.secrets import KeyPair, read_private, seal, unseal
from cluster.transport.tls.identity import (
    IdentityError,
    PeerName,
    fingerprint,
    make_request,
    request_fingerprint,
)

KEY_COPY_FILE = "node-key"
_EARLIER_COPY_FILE = "node-key.old"  # the copy under another CA


async def copy_node_key(identity: PeerIdentity, roots: Sequence[Path], runtime: Runtime) -> None:
    """Writes the copy to the drives that lack it, skipping those that fail or hang."""
    secret = derive_members_secret(identity.authority.key)
    key = identity.credentials.key
    encrypted = seal(
        KeyPair(access_key=KEY_COPY_FILE, secret_key=key.decode()), secret, runtime.rng
    )

    def write(root: Path) -> None:
        if not exists(root / COPIES[0]):  # the disk is not mounted
            return
        held = _read_copy(secret, root)
        if held == key:
            return
        if held is None and _is_well_formed(root / KEY_COPY_FILE):
            # If this node was restored from an outdated backup, that is the last copy of its pinned key.
            (root / KEY_COPY_FILE).replace(root / _EARLIER_COPY_FILE)
        write_private(root / KEY_COPY_FILE, encrypted)

    await on_all_drives(roots, write)


async def restore_node_key(
    state: StateDirectory, layout: Layout, me: NodeId, roots: Sequence[Path], runtime: Runtime
) -> None:
    """Restores the node's pinned key from a drive if the key in the state directory is missing or wrong.

    Raises:
        ConfigError: No drive has a copy, so all peers would refuse the node.
    """
    authority = await runtime.offload(partial(read_authority, state.path))
    identity = await runtime.offload(partial(read_identity, state.path))
    is_foreign = identity is not None and identity.name != PeerName(layout.cluster, me)
    entry = next((entry for entry in layout.nodes if entry.node == me), None)
    if is_foreign or entry is None or authority is None or not authority.is_intact:
        return  # a later step of startup reports the problem
    pinned = entry.pinned_key(fingerprint(authority.certificate))
    path = state.path / CERTIFICATE_KEY_FILE
    present = await runtime.offload(lambda: read_private(path) if exists(path) else b"")
    if not pinned or _has_fingerprint(present, pinned):
        return
    secret = derive_members_secret(authority.key)
    for name in KEY_COPY_FILE, _EARLIER_COPY_FILE:
        for key in await on_all_drives(roots, partial(_read_copy, secret, name=name)):
            if key is not None and _has_fingerprint(key, pinned):
                await runtime.offload(partial(write_mirrored, path, key))
                return
    if len(layout.nodes) > 1:
        raise ConfigError(
            f"the other nodes know this node by a key that is neither in {path} nor on its drives: pass its own state "
            "directory to --state, or mount its other drives. If the key is lost, stop all nodes, remove the file "
            f"{AUTHORITY_FILE} from each state directory, and see `storectl cluster new-authority --help`"
        )


def _read_copy(secret: bytes, root: Path, name: str = KEY_COPY_FILE) -> bytes | None:
    """Returns the private key from a drive's copy, or None if that is missing, damaged or of another CA."""
    with suppress(OSError, SealedError):
        return unseal((root / name).read_bytes(), secret).secret_key.encode()
    return None


def _is_well_formed(path: Path) -> bool:
    """Returns whether a file looks like an encrypted copy, whichever secret it was made with."""
    with suppress(OSError, ValueError):
        return isinstance(json.loads(path.read_bytes()), dict)
    return False


def _has_fingerprint(key: bytes, wanted: bytes) -> bool:
    with suppress(IdentityError):
        return request_fingerprint(make_request(key)) == wanted
    return False
