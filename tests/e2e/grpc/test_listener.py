"""TLS, the standard services, the limits and the stop of the gRPC listener."""

import contextlib
import queue
import signal
import socket

import grpc
import pytest
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)

from cli import exits
from cluster.base.capacity import memory_bytes
from cluster.state.config import Config
from ext.grpc.limits import MAX_ANONYMOUS_CALLS, fit_grpc_limits
from tests.e2e.grpc.schema import DESCRIPTOR, run_protoc
from tests.support.certificates import make_files
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.grpc.client import (
    GRPC_LISTENER,
    MIB,
    TIMEOUT,
    ObjectsClient,
    address_of,
    failing,
    new_token,
)
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
LIMITS = fit_grpc_limits(Config().grpc_max_calls, memory_bytes())
OWN_CONNECTION = ("grpc.use_local_subchannel_pool", 1)


@contextlib.contextmanager
def started(root, **settings):
    node = NodeProcess(root, 1, "AKGRPC", "some-secret-key", GRPC_LISTENER)
    node.settings = NO_RESERVE | {f"STORECTL_{name}": str(one) for name, one in settings.items()}
    node.start()
    try:
        yield node
    finally:
        if node.process is not None:
            node.kill()


def health_of(channel, service=""):
    status = HealthStub(channel).Check(HealthCheckRequest(service=service), TIMEOUT).status
    return HealthCheckResponse.ServingStatus.Name(status)


@contextlib.contextmanager
def silent_calls(channel, path, count, metadata=()):
    """Yields calls that never send a message."""
    ends = queue.SimpleQueue()
    stub = channel.stream_stream(path)
    try:
        yield [stub(iter(ends.get, None), TIMEOUT, metadata) for _ in range(count)]
    finally:
        for _ in range(count):
            ends.put(None)


def test_the_compiled_schema_is_current(tmp_path):
    run_protoc(f"--descriptor_set_out={tmp_path / 'new'}")
    assert (tmp_path / "new").read_bytes() == DESCRIPTOR.read_bytes(), "run `make docs`"


def test_tls_the_standard_services_and_a_graceful_stop(tmp_path):
    def connect():
        credentials = grpc.ssl_channel_credentials((tmp_path / "cert.pem").read_bytes())
        return grpc.secure_channel(address_of(node), credentials, [OWN_CONNECTION])

    make_files(tmp_path)
    files = {"S3_TLS_CERTIFICATE": tmp_path / "cert.pem", "S3_TLS_KEY": tmp_path / "key.pem"}
    with started(tmp_path, **files, S3_STOP_SECONDS=TIMEOUT, S3_HEAD_SECONDS=TIMEOUT) as node:
        with grpc.insecure_channel(address_of(node)) as plain, failing("UNAVAILABLE"):
            health_of(plain)
        with connect() as channel:
            assert health_of(channel, "storectl.v1.Objects") == "SERVING"
            with failing("NOT_FOUND"):
                health_of(channel, "other")
            database = ProtoReflectionDescriptorDatabase(channel)
            for service in database.get_services():
                assert database.FindFileContainingSymbol(service).service
            with failing("INVALID_ARGUMENT", "exceeds"):
                health_of(channel, "x" * 5000)
            path = "/grpc.health.v1.Health/Check"
            with contextlib.ExitStack() as stack:
                calls = []
                while len(calls) <= MAX_ANONYMOUS_CALLS:
                    other = stack.enter_context(connect())
                    calls += stack.enter_context(silent_calls(other, path, LIMITS.streams))
                block_until(lambda: sum(not call.done() for call in calls) == MAX_ANONYMOUS_CALLS)
                assert health_of(channel) == "SERVING"

        make_files(tmp_path, "renewed")
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged("CertificateRead")
        with connect() as channel:
            client = ObjectsClient(channel, new_token(node).token)
            client.CreateBucket(bucket="bucket")
            with client.open_put(bucket="bucket", key="key") as (send, future):
                health = HealthStub(channel).Watch(HealthCheckRequest(), TIMEOUT)
                watch = client.Watch(bucket="bucket")
                assert (next(health).status, next(watch).events) == (
                    HealthCheckResponse.SERVING,
                    [],
                )
                node.process.send_signal(signal.SIGTERM)
                assert next(health).status == HealthCheckResponse.NOT_SERVING
                with failing("UNAVAILABLE", "stopping"):
                    list(watch)
                send(data=b"in time", last=True)
                assert future.result().size == 7
        assert node.wait_stopped() == 0
        assert all(line.startswith("20") for line in node.log.read_text().splitlines())


