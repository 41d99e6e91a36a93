"""Replicates the consensus logs of services: one topic for each log, copied by the mirror."""
