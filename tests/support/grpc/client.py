"""gRPC's Python client, for a node that was started with GRPC_LISTENER."""

import contextlib
import functools
import queue
import re

import grpc
import pytest

from cli.client import send_request
from cluster.admin.api.sessions import CreateToken
from ext.grpc.schema import OBJECTS_SERVICE, PROTO

GRPC_LISTENER = ("--grpc-listen=127.0.0.1:0",)
MIB = 1 << 20
TIMEOUT = 120


def address_of(node) -> str:
    node.wait_logged("GrpcListening")
    return re.search(r"GrpcListening.* url=https?://(\S+)", node.log.read_text())[1]


def new_token(node, *actions):
    return send_request(node.state, CreateToken("test", actions=actions or ("s3:*",)))


@contextlib.contextmanager
def failing(code: str, message: str = ""):
    with pytest.raises(grpc.RpcError) as caught:
        yield
    assert (caught.value.code().name, message in caught.value.details()) == (code, True), (
        caught.value
    )


class ObjectsClient:
    """Has the methods of the service. They take the fields of their request as keywords."""

    def __init__(self, channel: grpc.Channel, token: str) -> None:
        self.channel, self.metadata = channel, [("authorization", f"Bearer {token}")]

    def __getattr__(self, name):
        return functools.partial(self._call, OBJECTS_SERVICE.methods_by_name[name])

    def _call(self, method, *, metadata=(), **fields):
        request = getattr(PROTO, method.input_type.name)(**fields)
        kind = self.channel.unary_stream if method.server_streaming else self.channel.unary_unary
        return self._stub(kind, method)(request, TIMEOUT, [*self.metadata, *metadata])

    def _stub(self, kind, method):
        path = f"/{OBJECTS_SERVICE.full_name}/{method.name}"
        decode = getattr(PROTO, method.output_type.name).FromString
        return kind(path, lambda message: message.SerializeToString(), decode)

    def start_put(self, messages, metadata=()):
        """Sends dictionaries of fields, and returns a future."""
        stub = self._stub(self.channel.stream_unary, OBJECTS_SERVICE.methods_by_name["Put"])
        requests = (PROTO.PutRequest(**fields) for fields in messages)
        return stub.future(requests, TIMEOUT, [*self.metadata, *metadata])

    @contextlib.contextmanager
    def open_put(self, **header):
        """Yields a function that sends a message, and the future of the call."""
        messages = queue.SimpleQueue()
        messages.put({"header": header})
        future = self.start_put(iter(messages.get, None))

        def send(**fields):
            messages.put(fields)
            if fields.get("last"):
                messages.put(None)

        try:
            yield send, future
        finally:
            future.cancel()
            messages.put(None)

    def put(self, bucket, key, data, headers=(), **header):
        messages = [{"header": {"bucket": bucket, "key": key, **header}}]
        messages += [{"data": data[at : at + MIB]} for at in range(0, len(data), MIB)]
        messages[-1]["last"] = True
        return self.start_put(messages, headers).result()

    def read(self, bucket, key, **fields) -> bytes:
        return b"".join(one.data for one in self.Get(bucket=bucket, key=key, **fields))
