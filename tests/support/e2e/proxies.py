"""Runs reverse proxies in front of a real node, as docs/how-to/https.md configures them."""

import http.client
import json
import re
import socket
import ssl
import subprocess
import time
from contextlib import closing, contextmanager, suppress
from urllib.parse import urlsplit

import botocore.session
from botocore.config import Config

from tests.support.certificates import make_files
from tests.support.checkout import ROOT
from tests.support.e2e.node import READY_SECONDS, running_node
from tests.support.programs import require

GUIDE = ROOT / "docs/how-to/https.md"
CLIENT = "127.0.0.9"  # not a trusted address
FORGED = {
    "X-Forwarded-For": "10.0.0.1", "X-Forwarded-Proto": "https", "X-Forwarded-Host": "evil.example",
    "Forwarded": "for=10.0.0.1;proto=https",
}  # fmt: skip


def examples(language, directory, backend="", port=0):
    """Returns the guide's code blocks in a language, with the addresses and paths of this test."""
    ours = {
        "127.0.0.1:9000": backend, "listen 443": f"listen 127.0.0.1:{port}", ":443": f":{port}",
        "/etc/ssl/s3": str(directory), "s3.example.com": "localhost",
    }  # fmt: skip
    text = re.sub("|".join(map(re.escape, ours)), lambda found: ours[found[0]], GUIDE.read_text())
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def nginx_command(directory, backend, port, servers=""):
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
        f"http {{ access_log off; {' '.join(f'{kind}_temp_path .;' for kind in kinds)}\n"
        f"{servers or examples('nginx', directory, backend, port)[0]} }}"
    )
    return [require("nginx"), "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"]


@contextmanager
def running_proxy(command, directory, backend, port=0):
    """Starts the proxy, by default on a free port, and yields its URL."""
    with socket.socket() as reserved:  # it keeps other tests from taking the port
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", port))
        port = reserved.getsockname()[1]
        url, deadline = f"https://localhost:{port}", time.monotonic() + READY_SECONDS
        with subprocess.Popen(command(directory, backend, port)) as process:
            try:
                while not is_ready(url, directory):
                    assert process.poll() is None
                    assert time.monotonic() < deadline
                    time.sleep(0.05)
                yield url
            finally:
                process.kill()


def is_ready(url, directory):
    with suppress(OSError):
        return fetch(f"{url}/-/ready", directory) == 200
    return False


def fetch(url, directory):
    """Returns the status of a GET from CLIENT, which forges forwarding headers."""
    parts, options = urlsplit(url), {"source_address": (CLIENT, 0), "timeout": 60}
    if parts.scheme == "https":
        context = ssl.create_default_context(cafile=directory / "cert.pem")
        connection = http.client.HTTPSConnection(parts.netloc, context=context, **options)
    else:
        connection = http.client.HTTPConnection(parts.netloc, **options)
    with closing(connection):
        connection.request("GET", f"{parts.path}?{parts.query}", headers=FORGED)
        return connection.getresponse().status


def check_objects(s3, url, directory):
    body, key = bytes(range(256)) * 8192, "a//b c+d%é;?#/./e"
    secret = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    metadata = {"with_underscore": "v" * 1900}
    s3.put_object(Bucket="bkt", Key=key, Body=body, Metadata=metadata, **secret)
    got = s3.get_object(Bucket="bkt", Key=key, **secret)
    assert (got["Body"].read(), {n.lower(): v for n, v in got["Metadata"].items()}) == (
        body,
        metadata,
    )
    upload = {"Bucket": "bkt", "Key": "k"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert done["Location"] == f"{url}/bkt/k"
    assert (
        fetch(s3.generate_presigned_url("get_object", {"Bucket": "bkt", "Key": "k"}), directory)
        == 200
    )


def check_policies(s3, url, node, directory):
    def statuses(condition):
        allow = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::bkt/*",
        }
        policy = {"Version": "2012-10-17", "Statement": [allow | {"Condition": condition}]}
        s3.put_bucket_policy(Bucket="bkt", Policy=json.dumps(policy))
        return [fetch(f"{base}/bkt/k", directory) for base in (url, node.endpoint)]

    # The node cannot tell forged headers from those of an unlisted proxy, so the address is unknown.
    assert statuses({"IpAddress": {"aws:SourceIp": CLIENT}}) == [200, 403]
    assert statuses({"IpAddress": {"aws:SourceIp": ["127.0.0.1", "10.0.0.0/8"]}}) == [403, 403]
    assert statuses({"Bool": {"aws:SecureTransport": "true"}}) == [200, 403]
    node.wait_logged(
        f"remote={CLIENT} method=GET operation=GetObject bucket=bkt key=k access_key={node.access_key}"
    )


def check_proxy(command, directory):
    make_files(directory)
    config = directory / "storectl.toml"
    _, trusted_proxies = examples("toml", directory)
    config.write_text(trusted_proxies + "[log]\nrequests = 'all'\n")
    with running_node(directory, drives=1, arguments=("--config", str(config))) as node:
        with running_proxy(command, directory, urlsplit(node.endpoint).netloc) as url:
            s3 = botocore.session.get_session().create_client(
                "s3", "us-east-1", endpoint_url=url, verify=str(directory / "cert.pem"),
                aws_access_key_id=node.access_key, aws_secret_access_key=node.secret_key,
                config=Config(signature_version="s3v4", proxies={}),
            )  # fmt: skip
            with closing(s3):
                s3.create_bucket(Bucket="bkt")
                check_objects(s3, url, directory)
                check_policies(s3, url, node, directory)
