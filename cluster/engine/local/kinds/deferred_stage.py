"""A stage whose admission has to wait, as for the removal of garbage."""

from collections.abc import Awaitable, Callable, Sequence

from cluster.drives.drive import Blob, DriveError, Stage


class DeferredStage:
    """A Stage that awaits `prepare`, and then opens the real one, when it is first used. Both may raise DriveError."""

    def __init__(
        self, prepare: Callable[[], Awaitable[None]], open_stage: Callable[[], Stage]
    ) -> None:
        self._prepare = prepare
        self._open_stage = open_stage
        self._stage: Stage | None = None
        self._is_aborted = False

    async def write(self, blocks: Sequence[Blob]) -> None:
        """See Stage."""
        stage = await self._open()
        await stage.write(blocks)

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """See Stage."""
        stage = await self._open()
        await stage.close(digests, last)

    def abort(self) -> None:
        """See Stage."""
        self._is_aborted = True
        if self._stage is not None:
            self._stage.abort()

    async def _open(self) -> Stage:
        """Returns the real stage, which the first call prepares and opens. Raises DriveError."""
        if self._stage is None:
            await self._prepare()
            if self._is_aborted:
                raise DriveError("the shard was aborted")
            self._stage = self._open_stage()
        return self._stage
