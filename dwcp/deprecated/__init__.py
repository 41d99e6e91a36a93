"""Commands, settings and topics of the first release, mapped to today's; see docs/upgrading.md.

Its HTTP answers and metrics are in `streams.web.deprecated`.
"""
