"""Images between two nodes, over real sockets."""

import errno
import hashlib
import os
import shutil
import stat
import threading
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from schemas.errors import InvalidChangeError
from streams.move import status
from streams.move.images.files import HalfImage, SourceImage
from streams.move.images.receiving import Halves
from streams.move.link.session import MoveLink
from streams.move.model.pages import EXTENT_BYTES, PAGE_BYTES
from streams.move.status import MoveOptions, MoveOrder
from tests.harness.links import WAIT_S
from tests.harness.movers import NAME, Movers
from tests.harness.waiting import until


@pytest.fixture
async def ends(tmp_path: Path) -> AsyncIterator[Movers]:
    made = Movers(tmp_path)
    yield made
    await made.close()


@pytest.fixture
def gate(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """Stop the target before its third extent, until `opened` is set."""
    made = SimpleNamespace(reached=threading.Event(), opened=threading.Event())
    write = HalfImage.write

    def wait_and_write(half: HalfImage, unit: bytes) -> None:
        if half.next_index == 2:
            made.reached.set()
            made.opened.wait(WAIT_S)
        write(half, unit)

    monkeypatch.setattr(HalfImage, "write", wait_and_write)
    yield made
    made.opened.set()


def write(path: Path, content: bytes) -> bytes:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return content


def image(extents: float = 3.3) -> bytes:
    """An image of random pages, zeros, and pages that come again."""
    part = os.urandom(EXTENT_BYTES // 2)
    size = int(extents * EXTENT_BYTES)
    return (part + bytes(EXTENT_BYTES // 2) + part * 10)[:size]


async def test_an_image_arrives_and_its_next_version_costs_what_changed(ends: Movers) -> None:
    content = write(ends.here / NAME, image())
    async with ends.linked():
        move = await ends.move()

        assert (move.state, move.reason) == (status.DONE, "")
        assert (ends.there / NAME).read_bytes() == content
        assert move.sha256 == hashlib.sha256(content).hexdigest()
        assert move.sent_bytes < EXTENT_BYTES * 0.51  # repeated and zero pages cost nothing
        assert stat.S_IMODE((ends.there / NAME).stat().st_mode) == 0o600
        (ends.there / NAME).chmod(0o660)

        changed = bytearray(content) + b"longer"
        changed[5 * PAGE_BYTES + 7] ^= 1
        write(ends.here / NAME, bytes(changed))
        move = await ends.move()

        assert (ends.there / NAME).read_bytes() == changed
        assert move.sent_bytes < 4 * PAGE_BYTES
        assert stat.S_IMODE((ends.there / NAME).stat().st_mode) == 0o660
    assert ends.arrived() == ["web.img"]


async def test_a_move_outlives_its_link(ends: Movers, gate: SimpleNamespace) -> None:
    content = write(ends.here / NAME, os.urandom(12 * EXTENT_BYTES))
    move = ends.source.start(MoveOrder(NAME, "iad"))
    async with ends.linked():
        await until(gate.reached.is_set, WAIT_S, "two extents")
        assert ends.arrived() == [".web.img.dwcp-half"]
    await until(lambda: move.state == status.WAITING, WAIT_S, "the cut")
    gate.opened.set()
    async with ends.linked():
        await ends.ended(move)

    assert (ends.there / NAME).read_bytes() == content
    assert move.breaks == 1
    assert move.sent_bytes < len(content) + 9 * EXTENT_BYTES  # what was under way comes again


async def test_after_a_restart_of_both_ends_only_the_rest_travels(
    ends: Movers, gate: SimpleNamespace, tmp_path: Path
) -> None:
    content = write(ends.here / NAME, os.urandom(4 * EXTENT_BYTES))
    async with ends.linked():
        move = ends.source.start(MoveOrder(NAME, "iad"))
        await until(gate.reached.is_set, WAIT_S, "two extents")
        gate.opened.set()
        assert (await ends.source.cancel(move.id)).state == status.CANCELLED
    await ends.target.close()
    again = Movers(tmp_path)
    async with again.linked():
        move = await again.move()

    assert (ends.there / NAME).read_bytes() == content
    assert move.sent_bytes < 2.1 * EXTENT_BYTES


async def test_a_move_that_is_cancelled_before_any_data_leaves_no_file(ends, monkeypatch):
    write(ends.here / NAME, image(1))
    monkeypatch.setattr("streams.move.images.receiving.AHEAD", 0)
    async with ends.linked():
        move = ends.source.start(MoveOrder(NAME, "iad"))
        await until(ends.arrived, WAIT_S, "the hidden file")
        await ends.source.cancel(move.id)
        await ends.target.close()

    assert ends.arrived() == []


async def test_a_move_whose_disk_fails_ends_and_the_next_one_arrives(
    ends: Movers, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = write(ends.here / NAME, image())

    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    def slow_hashes(half, index):
        """Keep the target busy with the failed move until the next one has begun."""
        if index:
            began_again.wait(WAIT_S)
        return hashes(half, index)

    async def note_open(halves, *arguments):
        if halves._busy:
            began_again.set()
        return await open_half(halves, *arguments)

    began_again, hashes, open_half = threading.Event(), HalfImage.hashes, Halves.open
    monkeypatch.setattr(HalfImage, "hashes", slow_hashes)
    monkeypatch.setattr(Halves, "open", note_open)
    async with ends.linked():
        with monkeypatch.context() as patched:
            patched.setattr(SourceImage, "read", fail)
            move = await ends.move()
        assert (move.state, "Input/output error" in move.reason) == (status.FAILED, True)

        assert (await ends.move()).state == status.DONE
    assert (ends.there / NAME).read_bytes() == content


async def test_what_cannot_be_moved_is_said(
    ends: Movers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(ends.here / NAME, b"content")
    write(tmp_path / "secret", b"")
    (ends.here / "link").symlink_to(tmp_path)
    (ends.there / "out").mkdir(parents=True)
    (ends.there / "out" / "vm").symlink_to(tmp_path)
    for path in ("../secret", "/etc/passwd", "link/secret", "", ".", "vm/"):
        with pytest.raises(InvalidChangeError, match=r"move\.folder"):
            ends.source.start(MoveOrder(path, "iad"))
    with pytest.raises(InvalidChangeError, match="peers: iad"):
        ends.source.start(MoveOrder(NAME, "mars"))

    async with ends.linked():
        missing = await ends.move("vm/none.img")
        assert "is not a file" in missing.reason
        for target in ("../../secret", "out/vm/secret"):  # the target trusts no peer
            escaping = ends.source.start(MoveOrder(NAME, "iad", "", target))
            await ends.ended(escaping)
            assert "move.folder" in escaping.reason
        monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1))
        full = await ends.move()
        assert "iad-1: web.img needs" in full.reason
        assert full.state == status.FAILED
    assert ends.arrived() == []


async def test_time_left_comes_from_the_link_while_it_is_the_limit(ends, gate, monkeypatch):
    monkeypatch.setattr("streams.links.control.LinkControl.transfer_s", lambda *_: 42.0)
    write(ends.here / NAME, image())
    async with ends.linked():
        move = ends.source.start(MoveOrder(NAME, "iad"))
        assert ends.source.to_json()[0]["remaining_s"] is None
        await until(gate.reached.is_set, WAIT_S, "the third extent")
        assert ends.source.to_json()[0]["remaining_s"] == 42
        gate.opened.set()
        await ends.ended(move)

    assert ends.source.to_json()[0]["remaining_s"] == 0


async def test_holes_are_not_read_and_replace_what_the_target_had(ends, monkeypatch):
    def note_and_read(source, index):
        indexes.append(index)
        return read(source, index)

    indexes, read = [], SourceImage.read
    monkeypatch.setattr(SourceImage, "read", note_and_read)
    write(ends.there / NAME, image(2))
    write(ends.there / "vm/.web.img.dwcp-half", image(1))
    write(ends.here / NAME, b"")
    with (ends.here / NAME).open("r+b") as file:
        os.pwrite(file.fileno(), b"data", 10 * EXTENT_BYTES + 5)
        file.truncate(13 * EXTENT_BYTES + 7)
    async with ends.linked():
        move = await ends.move()

    assert indexes == [10]
    assert (ends.there / NAME).stat().st_blocks * 512 < 2 * EXTENT_BYTES
    for folder in (ends.here, ends.there):
        assert hashlib.sha256((folder / NAME).read_bytes()).hexdigest() == move.sha256


def write_sparse(path, size_bytes, parts):
    write(path, b"")
    with path.open("r+b") as file:
        for offset, content in parts.items():
            os.pwrite(file.fileno(), content, offset)
        file.truncate(size_bytes)


async def test_skipped_holes_are_not_hashed_and_replace_what_the_target_had(ends, monkeypatch):
    for module in ("files", "sending"):
        monkeypatch.delattr(f"streams.move.images.{module}.hash_zeros")
    size_bytes, middle = (200 << 30) + 7, 100 << 30
    write_sparse(ends.here / NAME, size_bytes, {middle: b"data"})
    write(ends.there / NAME, image(2))
    write(ends.there / "vm/.web.img.dwcp-half", image(1))
    async with ends.linked():
        move = ends.source.start(MoveOrder(NAME, "iad"), MoveOptions(skip_holes=True))
        with pytest.raises(InvalidChangeError, match="will have no SHA-256"):
            ends.source.start(MoveOrder(NAME, "iad"))
        await ends.ended(move)

    assert (move.state, move.sha256) == (status.DONE, "")
    with (ends.there / NAME).open("rb") as copy:
        assert os.fstat(copy.fileno()).st_size == size_bytes
        assert os.fstat(copy.fileno()).st_blocks * 512 < EXTENT_BYTES
        assert copy.read(2 * EXTENT_BYTES) == bytes(2 * EXTENT_BYTES)
        assert os.pread(copy.fileno(), 6, middle - 1) == b"\0data\0"


async def test_a_move_that_skips_holes_is_still_checked(ends, monkeypatch):
    monkeypatch.setattr("streams.move.images.files.decode_extent", lambda _, size, *__: bytes(size))
    write_sparse(ends.here / NAME, 3 * EXTENT_BYTES, {EXTENT_BYTES: b"data"})
    async with ends.linked():
        move = ends.source.start(MoveOrder(NAME, "iad"), MoveOptions(skip_holes=True))
        await ends.ended(move)

    assert "failed its checksum" in move.reason
    assert ends.arrived() == []


async def test_a_move_that_skips_holes_outlives_its_link(ends, gate):
    parts = {EXTENT_BYTES: b"first", 2 * EXTENT_BYTES: b"second", 30 * EXTENT_BYTES: b"third"}
    write_sparse(ends.here / NAME, 50 * EXTENT_BYTES, parts)
    move = ends.source.start(MoveOrder(NAME, "iad"), MoveOptions(skip_holes=True))
    async with ends.linked():
        await until(gate.reached.is_set, WAIT_S, "two extents")
    await until(lambda: move.state == status.WAITING, WAIT_S, "the cut")
    gate.opened.set()
    async with ends.linked():
        await ends.ended(move)

    assert (move.state, move.sha256) == (status.DONE, "")
    assert (ends.there / NAME).read_bytes() == (ends.here / NAME).read_bytes()


async def test_neither_an_absent_node_nor_a_slow_move_blocks_another(ends, gate):
    write(ends.here / NAME, image())
    write(ends.here / "small.img", b"small")
    async with ends.linked():
        absent = ends.source.start(MoveOrder("small.img", "iad", "iad-9"))
        slow = ends.source.start(MoveOrder(NAME, "iad"))
        await until(gate.reached.is_set, WAIT_S, "two extents")
        assert (await ends.move("small.img")).state == status.DONE
        assert absent.state == status.WAITING
        assert slow.state not in status.ENDED
        gate.opened.set()


async def test_a_dry_run_writes_nothing(ends):
    async def dry_run(*order):
        move = ends.source.start(MoveOrder(NAME, "iad", *order), MoveOptions(dry_run=True))
        await ends.ended(move)
        return move.reason or move.state

    write(ends.here / NAME, b"content")
    (ends.there / "taken").mkdir(parents=True)
    async with ends.linked():
        assert await dry_run() == status.DONE
        assert "is a folder" in await dry_run("", "taken")
        assert "not connected" in await dry_run("iad-9")
    assert [path.name for path in ends.there.iterdir()] == ["taken"]


async def test_a_cut_between_the_last_hole_and_the_checksum_is_survived(ends):
    def send_but_end(link, move_id, kind, **fields):
        return 0 if kind == "end" else send(link, move_id, kind, **fields)

    send = MoveLink.send
    write(ends.here / NAME, b"data")
    os.truncate(ends.here / NAME, 2 * EXTENT_BYTES)
    half = ends.there / "vm/.web.img.dwcp-half"
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(MoveLink, "send", send_but_end)
        async with ends.linked():
            move = ends.source.start(MoveOrder(NAME, "iad"))
            await until(lambda: move.sha256, WAIT_S, "the last hole")
            await until(lambda: half.stat().st_size == move.size_bytes, WAIT_S, "its arrival")
    async with ends.linked():
        await ends.ended(move)
    assert (ends.there / NAME).read_bytes() == (ends.here / NAME).read_bytes()
