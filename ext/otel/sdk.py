"""What traces and metrics share of the OpenTelemetry SDK: the description of this process, and the SDK's errors."""

import logging
import os
import socket

from opentelemetry.sdk.resources import OTELResourceDetector, Resource

from cluster.base.version import __version__

SCOPE_NAME = "storectl"


class _LastMessage(logging.Handler):
    """Keeps the SDK's latest complaint. By default it would print each, and block if nobody reads standard error."""

    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        # A warning gives the cause, and the error after the last retry does not.
        if record.levelno == logging.WARNING or not self.text:
            self.text = record.getMessage()


_last_message = _LastMessage(logging.WARNING)
for _name in ("opentelemetry", "urllib3"):
    logging.getLogger(_name).addHandler(_last_message)


def take_sdk_error() -> str:
    """Returns why the latest export has failed, as far as the SDK has said."""
    text = _last_message.text
    _last_message.text = ""
    return text or "the collector did not accept the data"


def describe_process(instance: str = "") -> Resource:
    """Returns the resource of this process. OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES take precedence."""
    host = socket.gethostname()
    own = {
        "service.name": "storectl",
        "service.version": __version__,
        "service.instance.id": instance or f"{host}/{os.getpid()}",
        "host.name": host,
    }
    return Resource(own).merge(OTELResourceDetector().detect())
