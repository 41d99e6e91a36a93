"""Compiled shortcuts for reading and writing usual events; fastavro and `json` decide the rest."""
