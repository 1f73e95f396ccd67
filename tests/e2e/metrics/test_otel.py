"""A node sends spans and metrics that an OTLP receiver can decode, and is unaffected when the receiver is down."""

import contextlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from cluster.base.errors import ConfigError
from ext.loading import load_extensions
from tests.support.e2e.node import running_node
from tests.support.metrics.traffic import ask
from tests.support.waiting import eventually

TRACE, PARENT = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"


class Receiver(BaseHTTPRequestHandler):
    """Decodes OTLP with the classes that are generated from its specification."""

    def do_POST(self):
        body, server = self.rfile.read(int(self.headers["Content-Length"])), self.server
        server.is_working.wait()
        if self.path == "/v1/traces":
            for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                server.spans += resource.scope_spans[0].spans
        elif self.path == "/v1/metrics":
            (resource,) = ExportMetricsServiceRequest.FromString(body).resource_metrics
            server.metrics = {metric.name: metric for metric in resource.scope_metrics[0].metrics}
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def receiving():
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.spans, server.metrics, server.is_working = [], {}, threading.Event()
        server.is_working.set()
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            server.is_working.set()
            server.shutdown()
            thread.join()


def attributes_of(item):
    return {one.key: getattr(one.value, one.value.WhichOneof("value")) for one in item.attributes}


def traced(flags, trace=TRACE):
    return {"traceparent": f"00-{trace}-{PARENT}-{flags}"}


@pytest.mark.long
@pytest.mark.e2e
def test_spans_and_metrics_reach_the_collector_and_its_outage_harms_nothing(tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "2")
    config = tmp_path / "storectl.toml"
    with receiving() as receiver:
        config.write_text(
            '[node]\nextensions = ["otel"]\n[ext.otel]\nsample_ratio = 1\nmetrics_seconds = 1\n'
            f'endpoint = "http://127.0.0.1:{receiver.server_port}"\n'
        )
        with running_node(
            tmp_path, drives=1, arguments=(f"--config={config}", "--workers=3")
        ) as node:
            ask(node, "PUT", "/bucket", headers={"traceparent": "invalid"})
            ask(node, "PUT", "/bucket/unsampled", b"x", headers=traced("00"))
            ask(node, "PUT", "/bucket/key", b"hello", headers=traced("01"))
            eventually(lambda: check_spans(receiver.spans))
            eventually(lambda: check_metrics(receiver.metrics))

            receiver.is_working.clear()  # it accepts connections, and never answers
            for _ in range(10):
                assert ask(node, "GET", "/bucket/key") == b"hello"
            node.wait_logged("OtlpExportFails")
            receiver.is_working.set()
            node.wait_logged("OtlpExportResumed")

            def has_resumed():
                ask(node, "HEAD", "/bucket")
                assert "S3.HeadBucket" in [span.name for span in receiver.spans]

            eventually(has_resumed)
            receiver.is_working.clear()
            assert node.stop() == 0
            assert "Traceback" not in node.log.read_text()


def check_spans(spans):
    assert sorted(span.name for span in spans) == ["S3.CreateBucket", "S3.PutObject"]
    root, child = sorted(spans, key=lambda span: span.name)
    assert (root.parent_span_id, root.kind) == (b"", Span.SPAN_KIND_SERVER)
    assert (child.trace_id.hex(), child.parent_span_id.hex()) == (TRACE, PARENT)
    assert root.start_time_unix_nano < child.start_time_unix_nano < child.end_time_unix_nano
    expected = {"aws.s3.key": "key", "http.response.status_code": 200, "http.request.body.size": 5}
    assert attributes_of(child).items() >= expected.items()


def check_metrics(metrics):
    assert "storectl_s3_upload_size_bytes" in metrics
    (sizes,) = metrics["storectl_s3_upload_size_bytes"].histogram.data_points
    assert (sizes.count, sizes.sum, sizes.bucket_counts[0]) == (2, 6, 2)
    assert len(sizes.bucket_counts) == len(sizes.explicit_bounds) + 1
    requests = metrics["storectl_s3_requests_total"].sum
    by_operation = {attributes_of(one)["operation"]: one.as_double for one in requests.data_points}
    assert (requests.is_monotonic, by_operation) == (True, {"CreateBucket": 1, "PutObject": 2})
    assert metrics["storectl_drive_up"].gauge.data_points[0].as_double == 1


@pytest.mark.parametrize("settings", [{"endpoint": "collector:4318"}, {"sample_ratio": 2}])
def test_bad_settings_are_refused(settings):
    with pytest.raises(ConfigError, match=r"\[ext\.otel\]"):
        load_extensions(["otel"], {"otel": settings})


def test_metrics_cannot_be_exported_if_nothing_counts_them():
    with pytest.raises(ConfigError, match="'otel' needs 'metrics'"):
        load_extensions(["otel"], {}, disabled=["metrics"])
    assert "otel" in load_extensions(["otel"], {"otel": {"metrics_seconds": 0}}, ["metrics"])
