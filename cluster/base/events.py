"""Delivers the events of one process to their consumers: the log, and extensions such as metrics or an audit log.

An event is a frozen `msgspec.Struct`, defined in the module where it happens. Events are not stored. A consumer that
must not miss a change in a crash needs the change feed instead (cluster.feed).
"""

from collections.abc import Callable
from typing import Any

from cluster.base.supervision import TaskFailed


class EventBus:
    """A dispatcher that calls an event's consumers in order of subscription. Call the bus to publish an event."""

    def __init__(self) -> None:
        self._subscriptions: list[tuple[type, Callable[[Any], None]]] = []
        self._consumers: dict[type, tuple[Callable[[Any], None], ...]] = {}

    def subscribe[E](self, kind: type[E], consumer: Callable[[E], None]) -> None:
        """Registers `consumer` for all later events of the class `kind` or a subclass. `object` selects all events.

        The consumer runs synchronously in the publisher, so it must not block. It should hand slow work to a task
        through a bounded queue.
        """
        self._subscriptions.append((kind, consumer))
        self._consumers = {}

    def __call__(self, event: object) -> None:
        """Publishes an event. If a consumer raises, its error is published as TaskFailed, and the others still run."""
        for consumer in self._find_consumers(type(event)):
            try:
                consumer(event)
            except Exception as error:  # noqa: BLE001 - a bug in a consumer must not fail a request
                if not isinstance(event, TaskFailed):
                    self(TaskFailed(task=f"a consumer of {type(event).__name__}", error=error))

    def _find_consumers(self, kind: type) -> tuple[Callable[[Any], None], ...]:
        """Returns the consumers of a class of events, in order of subscription. The result is cached."""
        consumers = self._consumers.get(kind)
        if consumers is None:
            consumers = tuple(
                consumer for wanted, consumer in self._subscriptions if issubclass(kind, wanted)
            )
            self._consumers[kind] = consumers
        return consumers
