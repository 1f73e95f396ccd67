"""The commands of `mc` that list, copy and remove objects."""

import os
import sys
from collections.abc import Iterator, Mapping, Sequence

import attrs
import click

from cli.mc.locations import (
    LocalLocation,
    McEntry,
    McLocation,
    ServerLocation,
    parse_any_location,
    parse_server_location,
    read_in_pieces,
)
from cli.mc.session import McError, for_each_target, say, say_note
from ext.minio.content_types import content_type_of

MC_OBJECTS = click.Group()
_targets = click.argument("targets", nargs=-1, required=True)
_recursive = click.option("--recursive", "-r", is_flag=True, help="Include everything below.")
_TIME = "%Y-%m-%d %H:%M:%S UTC"
_MISSING = "Object does not exist."


@MC_OBJECTS.command("ls")
@_targets
@_recursive
def _list(targets: Sequence[str], *, recursive: bool) -> None:
    """List buckets, or the objects that begin with a prefix."""

    def show(target: str) -> None:
        for _, entry in _expand(parse_any_location(target), is_recursive=recursive):
            name = " ".join(filter(None, [entry.storage_class, entry.name or "/"]))
            say(
                f"[{entry.modified:{_TIME}}]{_size(entry.size):>7} {name}",
                key=entry.name,
                **_fields(entry),
            )

    for_each_target(targets, show)


@MC_OBJECTS.command("find")
@click.argument("target")
def _find(target: str) -> None:
    """Print the full names of all objects below a location."""
    for location, entry in _expand(parse_any_location(target), is_recursive=True):
        say(location.text, key=location.text, **_fields(entry))


@MC_OBJECTS.command("stat")
@_targets
def _stat(targets: Sequence[str]) -> None:
    """Describe a bucket or an object, and fail if it does not exist."""

    def show(target: str) -> None:
        location = parse_server_location(target)
        if entry := location.stat():
            headers = {name.title(): text for name, text in entry.headers.items()}
            rows = {
                "Name": entry.name,
                "Date": f"{entry.modified:{_TIME}}",
                "Size": _size(entry.size, " "),
            }
            rows |= {"ETag": entry.etag, "Type": "file", "Metadata": ""}
            rows |= {f"  {name}": text for name, text in headers.items()}
            lines = (f"{name:10}: {value}" for name, value in rows.items())
            say(*lines, name=entry.name, metadata=headers, **_fields(entry))
            return
        if not any(location.join("").entries(is_recursive=False)) and location.key:
            raise McError(_MISSING)
        name = location.key or location.bucket
        say(f"Name      : {name}", "Type      : folder", name=name, type="folder")

    for_each_target(targets, show)


@MC_OBJECTS.command("cat")
@_targets
def _cat(targets: Sequence[str]) -> None:
    """Write objects to standard output."""
    for location in map(parse_any_location, targets):
        sys.stdout.buffer.writelines(location.read(_require(location)))
    sys.stdout.buffer.flush()


@MC_OBJECTS.command("pipe")
@click.argument("target")
def _pipe(target: str) -> None:
    """Store standard input as an object."""
    parse_server_location(target).write(read_in_pieces(sys.stdin.buffer), _guess_type(target))
    say(f"standard input -> `{target}`", target=target)


@MC_OBJECTS.command("cp")
@click.argument("sources", nargs=-1, required=True)
@click.argument("target")
@_recursive
def _copy(sources: Sequence[str], target: str, *, recursive: bool) -> None:
    """Copy files and objects. Of a directory that ends in a slash, only the contents are copied."""
    destination = parse_any_location(target)
    is_into = recursive or len(sources) > 1 or target.endswith("/") or destination.is_directory()

    def copy(text: str) -> None:
        source = parse_any_location(text)
        whole = os.path.abspath(text) if isinstance(source, LocalLocation) else text  # noqa: PTH100 - keeps links
        name = "" if text.endswith("/") else whole.rpartition("/")[2]
        if recursive and source.is_directory():
            for original, counterpart in _pair_up(source, destination.join(name)):
                _copy_one(original, counterpart)
        else:
            _copy_one(source, destination.join(name) if is_into else destination)

    for_each_target(sources, copy)


