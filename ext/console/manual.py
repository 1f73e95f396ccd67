"""Serves the documentation of this version as HTML, so that the console's link needs no internet access.

Like the files of the console, it needs no authentication, and a request's path is only compared with known names.
"""

import html
import itertools
import re
from pathlib import Path

import trio
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route
lazy from markdown_it import MarkdownIt

from ext.console.files import ServedFile

_DOCS = Path(__file__).parents[2] / "docs"
_PICTURES = {".png": "image/png", ".svg": "image/svg+xml"}
_PAGE = """<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title><link rel="icon" href="{top}static/logo.svg">
<link rel="stylesheet" href="{top}static/styles/tokens.css"><link rel="stylesheet" href="{top}static/styles/base.css">
<link rel="stylesheet" href="{top}static/styles/manual.css">
<nav><a href="{top}">Console</a> <a href="{top}docs/README.md">Documentation</a></nav><main>{content}</main></html>
"""


def manual_route() -> BaseRoute:
    """Returns the route `/docs/…`. Each page is rendered when it is first requested. Blocking."""
    names = {
        path.relative_to(_DOCS).as_posix()
        for path in _DOCS.rglob("*")  # noqa: FS001 - the files of the package
        if path.suffix in {".md", *_PICTURES}
    }
    loaded: dict[str, ServedFile] = {}
    loading = trio.Lock()

    async def serve(request: Request) -> Response:
        name = request.path_params["name"]
        if not name:
            return RedirectResponse("README.md")
        if name not in names:
            raise HTTPException(404)
        async with loading:
            if name not in loaded:
                try:
                    loaded[name] = await trio.to_thread.run_sync(
                        _load, name, abandon_on_cancel=True
                    )
                except OSError as error:  # as after an upgrade of the package
                    raise HTTPException(404) from error
        return loaded[name].respond(request)

    return Route("/docs/{name:path}", serve)


def _load(name: str) -> ServedFile:
    path = _DOCS / name
    if path.suffix in _PICTURES:
        return ServedFile(path.read_bytes(), _PICTURES[path.suffix])
    return ServedFile(render_page(path.read_text(), depth=name.count("/")).encode(), "text/html")


def render_page(markdown: str, *, depth: int) -> str:
    """Returns the HTML of a page that is `depth` directories below docs/. Its anchors are those that GitHub makes."""
    parser = MarkdownIt("commonmark", {"html": False}).enable("table")
    tokens = parser.parse(re.sub(r"^<!--.*-->$", "", markdown, flags=re.MULTILINE))
    headings = []
    for token, following in itertools.pairwise(tokens):
        if token.type == "heading_open":
            headings.append(following.content)
            anchor = re.sub(r"[^\w -]", "", following.content.lower()).replace(" ", "-")
            token.attrSet("id", anchor)
    beyond_docs = "../" * (depth + 1)
    content = parser.renderer.render(tokens, parser.options, {})
    # The source code and the examples are not served, so links to them become plain text.
    content = re.sub(rf'<a href="{re.escape(beyond_docs)}[^"]*">', "<a>", content)
    return _PAGE.format(title=html.escape(headings[0]), top=beyond_docs, content=content)
