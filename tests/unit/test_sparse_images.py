"""A sparse image arrives whole and sparse, whatever the target had and its file system tells."""

import contextlib
import errno
import hashlib
import os
import sys

import pytest

from schemas.errors import MoveError
from streams.move.images import files
from streams.move.images.files import HalfImage, SourceImage
from streams.move.model.pages import EXTENT_BYTES, PAGE_BYTES, SeenPages, encode_extent

SIZE_BYTES = 5 * EXTENT_BYTES + 7
SCATTERED = (5, 2 * EXTENT_BYTES - 2, 2 * EXTENT_BYTES + 9 * PAGE_BYTES)
HALF = ".target.dwcp-half"


def sparse_file(path, offsets, size_bytes=SIZE_BYTES):
    with path.open("wb") as file:
        file.truncate(size_bytes)
        for offset in offsets:
            os.pwrite(file.fileno(), b"data", offset)
    return path


def copy(source):
    """Move an image to `target` beside it, as the two ends of a session do."""
    content, seen = source.read_bytes(), SeenPages(4)
    target = source.with_name("target")
    with (
        contextlib.closing(SourceImage(source)) as image,
        contextlib.closing(HalfImage(target, image.size_bytes, image.disk_bytes)) as half,
    ):
        while (index := half.next_index) < half.count:
            held = half.hashes(index)
            if hole_bytes := image.hole_bytes(index):
                half.skip(hole_bytes)
            else:
                half.write(encode_extent(image.read(index), index, held, seen))
        half.finish(hashlib.sha256(content).digest())
    assert target.read_bytes() == content
    return target


def refuse_to_seek(*_):
    raise OSError(errno.EINVAL, "Invalid argument")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux punches holes")
@pytest.mark.parametrize("earlier", ["target", HALF])
@pytest.mark.parametrize("earlier_bytes", [EXTENT_BYTES + 5, 3 * EXTENT_BYTES + 5, 2 * SIZE_BYTES])
def test_holes_replace_the_data_that_the_target_had(tmp_path, earlier, earlier_bytes):
    (tmp_path / earlier).write_bytes(b"x" * earlier_bytes)

    target = copy(sparse_file(tmp_path / "source", SCATTERED))

    assert target.stat().st_blocks * 512 < EXTENT_BYTES // 8


@pytest.mark.parametrize("earlier", ["target", HALF])
@pytest.mark.parametrize("lacking", ["seeks", "punches", "both"])
def test_a_file_system_without_holes_gets_the_same_image(tmp_path, monkeypatch, earlier, lacking):
    if lacking != "punches":
        monkeypatch.setattr(os, "lseek", refuse_to_seek)
    if lacking != "seeks":
        monkeypatch.setattr(files, "punch_hole", lambda *_: False)
    sparse_file(tmp_path / earlier, range(PAGE_BYTES + 1, SIZE_BYTES, EXTENT_BYTES // 2))

    target = copy(sparse_file(tmp_path / "source", SCATTERED))

    assert target.read_bytes().count(b"data") == len(SCATTERED)


@pytest.mark.parametrize("earlier", ["target", HALF])
def test_neither_end_reads_an_empty_image(tmp_path, monkeypatch, earlier):
    sparse_file(tmp_path / earlier, ())
    monkeypatch.setattr(os, "pread", lambda *_: pytest.fail("a hole was read"))

    assert copy(sparse_file(tmp_path / "source", ())).stat().st_blocks == 0


def test_a_hole_that_is_filled_meanwhile_fails_the_move(tmp_path):
    source = sparse_file(tmp_path / "source", ())
    os.utime(source, (0, 0))
    with contextlib.closing(SourceImage(source)) as image:
        sparse_file(source, [5])
        with pytest.raises(MoveError, match="changed while it was read"):
            image.hole_bytes(1)


def test_a_short_write_leaves_no_gap(tmp_path, monkeypatch):
    source, pwrite = sparse_file(tmp_path / "source", [PAGE_BYTES - 4], PAGE_BYTES), os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda file, content, at: pwrite(file, content[:1_000], at))

    assert copy(source).read_bytes().endswith(b"data")
