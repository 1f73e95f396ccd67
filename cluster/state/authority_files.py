"""The files of the certificate authority (CA) in a state directory, while a rotation replaces it (ADR 68).

The node trusts the next CA before it uses it, and the previous one afterwards. All functions block, and raise OSError.
"""

from contextlib import suppress
from pathlib import Path

from cluster.base.presence import exists
from cluster.state.directory import (
    AUTHORITY_FILE,
    CERTIFICATE_KEY_FILE,
    NEXT_AUTHORITY_FILE,
    NEXT_CERTIFICATE_KEY_FILE,
    PREVIOUS_AUTHORITY_FILE,
    StateDirectory,
)
from cluster.state.mirror import read_mirrored, rename_mirrored, write_mirrored
from cluster.transport.tls.identity import Authority, IdentityError, make_key, to_der


def read_next_authority(state: Path) -> Authority | None:
    """Returns the next CA, or None if its file is missing or damaged. Raises ConfigError if it is unreadable."""
    return read_intact_authority(StateDirectory(state), NEXT_AUTHORITY_FILE)


def read_intact_authority(state: StateDirectory, name: str = AUTHORITY_FILE) -> Authority | None:
    """Returns the CA in a file, or None if that is missing or damaged. Raises ConfigError if it is unreadable."""
    stored = state.read_authority(name)
    if stored is None:
        return None
    authority = Authority(*stored)
    return authority if authority.is_intact else None


def write_next_authority(state: Path, authority: Authority) -> None:
    """Stores the next CA."""
    write_mirrored(state / NEXT_AUTHORITY_FILE, authority.certificate + authority.key)


def list_trusted(state: Path, current: Authority) -> tuple[bytes, ...]:
    """Returns the certificates of the CAs that the node trusts, oldest first."""
    trusted = [current.certificate]
    following = read_next_authority(state)
    with suppress(FileNotFoundError, IdentityError):
        previous = read_mirrored(state / PREVIOUS_AUTHORITY_FILE)
        to_der(previous)  # raises IdentityError if the file is damaged
        trusted.insert(0, previous)
    if following is not None:
        trusted.append(following.certificate)
    return tuple(dict.fromkeys(trusted))


def activate_next_authority(state: Path, *, with_new_key: bool) -> None:
    """Makes the next CA the current one. The node's certificate is then invalid, and has to be issued again.

    The node's private key has a copy on the drives that the old CA's key decrypts, so `with_new_key` replaces it.
    """
    current = StateDirectory(state).read_authority()
    if current is not None:
        certificate, _ = current
        write_mirrored(state / PREVIOUS_AUTHORITY_FILE, certificate)
    if with_new_key:
        write_mirrored(state / NEXT_CERTIFICATE_KEY_FILE, make_key())
    rename_mirrored(state / NEXT_AUTHORITY_FILE, state / AUTHORITY_FILE)  # the commit point
    finish_activation(state)


def finish_activation(state: Path) -> None:
    """Completes `activate_next_authority` if a crash has interrupted it after its commit point."""
    new_key = state / NEXT_CERTIFICATE_KEY_FILE
    if exists(new_key) and not exists(state / NEXT_AUTHORITY_FILE):
        rename_mirrored(new_key, state / CERTIFICATE_KEY_FILE)


def forget_authorities(state: Path, *, keeps_previous: bool = False) -> None:
    """Removes the next CA, and the previous one unless it is to be kept."""
    finish_activation(state)
    directory = StateDirectory(state)
    # The key goes first, because `finish_activation` would put it in use if a crash left it without the next CA.
    directory.remove(NEXT_CERTIFICATE_KEY_FILE)
    directory.remove(NEXT_AUTHORITY_FILE)
    if not keeps_previous:
        directory.remove(PREVIOUS_AUTHORITY_FILE)