@pytest.mark.long
def test_slow_callers_are_cancelled_and_cannot_delay_a_stop(tmp_path):
    short = dict.fromkeys(("S3_HEAD_SECONDS", "S3_STOP_SECONDS"), 2)
    short |= dict.fromkeys(("S3_UPLOAD_PAUSE_SECONDS", "S3_DOWNLOAD_PAUSE_SECONDS"), 4)
    admin = {
        "ADMIN_LISTEN": ADMIN_LISTENER["STORECTL_ADMIN_LISTEN"],
        "ADMIN_METRICS_PUBLIC": "true",
    }
    with started(tmp_path, **short, **admin, GRPC_MAX_CALLS=3) as node:
        address, token = address_of(node), new_token(node).token
        host, port = address.split(":")
        options = [OWN_CONNECTION, ("grpc.http2.bdp_probe", 0)]
        with (
            grpc.insecure_channel(address, options) as channel,
            grpc.insecure_channel(address, options) as second,
            socket.create_connection((host, int(port)), TIMEOUT) as mute,
        ):
            client, other = ObjectsClient(channel, token), ObjectsClient(second, token)
            client.CreateBucket(bucket="bucket")
            client.put("bucket", "large", bytes(16 * MIB))
            head = "/storectl.v1.Objects/Head"
            with silent_calls(second, head, 1) as (stranger,):
                assert stranger.code().name == "UNAUTHENTICATED"
            # The first scrape is slow, and the calls below are in flight only for seconds.
            Scraper(node).has("grpc_calls_in_flight", 0)
            with (
                silent_calls(second, "/grpc.health.v1.Health/Check", 1) as (anonymous,),
                silent_calls(channel, head, 1, client.metadata) as (silent,),
                client.open_put(bucket="bucket", key="slow") as (_, upload),
            ):
                download = client.Get(bucket="bucket", key="large")
                Scraper(node).has("grpc_calls_in_flight", 3)
                with failing("RESOURCE_EXHAUSTED", "grpc.max_calls"):
                    other.ListBuckets()
                assert {one.code().name for one in (anonymous, silent, upload)} == {"CANCELLED"}
                Scraper(node).has("grpc_calls_in_flight", 0)
            with failing("CANCELLED"):
                list(download)
            while mute.recv(4096):
                pass
            assert [one.key for one in other.List(bucket="bucket").objects] == ["large"]

            stalled = client.Get(bucket="bucket", key="large")
            next(stalled)
            assert node.stop() == 0
            assert "Traceback" not in node.log.read_text()


def test_calls_beyond_the_streams_of_a_connection_wait_and_are_not_refused(tmp_path):
    with started(tmp_path) as node, grpc.insecure_channel(address_of(node)) as channel:
        check = HealthStub(channel).Check
        calls = [check.future(HealthCheckRequest(), TIMEOUT) for _ in range(20 * LIMITS.streams)]
        assert {call.code().name for call in calls} == {"OK"}


def test_a_message_that_is_too_large_is_refused_before_it_is_buffered(tmp_path):
    def frame(kind, flags, stream, payload=b""):
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    fields = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/grpc.health.v1.Health/Check",
        b":authority": b"node",
        b"content-type": b"application/grpc",
        b"te": b"trailers",
    }
    # RFC 7541, 6.2.2: literal fields without indexing.
    block = b"".join(
        bytes([0, len(name), *name, len(value), *value]) for name, value in fields.items()
    )
    settings = frame(4, 0, 0)
    headers = frame(1, 4, 1, block)
    start_of_a_gibibyte = frame(0, 0, 1, b"\0" + (1 << 30).to_bytes(4) + bytes(1000))
    with started(tmp_path) as node:
        host, port = address_of(node).split(":")
        with socket.create_connection((host, int(port)), TIMEOUT) as caller:
            caller.sendall(
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + headers + start_of_a_gibibyte
            )
            answer = b""
            while b"grpc-message" not in answer and (data := caller.recv(4096)):
                answer += data
    assert b"larger than max" in answer


def test_a_node_does_not_start_if_the_port_is_in_use(tmp_path):
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as taken:
        listen = f"--grpc-listen=127.0.0.1:{taken.getsockname()[1]}"
        node = NodeProcess(tmp_path, 1, "AKGRPC", "some-secret-key", (listen,))
        node.start(wait=False)
        assert node.process.wait(TIMEOUT) != exits.OK
    assert "(grpc.listen): the port is in use" in node.log.read_text()
    assert "Traceback" not in node.log.read_text()
