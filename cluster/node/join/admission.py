"""The options with which a node bootstraps or joins a cluster, and the result of doing so: an Admission.

The Admission stays in the state directory until the drives are formatted, so that an interrupted start can resume.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager

import attrs
import msgspec

from cluster.access.key_server import KeyServer
from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.drive_lifecycle.start_plan import AssignedNames
from cluster.layout.document import Layout
from cluster.layout.encoding import decode_layout
from cluster.layout.levels import check_upgraded
from cluster.node.join.cluster_secret import ClusterSecret
from cluster.node.join.secret_history import begin_secret_history
from cluster.node.join.server import JoinServer
from cluster.node.join.tokens import TokenUse
from cluster.state.directory import ADMISSION_FILE, StateDirectory
from cluster.state.durable_files import write_private

# Serves the admin socket while the first node waits for the others, so that the operator can make tokens.
BootstrapAdmin = Callable[[JoinServer], AbstractAsyncContextManager[None]]


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """What a new member must remember until its drives are formatted."""

    node: int
    drives: tuple[bytes, ...]  # in the order of the configured directories
    encoded_layout: bytes
    uses: tuple[TokenUse, ...] = ()  # the tokens that were used during bootstrap

    @property
    def layout(self) -> Layout:
        """The layout that names the node, with or without its drives. Raises FeatureLevelError."""
        layout = decode_layout(self.encoded_layout)
        check_upgraded(layout.feature_level)
        return layout

    @property
    def names(self) -> AssignedNames:
        """The ids that were assigned to the node and its drives."""
        layout = self.layout
        return AssignedNames(
            cluster=layout.cluster,
            node=NodeId(self.node),
            code=f"{layout.k}+{layout.m}",
            drives=tuple(map(DriveId, self.drives)),
            ancestors=layout.ancestors,
        )


_ADMISSION = msgspec.msgpack.Decoder(Admission)


def read_admission(state: StateDirectory) -> Admission | None:
    """Reads the Admission. Returns None if the node never joined or has formatted its drives. Raises ConfigError."""
    path = state.path / ADMISSION_FILE
    try:
        return _ADMISSION.decode(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(
            f"{path} cannot be read ({error}): remove it, and start the node with the options of its first start"
        ) from error


def forget_admission(state: StateDirectory) -> None:
    """Removes the admission, once the drives are formatted."""
    (state.path / ADMISSION_FILE).unlink(missing_ok=True)


def keep_admission(state: StateDirectory, admission: Admission) -> Admission:
    """Stores the Admission in the state directory, and returns it."""
    begin_secret_history(state)
    write_private(state.path / ADMISSION_FILE, msgspec.msgpack.encode(admission))
    return admission


@attrs.frozen(kw_only=True)
class JoinOptions:
    """The seeds, and the token or the cluster secret, that the operator gives to a new node."""

    seeds: tuple[str, ...]
    token: str = attrs.field(repr=False)  # may be empty, since a restart needs none
    secret: ClusterSecret | None = None


@attrs.frozen(kw_only=True)
class StartOptions:
    """The options that apply to a single start, as opposed to the settings."""

    bootstrap: int = 0  # the value of --bootstrap, or 0 if it was not given
    join: JoinOptions | None = None
    bootstrap_admin: BootstrapAdmin | None = None
    take_over_from: str = ""  # the value of --take-over-from
    adopts_root: bool = False  # whether a single node stores a root key pair that has changed
    lists_all_nodes: bool = False  # whether the seeds follow the cluster as it grows
    last_use_ms: int = 0  # when another program last used the data that the node imports
    key_server: KeyServer | None = None
    # Returns the zone of a new member, in place of the setting.
    find_zone: Callable[[], Awaitable[str]] | None = None

    @property
    def seeds(self) -> tuple[str, ...]:
        """The addresses of members that the operator has given."""
        return self.join.seeds if self.join is not None else ()

    @property
    def has_lone_seed(self) -> bool:
        """Whether there is only one seed, which need not be the only node."""
        return len(self.seeds) == 1 and not self.lists_all_nodes

    @property
    def secret(self) -> ClusterSecret | None:
        """The cluster secret, if the operator has given one."""
        return self.join.secret if self.join is not None else None

    @property
    def wants_peers(self) -> bool:
        """Whether the node is to join a cluster, or to bootstrap one with other nodes."""
        return self.join is not None or self.bootstrap > 1
