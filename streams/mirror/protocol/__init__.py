"""Wire formats: the link's messages and units, and MirrorMaker 2's records."""
