"""Deprecated name of `benchmarks.hde.documents`."""

from benchmarks.hde.documents import *  # noqa: F403 - every public name, as before
