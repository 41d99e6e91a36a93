"""Snapshots and large batches whose pieces are still arriving. Pure."""

from dataclasses import dataclass, field
from typing import Final

from streams.service_logs.errors import IncompleteUploadError
from streams.service_logs.records import BATCH_BYTES_MAX, Chunk, Part

UPLOADS_MAX: Final = 16


@dataclass(slots=True)
class Upload:
    """The records of one upload. Only a batch keeps its `pieces` in memory."""

    offsets: list[int] = field(default_factory=list)
    size_bytes: int = 0
    pieces: list[bytes] = field(default_factory=list)


class Uploads:
    """The unfinished uploads of a history. A new one pushes out the oldest."""

    def __init__(self) -> None:
        self._uploads: dict[int, Upload] = {}

    def add(self, piece: Chunk | Part, offset: int) -> None:
        """Take the next piece of an upload; raises IncompleteUploadError."""
        if piece.number == 0:
            self._uploads.setdefault(piece.upload, Upload())
            if len(self._uploads) > UPLOADS_MAX:
                del self._uploads[next(iter(self._uploads))]
        upload = self._uploads.get(piece.upload)
        if upload is None or piece.number != len(upload.offsets):
            raise _incomplete()
        if isinstance(piece, Chunk):
            upload.size_bytes += piece.size_bytes
        elif upload.size_bytes > BATCH_BYTES_MAX:
            raise _incomplete()
        else:
            upload.size_bytes += len(piece.data)
            upload.pieces.append(piece.data)
        upload.offsets.append(offset)

    def finish(self, upload_id: int, size_bytes: int | None = None) -> Upload:
        """Remove an upload and return it; raises IncompleteUploadError."""
        upload = self._uploads.pop(upload_id, None)
        if upload is None or size_bytes not in (None, upload.size_bytes):
            raise _incomplete()
        return upload

    def abort_before(self, offset: int) -> None:
        """Drop those that began before an offset: a trim may delete their first pieces."""
        uploads = self._uploads.items()
        self._uploads = {key: upload for key, upload in uploads if upload.offsets[0] >= offset}


def _incomplete() -> IncompleteUploadError:
    return IncompleteUploadError("another upload came in between: send it again")
