"""The message classes of storectl_objects.proto.

They are built from the descriptor that protoc compiles from that file. Unlike generated code, a descriptor works with
every version of protobuf. `make docs` compiles it, and a test fails if it is stale.
"""

from importlib.resources import files
from types import SimpleNamespace

from google.protobuf import (
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    timestamp_pb2 as _timestamp_pb2,  # noqa: F401 - the schema imports it
)

_COMPILED = files("ext.grpc").joinpath("storectl_objects.binpb").read_bytes()
(_SOURCE,) = descriptor_pb2.FileDescriptorSet.FromString(_COMPILED).file
_FILE = descriptor_pool.Default().AddSerializedFile(_SOURCE.SerializeToString())

OBJECTS_SERVICE = _FILE.services_by_name["Objects"]
PROTO = SimpleNamespace(
    **{
        name: message_factory.GetMessageClass(descriptor)
        for name, descriptor in _FILE.message_types_by_name.items()
    }
)
