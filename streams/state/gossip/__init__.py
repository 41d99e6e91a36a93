"""Carries each region's log to every other, directly or by neighbours.

State does not travel through the mirror, because deltas and residency need its records opened. A
change that residency withholds leaves a gap in its record, so offsets stay the same. Duplicates
change nothing, so `dwcp.replica.state` needs no transactions.
"""
