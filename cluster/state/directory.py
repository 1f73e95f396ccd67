"""Reads and writes a node's state directory, which holds its identity, the master key and the root key pair.

Each drive stores its own identity. But if all drives are missing, only the state directory shows that a store existed.
All functions block.
"""

import fcntl
import json
import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
lazy import hmac
lazy import shutil

import msgspec

from cluster.base.errors import ConfigError, SealedError
from cluster.base.ids import ClusterId, DriveId, NodeId
from cluster.base.presence import exists, list_matching
lazy from cluster.state.locations import DriveLocation, parse_location
lazy from cluster.state.mirror import (
    MIRROR,
    read_mirrored,
    remove_mirrored,
    rename_mirrored,
    write_mirrored,
)
lazy from cluster.state.secrets import KeyPair, identify_key, read_private

DEFAULT_STATE = "storectl-state"  # the name of a state directory that the operator has not named
DEFAULT_DRIVE = "storectl-drive"  # the name of the drive in a directory of `node start DIR`
HIDDEN_HOME = ".storectl"  # holds both in a volume of MinIO, which would show them as buckets
NODE_FILE = "node.json"
KEY_FILE = "cluster.key"
NEXT_KEY_FILE = "cluster.key.next"  # the master key of a rotation that has not activated it yet
KEY_SERVER_FILE = "key-server"  # exists while a key server wraps the master key, or the next one
CREDENTIALS_FILE = "root-credentials.json"
KEY_BYTES = 32
CLOCK_JUMP_FILE = "clock-jump.json"  # the last known date, and the jumps of the clock
LAST_BACKUP_FILE = "last-backup"  # a fingerprint of the master key that was last backed up
MARKS_FILE = "drive-faults.json"  # why drives have left service, and their errors
STANDING_FILE = "standing"  # see cluster.standing; each drive and the spare record have one, too
FORK_FILE = "fork.json"  # exists until `storectl cluster fork` has finished
HISTORY = "history"  # a directory; see ext.audit.history
SOCKET = "admin.sock"
ENDPOINT_FILE = "endpoint.json"  # the address for clients; exists while the node runs
# The files of a node that has peers; see cluster.node.join.
AUTHORITY_FILE = "authority.pem"  # the cluster's certificate authority, with its key
CERTIFICATE_FILE = "node.pem"
CERTIFICATE_KEY_FILE = "node-key.pem"
# The files that exist only during a rotation of the authority; see cluster.state.authority_files.
NEXT_AUTHORITY_FILE = "authority.pem.next"
PREVIOUS_AUTHORITY_FILE = "authority.pem.previous"
NEXT_CERTIFICATE_KEY_FILE = "node-key.pem.next"
ROTATING_AUTHORITY_FILES = (NEXT_CERTIFICATE_KEY_FILE, NEXT_AUTHORITY_FILE, PREVIOUS_AUTHORITY_FILE)
ADMISSION_FILE = "admission"
LAST_TOKEN_FILE = "last-token"  # noqa: S105 - holds the SHA-256 of the last join token
LAST_ROOT_FILE = "last-root"  # see cluster.access.root_history
PAST_ROOTS_FILE = "past-roots"  # likewise
CLUSTER_SECRETS_FILE = "cluster-secrets"  # see cluster.node.join.secret_history
SECRET_FILES = (
    KEY_FILE,
    NEXT_KEY_FILE,
    NEXT_AUTHORITY_FILE,
    CREDENTIALS_FILE,
    AUTHORITY_FILE,
    CERTIFICATE_KEY_FILE,
)
_LOCK_TRIES = 40
_LOCK_PAUSE_SECONDS = 0.05
_CERTIFICATE_END = b"-----END CERTIFICATE-----\n"
# NODE_FILE is archived last. Without it, the node's key would count as that of a new node, and yield the old drive ids.
_FILES_OF_A_STORE = (
    KEY_FILE,
    CREDENTIALS_FILE,
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    CERTIFICATE_KEY_FILE,
    ADMISSION_FILE,
    NEXT_KEY_FILE,
    KEY_SERVER_FILE,
    *ROTATING_AUTHORITY_FILES,
    CLUSTER_SECRETS_FILE,
    LAST_ROOT_FILE,
    PAST_ROOTS_FILE,
    NODE_FILE,
)


class DirectoryPlace(msgspec.Struct, frozen=True):
    """The real path and the inode number of a directory. A copy on the same machine has neither."""

    path: str
    inode: int


# With an alias, the definition of the class does not load the lazy import.
type _Locations = Mapping[DriveId, DriveLocation]


class NodeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The node and the cluster to which a state directory belongs."""

    cluster: ClusterId
    node: NodeId
    drives: _Locations  # the path of each drive at the last start
    bootstrapped: bool  # whether --bootstrap formed the cluster
    added: tuple[Path, ...] = ()  # drives that commands have added to those of --drives
    directory: DirectoryPlace | None = None  # where the state directory itself was
    # Whether encryption waits for a backup of the master key. It does not where earlier versions may have encrypted.
    needs_key_backup: bool = False


class StateDirectory(msgspec.Struct, frozen=True):
    """The files of a state directory. Each is written atomically."""

    path: Path

    def lock(self) -> None:
        """Locks the directory until this process and its forked children have exited. Raises ConfigError.

        It waits up to two seconds for the lock, because the gateways of a killed node exit slightly later than the
        node.
        """
        fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        for _ in range(_LOCK_TRIES):
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return
            except BlockingIOError:
                time.sleep(_LOCK_PAUSE_SECONDS)  # noqa: TID251 - no event loop runs yet
        os.close(fd)
        raise ConfigError(f"{self.path} is in use by another storectl process: stop that one first")

    @property
    def is_locked(self) -> bool:
        """Whether a process has locked the directory. False if the directory cannot be opened."""
        try:
            fd = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        except OSError:
            return False
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(fd)
        return False

    def locate(self) -> DirectoryPlace:
        """Returns where the directory is. Raises OSError."""
        return DirectoryPlace(os.path.realpath(self.path), self.path.stat().st_ino)

    def read_record(self) -> NodeRecord | None:
        """Reads the node record, or returns None if no node has completed a start with this directory.

        Raises ConfigError if the record is unreadable.
        """
        path = self.path / NODE_FILE
        try:
            fields = json.loads(read_mirrored(path))
            place = fields.get("directory")
            return NodeRecord(
                cluster=ClusterId(bytes.fromhex(fields["cluster"])),
                node=NodeId(fields["node"]),
                needs_key_backup=bool(fields.get("needs_key_backup")),
                drives={
                    DriveId(bytes.fromhex(drive)): parse_location(location)
                    for drive, location in fields["drives"].items()
                },
                bootstrapped=fields["bootstrapped"],
                added=tuple(Path(path) for path in fields["added"]),
                directory=DirectoryPlace(place["path"], place["inode"]) if place else None,
            )
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise ConfigError(
                f"{path} cannot be read ({error}): remove it, and the next start will recreate it from the drives"
            ) from error

    def write_record(self, record: NodeRecord) -> None:
        """Writes the node record durably."""
        fields = {
            "cluster": record.cluster.hex(),
            "node": record.node,
            "drives": {drive.hex(): str(path) for drive, path in record.drives.items()},
            "bootstrapped": record.bootstrapped,
            "added": [str(path) for path in record.added],
            "directory": msgspec.to_builtins(record.directory),
            "needs_key_backup": record.needs_key_backup,
        }
        write_mirrored(self.path / NODE_FILE, json.dumps(fields, indent=2).encode() + b"\n")

    @property
    def key_path(self) -> Path:
        """The path of the master key."""
        return self.path / KEY_FILE

    @property
    def has_key(self) -> bool:
        """Whether the master key's file exists, even if it is invalid."""
        return exists(self.key_path)

    @property
    def has_key_server(self) -> bool:
        """Whether a key server wraps the master key or the next one, so that only a running node has it."""
        return exists(self.path / KEY_SERVER_FILE)

    @property
    def is_joining(self) -> bool:
        """Whether the node has begun to join a cluster, and has not finished a start in it yet."""
        return exists(self.path / CERTIFICATE_KEY_FILE) and not exists(self.path / NODE_FILE)

    def read_key(self) -> bytes:
        """Reads the master key. Raises SealedError if it is missing, unreadable or malformed."""
        return _read_key(self.key_path)

    def list_keys(self) -> list[bytes]:
        """Returns those of the master key and the next one that can be read, in this order."""
        # The next key is read first, so that it is not missed while a rotation makes it the master key.
        following = _find_key(self.path / NEXT_KEY_FILE)
        current = _find_key(self.key_path)
        return [key for key in dict.fromkeys((current, following)) if key is not None]

    def write_key(self, key: bytes) -> None:
        """Writes the master key. An existing key file is renamed and kept, because some data may still need it."""
        self._put_key(self.key_path, key)

    def write_next_key(self, key: bytes) -> None:
        """Writes the next master key. An existing file is kept as by `write_key`."""
        self._put_key(self.path / NEXT_KEY_FILE, key)

    def keep_keys(
        self, current: bytes | None, following: bytes | None, retired: Collection[bytes]
    ) -> None:
        """Makes the files hold the `current` master key and the `following` one of a rotation, unless they are None.

        It erases the keys whose ids are in `retired`. Any other key that it displaces is kept under another name.
        """
        if current is not None:
            self._keep_current_key(current, retired)
        if following is not None and _find_key(self.path / NEXT_KEY_FILE) != following:
            self.write_next_key(following)
        if current is not None and _find_key(self.path / NEXT_KEY_FILE) == current:
            self.remove(NEXT_KEY_FILE)
        self.erase_keys(retired)

    def _keep_current_key(self, key: bytes, retired: Collection[bytes]) -> None:
        """Makes `key` the master key, and keeps the displaced one unless its id is in `retired`."""
        held = _find_key(self.key_path)
        if held == key:
            return
        if held is not None and identify_key(held) in retired:
            # `write_key` would keep the retired key under another name.
            write_mirrored(self.key_path, _encode_key(key))
        else:
            self.write_key(key)

    def erase_keys(self, ids: Collection[bytes]) -> None:
        """Removes all files that hold a master key with one of these ids."""
        if not ids:
            return
        for path in list_matching(self.path, f"{KEY_FILE}*"):
            key = _find_key(path)
            if key is not None and identify_key(key) in ids:
                self.remove(path.name)

    def remove(self, name: str) -> None:
        """Removes a file durably, if it exists."""
        remove_mirrored(self.path / name)

    def _put_key(self, path: Path, key: bytes) -> None:
        """Writes a key to `path`, after it has renamed any file there to cluster.key.old, or to a numbered variant."""
        if exists(path):
            rename_mirrored(path, _unused(self.path / f"{KEY_FILE}.old"))
        write_mirrored(path, _encode_key(key))

    def read_keys(self) -> tuple[bytes, KeyPair] | None:
        """Returns the master key and the root key pair, or None if either is missing or unreadable."""
        try:
            fields = json.loads(read_mirrored(self.path / CREDENTIALS_FILE))
            return self.read_key(), KeyPair(**fields)
        except OSError, ValueError, TypeError, SealedError:
            return None

    def write_credentials(self, pair: KeyPair) -> None:
        """Writes the root key pair to a file for the operator, unless the file has it."""
        fields = {"access_key": pair.access_key, "secret_key": pair.secret_key}
        data = json.dumps(fields, indent=2).encode() + b"\n"
        with suppress(OSError):
            if read_mirrored(self.path / CREDENTIALS_FILE) == data:
                return
        write_mirrored(self.path / CREDENTIALS_FILE, data)

    def read_authority(self, name: str = AUTHORITY_FILE) -> tuple[bytes, bytes] | None:
        """Returns the certificate and key of the certificate authority, or None if it has no file.

        Raises ConfigError if the file is unreadable.
        """
        if not exists(self.path / name):
            return None
        certificate, _, key = read_private(self.path / name).partition(_CERTIFICATE_END)
        return certificate + _CERTIFICATE_END, key

    def members_secret(self) -> bytes | None:
        """Returns the secret that only the cluster's members share, or None if this node has no authority file."""
        authority = self.read_authority()
        if authority is None:
            return None
        _, key = authority
        return derive_members_secret(key)

    def archive_former_store(self) -> None:
        """Moves a former store's files into a new subdirectory, which remains usable as its state directory."""
        files = [self.path / name for name in _FILES_OF_A_STORE]
        present = [path for path in files if exists(path)]
        if present:
            aside = _unused(self.path / "former")
            aside.mkdir(mode=0o700)
            for path in present:
                rename_mirrored(path, aside / path.name)
        # The next store makes a mirror of its own.
        shutil.rmtree(self.path / MIRROR, ignore_errors=True)


