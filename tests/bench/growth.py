"""Compares the work of each request on a small and on a large store of one drive. See tests.bench.large_store.

Requests have equally long answers on both. Calls do not show the work that SQLite or msgspec does, so the bytes read
from files and the CPU time are compared too. The stores take turns, and the least of several samples counts.
"""

import contextlib
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cli.client import send_request
from cluster.admin.api import buckets, groups, iam
from cluster.admin.api.status import GetClusterStatus
from tests.bench import counted_node
from tests.bench.core import KIB, MIB, Bench
from tests.bench.large_store import USER_SECRET
from tests.support.e2e.client import Client, client_of
from tests.support.e2e.process_usage import exact_cpu_seconds, read_bytes
from tests.support.s3.multipart import listing

GROWTH_KINDS = ("calls", "KiB read", "µs of CPU")
FEW, MANY = 20, 10_000
# These may cost more than twice as much, and docs/scale.md says why. They are measured only once.
EXCEPTIONS = frozenset({
    "first-range", "first-encrypted-range", "list-past-markers", "list-past-uploads", "list-versions-past-uploads",
    "remove-user", "remove-group",
})  # fmt: skip
_SAMPLES = 9  # and up to FEW while a count is too high, because CPU time varies on a busy machine
_ALLOWANCES = (0, 64, 0)  # a larger index has deeper trees
_TAGS = b"<Tagging><TagSet><Tag><Key>sample</Key><Value>%d</Value></Tag></TagSet></Tagging>"


class _Store:
    """A running store with `count` of everything, and the least counts of each request so far."""

    def __init__(self, node, client, directory, count):
        self._node, self._client, self._directory, self._count = node, client, directory, count
        self.found = {}

    def _read_counts(self):
        pid = self._node.process.pid
        seconds = exact_cpu_seconds(pid)  # first, because it waits for the end of the request
        calls = counted_node.read_counts(self._directory)[0]
        return calls, read_bytes(pid) / KIB, seconds * 1e6

    def _measure(self, name, send):
        if name in EXCEPTIONS and name in self.found:
            return None
        before, result = self._read_counts(), send()
        counts = [round(new - old) for old, new in zip(before, self._read_counts(), strict=True)]
        self.found[name] = list(map(min, counts, self.found.get(name, counts), strict=False))
        return result

    def _ask(self, name, line, body=b"", headers=None, *, refusal=None, client=None):
        method, target = line.split()
        path, _, query = target.partition("?")

        def send():
            status, received, answer = (client or self._client).ask(
                method, path, body, query, headers
            )
            assert status == refusal if refusal else status < 300, (line, answer)
            return received, answer.decode(errors="replace")

        return self._measure(name, send) if name else send()

    def _find(self, name, line, element):
        return re.findall(f"<{element}>(.*?)<", self._ask(name, line)[1])

    def _administer(self, name, request):
        self._measure(name, lambda: send_request(self._node.state, request))

    def use_objects(self, sample):
        for name, size in {"4k": 4 * KIB, "64k": 64 * KIB, "1m": MIB}.items():
            path = f"/crowd/new/{name}-{sample}"
            self._ask(f"put-{name}", f"PUT {path}", bytes(size))
            self._ask(f"get-{name}", f"GET {path}")
        self._ask("copy", f"PUT {path}-copy", headers={"x-amz-copy-source": path})
        self._ask("delete", f"DELETE {path}")
        self._ask("get-deleted", f"GET /crowd/deleted/{sample + 1:05}", refusal=404)

    def use_buckets(self, sample):
        self._ask("list-buckets", "GET /")
        self._ask("head-bucket", "HEAD /crowd")
        self._ask("tag-bucket", "PUT /crowd?tagging", _TAGS % sample)
        self._ask("delete-full-bucket", "DELETE /crowd", refusal=409)
        self._ask("create-bucket", f"PUT /empty-{sample}")
        self._ask("delete-bucket", f"DELETE /empty-{sample}")

    def use_parts(self, sample):
        last = {"range": "bytes=-100"}
        self._ask("first-range", "GET /crowd/plain", headers=last)
        self._ask("first-encrypted-range", "GET /crowd/encrypted", headers=last)
        (upload,) = self._find("list-uploads-of-key", "GET /crowd?uploads&prefix=open", "UploadId")
        opened, number = f"/crowd/open?uploadId={upload}", self._count - sample
        self._ask("upload-part", f"PUT {opened}&partNumber={number}", bytes(KIB))
        self._ask("list-parts", f"GET {opened}&max-parts=5&part-number-marker={self._count // 2}")
        page = {"x-amz-object-attributes": "ObjectParts", "x-amz-max-parts": "5"}
        for key in "plain", "encrypted":
            path = f"/crowd/{key}"
            source = {"x-amz-copy-source": path, "x-amz-copy-source-range": "bytes=0-99"}
            self._ask(f"{key}-tag", f"PUT {path}?tagging", _TAGS % sample)
            self._ask(f"{key}-range", f"GET {path}", headers=last)
            self._ask(f"{key}-head", f"HEAD {path}")
            self._ask(f"{key}-get-part", f"GET {path}?partNumber={number}")
            self._ask(f"{key}-attributes", f"GET {path}?attributes", headers=page)
            self._ask(f"{key}-copy-part", f"PUT {opened}&partNumber={number}", headers=source)

    def use_uploads(self, sample):
        path = f"/crowd/new/upload-{sample}"
        (upload,) = self._find("create-upload", f"POST {path}?uploads", "UploadId")
        stored, _ = self._ask("", f"PUT {path}?uploadId={upload}&partNumber=1", b"data")
        self._ask("complete-upload", f"POST {path}?uploadId={upload}", listing((1, stored["etag"])))
        (upload,) = self._find("", f"POST {path}?uploads", "UploadId")
        self._ask("abort-upload", f"DELETE {path}?uploadId={upload}")

    def use_versions(self, sample):
        for key in "markers", "versions":
            path, page = f"/crowd/{key}", f"GET /crowd?versions&prefix={key}&max-keys={FEW}"
            old = f"{path}?versionId={self._find(f'{key}-list', page, 'VersionId')[-1]}"
            if key == "versions":
                self._ask("versions-get", f"GET {path}")
                self._ask("versions-get-old", f"GET {old}")
                self._ask("versions-tag-old", f"PUT {old}&tagging", _TAGS % sample)
            self._ask(f"{key}-delete-old", f"DELETE {old}")
            marker, _ = self._ask(f"{key}-delete", f"DELETE {path}")
            self._ask(f"{key}-undelete", f"DELETE {path}?versionId={marker['x-amz-version-id']}")
            self._ask(f"{key}-put", f"PUT {path}")

    def use_listings(self, _sample):
        for name, query in {
            "list-beside-markers": "list-type=2&prefix=live%2F",
            "list-after-markers": "marker=e&max-keys=5",
            "list-past-markers": "list-type=2&max-keys=5",
            "list-past-uploads": "list-type=2&start-after=u",
            "list-versions": "versions&max-keys=5",
            "list-versions-delimiter": "versions&prefix=d&delimiter=%2F",
            "list-versions-past-uploads": "versions&prefix=u&max-keys=5",
            "list-uploads": "uploads&max-uploads=5",
            "list-uploads-delimiter": "uploads&delimiter=%2F",
        }.items():
            self._ask(name, f"GET /crowd?{query}")

    def use_users(self, sample):
        user, key, group = f"user-{sample + 1}", f"key-{sample + 1}", f"group-{sample}"
        with contextlib.closing(Client(self._node.endpoint, key, USER_SECRET)) as client:
            self._ask("first-request-of-user", "HEAD /crowd/plain", client=client)
            self._administer("attach-policy", iam.AttachPolicy(user, "readonly"))
            self._ask("request-after-change", "HEAD /crowd/plain", client=client)
            self._measure("assume-role", lambda: _assume_role(client))
            self._administer("show-key", iam.ListAccessKeys(key))
            self._administer("remove-key", iam.RemoveAccessKey(key))
            self._ask("request-with-unknown-key", "HEAD /crowd/plain", refusal=403, client=client)
        for name, request in {
            "add-user": iam.AddUser(f"new-{sample}"),
            "show-user": iam.ListUsers(user),
            "create-key": iam.CreateAccessKey(user),
            "set-user-quota": buckets.SetUserQuota(user, MIB),
            "add-group": groups.AddGroup(group),
            "add-member": groups.AddGroupMember(group, user),
            "remove-member": groups.RemoveGroupMember(group, user),
            "remove-group": groups.RemoveGroup(group),
            "disable-user": iam.DisableUser(user),
            "remove-user": iam.RemoveUser(user),
            "usage": buckets.ListBucketUsage(),
            "status": GetClusterStatus(),
        }.items():
            self._administer(name, request)


