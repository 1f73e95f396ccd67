"""What an extension can add to a node. docs/extending.md has an example."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import attrs
import trio

from cluster.access.key_server import KeyServer
from cluster.admin.service import AdminOperation
from cluster.base.events import EventBus
from cluster.base.supervision import Emit
from cluster.node.coordinator import Coordinator
from cluster.node.queries import ProcessQuery
from cluster.node.running import Node
from ext.site import AdminSite, ListenerSite, S3PathHandler, S3PortSite
from s3.dialect import S3Dialect
from s3.operations import S3Operation
from s3.request import DefaultCors
from s3.service import FrontPage, HostClaim

if TYPE_CHECKING:
    from starlette.routing import BaseRoute


@attrs.frozen(kw_only=True)
class Extension:
    """The parts of one extension, as returned by the function that its entry point names.

    A node is one storage process and any number of gateways. That function is called once, before they are
    forked, so each of them has its own copy of the extension's variables.

    Attributes:
        s3_operations: Served by every process. One with the name or address of a built-in operation replaces it.
        s3_paths: For the beginning of a path on the S3 port, the function that answers all path-style requests to it,
            in every process. It must authenticate them itself. Such a path no longer reaches a bucket.
        s3_services: For the name of a service of AWS, such as "iam", the function that answers the requests to / of
            the S3 port that are signed for it, in every process. It must verify the signature itself.
        s3_hosts: Takes over host names of the S3 port. It is called once in every process, and returns a HostClaim.
        s3_front_page: Answers a GET of the path / on the S3 port that has neither a signature nor a query, or returns
            None to leave it to S3.
        s3_dialect: Translates the requests that only another server accepts. A node can have only one.
        ignores_public_acls: Every new bucket starts with the Block Public Access setting IgnorePublicAcls. While a
            bucket has it, the public grants that S3 clients send are discarded.
        default_cors: Decides on the requests of browsers that concern no bucket with CORS rules.
        keeps_raw_metadata: Metadata beyond ASCII from a form is stored as UTF-8, and not as an encoded word.
        contributions: Objects for other extensions, which find them by their class with `Context.contributed`.
        key_server: Wraps the master key, once the operator has moved the store to it. A node can have only one.
        admin_operations: Served by the storage process.
        routes: Returns Starlette routes for the admin listener. It is called only if the node has one, so import
            Starlette inside it. The routes of admin operations take precedence.
        listener: Serves a port of its own in the storage process. It is started with `nursery.start`, and the node is
            ready only once it has reported that. An error that it raises ends the node.
        consumers: For a class of events, the function that is called with each such event of the process. It must not
            block. See cluster.base.events.
        queries: For a class of questions, the function that answers one in every process, given the coordinator of
            that process. It must not block. The storage process asks with `node.core.ask_processes`.
        requires: The names of other extensions without which the node must not start.
        task: Runs in the storage process for as long as the node serves, and is restarted if it raises. It gets the
            node, and a function that publishes an event.
        process_task: Runs in every process while it serves S3, and is restarted if it raises. The event is set when
            the process has answered its last request. The task must then return, and is cancelled after 10 seconds.
    """

    s3_operations: Sequence[S3Operation[Any]] = ()
    s3_paths: Mapping[bytes, S3PathHandler] = attrs.field(factory=dict)
    s3_services: Mapping[str, S3PathHandler] = attrs.field(factory=dict)
    s3_hosts: Callable[[S3PortSite], HostClaim] | None = None
    s3_front_page: FrontPage | None = None
    s3_dialect: S3Dialect | None = None
    ignores_public_acls: bool = False
    default_cors: DefaultCors | None = None
    keeps_raw_metadata: bool = False
    contributions: Sequence[object] = ()
    key_server: KeyServer | None = None
    admin_operations: Sequence[AdminOperation[Any]] = ()
    routes: Callable[[AdminSite], Sequence[BaseRoute]] | None = None
    listener: Callable[[ListenerSite], Awaitable[None]] | None = None
    consumers: Mapping[type, Callable[[Any], None]] = attrs.field(factory=dict)
    queries: Mapping[type[ProcessQuery[Any]], Callable[[Coordinator, Any], Any]] = attrs.field(
        factory=dict
    )
    requires: Sequence[str] = ()
    task: Callable[[Node, Emit], Awaitable[None]] | None = None
    process_task: Callable[[S3PortSite, trio.Event], Awaitable[None]] | None = None


def connect_consumers(log: Emit, extensions: Iterable[Extension]) -> EventBus:
    """Returns the event bus of a process, with the log and the consumers of all extensions subscribed."""
    events = EventBus()
    events.subscribe(object, log)
    for extension in extensions:
        for kind, consumer in extension.consumers.items():
            events.subscribe(kind, consumer)
    return events


def connect_queries(core: Coordinator, extensions: Iterable[Extension]) -> None:
    """Makes a process answer the queries of all extensions."""
    for extension in extensions:
        for kind, answer in extension.queries.items():
            core.queries.register(kind, partial(answer, core))
