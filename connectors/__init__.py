"""Edges: where records come from and go to."""

import dwcp  # noqa: F401 - it explains a failed import if a user's module hides one of our packages
