"""DWCP beside MirrorMaker 2: `python -m benchmarks.mm2 --help`."""
