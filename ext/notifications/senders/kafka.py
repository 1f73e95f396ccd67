"""Produces each message to a Kafka topic, and waits until all in-sync replicas have it."""

import logging
import threading
from functools import partial

import trio
from confluent_kafka import KafkaError, KafkaException, Producer

from cluster.base.timeouts import pausing_timeouts
from ext.notifications.senders.base import (
    SEND_SECONDS,
    MessageRefusedError,
    Notification,
    SenderThreads,
    TargetAccess,
    TargetDownError,
)

_POLL_SECONDS = 0.1
_LOOKUPS_PER_CONNECTION = 2  # of a broker from the URL, and of the partition's leader
_ABOUT_THE_MESSAGE = frozenset({KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.INVALID_RECORD})
# Without a logger, librdkafka writes to standard error, between the lines of the node's log.
_SILENT = logging.getLogger(__name__)
_SILENT.disabled = True


class KafkaSender:
    """A Sender whose records have the subject as their key, so that the events of an object share a partition."""

    def __init__(self, access: TargetAccess) -> None:
        settings = access.settings
        is_tls = access.scheme == "kafkas"
        self._access = access
        self._topic = settings.topic
        self._threads = SenderThreads()
        self._last_error = ""  # of a connection; the error of a message only says "timed out"
        self._polling = threading.Lock()
        protocol = "ssl" if is_tls else "plaintext"
        config = {
            "bootstrap.servers": ",".join(access.hosts),
            "client.id": "storectl",
            "security.protocol": f"sasl_{protocol}" if settings.user else protocol,
            "acks": "all",
            "linger.ms": 0,
            "partitioner": "murmur2_random",  # that of the Java client
            "message.timeout.ms": int(SEND_SECONDS * 1000),
            "error_cb": self._note_error,
            "logger": _SILENT,
        }
        if settings.user:
            config["sasl.mechanism"] = settings.sasl_mechanism or "PLAIN"
            config |= {"sasl.username": settings.user, "sasl.password": access.token}
        if settings.ca_certificates:
            config["ssl.ca.pem"] = settings.ca_certificates
        try:
            self._producer = Producer(config)
        except KafkaException as error:
            raise TargetDownError(error.args[0].str()) from error

    async def send(self, message: Notification, now: float) -> None:
        """See Sender."""
        error = await self._threads.run(partial(self._produce, message))
        if _is_unanswered(error):
            error = await self._allow_for_lookups(message, error)
        if error is None:
            self._last_error = ""
        elif error.code() in _ABOUT_THE_MESSAGE:
            raise MessageRefusedError(error.str())
        else:
            raise TargetDownError("; ".join(filter(None, (error.str(), self._last_error))))

    async def aclose(self) -> None:
        """See Sender."""
        await self._threads.run(self._close)

    async def _allow_for_lookups(
        self, message: Notification, error: KafkaError | None
    ) -> KafkaError | None:
        """Repeats a message for as long as the library's lookups may take. Raises TargetDownError if they fail.

        The library cannot be given addresses, because it learns names from the brokers. Its lookups count towards the
        timeout of a message, but continue after it.
        """
        began = trio.current_time()
        await self._threads.run(self._access.look_up_hosts)
        lookup_seconds = (trio.current_time() - began) / len(self._access.hosts)
        with pausing_timeouts():
            for _ in range(round(_LOOKUPS_PER_CONNECTION * lookup_seconds / SEND_SECONDS)):
                error = await self._threads.run(partial(self._produce, message))
                if not _is_unanswered(error):
                    break
        return error

    def _produce(self, message: Notification) -> KafkaError | None:
        reports: list[KafkaError | None] = []
        try:
            self._producer.produce(
                self._topic,
                key=message.subject,
                value=message.body,
                headers={"id": message.id},
                on_delivery=lambda error, _: reports.append(error),
            )
            while not reports:
                # A poll runs the callbacks of all threads. If two polled at once, one might wait for a report that the
                # other has already taken.
                with self._polling:
                    if not reports:
                        self._producer.poll(_POLL_SECONDS)
        except KafkaException as error:
            reports.append(error.args[0])
        return reports[0]

    def _note_error(self, error: KafkaError) -> None:
        if "brokers are down" not in error.str():  # which follows the error that gives the reason
            self._last_error = error.str()

    def _close(self) -> None:
        self._producer.purge()
        self._producer.flush(SEND_SECONDS)
        del self._producer  # which joins its threads, so it must not be left to the Trio thread


def _is_unanswered(error: KafkaError | None) -> bool:
    return error is not None and error.name() == "_MSG_TIMED_OUT"
