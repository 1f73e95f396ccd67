"""Defines the ids of nodes, drives, buckets and bodies.

They are drawn from a clock and a random source of the caller.
"""

from random import Random
from typing import NewType

# 16 random bytes, new at every creation: a bucket that is created again under the same name has another id.
BucketId = NewType("BucketId", bytes)
# 16 bytes: hlc48 ‖ proposer32 ‖ rand48; one for each body of a PUT or part, never reused.
DataId = NewType("DataId", bytes)
OpId = NewType("OpId", bytes)  # 16 random bytes, one per client request
UploadId = NewType("UploadId", bytes)  # 16 random bytes
DriveId = NewType("DriveId", bytes)  # 16 random bytes, made when a drive is formatted
NodeId = NewType("NodeId", int)  # 32 bits
ClusterId = NewType("ClusterId", bytes)  # 16 random bytes
RowKey = NewType("RowKey", bytes)  # a register's name on a drive; see register.keys

# The account that every cluster has. It has the root key pair, and everything where no other account was made.
DEFAULT_ACCOUNT = "root"

# The namespace of the system registers: layout, buckets, root keys.
SYSTEM_BUCKET = BucketId(bytes(16))


def principal_id(name: str, unique: bytes) -> str:
    """Returns the id of a user or an account, to which grants are bound: "NAME:HEX", or "root" for that account."""
    return f"{name}:{unique.hex()}" if unique else name


def principal_name(principal: str) -> str:
    """Returns the name in the id of a user or an account."""
    return principal.partition(":")[0]


def new_data_id(hlc_ms: int, proposer: int, rng: Random) -> DataId:
    """A data id whose first six bytes are the hybrid clock in ms, so that ids sort by time.

    `proposer`: the random id of this process. Its low 32 bits keep the ids of different processes apart.
    """
    process = (proposer & 0xFFFF_FFFF).to_bytes(4, "big")
    return DataId(hlc_ms.to_bytes(6, "big") + process + rng.randbytes(6))


def data_id_hlc(data_id: DataId) -> int:
    """The hybrid clock, in ms, at which the data id was drawn."""
    return int.from_bytes(data_id[:6], "big")
