"""Serves the files of the console. They are the same for everyone, and need no authentication.

The files are read when the listener opens. The console therefore works while the disks of the machine hang, and matches
the running node even after its package has been upgraded. A request's path is only ever compared with their names.
"""

import hashlib
from pathlib import Path

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

STATIC_DIRECTORY = Path(__file__).with_name("static")
_MEDIA_TYPES = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
# Trusted Types without any policy make every assignment of markup or code to the DOM an error.
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' blob:; "
    "media-src 'self' blob:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)


class ServedFile:
    """One file, and the headers with which it is served."""

    def __init__(self, content: bytes, media_type: str) -> None:
        self._content = content
        self._media_type = media_type
        self._etag = f'"{hashlib.sha256(self._content).hexdigest()[:32]}"'  # the same on all nodes

    def respond(self, request: Request) -> Response:
        """Returns the file, or status 304 if the browser has it."""
        headers = {
            "cache-control": "no-cache",  # a browser may keep the file, but asks before each use
            "content-security-policy": _CONTENT_SECURITY_POLICY,
            "cross-origin-opener-policy": "same-origin",
            "etag": self._etag,
        }
        if self._etag in request.headers.get("if-none-match", ""):
            return Response(status_code=304, headers=headers)
        return Response(self._content, headers=headers, media_type=self._media_type)


def console_routes() -> list[BaseRoute]:
    """Reads the files, and returns the routes `/` and `/static/…`. Blocking."""
    files: dict[str, ServedFile] = {}
    for path in STATIC_DIRECTORY.rglob("*"):  # noqa: FS001 - the files of the package
        if path.suffix in _MEDIA_TYPES:
            name = path.relative_to(STATIC_DIRECTORY).as_posix()
            files[name] = ServedFile(path.read_bytes(), _MEDIA_TYPES[path.suffix])
    document = files.pop("index.html")

    async def serve(request: Request) -> Response:
        file = files.get(request.path_params["name"]) if request.path_params else document
        if file is None:
            raise HTTPException(404)
        return file.respond(request)

    return [Route("/", serve), Route("/static/{name:path}", serve)]