@MC_OBJECTS.command("mirror")
@click.argument("source")
@click.argument("target")
@click.option("--overwrite", is_flag=True, help="Also replace what is older or has another size.")
def _mirror(source: str, target: str, *, overwrite: bool) -> None:
    """Copy the contents of a directory that the target lacks."""
    for original, counterpart in _pair_up(parse_any_location(source), parse_any_location(target)):
        new = _require(original)
        old = counterpart.stat()
        is_outdated = old and (
            new.size != old.size or new.modified.replace(microsecond=0) > old.modified
        )
        if old is None or (is_outdated and overwrite):
            _copy_one(original, counterpart)
        elif is_outdated:
            say_note(f"`{counterpart.text}` is kept: replace it with --overwrite")


@MC_OBJECTS.command("rm")
@_targets
@_recursive
@click.option("--force", is_flag=True, help="Confirm --recursive.")
@click.option("--dangerous", is_flag=True, help="Confirm the removal from all buckets.")
def _remove(targets: Sequence[str], *, recursive: bool, force: bool, dangerous: bool) -> None:
    """Remove objects. A bucket with versioning keeps their versions."""

    def remove(target: str) -> None:
        named = parse_server_location(target)
        if recursive and not (force and (named.bucket or dangerous)):
            raise McError("--recursive needs --force, and for all buckets also --dangerous")
        if recursive:
            for location, _ in _expand(named, is_recursive=True):
                assert isinstance(location, ServerLocation)
                _remove_object(location)
        else:
            _require(named)
            _remove_object(named)

    for_each_target(targets, remove)


def _remove_object(location: ServerLocation) -> None:
    location.send("DELETE")
    say(f"Removed `{location.text}`.", key=location.text)


def _expand(location: McLocation, *, is_recursive: bool) -> Iterator[tuple[McLocation, McEntry]]:
    """Yields the contents of a directory, or else whatever begins with this name."""
    start = location.join("") if location.is_directory() else location
    directory = start.text[: start.text.rfind("/") + 1]
    for entry in start.entries(is_recursive=is_recursive):
        yield attrs.evolve(start, text=directory + entry.name), entry


def _pair_up(source: McLocation, target: McLocation) -> Iterator[tuple[McLocation, McLocation]]:
    """Yields everything below a directory, with its counterpart below another."""
    if target.join("").text.startswith(source.join("").text):
        raise McError("a directory cannot be copied into itself")
    for entry in source.join("").entries(is_recursive=True):
        if entry.name:
            yield source.join(entry.name), target.join(entry.name)


def _copy_one(source: McLocation, target: McLocation) -> None:
    entry = _require(source)
    if isinstance(source, ServerLocation) and isinstance(target, ServerLocation):
        target.copy_from(source, entry)
    else:
        target.write(source.read(entry), _guess_type(entry.name))
    say(
        f"`{source.text}` -> `{target.text}`",
        source=source.text,
        target=target.text,
        size=entry.size,
    )


def _require(location: McLocation) -> McEntry:
    if entry := location.stat():
        return entry
    raise McError("a directory needs --recursive" if location.is_directory() else _MISSING)


def _guess_type(name: str) -> Mapping[str, str]:
    return {"content-type": content_type_of(name)}


def _fields(entry: McEntry) -> dict[str, object]:
    return {
        "type": "folder" if entry.name.endswith("/") else "file",
        "lastModified": entry.modified.isoformat().replace("+00:00", "Z"),
        "size": entry.size,
        "etag": entry.etag,
    }


def _size(count: int, gap: str = "") -> str:
    power = max(count.bit_length() - 1, 0) // 10
    value = round(count / 1024**power, 1)
    unit = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB")[power]
    decimals = 1 if power and value < 10 else 0
    return f"{value:.{decimals}f}{gap}{unit}"
