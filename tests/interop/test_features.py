"""Sends the same S3 requests to four stores, and checks that the table in docs/features.md says what happened.

A cell says "yes" if the feature worked, "no" if a request was refused, and "no effect" if the requests were accepted
but did not have their effect. `pytest -s` prints the error behind each "no".
"""

import base64
import contextlib
import hashlib
import http.server
import json
import queue
import threading

import botocore.session
import httpx2
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.interop import other_stores
from tests.support.checkout import ROOT

pytestmark = pytest.mark.interop
PAGE = ROOT / "docs/features.md"
HTTP = {"trust_env": False, "timeout": 60}


class Probes:
    """Each probe gets an empty bucket, and returns whether the feature had its effect."""

    def __init__(self, s3, store, messages, bucket):
        self.s3, self.store, self.messages, self.bucket = s3, store, messages, bucket
        self.url = f"{store.endpoint}/{bucket}/key"

    def call(self, operation, **arguments):
        return getattr(self.s3, operation)(Bucket=self.bucket, **arguments)

    def put(self, body=b"data", **arguments):
        return self.call("put_object", Key="key", Body=body, **arguments)

    def get(self, **arguments):
        return self.call("get_object", Key="key", **arguments)["Body"].read()

    def is_refused(self, statuses, operation, **arguments):
        try:
            self.call(operation, Key="key", **arguments)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] not in statuses:
                raise
            return True
        return False

    def make_public(self):
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        statement["Resource"] = f"arn:aws:s3:::{self.bucket}/*"
        policy = {"Version": "2012-10-17", "Statement": [statement]}
        self.call("put_bucket_policy", Policy=json.dumps(policy))

    def multipart(self):
        upload = {"Key": "key"}
        upload["UploadId"] = self.call("create_multipart_upload", **upload)["UploadId"]
        etag = self.call("upload_part", **upload, PartNumber=1, Body=b"data")["ETag"]
        parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
        self.call("complete_multipart_upload", **upload, MultipartUpload=parts)
        url = self.s3.generate_presigned_url("get_object", {"Bucket": self.bucket, "Key": "key"})
        return httpx2.get(url, **HTTP).content == b"data"

    def conditional_writes(self):
        self.put(IfNoneMatch="*")
        conditions = {"IfNoneMatch": "*"}, {"IfMatch": f'"{"0" * 32}"'}
        return all(self.is_refused({412}, "put_object", **one) for one in conditions)

    def versioning(self):
        self.call("put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"})
        first = self.put(b"first")["VersionId"]
        self.put(b"second")
        return self.get(VersionId=first) == b"first"

    def object_lock(self):
        self.bucket += "-locked"
        self.call("create_bucket", ObjectLockEnabledForBucket=True)
        digest = base64.b64encode(hashlib.md5(b"data").digest()).decode()
        version = {"VersionId": self.put(ContentMD5=digest).get("VersionId", "null")}
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": "2099-01-01T00:00:00Z"}
        self.call("put_object_retention", Key="key", Retention=retention, **version)
        return self.is_refused({400, 403}, "delete_object", **version)

    def policies(self):
        self.put()
        before = httpx2.get(self.url, **HTTP).status_code
        self.make_public()
        return (before, httpx2.get(self.url, **HTTP).content) == (403, b"data")

    def encryption(self):
        self.put(ServerSideEncryption="AES256")
        reported = self.call("head_object", Key="key").get("ServerSideEncryption")
        return (reported, self.get()) == ("AES256", b"data")

    def cors(self):
        rule = {"AllowedOrigins": ["https://app.test"], "AllowedMethods": ["PUT"]}
        self.call("put_bucket_cors", CORSConfiguration={"CORSRules": [rule]})
        headers = {"Origin": "https://app.test", "Access-Control-Request-Method": "PUT"}
        response = httpx2.options(self.url, headers=headers, **HTTP)
        return response.headers.get("Access-Control-Allow-Origin") == "https://app.test"

    def websites(self):
        self.put()
        self.call("put_bucket_website", WebsiteConfiguration={"IndexDocument": {"Suffix": "key"}})
        with contextlib.suppress(ClientError):  # Garage's websites are public without a policy
            self.make_public()
        host = {"Host": f"{self.bucket}.{other_stores.WEBSITE_DOMAIN}"}
        return httpx2.get(self.store.website, headers=host, **HTTP).content == b"data"

    def notifications(self):
        rule = {"QueueArn": self.store.webhook_arn, "Events": ["s3:ObjectCreated:*"]}
        rules = {"QueueConfigurations": [rule]}
        self.call("put_bucket_notification_configuration", NotificationConfiguration=rules)
        self.put()
        with contextlib.suppress(queue.Empty):
            while b"ObjectCreated:Put" not in self.messages.get(timeout=60):
                pass
            return True
        return False

    def select(self):
        self.put(b"a,1\nb,2\n")
        formats = {"InputSerialization": {"CSV": {}}, "OutputSerialization": {"CSV": {}}}
        query = {"Expression": "SELECT s._2 FROM S3Object s", "ExpressionType": "SQL"}
        events = self.call("select_object_content", Key="key", **formats, **query)["Payload"]
        rows = b"".join(event["Records"]["Payload"] for event in events if "Records" in event)
        return rows == b"1\n2\n"


ROWS = {
    "Multipart uploads, presigned URLs": Probes.multipart,
    "Conditional writes": Probes.conditional_writes,
    "Versioning": Probes.versioning,
    "Object lock": Probes.object_lock,
    "Bucket policies": Probes.policies,
    "Encryption with the server's key (SSE-S3)": Probes.encryption,
    "CORS rules for a bucket": Probes.cors,
    "Static websites": Probes.websites,
    "Notification rules for a bucket": Probes.notifications,
    "S3 Select": Probes.select,
}
COLUMNS = (other_stores.storectl, other_stores.minio, other_stores.garage, other_stores.seaweedfs)


@contextlib.contextmanager
def running_webhook():
    """Yields a URL, and the queue of the bodies that are posted to it."""
    messages = queue.SimpleQueue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            messages.put(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", messages
        finally:
            server.shutdown()


def connect(store):
    """Returns a client that sends only the required checksums, which older stores may not know."""
    config = Config(
        signature_version="s3v4", request_checksum_calculation="when_required", proxies={}
    )
    keys = {"aws_access_key_id": store.access_key, "aws_secret_access_key": store.secret_key}
    return botocore.session.get_session().create_client(
        "s3", "us-east-1", endpoint_url=store.endpoint, config=config, **keys
    )


def judge(probe, s3, store, messages):
    probes = Probes(s3, store, messages, probe.__name__.replace("_", "-"))
    with contextlib.suppress(s3.exceptions.BucketAlreadyOwnedByYou):
        probes.call("create_bucket")
    try:
        return "yes" if probe(probes) else "no effect"
    except ClientError as error:
        print(f"{probe.__name__}: {error}")
        return "no"


@pytest.mark.parametrize("running_store", COLUMNS)
def test_the_table_says_what_a_store_does(running_store, tmp_path):
    with (
        running_webhook() as (webhook, messages),
        running_store(tmp_path, webhook) as store,
        contextlib.closing(connect(store)) as s3,
    ):
        found = {row: judge(probe, s3, store, messages) for row, probe in ROWS.items()}
    lines = PAGE.read_text().split("| S3 feature |")[1].split("\n\n")[0].splitlines()[2:]
    table = [line.strip("| ").split(" | ") for line in lines]
    assert {row: cells[COLUMNS.index(running_store)] for row, *cells in table} == found
