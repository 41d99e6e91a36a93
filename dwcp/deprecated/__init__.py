"""The first release's commands, settings and topics as today's; see docs/reference/deprecated.md.

Its HTTP answers and metrics are in `streams.web.deprecated`.
"""