def find_volume(drive: Path) -> Path:
    """Returns the directory that the operator has provided for a drive: DIR of `node start DIR`, or the drive. Pure."""
    if drive.name != DEFAULT_DRIVE:
        return drive
    home = drive.parent
    return home.parent if home.name == HIDDEN_HOME else home


def derive_members_secret(authority_key: bytes) -> bytes:
    """Derives the key that all members share from the private key (PEM) of the cluster's certificate authority."""
    return hmac.digest(authority_key, b"master key", "sha256")


def _read_key(path: Path) -> bytes:
    try:
        key = bytes.fromhex(read_mirrored(path).decode().strip())
    except FileNotFoundError:
        raise SealedError(f"{path} is missing") from None
    except (OSError, ValueError) as error:
        raise SealedError(f"{path} cannot be read: {error}") from error
    if len(key) != KEY_BYTES:
        raise SealedError(f"{path} does not hold a valid master key")
    return key


def _find_key(path: Path) -> bytes | None:
    """Returns the master key in a file, or None if that is missing, unreadable or malformed."""
    with suppress(SealedError):
        return _read_key(path)
    return None


def _encode_key(key: bytes) -> bytes:
    return key.hex().encode() + b"\n"


def _unused(path: Path) -> Path:
    """Returns `path`, with a numeric suffix if it already exists."""
    number = 1
    free = path
    while exists(free):
        number += 1
        free = path.with_name(f"{path.name}-{number}")
    return free
