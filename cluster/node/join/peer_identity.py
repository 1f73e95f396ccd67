"""Reads and writes the node's key and certificate, and the cluster's certificate authority (CA). All blocking."""

from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId, NodeId
from cluster.base.presence import exists
from cluster.state.authority_files import list_trusted
from cluster.state.directory import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    CERTIFICATE_KEY_FILE,
    StateDirectory,
)
from cluster.state.mirror import write_mirrored
from cluster.state.secrets import read_private
from cluster.transport.tls.identity import (
    Authority,
    IdentityError,
    PeerCredentials,
    PeerName,
    issue_certificate,
    make_authority,
    make_key,
    make_request,
    to_der,
)


class PeerIdentity(msgspec.Struct, frozen=True):
    """A node's credentials, and the CA that signed them."""

    authority: Authority
    credentials: PeerCredentials

    @property
    def name(self) -> PeerName:
        """The node and the cluster that the certificate names."""
        return self.credentials.name


def read_key(state: Path) -> bytes:
    """Reads the node's private key. A missing or damaged key is replaced; a member calls `restore_node_key` first."""
    path = state / CERTIFICATE_KEY_FILE
    if exists(path):
        with suppress(IdentityError):
            key = read_private(path)
            make_request(key)
            return key
    key = make_key()
    write_mirrored(path, key)
    return key


def read_identity(state: Path) -> PeerIdentity | None:
    """Reads the node's certificate. Raises ConfigError for a file that this user may not read.

    Returns None if the certificate, its key or the authority is missing or damaged: see `recover_identity`.
    """
    files = state / CERTIFICATE_FILE, state / CERTIFICATE_KEY_FILE
    authority = read_authority(state) if all(exists(file) for file in files) else None
    if authority is None or not authority.is_intact:
        return None
    certificate, key = map(read_private, files)
    try:
        credentials = PeerCredentials(certificate, key, list_trusted(state, authority))
    except IdentityError:
        return None
    is_current = to_der(credentials.issuer) == to_der(authority.certificate)
    return PeerIdentity(authority, credentials) if is_current else None


def read_authority(state: Path) -> Authority | None:
    """Reads the cluster's CA. Returns None if the file does not exist. Raises ConfigError."""
    stored = StateDirectory(state).read_authority()
    return None if stored is None else Authority(*stored)


def write_identity(state: Path, authority: Authority, certificate: bytes) -> PeerIdentity:
    """Stores a certificate for the node's key. Raises ConfigError if the two do not belong together."""
    if read_authority(state) != authority:  # the file may be a read-only mount
        write_mirrored(state / AUTHORITY_FILE, authority.certificate + authority.key)
    write_mirrored(state / CERTIFICATE_FILE, certificate)  # written last, as the commit point
    identity = read_identity(state)
    if identity is None:
        raise ConfigError(f"the new certificate in {state} does not match its key or its authority")
    return identity


def make_identity(state: Path, cluster: ClusterId, node: NodeId, now_ms: int) -> PeerIdentity:
    """Creates the CA of a new cluster, and a certificate for its first node."""
    return issue_own_certificate(
        state, make_authority(cluster, now_ms), PeerName(cluster, node), now_ms
    )


def recover_identity(state: Path, name: PeerName, now_ms: int, *, has_peers: bool) -> PeerIdentity:
    """Issues a certificate for a member whose own is damaged or lost, or that has never had a peer port.

    If `has_peers` is true, other nodes would not accept a new CA, so a missing or damaged one raises ConfigError. So
    does a CA of another cluster.
    """
    authority = read_authority(state)
    path = state / AUTHORITY_FILE
    if authority is not None and authority.is_intact:
        if authority.is_of(name.cluster):
            return issue_own_certificate(state, authority, name, now_ms)
        problem = (
            f"{path} belongs to another cluster than these drives ({name.cluster.hex()[:8]}). "
            f"Move {state} away."
        )
    elif not has_peers:
        return make_identity(state, name.cluster, name.node, now_ms)
    elif authority is None:
        problem = (
            f"{path} is missing: pass the node's own state directory to --state, or restore it."
        )
    else:
        problem = f"{path} is damaged: remove it, and restore it."
    raise ConfigError(
        f"{problem} Run `storectl cluster restore FILE --state {state}`, where FILE is a backup that `storectl cluster "
        "backup` has made, earlier or now, on any node of the cluster. If there is no backup, and no node has the file "
        "any more, see `storectl cluster new-authority --help`"
    )


def issue_own_certificate(
    state: Path, authority: Authority, name: PeerName, now_ms: int
) -> PeerIdentity:
    """Issues a new certificate for the node's own key. Any member can, because every member holds the CA's key."""
    certificate = issue_certificate(authority, make_request(read_key(state)), name, now_ms)
    return write_identity(state, authority, certificate)
