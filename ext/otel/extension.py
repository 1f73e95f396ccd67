"""Assembles the extension, and checks its settings."""

from typing import Annotated

import msgspec

from cluster.base.errors import ConfigError
from cluster.base.extras import advise_extra
from ext.api import Extension
from s3.answered import Answered
lazy from ext.otel.metrics import MetricsExport
lazy from ext.otel.traces import RequestSpans


class OtelSettings(msgspec.Struct, frozen=True):
    """The table [ext.otel]. The standard variables OTEL_EXPORTER_OTLP_* give headers, certificates and timeouts.

    Attributes:
        endpoint: The collector's URL without a path for the signal. If it is empty, those variables give it, too.
        sample_ratio: The share of the requests without a traceparent header that get a span.
        metrics_seconds: The time between two exports of the metrics. 0 exports none.
    """

    endpoint: Annotated[str, msgspec.Meta(pattern=r"^(https?://[^/\s]+\S*)?$")] = ""
    sample_ratio: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.01
    metrics_seconds: Annotated[float, msgspec.Meta(ge=0)] = 60.0

    def url_for(self, signal: str) -> str | None:
        """Returns the URL for "traces" or "metrics", or None if the exporter is to choose it."""
        return f"{self.endpoint.rstrip('/')}/v1/{signal}" if self.endpoint else None


def setup_otel(settings: OtelSettings) -> Extension:
    """Returns the extension. Raises ConfigError if its libraries are not installed."""
    try:
        return _assemble(settings)
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"the extension 'otel' needs {error.name}: {advise_extra('otel')}"
        ) from error


def _assemble(settings: OtelSettings) -> Extension:
    spans = RequestSpans(settings.url_for("traces"), settings.sample_ratio)
    if not settings.metrics_seconds:
        return Extension(consumers={Answered: spans.add})
    metrics = MetricsExport(settings.url_for("metrics"), settings.metrics_seconds)
    return Extension(consumers={Answered: spans.add}, requires=["metrics"], task=metrics.run)
