"""A client that never retries, and notes each answer of a node that contradicts the newest state of the store."""

import contextlib
import http.client
import itertools
import os
import random
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.e2e.restores.contents import BUCKET, SIZES, Contents
from tests.e2e.restores.machines import ROOT_KEYS, Machine
from tests.e2e.restores.stores import Store
from tests.support.e2e.client import Client

_PAUSE_SECONDS = 0.02


class UnansweredError(Exception):
    """A request has failed in a way that claims nothing about the contents of the store."""


class Witness:
    """Compares the answers of all nodes with the `newest` contents.

    Attributes:
        wrong: The wrong answers so far.
        given_up: The keys that the operator has deleted because they were listed as lost.
        has_returned: Whether the operator has given up the newer copies, so that `restored` is expected.
    """

    def __init__(self, store: Store, newest: Contents, restored: Contents | None) -> None:
        self.wrong: set[str] = set()
        self.given_up: set[str] = set()
        self._machines = store.machines
        self.has_returned = False
        self._newest = newest
        self._restored = restored
        self._keys = {key for past in store.history.values() for key in past.objects}
        self._users = {user for past in store.history.values() for user in past.users.items()}
        self._acknowledged: dict[str, bytes] = {}
        self._numbers = itertools.count()

    @property
    def _expected(self) -> Contents:
        return self._restored if self.has_returned else self._newest

    def expect(self, newest: Contents) -> None:
        """Takes note of a change. The witness must not be watching."""
        self._newest = newest
        self._keys |= newest.objects.keys()
        self._users |= newest.users.items()

    @contextlib.contextmanager
    def watching(self, writers: int = 0) -> Iterator[None]:
        """Sends requests to every node while the block runs. Each node also gets `writers` clients that only write."""
        has_ended = threading.Event()
        clients = [self._list_probes(machine) for machine in self._machines]
        clients += [self._list_writes(machine) for machine in self._machines * writers]
        with ThreadPoolExecutor(len(clients)) as pool:
            watches = [pool.submit(self._watch, probes, has_ended) for probes in clients]
            try:
                yield
            finally:
                has_ended.set()
        for watch in watches:
            watch.result()

    def check_everything(self) -> None:
        """Reads all objects through every node, also those that it has written itself.

        Raises:
            UnansweredError: A request has failed.
        """
        for machine in self._machines:
            for probe in self._list_probes(machine):
                probe()
        for machine in self._machines:
            for key, body in self._acknowledged.items():
                self._read(machine, key, body)

    def try_everything(self) -> int:
        """Sends each kind of request to every node once, and returns how many were answered."""
        answered = 0
        for machine in self._machines:
            for probe in self._list_probes(machine):
                with contextlib.suppress(UnansweredError):
                    probe()
                    answered += 1
        return answered

    def _watch(self, probes: list[Callable[[], None]], has_ended: threading.Event) -> None:
        random.shuffle(probes)
        for probe in itertools.cycle(probes):
            with contextlib.suppress(UnansweredError):
                probe()
            if has_ended.wait(_PAUSE_SECONDS):
                return

    def _list_probes(self, machine: Machine) -> list[Callable[[], None]]:
        return [
            partial(self._list, machine),
            *(partial(self._read_old, machine, key) for key in self._keys),
            *(partial(self._sign_in, machine, name, keys) for name, keys in self._users),
            *self._list_writes(machine),
        ]

    def _list_writes(self, machine: Machine) -> list[Callable[[], None]]:
        return [partial(self._write, machine, size) for size in SIZES]

    def _read_old(self, machine: Machine, key: str) -> None:
        self._read(machine, key, self._expected.objects.get(key))

    def _read(self, machine: Machine, key: str, expected: bytes | None) -> None:
        status, body = _ask(machine, ROOT_KEYS, "GET", f"{BUCKET}/{key}")
        if status == 200 and body != expected:
            self._note(machine, f"{key} is {'revived' if expected is None else 'outdated'}")
        elif status != 200:
            code = _find_code(body)
            may_be_absent = expected is None or key in self.given_up
            if code != "NoSuchKey" or not may_be_absent:
                self._note(machine, f"{key} gets {code}")

    def _list(self, machine: Machine) -> None:
        status, body = _ask(machine, ROOT_KEYS, "GET", BUCKET)
        if status != 200:
            self._note(machine, f"the listing gets {_find_code(body)}")
            return
        listed = self._keys.intersection(re.findall(r"<Key>(.*?)</Key>", body.decode()))
        if differences := (listed ^ self._expected.objects.keys()) - self.given_up:
            self._note(machine, f"the listing is wrong about {', '.join(sorted(differences))}")

    def _sign_in(self, machine: Machine, name: str, keys: tuple[str, str]) -> None:
        status, _ = _ask(machine, keys, "GET", "/")
        if (status == 200) != (name in self._expected.users):
            self._note(machine, f"the user {name} gets {status}")

    def _write(self, machine: Machine, size: int) -> None:
        key = f"new-{next(self._numbers)}-through-{machine.name}"
        body = os.urandom(size)
        status, answer = _ask(machine, ROOT_KEYS, "PUT", f"{BUCKET}/{key}", body)
        if status == 200:
            self._acknowledged[key] = body
        else:
            self._note(machine, f"a PUT gets {_find_code(answer)}")

    def _note(self, machine: Machine, answer: str) -> None:
        self.wrong.add(f"{machine.name}: {answer}")


def _ask(
    machine: Machine, keys: tuple[str, str], method: str, path: str, body: bytes = b""
) -> tuple[int, bytes]:
    request = f"{method} {path} through {machine.name}"
    try:
        with contextlib.closing(Client(machine.endpoint, *keys)) as client:
            status, _, answer = client.ask(method, path, body)
    except (OSError, http.client.HTTPException) as error:
        raise UnansweredError(f"{request}: {error!r}") from error
    if status >= 500:
        raise UnansweredError(f"{request}: {answer.decode()}")
    return status, answer


def _find_code(error: bytes) -> str:
    return re.search(r"<Code>(.*?)</Code>", error.decode())[1]
