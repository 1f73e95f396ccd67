"""What an extension needs inside a node. See docs/extending.md.

Run as a program, it prints the directory that a type checker needs on its path.
"""

from storectl._private import claim_server_packages, find_server_directory

claim_server_packages()

from cluster.access.key_server import KeyServer, KeyServerError
from cluster.admin.api.base import AdminCaller, AdminError, AdminRequest, AdminResponse
from cluster.admin.service import AdminCall, AdminContext, AdminOperation
from cluster.base.errors import ClusterError, ConfigError, NotFoundError, UnavailableError
from cluster.base.meters import CounterMeter, GaugeMeter, HistogramMeter
from cluster.base.supervision import Emit
from cluster.feed.limit import Overflow, QueueOwner
from cluster.feed.model import ObjectChange, SubscriberUnavailableError
from cluster.node.coordinator import Coordinator
from cluster.node.queries import ProcessQuery
from cluster.node.running import Node
from cluster.objects.model import Bucket, version_text
from cluster.register.changes import Resubscribe, Subscription
from cluster.register.records import ChangeKind
from ext.api import Extension
from ext.notifications.dialects import EventDialect, EventFacts
from ext.site import AdminSite, ListenerSite, S3PortSite, WebCaller
from s3.answered import Answered, RequestTrace
from s3.buckets.extension_settings import ExtensionSetting
from s3.buckets.settings import change_settings
from s3.delegation import S3Call, S3Caller
from s3.dialect import GetBucket, S3Dialect
from s3.errors import S3Error
from s3.objects.causes import CauseName, decode_details
from s3.operations import BUCKET, OBJECT, SERVICE, S3Operation
from s3.ops.updates import write_settings
from s3.protocol.documents import parse_document
from s3.protocol.messages import (
    BytesBody,
    Headers,
    RequestBody,
    RequestHead,
    Response,
    read_short_body,
)
from s3.protocol.router import Route
from s3.query_protocol import QueryError, QueryService
from s3.request import Context, DefaultCors, Identity, Need, Parsed, S3Request, find_bucket
from s3.service import HostClaim, HostHandler, RunAnonymously

__all__ = [
    "BUCKET",
    "OBJECT",
    "SERVICE",
    "AdminCall",
    "AdminCaller",
    "AdminContext",
    "AdminError",
    "AdminOperation",
    "AdminRequest",
    "AdminResponse",
    "AdminSite",
    "Answered",
    "Bucket",
    "BytesBody",
    "CauseName",
    "ChangeKind",
    "ClusterError",
    "ConfigError",
    "Context",
    "Coordinator",
    "CounterMeter",
    "DefaultCors",
    "Emit",
    "EventDialect",
    "EventFacts",
    "Extension",
    "ExtensionSetting",
    "GaugeMeter",
    "GetBucket",
    "Headers",
    "HistogramMeter",
    "HostClaim",
    "HostHandler",
    "Identity",
    "KeyServer",
    "KeyServerError",
    "ListenerSite",
    "Need",
    "Node",
    "NotFoundError",
    "ObjectChange",
    "Overflow",
    "Parsed",
    "ProcessQuery",
    "QueryError",
    "QueryService",
    "QueueOwner",
    "RequestBody",
    "RequestHead",
    "RequestTrace",
    "Response",
    "Resubscribe",
    "Route",
    "RunAnonymously",
    "S3Call",
    "S3Caller",
    "S3Dialect",
    "S3Error",
    "S3Operation",
    "S3PortSite",
    "S3Request",
    "SubscriberUnavailableError",
    "Subscription",
    "UnavailableError",
    "WebCaller",
    "change_settings",
    "decode_details",
    "find_bucket",
    "parse_document",
    "read_short_body",
    "version_text",
    "write_settings",
]

if __name__ == "__main__":
    print(find_server_directory())  # noqa: T201
