"""The id types of nodes, drives, buckets and bodies. The caller supplies the time and randomness for new ids."""

from random import Random
from typing import NewType

# 16 random bytes. A bucket that is recreated under the same name gets a different id (I20).
BucketId = NewType("BucketId", bytes)
# 16 bytes: hlc48 ‖ proposer32 ‖ rand48; one for each body of a PUT or part, never reused.
DataId = NewType("DataId", bytes)
OpId = NewType("OpId", bytes)  # 16 random bytes, one per client request
UploadId = NewType("UploadId", bytes)  # 16 random bytes
DriveId = NewType("DriveId", bytes)  # 16 random bytes, generated when a drive is formatted
NodeId = NewType("NodeId", int)  # 32 bits
PartitionId = NewType("PartitionId", int)  # see cluster.layout.partitions.Partition
ClusterId = NewType("ClusterId", bytes)  # 16 random bytes
RowKey = NewType("RowKey", bytes)  # a register's name on a drive; see register.keys

# The built-in account. It has the root key pair, and owns everything that is not assigned to another account.
DEFAULT_ACCOUNT = "root"
ROLE_MARK = "role:"  # see role_principal
LDAP_USER = "ldap:"  # begins the names of the users who stand for people of the LDAP directory

# The namespace of the system registers: layout, buckets, root keys.
SYSTEM_BUCKET = BucketId(bytes(16))
NO_DATA_ID = DataId(bytes(16))  # no body has it, and it sorts before the ids of all bodies


def principal_id(name: str, unique: bytes) -> str:
    """Returns the id of a user or an account, to which grants are bound: "NAME:HEX", or "root" for that account."""
    return f"{name}:{unique.hex()}" if unique else name


def role_principal(role: str) -> str:
    """Returns the name of a role among principals. No user can have it."""
    return ROLE_MARK + role


def principal_name(principal: str) -> str:
    """Returns the name part of a user's or account's id."""
    return principal.partition(":")[0]


def new_data_id(hlc_ms: int, proposer: int, rng: Random) -> DataId:
    """Returns a new data id. Its first six bytes are the hybrid time in milliseconds, so ids sort by time.

    `proposer` is this process's random id, whose low 32 bits distinguish the ids of different processes.
    """
    process = (proposer & 0xFFFF_FFFF).to_bytes(4, "big")
    return DataId(hlc_ms.to_bytes(6, "big") + process + rng.randbytes(6))


def data_id_hlc(data_id: DataId) -> int:
    """Returns the hybrid time, in milliseconds, at which the data id was generated."""
    return int.from_bytes(data_id[:6], "big")
