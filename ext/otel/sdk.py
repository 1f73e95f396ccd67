"""What traces and metrics share of the OpenTelemetry SDK: the description of this process, TLS, and errors."""

import logging
import os
import re
import socket
import ssl
from typing import Any

from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from requests import Session
from requests.adapters import HTTPAdapter

from cluster.base.tls_client import INCLUDED_FLAGS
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


class _TlsAdapter(HTTPAdapter):
    """Gives connections a context without the strict flag. The SDK adds the certificates to it."""

    def __init__(self) -> None:
        super().__init__()
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.verify_flags |= INCLUDED_FLAGS

    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context}


def make_session() -> Session | None:
    """Returns the session for an exporter, or None if the variables of the SDK name a plug-in that provides it."""
    if any(re.fullmatch("OTEL_PYTHON_.*_CREDENTIAL_PROVIDER", name) for name in os.environ):
        return None
    session = Session()
    session.mount("https://", _TlsAdapter())
    return session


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
