"""Encodes and posts HTML forms."""

from s3.protocol.messages import Headers, RequestHead
from tests.support.s3.service import Untouchable, gateway

BOUNDARY = "----WebKitFormBoundaryaBc"


class Trickle:
    """A body that comes in small pieces."""

    length = None

    def __init__(self, data, piece=1 << 20):
        self.data, self.piece = data, piece

    async def readinto(self, buffer):
        count = min(len(buffer), self.piece, len(self.data))
        buffer[:count] = self.data[:count]
        self.data = self.data[count:]
        return count


def encode(fields, file=b"content", filename="photo.jpg", after=b""):
    parts = [
        f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n'.encode()
        for name, value in fields.items()
    ]
    head = f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="file"; filename="{filename}"\r\n'
    if file is not None:
        parts += [head.encode(), b"Content-Type: image/jpeg\r\n\r\n", file, b"\r\n"]
    return b"".join(parts) + after + f"--{BOUNDARY}--\r\n".encode()


async def post(
    client, body, path=b"/bkt", content_type=f"multipart/form-data; boundary={BOUNDARY}"
):
    headers = Headers([(b"host", b"h"), (b"content-type", content_type.encode())])
    head = RequestHead(method="POST", path=path, query=b"", headers=headers, remote="page")
    objects = client.objects if client is not None else Untouchable()
    answer = await gateway(objects, []).handle(head, Trickle(body))
    reported = {name.decode().lower(): value.decode() for name, value in answer.headers}
    return answer.status, reported, answer.body.decode()