def _assume_role(client):
    form = "Action=AssumeRole&Version=2011-06-15"
    request = AWSRequest("POST", f"http://{client.host}/", {}, form)
    SigV4Auth(Credentials(*client.keys.values()), "sts", "us-east-1").add_auth(request)
    client.connection.request("POST", "/", form, dict(request.headers))
    answer = client.connection.getresponse().read()
    assert b"<SessionToken>" in answer, answer


@contextlib.contextmanager
def _running_store(scratch, count):
    directory = Path(tempfile.mkdtemp(dir=scratch))
    bench = Bench(scratch, {}, quick=True, seconds=0, wrapper=counted_node.wrapper_for(directory))
    with bench.fresh_node(drives=1) as loaded:
        node = loaded.node
        assert node.stop() == 0
        fill = sys.executable, "-m", "tests.bench.large_store", node.drive(1), node.state
        subprocess.run([*fill, str(count)], check=True, cwd=node.source)
        node.start()
        with client_of(node) as client:
            yield _Store(node, client, directory, count)


def count_growth(scratch):
    """Returns two lists of GROWTH_KINDS for each request: with FEW of everything, and with MANY."""
    steps = (
        _Store.use_objects, _Store.use_buckets, _Store.use_parts, _Store.use_uploads, _Store.use_versions,
        _Store.use_listings, _Store.use_users,
    )  # fmt: skip
    with _running_store(scratch, MANY) as large, _running_store(scratch, FEW) as small:
        for sample in range(FEW):
            for step in steps:
                step(small, sample)
                step(large, sample)
            found = {name: [counts, large.found[name]] for name, counts in small.found.items()}
            if sample + 1 >= _SAMPLES and not any(find_growth(found)):
                break
    return found


def find_growth(found):
    """Describes each count that more than doubles in the large store, apart from those of the EXCEPTIONS."""
    for request, columns in found.items():
        for kind, allowance, few, many in zip(GROWTH_KINDS, _ALLOWANCES, *columns, strict=True):
            if many > 2 * few + allowance and request not in EXCEPTIONS:
                yield f"{request}: {many} {kind} instead of {few}"
