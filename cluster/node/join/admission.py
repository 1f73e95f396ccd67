"""Defines how an operator wants a node to come into a cluster, and the result: an Admission.

That stays in the state directory until the drives are formatted, so that a start that is cut off goes on where it was.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import attrs
import msgspec

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.slots.start_plan import AssignedNames
from cluster.layout.document import Layout, decode_layout
from cluster.node.join.server import JoinServer
from cluster.node.join.tokens import TokenUse
from cluster.state.directory import ADMISSION_FILE, StateDirectory
from cluster.state.secrets import write_private

# Serves the admin socket while the first node waits for the others, so that the operator can make tokens.
BootstrapAdmin = Callable[[JoinServer], AbstractAsyncContextManager[None]]


class Admission(msgspec.Struct, frozen=True, array_like=True):
    """What a new member has to remember until its drives are formatted. It lies in the state directory."""

    node: int
    drives: tuple[bytes, ...]  # in the order of the directories that were named
    encoded_layout: bytes
    uses: tuple[TokenUse, ...] = ()  # of the tokens that the first nodes have come with

    @property
    def layout(self) -> Layout:
        """The layout that names the node, with or without its drives."""
        return decode_layout(self.encoded_layout)

    @property
    def names(self) -> AssignedNames:
        """The ids and places of the node's drives in the layout."""
        layout = self.layout
        return AssignedNames(
            cluster=layout.cluster, node=NodeId(self.node), code=f"{layout.k}+{layout.m}",
            drives=tuple(map(DriveId, self.drives)),
        )  # fmt: skip


_ADMISSION = msgspec.msgpack.Decoder(Admission)


def read_admission(state: StateDirectory) -> Admission | None:
    """Reads the node's admission. None: its drives are formatted, or it never joined. Raises ConfigError."""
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
    """Store it until the drives know everything. Returns it."""
    write_private(state.path / ADMISSION_FILE, msgspec.msgpack.encode(admission))
    return admission


@attrs.frozen(kw_only=True)
class JoinOptions:
    """The seeds and the token that the operator gives to a new node."""

    seeds: tuple[str, ...]
    token: str = attrs.field(repr=False)  # empty: there is none, and a restart needs none


@attrs.frozen(kw_only=True)
class StartOptions:
    """The options of one start, beside the settings."""

    bootstrap: int = 0  # form a new store of so many nodes; 0: only where there never was one
    join: JoinOptions | None = None
    bootstrap_admin: BootstrapAdmin | None = None

    @property
    def seeds(self) -> tuple[str, ...]:
        """The addresses of members that the operator has given."""
        return self.join.seeds if self.join is not None else ()

    @property
    def wants_peers(self) -> bool:
        """Whether the node shall form a cluster with others, or join one."""
        return self.join is not None or self.bootstrap > 1
