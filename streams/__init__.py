"""DWCP's features: shared state, the mirror, forecasts, consensus, placement and the HTTP API."""
