"""The optional extension `otel`: sends traces and metrics to an OpenTelemetry collector by OTLP over HTTP."""
