"""DWCP's features: shared state, the mirror, forecasts, consensus, placement and the HTTP API."""

import dwcp  # noqa: F401 - it explains a failed import if a user's module hides one of our packages
