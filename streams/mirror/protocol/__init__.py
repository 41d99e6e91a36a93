"""Wire formats: the link's messages and units, queries, and MirrorMaker 2's records."""
