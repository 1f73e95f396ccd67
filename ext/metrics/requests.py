"""Counts S3 requests. `count_request` runs once for every request, in the process that has served it."""

from cluster.base.meters import CounterMeter, HistogramMeter
from cluster.base.wakeups import Wakeup
from s3.answered import Answered
from s3.protocol.router import HEALTH
from s3.sts import STS_ACTIONS

MAX_LABELLED_BUCKETS = 100
REQUEST_COUNTED = Wakeup()  # for the task that keeps the history of the traffic
_UPLOADS = frozenset({"PutObject", "UploadPart"})

S3_REQUESTS = CounterMeter(
    "s3_requests_total",
    "S3 requests that have ended, without health checks. Status 499 means that a request was cancelled.",
    "operation",
    "status",
)
S3_FIRST_BYTE = HistogramMeter(
    "s3_time_to_first_byte_seconds",
    "The time from the head of a request until its response began. It includes the upload of a body.",
    "operation",
)
S3_RECEIVED = CounterMeter(
    "s3_received_bytes_total", "Bytes of request bodies, counted when a request ends.", "operation"
)
S3_SENT = CounterMeter(
    "s3_sent_bytes_total", "Bytes of response bodies, counted when a request ends.", "operation"
)
_DURATION = HistogramMeter(
    "s3_request_duration_seconds",
    "The time from the head of a request until its whole response was sent.",
    "operation",
)
_ERRORS = CounterMeter("s3_errors_total", "Responses with an S3 error code.", "code")
_INCOMPLETE = CounterMeter(
    "s3_incomplete_responses_total",
    "Requests whose response was not sent completely, because the client left or the object could not be read.",
)
_ANONYMOUS = CounterMeter("s3_anonymous_requests_total", "Successful requests without a signature.")
_UPLOAD_SIZE = HistogramMeter(
    "s3_upload_size_bytes",
    "The size of the bodies of successful PutObject and UploadPart requests.",
    bounds=[1024 * 4**power for power in range(12)],
)
_STS = CounterMeter(
    "sts_requests_total",
    "Requests to STS that succeeded, were refused, or failed.",
    "action",
    "result",
)
_HEALTH_CHECKS = CounterMeter("health_checks_total", "Requests to the health endpoints.", "status")
_BUCKET_REQUESTS = CounterMeter(
    "bucket_requests_total",
    "Successful requests to a bucket.",
    "bucket",
    limit=MAX_LABELLED_BUCKETS,
)
_BUCKET_RECEIVED = CounterMeter(
    "bucket_received_bytes_total",
    "Bytes of the bodies of successful requests to a bucket.",
    "bucket",
    limit=MAX_LABELLED_BUCKETS,
)
_BUCKET_SENT = CounterMeter(
    "bucket_sent_bytes_total",
    "Bytes of successful responses from a bucket.",
    "bucket",
    limit=MAX_LABELLED_BUCKETS,
)


def count_request(event: Answered) -> None:
    """Updates the meters for a request that has ended."""
    name = event.operation
    status = event.status
    if name == HEALTH.operation:
        _HEALTH_CHECKS.add(1, (str(status),))
        return
    operation = (name,)
    received = event.received_bytes
    sent = event.sent_bytes
    REQUEST_COUNTED.set()
    S3_REQUESTS.add(1, (name, str(status)))
    S3_FIRST_BYTE.observe(event.first_byte_seconds, operation)
    _DURATION.observe(event.seconds, operation)
    if received:
        S3_RECEIVED.add(received, operation)
    if sent:
        S3_SENT.add(sent, operation)
    if not event.is_complete:
        _INCOMPLETE.add()
    if name in STS_ACTIONS:
        is_provider_down = event.code == "IDPCommunicationError"  # which has the status 400
        _STS.add(1, (name, "failed" if is_provider_down else result_of(status)))
    if status < 400:
        _count_success(event)
    elif event.code is not None:
        _ERRORS.add(1, (event.code,))


def result_of(status: int) -> str:
    """Returns the label for the HTTP status of an attempt to authenticate. "failed" is not the client's fault."""
    if status < 400:
        return "succeeded"
    if status == 429:
        return "limited"
    return "refused" if status < 500 else "failed"


def _count_success(event: Answered) -> None:
    """Only successful requests name a bucket, so that strangers cannot use up the labels with invented names."""
    if event.access_key is None:
        _ANONYMOUS.add()
    if event.operation in _UPLOADS:
        _UPLOAD_SIZE.observe(event.received_bytes)
    if event.bucket is not None:
        bucket = (event.bucket,)
        _BUCKET_REQUESTS.add(1, bucket)
        if event.received_bytes:
            _BUCKET_RECEIVED.add(event.received_bytes, bucket)
        if event.sent_bytes:
            _BUCKET_SENT.add(event.sent_bytes, bucket)
