"""Handles `mc admin info`, `mc quota`, and the usage in `mc stat`."""

from contextlib import suppress

from cluster.admin.api import buckets
from cluster.admin.api.base import AdminError
from cluster.admin.api.drives import DriveInfo
from cluster.admin.api.nodes import NodeInfo
from cluster.admin.api.status import ClusterStatus, GetClusterStatus
from ext.minio.calls import MinioCall, MinioError, MinioOperation
from ext.minio.events import MINIO_TARGET_KINDS, minio_arn
from ext.minio.values import MinioQuota
from ext.notifications.api import ListTargets


async def _get_info(call: MinioCall) -> object:
    """Describes the cluster as one pool. What the caller may not read, or what needs a lost quorum, is left out."""
    status = await call.run(GetClusterStatus())
    online = sum(drive.state == "active" for drive in status.drives)
    info: dict[str, object] = {
        "mode": "online" if status.has_quorum else "offline",
        "region": call.region,
        "deploymentID": status.cluster,
        "servers": [_describe_node(node, status) for node in status.nodes],
        "backend": {
            "backendType": "Erasure",
            "onlineDisks": online,
            "offlineDisks": sum(erasure_set.drives for erasure_set in status.sets) - online,
            "standardSCParity": int(status.code.partition("+")[2]),
            "totalSets": [len(status.sets)],
            "totalDrivesPerSet": [
                max((erasure_set.drives for erasure_set in status.sets), default=0)
            ],
        },
    }
    with suppress(AdminError):
        usage = await call.run(buckets.ListBucketUsage())
        info |= {
            "buckets": {"count": len(usage)},
            "objects": {"count": sum(bucket.objects for bucket in usage)},
            "versions": {"count": sum(bucket.versions for bucket in usage)},
            "deletemarkers": {"count": sum(bucket.delete_markers for bucket in usage)},
            "usage": {"size": sum(bucket.bytes for bucket in usage)},
        }
        info["sqsARN"] = [
            minio_arn(call.region, target.name, target.settings.kind)
            for target in await call.run(ListTargets())
            if target.settings.kind in MINIO_TARGET_KINDS
        ]
    return info


def _describe_node(node: NodeInfo, status: ClusterStatus) -> object:
    return {
        "state": "online" if node.is_up else "offline",
        "endpoint": node.name,
        "version": f"storectl {node.version}",
        "network": {peer.name: "online" if peer.is_up else "offline" for peer in status.nodes},
        "drives": [
            _describe_drive(drive)
            for drive in status.drives
            if drive.node == node.node and drive.set is not None
        ],
        "poolNumber": 1,
        "poolNumbers": [1],
    }


def _describe_drive(drive: DriveInfo) -> object:
    return {
        "endpoint": f"{drive.node_name}:{drive.path}",
        "path": drive.path,
        "uuid": drive.drive,
        "state": "ok" if drive.state == "active" else drive.state,
        "totalspace": drive.total_bytes or 0,
        "usedspace": drive.used_bytes or 0,
        "availspace": drive.free_bytes or 0,
        "pool_index": 0,
        "set_index": drive.set,
        "disk_index": drive.position,
    }


async def _get_data_usage(call: MinioCall) -> object:
    """Answers with madmin's DataUsageInfo, without its histograms."""
    usage = await call.run(buckets.ListBucketUsage())
    return {
        "lastUpdate": call.received,
        "objectsCount": sum(bucket.objects for bucket in usage),
        "objectsTotalSize": sum(bucket.bytes for bucket in usage),
        "bucketsCount": len(usage),
        "bucketsUsageInfo": {
            bucket.bucket: {
                "size": bucket.bytes,
                "objectsCount": bucket.objects,
                "versionsCount": bucket.versions,
                "deleteMarkersCount": bucket.delete_markers,
            }
            for bucket in usage
        },
    }


async def _find_bucket(call: MinioCall) -> buckets.BucketInfo:
    name = call.parameter("bucket")
    for bucket in await call.run(buckets.ListAllBuckets()):
        if bucket.bucket == name:
            return bucket
    raise MinioError(404, "NoSuchBucket", "The specified bucket does not exist")


async def _set_quota(call: MinioCall) -> None:
    """Sets the limit on bytes, and keeps that on objects, which MinIO does not have."""
    bucket = await _find_bucket(call)
    quota = call.decode(MinioQuota)
    await call.run(
        buckets.SetBucketQuota(bucket.bucket, quota.size or quota.quota, bucket.quota_objects or 0)
    )


async def _get_quota(call: MinioCall) -> object:
    size = (await _find_bucket(call)).quota_bytes or 0
    return MinioQuota(size, size, "hard" if size else "")


MINIO_CAPACITY_OPERATIONS = (
    MinioOperation("GET info", _get_info, GetClusterStatus),
    MinioOperation("GET datausageinfo", _get_data_usage, buckets.ListBucketUsage),
    MinioOperation("PUT set-bucket-quota", _set_quota, buckets.SetBucketQuota),
    MinioOperation("GET get-bucket-quota", _get_quota, buckets.ListAllBuckets),
)
