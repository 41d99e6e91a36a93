"""Errors of consensus groups; the rest of the tree is in `schemas.errors`."""

from schemas.errors import DwcpError, NodeError


class LogGapError(DwcpError):
    """Entries are missing in a group's log: its state cannot be known."""


class UnavailableError(DwcpError):
    """The keys cannot be served now, for example without a leader. Nothing was written."""

    is_retryable = True


class AnswerLostError(DwcpError):
    """The write of a key may have happened. Send it again in the same session."""

    is_retryable = True
    is_definite = False


class LeaderError(NodeError):
    """The node that leads a group answered with an error, which the client gets unchanged."""

    text_without_values = "the group's leader answered with an error"

    @property
    def reason(self) -> str:
        """See `DwcpError`."""
        return self.answered_reason


class LockLostError(DwcpError):
    """A lock's lease ended before it was renewed: somebody else may hold it."""
