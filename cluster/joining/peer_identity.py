"""Reads and writes the files that prove who this node is, and that let it sign for others. Everything here blocks."""

from pathlib import Path

import msgspec

from cluster.errors import ConfigError
from cluster.ids import ClusterId, NodeId
from cluster.secrets import read_private, write_private
from cluster.state_folder import AUTHORITY_FILE, CERTIFICATE_FILE, CERTIFICATE_KEY_FILE, StateFolder
from cluster.transport.identity import (
    Authority,
    IdentityError,
    PeerCredentials,
    PeerName,
    issue_certificate,
    make_authority,
    make_key,
    make_request,
)


class PeerIdentity(msgspec.Struct, frozen=True):
    """A node's certificate, and the authority that has signed it."""

    authority: Authority
    credentials: PeerCredentials

    @property
    def name(self) -> PeerName:
        """The node and the cluster that the certificate names."""
        return self.credentials.name


def read_key(state: Path) -> bytes:
    """Reads the node's private key, which the first call makes. It never changes: the layout knows the node by it."""
    path = state / CERTIFICATE_KEY_FILE
    if not path.exists():
        write_private(path, make_key())
    return read_private(path)


def read_identity(state: Path) -> PeerIdentity | None:
    """Reads the node's certificate. None: it has none yet. Raises ConfigError if the certificate cannot be used."""
    if not (state / CERTIFICATE_FILE).exists():
        return None
    authority = read_authority(state)
    if authority is None:
        raise ConfigError(f"{state / AUTHORITY_FILE} is missing. {_restore_advice(state)}")
    try:
        credentials = PeerCredentials(
            read_private(state / CERTIFICATE_FILE),
            read_private(state / CERTIFICATE_KEY_FILE),
            (authority.certificate,),
        )
    except IdentityError as error:
        raise ConfigError(f"the node's certificate in {state} cannot be used: {error}") from error
    return PeerIdentity(authority, credentials)


def read_authority(state: Path) -> Authority | None:
    """Reads the authority that signs the cluster's certificates. None: there is no file. Raises ConfigError."""
    found = StateFolder(state).read_authority()
    return None if found is None else Authority(*found)


def write_identity(state: Path, authority: Authority, certificate: bytes) -> PeerIdentity:
    """Stores a certificate for the node's key. Raises ConfigError if the two do not belong together."""
    if read_authority(state) != authority:  # the file may be a read-only mount
        write_private(state / AUTHORITY_FILE, authority.certificate + authority.key)
    write_private(state / CERTIFICATE_FILE, certificate)  # last: with it there is an identity
    identity = read_identity(state)
    assert identity is not None
    return identity


def make_identity(state: Path, cluster: ClusterId, node: NodeId, now_ms: int) -> PeerIdentity:
    """Makes the authority of a new cluster, and a certificate for its first node."""
    return sign_for_itself(state, make_authority(cluster, now_ms), PeerName(cluster, node), now_ms)


def recover_identity(state: Path, name: PeerName, now_ms: int, *, has_peers: bool) -> PeerIdentity:
    """Makes a certificate for a member that has none: its state directory is restored, or it has never had peers.

    `has_peers`: the cluster has nodes with other state directories, which would not accept a new authority.
    Raises ConfigError if the authority is missing then, or if it belongs to another cluster.
    """
    authority = read_authority(state)
    if authority is None:
        if has_peers:
            raise ConfigError(
                f"{state} has no certificate for this node: name the node's own state directory by --state. "
                f"If that is lost, restore it. {_restore_advice(state)}"
            )
        return make_identity(state, name.cluster, name.node, now_ms)
    try:
        problem = "" if authority.is_of(name.cluster) else "belongs to another cluster"
    except IdentityError:
        problem = "is damaged"
    if problem:
        raise ConfigError(
            f"{state / AUTHORITY_FILE} {problem}, and these drives belong to cluster {name.cluster.hex()[:8]}. Move "
            f"{state} away. {_restore_advice(state)}"
        )
    return sign_for_itself(state, authority, name, now_ms)


def _restore_advice(state: Path) -> str:
    return (
        f"Run `storectl cluster restore FILE --state {state}`, where FILE is a backup that `storectl cluster backup` "
        "has made, earlier or now, on any node of the cluster"
    )


def sign_for_itself(state: Path, authority: Authority, name: PeerName, now_ms: int) -> PeerIdentity:
    """Signs a new certificate for the node's own key. Every member has the authority, so every member can."""
    certificate = issue_certificate(authority, make_request(read_key(state)), name, now_ms)
    return write_identity(state, authority, certificate)
