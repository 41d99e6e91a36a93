"""Health checks and latency histograms."""
