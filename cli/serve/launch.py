"""What a short form of the start command adds to the settings of a node: `node start DIR`, or `server`."""

import socket
import textwrap
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import attrs

from cluster.base.presence import is_visible
from cluster.state.config import OR_ANY_PORT, Config
from cluster.state.directory import CREDENTIALS_FILE

if TYPE_CHECKING:
    import trio

    from cli.declared.steps import PlanStep
    from cluster.admin.service import AdminService
    from cluster.node.coordinator import Coordinator
    from ext.api import Extension
    from s3.delegation import DelegatedS3
    from s3.protocol.messages import Handler

ADMIN_PORT = 9900
_WIDTH = 100  # columns of the greeting
# Given the state directory of a running node, returns the steps of a declaration. See cli.declared.planning.
Planner = Callable[[Path], Sequence["PlanStep"]]


class VolumeImport(Protocol):
    """The import of the volumes on which a node is started. See cli.minio.volume_import."""

    def connect(self, core: Coordinator) -> None:
        """Lets the store of this process reach the volumes. It must precede any use of that store."""
        ...

    def hold(self, service: Handler, domains: Sequence[str], is_open: trio.Event) -> Handler:
        """Returns the handler of the S3 port until `is_open` is set."""
        ...

    async def run(
        self,
        service: AdminService,
        s3: DelegatedS3,
        config: Config,
        *,
        task_status: trio.TaskStatus[None],
    ) -> None:
        """Reports that it has started once the node may serve clients. An error that it raises ends the node."""
        ...


@attrs.frozen(kw_only=True)
class Launch:
    """The additions of one command.

    Attributes:
        directories: The directories that hold the drives and the state. See cli.serve.directories.
        adjust: Completes the settings whenever they have been loaded. Raises ConfigError.
        extensions: Further extensions, by name.
        planners: The declarations to apply before the node serves clients, by their names in the log.
        volume_import: The import of the directories, if they hold files of MinIO's.
        last_use_ms: When MinIO last used them, or 0.
        events: What the command wants to have logged.
        adopts_root: Whether a single node stores a root key pair that has changed, instead of refusing it.
        redirects_browsers: Whether browsers at the S3 port are sent to the console. `server` has its own rules.
        greets: Whether the node prints its addresses to standard output.
        prints_api_line: Whether a node that greets also prints `API: URL` to standard error, for programs that wait
            for this line of MinIO's.
        s3_sockets: The sockets of `node.listen`, if the command has opened them already.
    """

    directories: Sequence[Path] = ()
    adjust: Callable[[Config], Config] = lambda config: config
    extensions: Mapping[str, Extension] = attrs.field(factory=dict)
    planners: Mapping[str, Planner] = attrs.field(factory=dict)
    volume_import: VolumeImport | None = None
    last_use_ms: int = 0
    events: Sequence[object] = ()
    adopts_root: bool = False
    redirects_browsers: bool = True
    greets: bool = False
    prints_api_line: bool = False
    s3_sockets: Sequence[socket.socket] = ()


PLAIN_LAUNCH = Launch()


def console_address(port: int = ADMIN_PORT) -> str:
    """Returns a value of `admin.listen` for this machine alone, with this port or else any free one."""
    return f"127.0.0.1:{port}{OR_ANY_PORT}"


def describe_node(endpoint: str, admin_url: str | None, state: Path, warning: str) -> str:
    """Returns the text with which a node greets."""
    console = f"  console    {admin_url}  (sign in with the root keys)\n" if admin_url else ""
    keys = f"  root keys  in {state / CREDENTIALS_FILE}\n"
    if not is_visible(state / CREDENTIALS_FILE):  # as with a key server
        keys = ""
    caution = f"{textwrap.fill(f'Warning: {warning}.', _WIDTH)}\n\n" if warning else ""
    return f"\nstorectl is running.\n\n  endpoint   {endpoint}\n{console}{keys}\n{caution}"
